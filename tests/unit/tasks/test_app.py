"""Declaring tasks, and the types of their arguments and results."""

import asyncio
import math
import os
import re
import sqlite3
import threading
from collections.abc import Collection, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path, PurePath
from typing import Any, Literal, assert_type
from uuid import UUID, uuid4

import pydantic
import pytest

import kafkalite
from kafkalite.errors import (
    ConfigError,
    DeserializationError,
    KafkaTimeoutError,
    RecordTooLargeError,
    SerializationError,
    StorePermissionError,
)
from kafkalite.tasks import TaskContext, TaskNotFoundError, Tasks
from tests.unit.tasks.kit import declare, redeployed


@dataclass
class Size:
    width: int
    day: date


class User(pydantic.BaseModel):
    age: int = pydantic.Field(ge=0)


class Route(pydantic.BaseModel):
    length: float | None = None
    estimate: float = pydantic.Field(default=math.inf, exclude=True)


class ExactRoute(pydantic.BaseModel, ser_json_inf_nan="strings"):
    length: float
    name: str | None = None


@dataclass
class Upload:
    file: Path
    details: dict[str, Any]


@dataclass
class Copy:
    source: str | Path
    ids: Iterable[int]


class Color(Enum):
    RED = "red"


DAY = date(2013, 1, 1)
FILE = Path("a.png")


def returning(value: object, hint: object) -> Any:
    def job() -> Any:
        return value

    job.__annotations__ = {} if hint is Any else {"return": hint}
    return job


def echo_of(hint: object) -> Any:
    def echo(value: Any) -> Any:
        return value

    echo.__annotations__ = {} if hint is Any else {"value": hint, "return": hint}
    return echo


def test_values_arrive_and_return_with_their_types(app: Tasks) -> None:
    size = Size(3, date(2013, 1, 1))
    rows: list[tuple[object, object]] = [
        (Size, size),
        ("list[Size]", [size]),
        (User, User(age=3)),
        (Size | User | None, User(age=1)),
        (Size | User | None, None),
        (None, None),
        (bytes, b"\xff"),
        (Decimal, Decimal("0.10")),
        (UUID, UUID(int=7)),
        (datetime, datetime(2013, 1, 1, tzinfo=UTC)),
        (dict[int, set[str]], {1: {"a"}}),
        (tuple[int, str], (1, "a")),
        (Any, {"a": [None, 1.5, 2**70]}),
        (Literal["a"], "a"),
        (timedelta, timedelta(1)),
        (str, "x" * 5000),
        (Path, FILE),
        (PurePath, PurePath("a")),
        (os.PathLike[str], FILE),
        (str | Path, FILE),
        (str | Path | None, "a"),
        (list[str | Path], ["a", FILE]),
        (Path | list[Path], [FILE]),
        (dict[Path, set[Path]], {FILE: {FILE}}),
        (tuple[Path, User], (FILE, User(age=1))),
        (Upload, Upload(FILE, {})),
        (list[Copy], [Copy(FILE, [1])]),
        (Iterable[Size], [size]),
        (Iterable, [1]),
        (Upload | Size, size),
        (dict[str, object], {"a": 1}),
    ]
    results = [declare(app, echo_of(hint), str(number)).enqueue(value) for number, (hint, value) in enumerate(rows)]

    assert app.run_due() == len(rows)
    assert [repr(result.get(0)) for result in results] == [repr(value) for _, value in rows]


def test_a_wrong_argument_is_refused_by_its_name(app: Tasks) -> None:
    rows: list[tuple[object, object]] = [
        (int, "3"),
        (int, None),
        (int, True),
        (int, 1.5),
        (str, b"a"),
        (str, "\ud800"),
        (float | None, math.nan),
        (Size, {"width": 1, "day": "2013-01-01"}),
        (User, User.model_construct(age=-1)),
        (list[int], [1, "2"]),
        (Any, date(2013, 1, 1)),
        (Any, {1: 2}),
        (Any, object()),
        (Any, [math.inf]),
        (set[float | None], {math.inf}),
        (Route, Route(length=math.nan)),
        (Upload, Upload(FILE, {"size": -math.inf})),
        (date, "2013-01-01"),
        (Path, "a"),
        (str | Path, 1),
        (Iterable[int], ["1"]),
        (Sequence[str], "ab"),
        (str | date, DAY),
        (dict[str, Any], {"a": FILE}),
    ]

    for number, (hint, value) in enumerate(rows):
        with pytest.raises(SerializationError, match=f"argument 'value' of task {number} "):
            declare(app, echo_of(hint), str(number)).enqueue(value)

    assert not list(app.find())


def test_a_call_that_cannot_be_stored_is_refused(app: Tasks) -> None:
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
        return [first.day, *(value.day for value in days), self, *(value.day for value in named.values())]

    @app.task(takes_context=True)
    async def later(context: TaskContext, step: int) -> int:
        return context.attempt + step

    mixed_result = mixed.enqueue(date(1, 1, 1), date(1, 1, 2), self=3, last=date(1, 1, 4))
    later_result = later.enqueue(step=1)
    with pytest.raises(SerializationError):
        later.enqueue("1")  # type: ignore[arg-type]
    app.run_due()

    assert assert_type(mixed_result.get(), list[int]) == [1, 2, 3, 4]
    assert assert_type(later_result.get(), int) == 2
    assert app.get_result(mixed_result.id).get() == [1, 2, 3, 4]
    assert redeployed(app).get_result(mixed_result.id).get() == [1, 2, 3, 4]
    with pytest.raises(TaskNotFoundError):
        later.get_result(mixed_result.id).get()


def test_any_iterable_arrives_as_a_list(app: Tasks) -> None:
    task = declare(app, echo_of(Iterable[int]))
    results = [task.enqueue(ids) for ids in ((1,), {1}, range(1, 2), iter([1]), {"a": 1}.values())]
    results.append(declare(app, echo_of(Collection[int]), "collection").enqueue({1}))

    app.run_due()

    assert [result.get(0) for result in results] == [[1]] * 6


def test_a_result_without_a_precise_annotation_has_its_json_form(app: Tasks) -> None:
    summary = {
        200: [DAY, FILE, {1}, None, Decimal("9.90")],
        None: Upload(FILE, {"by": User(age=1)}),
        (1, 2): Color.RED,
    }
    hints = [Any, object, dict, dict[str, Any], dict[str, object], dict | list | None, dict | Size, int | Any]
    results = [declare(app, returning(summary, hint), str(hint)).enqueue() for hint in hints]

    app.run_due()

    for result in results:
        assert result.get(0) == {
            "200": ["2013-01-01", "a.png", [1], None, "9.90"],
            "null": {"file": "a.png", "details": {"by": {"age": 1}}},
            "[1,2]": "red",
        }


def test_only_the_imprecise_part_of_a_result_has_its_json_form(app: Tasks) -> None:
    result = declare(app, returning(Upload(FILE, {"day": DAY}), Upload | Size)).enqueue()

    app.run_due()

    assert result.get(0) == Upload(FILE, {"day": "2013-01-01"})


@pytest.mark.parametrize(
    ("value", "hint", "message"),
    [("1", int, "does not match"), (object(), Any, "was not stored"), (["x" * (4 << 20)], list, "the limit")],
)
def test_a_wrong_return_value_is_reported_to_its_reader(app: Tasks, value: object, hint: object, message: str) -> None:
    result = declare(app, returning(value, hint), retries=3, backoff=0).enqueue()

    assert app.run_due() == 1
    assert result.status == "SUCCESSFUL"
    with pytest.raises(DeserializationError, match=message):
        result.get(0)


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        (math.inf, float | None),
        (math.nan, float),
        (-math.inf, Any),
        ({"a": [(1, math.nan)]}, dict),
        ({math.inf}, set[float | None]),
        ({(math.inf, 1): 1}, Any),
        (Upload(FILE, {"size": math.inf}), Upload),
        (Route(length=math.inf), Route),
        ([Route(length=math.nan)], Any),
    ],
)
def test_a_number_that_json_lacks_is_not_read_as_none(app: Tasks, value: object, hint: object) -> None:
    result = declare(app, returning(value, hint)).enqueue()

    app.run_due()

    assert result.status == "SUCCESSFUL"
    with pytest.raises(DeserializationError, match=r"JSON.* (-?inf|nan)"):
        result.get(0)


@pytest.mark.parametrize(
    ("kind", "number", "hint"), [("array", [1.0, math.nan], Any), ("float32", "inf", float | None)]
)
def test_such_a_number_of_numpy_is_not_read_as_none(app: Tasks, kind: str, number: object, hint: object) -> None:
    value = getattr(pytest.importorskip("numpy"), kind)(number)
    result = declare(app, returning(value, hint)).enqueue()

    app.run_due()

    with pytest.raises(DeserializationError, match=r"JSON.* (inf|nan)"):
        result.get(0)


@pytest.mark.parametrize("value", [Route(), ExactRoute(length=math.inf)])
def test_a_model_may_exclude_infinity_or_write_it_as_a_string(app: Tasks, value: object) -> None:
    result = declare(app, returning(value, type(value))).enqueue()

    app.run_due()

    assert result.get(0) == value


def test_a_discarded_result_is_neither_checked_nor_stored(app: Tasks) -> None:
    result = declare(app, returning(object(), "Missing"), discard_result=True).enqueue()

    app.run_due()

    assert result.get(0) is None
    assert bytes(result.state.return_value) == b"null"


def test_a_parameter_that_is_not_passed_may_have_any_annotation(app: Tasks) -> None:
    def job(user: int, database: sqlite3.Connection | None = None, client: Any = None) -> int:
        return user

    job.__annotations__["client"] = "OnlyForTypeCheckers"
    result = declare(app, job).enqueue(7)

    app._check_annotations()
    app.run_due()

    assert result.get(0) == 7


def test_a_pool_reports_all_unsupported_annotations_before_it_starts(app: Tasks) -> None:
    declare(app, echo_of("Missing"), "first")
    declare(app, returning([], list[sqlite3.Connection]), "second")

    with pytest.raises(ConfigError, match=r"'value' of task first.*\n.*return value .*second"):
        app.run(burst=True)


def test_an_unsupported_return_annotation_is_found_before_the_work(app: Tasks) -> None:
    result = declare(app, lambda: None).enqueue()
    new_app = redeployed(app)
    task = declare(new_app, returning(None, sqlite3.Connection))

    new_app.run_due()

    assert re.search(r"ConfigError.*return value.*JSON.*Connection", result.state.reason)
    with pytest.raises(ConfigError, match="discard_result=True"):
        task.enqueue()


def test_current_code_decides_how_a_function_is_called(app: Tasks) -> None:
    result = declare(app, lambda a, b, c=0: None).enqueue(1, 2)
    new_app = redeployed(app)
    declare(new_app, lambda context, b, a, c=3: (context.id, a, b, c), takes_context=True)

    new_app.run_due()

    assert result.get() == [result.id, 1, 2, 3]


def test_bad_declarations_are_refused(app: Tasks) -> None:
    declare(app, lambda: None)
    declarations: list[dict[str, Any]] = [
        {"name": "job"},
        {"retries": -1},
        {"retry": 1},
        {"timeout": 0},
        {"backoff": "1"},
        {"priority": 101},
        {"cron": "61 * * * *"},
        {"cron": "* * * * *", "timezone": "Mars"},
        {"takes_context": True},
        {"queue_name": ""},
        {"discard_result": 1},
    ]

    for options in declarations:
        with pytest.raises(ConfigError):
            app.task(**options)(lambda: None)

    with pytest.raises(ConfigError, match="defaults"):
        app.task(cron="* * * * *")(lambda needed: None)
    with pytest.raises(ConfigError, match="yield"):
        app.task(lambda: (yield))


def test_bad_options_of_a_call_are_refused(app: Tasks) -> None:
    task = declare(app, lambda: None)
    options: list[tuple[str, Any]] = [
        ("run_after", datetime(2030, 1, 1)),  # noqa: DTZ001
        ("run_after", datetime.max.replace(tzinfo=UTC)),
        ("queue_name", "typo"),
        ("unique", 7),
        ("unique", "\udcff"),
        ("transaction", 1),
    ]
    for name, value in options:
        with pytest.raises(ConfigError, match=name):
            task.using(**{name: value})


def test_a_test_leaves_nothing_in_the_real_store(tmp_path: Path) -> None:
    app = Tasks(tmp_path / "real.klite")
    task = declare(app, lambda: 7)

    for _ in range(2):
        with app.testing():
            due = task.enqueue()
            delayed = task.using(run_after=timedelta(days=1)).enqueue()

            assert app.run_due() == 1
            assert due.get() == 7
            assert delayed.status == "READY"

            assert app.run_due(skip_delays=True) == 1
            assert delayed.get() == 7

            task.enqueue()  # The next block must not see this task.

    assert not list(tmp_path.glob("real*"))


def test_a_test_cannot_write_through_a_topic_of_the_real_store(app: Tasks) -> None:
    events = app.store.topic("events", value=int)
    awaited = asyncio.run(app.astore.topic("events", value=int))
    with app.testing():
        for write in lambda: events.append(1), lambda: events.append_many([1]), lambda: asyncio.run(awaited.append(1)):
            with pytest.raises(StorePermissionError, match=r"testing\(\).*app\.store\.topic\(\)"):
                write()
        with app.store.transaction() as tx, pytest.raises(ConfigError, match="testing"):
            tx.send(events, 1)
    assert events.append(2).offset == 0


def refused_by_testing() -> Any:
    return pytest.raises(StorePermissionError, match=r"inside testing\(\)")


def test_an_open_producer_or_transaction_cannot_bypass_testing(app: Tasks) -> None:
    events = app.store.topic("events", value=int)

    with app.store.producer() as producer, app.store.transaction() as tx, app.store.autocommit():
        producer.send(events, 1)
        tx.send(events, 2)
        with app.testing():
            for sender in (producer, tx):
                with refused_by_testing():
                    sender.send(events, 0)
                with refused_by_testing():
                    sender.send_many(events, [0])
            with refused_by_testing(), producer.transaction() as new_tx:
                new_tx.send(events, 0)
        producer.send(events, 3)

    assert sorted(record.value for record in events.read()) == [1, 2, 3]


@pytest.mark.real_time
def test_an_asyncio_producer_or_transaction_cannot_bypass_testing(app: Tasks) -> None:
    async def send() -> None:
        events = await app.astore.topic("events", value=int)
        async with app.astore.producer() as producer, app.astore.transaction() as tx, app.astore.autocommit():
            await producer.send(events, 1)
            await tx.send(events, 2)
            with app.testing():
                for sender in (producer, tx):
                    with refused_by_testing():
                        await sender.send(events, 0)

    asyncio.run(send())

    assert [record.value for record in app.store.topic("events", value=int).read()] == [1, 2]


def test_other_connections_cannot_bypass_testing(app: Tasks, kafkalite_store: kafkalite.Store) -> None:
    events = kafkalite_store.topic("events")

    with app.testing(), kafkalite.connect(kafkalite_store.path) as new_store:
        for topic in (events, new_store.topic("events")):
            with refused_by_testing():
                topic.append(b"test")

    assert events.append(b"real").offset == 0


@pytest.mark.parametrize("url", ["kafka://me:hunter2@host", "kafka://host?password=hunter2", "amqp://me:hunter2@host"])
def test_the_repr_shows_no_password(url: str) -> None:
    assert "hunter2" not in repr(Tasks(url))


class Patch(pydantic.BaseModel):
    name: str | None = None
    token: UUID = pydantic.Field(default_factory=uuid4)
    parts: list["Patch"] = []


def test_a_model_keeps_its_defaults_and_knows_which_fields_were_set(app: Tasks) -> None:
    @app.task
    def apply(patches: dict[int, Patch] | None) -> tuple[UUID, Any]:
        assert patches
        return patches[1].token, patches[1].model_dump(exclude_unset=True)

    patch = Patch(parts=[Patch(name=None), Patch()])
    result = apply.enqueue({1: patch})

    app.run_due()

    assert result.get() == (patch.token, {"parts": [{"name": None}, {}]})


def test_old_code_does_not_drop_a_new_field(app: Tasks) -> None:
    narrow: Any = make_dataclass("Size", [("width", int)])
    result = declare(app, echo_of(list[Size])).enqueue([Size(1, date(2013, 1, 1))])
    old_app = redeployed(app)
    declare(old_app, echo_of(list[narrow]))

    old_app.run_due()

    assert result.status == "READY"
    assert "has the field 'day'" in result.state.reason


@pytest.mark.real_time
def test_waiting_ends_although_a_server_does_not_respond(monkeypatch: pytest.MonkeyPatch) -> None:
    async def wait() -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        with pytest.raises(TimeoutError):
            result.get(0)
        with pytest.raises(TimeoutError):
            await result.aget(0)
        try:
            await asyncio.wait_for(asyncio.to_thread(threading.get_ident), 60)  # the loop's only thread is free
        finally:
            response.set()

    response = threading.Event()
    app = Tasks("kafka://server:9092")
    result = app.get_result("a")
    monkeypatch.setattr("kafkalite.tasks.result.SERVER_SECONDS", 0.01)
    monkeypatch.setattr(result, "_look_up", lambda _: response.wait())
    asyncio.run(wait())
    app.close()


@pytest.mark.real_time
@pytest.mark.parametrize(("step", "async_step"), [("unfinished", "unfinished"), ("wait", "wait_async")])
def test_waiting_outlasts_an_outage(app: Tasks, monkeypatch: pytest.MonkeyPatch, step: str, async_step: str) -> None:
    def outage(*_: object) -> None:
        monkeypatch.undo()
        app.run_due()
        raise KafkaTimeoutError

    task = declare(app, lambda: 7)

    result = task.enqueue()
    monkeypatch.setattr(app.task_store, step, outage)
    assert result.get() == 7

    result = task.enqueue()
    monkeypatch.setattr(app.task_store, async_step, outage)
    assert asyncio.run(result.aget()) == 7


def test_subclasses_of_datetime_work_as_under_freezegun(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    fake: Any = type("FakeDatetime", (datetime,), {})
    for module in ("state", "task_store"):
        monkeypatch.setattr(f"kafkalite.tasks.{module}.datetime", fake)
    due = fake(2013, 1, 1, 0, 0, 0, 7, UTC)

    result = declare(app, lambda: 1).using(run_after=due).enqueue()

    assert app.run_due() == 1
    assert result.state.run_after == due


def test_a_field_that_arrives_under_another_name_is_not_dropped(app: Tasks) -> None:
    class Renamed(pydantic.BaseModel):
        years: int = pydantic.Field(validation_alias=pydantic.AliasChoices("years", "age"))

    result = declare(app, echo_of(tuple[User, dict[float, str]])).enqueue((User(age=3), {1: "a"}))
    new_app = redeployed(app)
    declare(new_app, echo_of(tuple[Renamed, dict[float, str]]))

    new_app.run_due()

    assert new_app.get_result(result.id).get(0) == (Renamed(years=3), {1.0: "a"})
