"""Declaring tasks, and the types of their arguments and results."""

import asyncio
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, assert_type
from uuid import UUID, uuid4

import pydantic
import pytest

from kafkalite.errors import (
    ConfigError,
    KafkaTimeoutError,
    RecordTooLargeError,
    SerializationError,
    StorePermissionError,
)
from kafkalite.tasks import TaskContext, TaskFailedError, TaskNotFoundError, Tasks
from tests.unit.tasks.kit import declare, errors_of, redeployed


@dataclass
class Size:
    width: int
    day: date


class User(pydantic.BaseModel):
    age: int = pydantic.Field(ge=0)


def echo_of(hint: object) -> Any:
    def echo(value: Any) -> Any:
        return value

    echo.__annotations__ = {} if hint is Any else {"value": hint, "return": hint}
    return echo


def test_values_arrive_and_return_with_their_types(app: Tasks) -> None:
    size = Size(3, date(2013, 1, 1))
    rows: list[tuple[object, object]] = [
        (Size, size), ("list[Size]", [size]), (User, User(age=3)), (Size | User | None, User(age=1)),
        (Size | User | None, None), (None, None), (bytes, b"\xff"), (Decimal, Decimal("0.10")), (UUID, UUID(int=7)),
        (datetime, datetime(2013, 1, 1, tzinfo=UTC)), (dict[int, set[str]], {1: {"a"}}), (tuple[int, str], (1, "a")),
        (Any, {"a": [None, 1.5, 2**70]}), (Literal["a"], "a"), (timedelta, timedelta(1)), (str, "x" * 5000),
    ]  # fmt: skip
    results = [declare(app, echo_of(hint), str(number)).enqueue(value) for number, (hint, value) in enumerate(rows)]
    assert app.run_due() == len(rows)
    assert [repr(one.get(0)) for one in results] == [repr(value) for _, value in rows]


def test_a_wrong_argument_is_refused_by_its_name(app: Tasks) -> None:
    rows: list[tuple[object, object]] = [
        (int, "3"), (int, None), (int, True), (int, 1.5), (str, b"a"), (str, "\ud800"), (float | None, math.nan),
        (Size, {"width": 1, "day": "2013-01-01"}), (User, User.model_construct(age=-1)), (list[int], [1, "2"]),
        (Any, date(2013, 1, 1)), (Any, {1: 2}), (Any, object()), (Any, [math.inf]), (date, "2013-01-01"),
    ]  # fmt: skip
    for number, (hint, value) in enumerate(rows):
        with pytest.raises(SerializationError, match=f"argument 'value' of task {number} "):
            declare(app, echo_of(hint), str(number)).enqueue(value)
    task = declare(app, echo_of(str))
    with pytest.raises(SerializationError, match=r"missing .* 'value'"):
        task.enqueue()
    with pytest.raises(SerializationError, match=r"unexpected .* 'valeu'"):
        task.enqueue(valeu="a")
    with pytest.raises(RecordTooLargeError):
        task.enqueue("x" * (4 << 20))
    with pytest.raises(ConfigError, match="'value' of task unknown"):
        declare(app, echo_of("Missing"), "unknown").enqueue(1)
    assert not list(app.task_store.find())


def test_every_kind_of_parameter_and_of_function_is_typed(app: Tasks) -> None:
    @app.task
    def mixed(first: date, /, *days: date, self: int = 0, **named: date) -> list[int]:
        return [first.day, *(one.day for one in days), self, *(one.day for one in named.values())]

    @app.task(takes_context=True)
    async def later(context: TaskContext, step: int) -> int:
        return context.attempt + step

    one, other = mixed.enqueue(date(1, 1, 1), date(1, 1, 2), self=3, last=date(1, 1, 4)), later.enqueue(step=1)
    with pytest.raises(SerializationError):
        later.enqueue("1")  # type: ignore[arg-type]
    app.run_due()
    assert (assert_type(one.get(), list[int]), assert_type(other.get(), int)) == ([1, 2, 3, 4], 2)
    assert app.get_result(one.id).get() == redeployed(app).get_result(one.id).get() == [1, 2, 3, 4]
    with pytest.raises(TaskNotFoundError):
        later.get_result(one.id).get()


def test_a_wrong_return_value_fails_without_repeating_the_work(app: Tasks) -> None:
    result = declare(app, lambda: object(), retries=3, backoff=0).enqueue()  # noqa: PLW0108
    assert (app.run_due(), errors_of(result)) == (1, ["SerializationError"])
    with pytest.raises(TaskFailedError, match="the return value of task job"):
        result.get()


def test_current_code_decides_how_a_function_is_called(app: Tasks) -> None:
    result = declare(app, lambda a, b, c=0: None).enqueue(1, 2)
    declare(new := redeployed(app), lambda context, b, a, c=3: (context.id, a, b, c), takes_context=True)
    new.run_due()
    assert result.get() == [result.id, 1, 2, 3]


def test_bad_declarations_and_options_are_refused(app: Tasks) -> None:
    task = declare(app, lambda: None)
    declarations: list[dict[str, Any]] = [
        {"name": "job"}, {"retries": -1}, {"retry": 1}, {"timeout": 0}, {"backoff": "1"}, {"priority": 101},
        {"cron": "61 * * * *"}, {"cron": "* * * * *", "timezone": "Mars"}, {"takes_context": True}, {"queue_name": ""},
    ]  # fmt: skip
    for options in declarations:
        with pytest.raises(ConfigError):
            app.task(**options)(lambda: None)
    with pytest.raises(ConfigError, match="defaults"):
        app.task(cron="* * * * *")(lambda needed: None)
    with pytest.raises(ConfigError, match="yield"):
        app.task(lambda: (yield))
    bad: dict[str, Any] = {"run_after": datetime(2030, 1, 1), "queue_name": "typo", "unique": 7, "transaction": 1}  # noqa: DTZ001
    for name, value in (*bad.items(), ("run_after", datetime.max.replace(tzinfo=UTC)), ("unique", "\udcff")):
        with pytest.raises(ConfigError, match=name):
            task.using(**{name: value})


def test_a_test_leaves_nothing_in_the_real_store(tmp_path: Path) -> None:
    task = declare(app := Tasks(tmp_path / "real.klite"), lambda: 7)
    for _ in range(2):
        with app.testing():
            now, later = task.enqueue(), task.using(run_after=timedelta(days=1)).enqueue()
            assert (app.run_due(), now.get(), later.status) == (1, 7, "READY")
            assert (app.run_due(skip_delays=True), later.get()) == (1, 7)
            task.enqueue()
    assert not list(tmp_path.glob("real*"))


def test_a_test_cannot_write_through_a_topic_of_the_real_store(app: Tasks) -> None:
    events = app.store.topic("events", value=int)
    awaited = asyncio.run(app.astore.topic("events", value=int))
    with app.testing():
        for write in lambda: events.append(1), lambda: events.append_many([1]), lambda: asyncio.run(awaited.append(1)):
            with pytest.raises(StorePermissionError, match=r"inside testing\(\), open the topic again"):
                write()
        with app.store.transaction() as tx, pytest.raises(ConfigError, match="testing"):
            tx.send(events, 1)
    assert events.append(2).offset == 0


class Patch(pydantic.BaseModel):
    name: str | None = None
    token: UUID = pydantic.Field(default_factory=uuid4)
    parts: list["Patch"] = []


def test_a_model_keeps_its_defaults_and_knows_which_fields_were_set(app: Tasks) -> None:
    @app.task
    def apply(patches: dict[int, Patch] | None) -> tuple[UUID, Any]:
        assert patches
        return patches[1].token, patches[1].model_dump(exclude_unset=True)

    result = apply.enqueue({1: (patch := Patch(parts=[Patch(name=None), Patch()]))})
    app.run_due()
    assert result.get() == (patch.token, {"parts": [{"name": None}, {}]})


def test_old_code_does_not_drop_a_new_field(app: Tasks) -> None:
    narrow: Any = make_dataclass("Size", [("width", int)])
    result = declare(app, echo_of(list[Size])).enqueue([Size(1, date(2013, 1, 1))])
    declare(old := redeployed(app), echo_of(list[narrow]))
    old.run_due()
    assert (result.status, "has the field 'day'" in result.state.reason) == ("READY", True)


@pytest.mark.real_time
def test_waiting_ends_although_a_server_does_not_respond(monkeypatch: pytest.MonkeyPatch) -> None:
    async def wait() -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        with pytest.raises(TimeoutError):
            result.get(0)
        with pytest.raises(TimeoutError):
            await result.aget(0)
        try:
            await asyncio.wait_for(asyncio.to_thread(bool), 60)  # the loop's only thread is free
        finally:
            response.set()

    response, result = threading.Event(), Tasks("kafka://server:9092").get_result("a")
    monkeypatch.setattr("kafkalite.tasks.result.SERVER_SECONDS", 0.01)
    monkeypatch.setattr(result, "_look_up", lambda _: response.wait())
    asyncio.run(wait())
    result._app.close()


@pytest.mark.real_time
@pytest.mark.parametrize("step", ["unfinished", "wait"])
def test_waiting_outlasts_an_outage(app: Tasks, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    def outage(*_: object) -> None:
        monkeypatch.undo()
        app.run_due()
        raise KafkaTimeoutError

    task = declare(app, lambda: 7)
    for is_async in (False, True):
        result = task.enqueue()
        monkeypatch.setattr(app.task_store, "wait_async" if is_async and step == "wait" else step, outage)
        assert (asyncio.run(result.aget()) if is_async else result.get()) == 7


def test_subclasses_of_datetime_work_as_under_freezegun(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    fake: Any = type("FakeDatetime", (datetime,), {})
    for module in ("state", "task_store"):
        monkeypatch.setattr(f"kafkalite.tasks.{module}.datetime", fake)
    result = declare(app, lambda: 1).using(run_after=(due := fake(2013, 1, 1, 0, 0, 0, 7, UTC))).enqueue()
    assert (app.run_due(), result.state.run_after) == (1, due)


def test_a_field_that_arrives_under_another_name_is_not_dropped(app: Tasks) -> None:
    class Renamed(pydantic.BaseModel):
        years: int = pydantic.Field(validation_alias=pydantic.AliasChoices("years", "age"))

    result = declare(app, echo_of(tuple[User, dict[float, str]])).enqueue((User(age=3), {1: "a"}))
    declare(new := redeployed(app), echo_of(tuple[Renamed, dict[float, str]]))
    new.run_due()
    assert new.get_result(result.id).get(0) == (Renamed(years=3), {1.0: "a"})
