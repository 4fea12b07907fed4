"""The backend for `django.tasks`, on a file and over `kafka://`, with this process as its worker."""

import asyncio
import gc
import logging
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import Raw
from msgspec.structs import replace

import kafkalite
from kafkalite.errors import ClosedError, RecordTooLargeError, StoreBusyError, TransactionStateError
from kafkalite.tasks.running import remove_idle_keys
from tests.kit.manual_clock import ManualClock
from tests.kit.table import check_each
from tests.unit.contrib.django_kit import APPS, BACKEND, compat, configured, errors_of, site, tasks_setting

# isort: split
from asgiref.sync import async_to_sync
from django.apps import AppConfig
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.test import override_settings

from kafkalite.contrib.django import TaskCanceledError, WorkerLostError, worker
from kafkalite.contrib.django.on_commit import _pending
from kafkalite.contrib.django.schedules import load_schedule
from kafkalite.tasks.state import MAX_VALUE_BYTES
from kafkalite.tasks.topics import LEVELS

pytestmark = pytest.mark.store("file")

DoesNotExist = compat.tasks.exceptions.TaskResultDoesNotExist
InvalidTask = getattr(compat.tasks.exceptions, "InvalidTask", None) or compat.tasks.exceptions.InvalidTaskError
HOUR = timedelta(hours=1)


@pytest.fixture
def local(store: kafkalite.Store) -> Iterator[Any]:
    with configured(tasks_setting(store.path, MAX_ATTEMPTS=3, MAX_LOST_WORKERS=2)) as file_backend:
        yield file_backend


@pytest.fixture(params=["local", pytest.param("served", marks=pytest.mark.real_time)])
def backend(request: pytest.FixtureRequest, store: kafkalite.Store) -> Iterator[Any]:
    if request.param == "local":
        yield request.getfixturevalue("local")
        return
    with (
        kafkalite.serve(store, port=0) as server,
        configured(tasks_setting(f"kafka://{server.bootstrap}", MAX_ATTEMPTS=3, MAX_LOST_WORKERS=2)) as remote_backend,
    ):
        yield remote_backend


def work(backend: Any, *queues: str) -> None:
    """Handle the records that are due, as a pool does, but without its delays."""
    tasks = backend.task_store
    topics = [tasks.topics.queue(name, level) for level in LEVELS for name in queues or ["default", "mail"]]
    with tasks.store.share_group(tasks.prefix, topics, priority=True) as group:
        for record in group.records(until="end"):
            try:
                worker.handle(record, backend._runner())
            except kafkalite.Defer:
                group.release(record)


def deliver(backend: Any, result: Any) -> None:
    """Handle one delivery of a task, whatever its queue would do."""
    with suppress(kafkalite.Defer):
        worker.handle(SimpleNamespace(key=result.id, delivery_count=1), backend._runner())
    result.refresh()


def forge(backend: Any, result: Any, **changes: Any) -> None:
    task = backend.task_store.unfinished(result.id)
    backend.task_store.save(task, replace(task.state, **changes))


def finished(backend: Any, result: Any) -> Any:
    work(backend)
    result.refresh()
    return result


def raising(error: BaseException) -> Callable[..., None]:
    def function(*_: object, **__: object) -> None:
        raise error

    return function


@pytest.fixture
def signals() -> Iterator[list[tuple[str, str]]]:
    """The signals that were sent, each with the status of its result."""
    sent = []
    names = {getattr(compat.tasks.signals, f"task_{name}"): name for name in ("enqueued", "started", "finished")}

    def receive(signal: Any, sender: type, task_result: Any, **_: object) -> None:
        assert f"{sender.__module__}.{sender.__name__}".replace(".backend", "") == BACKEND
        assert compat.tasks.default_task_backend.get_result(task_result.id) == task_result
        sent.append((names[signal], task_result.status))

    for signal in names:
        signal.connect(receive)
    yield sent
    for signal in names:
        signal.disconnect(receive)


# Results


def test_a_task_is_ready_then_running_then_successful(backend: Any, signals: list[tuple[str, str]]) -> None:
    task = site.scripted.using(priority=7, queue_name="mail", run_after=datetime(2020, 1, 1, tzinfo=timezone(HOUR)))
    site.during.append(lambda context: (context.attempt, task.get_result(context.task_result.id).status))
    result = task.enqueue("a", (1, {2: b"b"}))
    assert result.status == "READY"
    assert result.attempts == 0
    assert result.started_at is None
    assert result.task == task
    assert result.args == ["a", [1, {"2": "b"}]]
    assert result.backend == "default"
    assert backend.get_result(result.id) == result
    finished(backend, result)
    assert result.status == "SUCCESSFUL"
    assert result.return_value == [1, "RUNNING"]
    assert result.errors == []
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert [len(identifier) <= 64 for identifier in (result.id, *result.worker_ids)] == [True, True]
    assert signals == [("enqueued", "READY"), ("started", "RUNNING"), ("finished", "SUCCESSFUL")]


def test_values_arrive_as_they_do_through_json(backend: Any) -> None:
    for value in (2**70, 1.0, float("inf"), float("nan"), "\ud800", "\0é", None, True, {"": []}, {"json": "1"}):
        site.during.append(lambda context: context.task_result.args[0])
        assert repr(finished(backend, site.scripted.enqueue(value)).return_value) == repr(value)
    result = finished(backend, site.note.using(priority=1.0).enqueue(self_="x" * 1000))
    assert result.return_value == [None, backend.get_result(result.id).kwargs] == [None, {"self_": "x" * 1000}]


@pytest.mark.real_time
def test_async_calls_and_an_async_task(backend: Any) -> None:
    async def main() -> None:
        result = await site.double.aenqueue(21)
        canceled = await site.double.aenqueue(0)
        assert [await backend.acancel(canceled.id) for _ in range(2)] == [True, False]
        await asyncio.to_thread(work, backend)
        await result.arefresh()
        assert result.return_value == (await site.double.aget_result(result.id)).return_value == 42

    async_to_sync(main)()  # `asyncio.run` would leave a thread of asgiref, which slows the manual clock


def test_every_kind_of_failure_is_final_and_logged(
    backend: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    logger = logging.getLogger(compat.PACKAGE)  # pytest-xdist cannot send a report that has a surrogate
    monkeypatch.setattr(logger, "handlers", [caplog.handler])
    monkeypatch.setattr(logger, "propagate", False)

    def check(function: Any, expected: type[BaseException]) -> None:
        site.during[:] = [function]
        result = finished(backend, site.scripted.enqueue())
        assert result.status == "FAILED"
        assert result.attempts == 1
        assert errors_of(result) == [expected]
        assert expected.__name__ in result.errors[0].traceback
        assert result.finished_at is not None
        assert [record.exc_info[0] for record in caplog.records if result.id in record.message and record.exc_info] == [
            expected
        ]

    errors = [ValueError("\ud800"), SystemExit(1), KeyboardInterrupt(), kafkalite.DoNotRetry("no")]
    values = [(object(), TypeError), (b"\xff", ValueError), ("x" * MAX_VALUE_BYTES, RecordTooLargeError)]
    check_each([(raising(error), type(error)) for error in errors], check)
    check_each([(lambda _, value=value: value, expected) for value, expected in values], check)


def test_a_refused_task_stores_nothing(local: Any, store: kafkalite.Store) -> None:
    def check(enqueue: Any, expected: type[Exception]) -> None:
        with transaction.atomic(), pytest.raises(expected):
            enqueue()

    rows = [
        (lambda: site.double.enqueue(numbre=1), TypeError),
        (lambda: site.note.enqueue(datetime.now(UTC)), TypeError),
        (lambda: site.note.enqueue("x" * MAX_VALUE_BYTES), RecordTooLargeError),
        (lambda: site.note.using(queue_name="unknown").enqueue(), InvalidTask),
        (lambda: site.task(site.plain).enqueue(), InvalidTask),
    ]
    check_each(rows, check)
    assert not [record for name in store.topics() for record in store.topic(name).read()]


def test_an_unknown_id_has_no_result_and_cannot_be_canceled(backend: Any) -> None:
    def check(junk: Any) -> None:
        assert backend.cancel(junk) is False
        with pytest.raises(DoesNotExist):
            backend.get_result(junk)

    check_each(["0" * 32, "", "123", "\ud800", "x" * 100_000, None, 5, b"0" * 32], check)
    with pytest.raises(compat.tasks.exceptions.TaskResultMismatch):
        site.double.get_result(site.note.enqueue().id)


def test_a_task_that_this_code_cannot_call_stays_ready(local: Any, monkeypatch: Any) -> None:
    def check(deploy: Any) -> None:
        result = site.note.enqueue(1)
        with monkeypatch.context() as patch:
            deploy(patch)
            deliver(local, result)
        assert result.status == "READY"
        assert result.attempts == 0
        assert result.errors == []
        assert site.calls == []
        assert finished(local, result).status == "SUCCESSFUL"
        assert site.calls.pop() == 1

    rows = [
        lambda patch: patch.delattr(site, "note"),
        lambda patch: patch.setattr(site, "note", SimpleNamespace(func=site.note.func, takes_context=False)),
        lambda patch: patch.setattr(site, "note", site.query),
        lambda patch: patch.setitem(sys.modules, site.__name__, None),
    ]
    check_each(rows, check)


@pytest.mark.parametrize(
    ("named", "status"), [({}, "SUCCESSFUL"), ({"newer": 1}, "READY"), ({"calls_itself": True}, "FAILED")]
)
def test_a_decorated_task_waits_for_code_that_takes_its_arguments(local: Any, named: Any, status: str) -> None:
    deliver(local, result := site.decorated.enqueue(**named))
    assert result.status == status
    assert result.attempts == (status != "READY")


def test_a_malformed_state_affects_only_its_task(local: Any) -> None:
    first, second, last = (site.note.enqueue(number) for number in range(3))
    forge(local, first, status="RUNNING")
    forge(local, second, arguments=Raw(b"7"))
    assert [finished(local, result).status for result in (first, last)] == ["FAILED", "SUCCESSFUL"]
    assert site.calls == [2]


def test_the_current_code_decides_whether_a_task_takes_the_context(local: Any) -> None:
    forge(local, gained := site.note.enqueue(7), name=site.scripted.module_path)
    forge(local, lost := site.scripted.enqueue(7), name=site.note.module_path)
    site.during.append(lambda context: context.task_result.args)
    assert [finished(local, result).return_value for result in (gained, lost)] == [[7], [7, {}]]


def test_a_result_is_readable_after_its_queue_left_the_settings(local: Any, store: kafkalite.Store) -> None:
    result = finished(local, site.note.using(queue_name="mail").enqueue())
    with configured(tasks_setting(store.path, ("default",))) as backend:
        assert backend.get_result(result.id) == result


def test_a_failed_task_outlasts_the_result_ttl(store: kafkalite.Store, manual_clock: ManualClock) -> None:
    with configured(tasks_setting(store.path, RESULT_TTL=HOUR)) as backend:
        result = site.note.enqueue()
        backend.cancel(result.id)

        manual_clock.suspend(400 * 86_400)
        store.compact()

        assert backend.get_result(result.id).status == "FAILED"


def test_results_expire_and_unfinished_tasks_do_not(store: kafkalite.Store, manual_clock: ManualClock) -> None:
    with configured(tasks_setting(store.path, RESULT_TTL=HOUR)) as backend:
        done = finished(backend, site.note.enqueue())
        waiting = [site.note.enqueue(), site.note.using(run_after=datetime.now(UTC) + 5 * HOUR).enqueue()]
        manual_clock.advance(3500)
        store.compact()
        assert backend.get_result(done.id) == done
        manual_clock.advance(3 * 3600)
        with pytest.raises(DoesNotExist):
            done.refresh()
        assert [backend.get_result(result.id) for result in waiting] == waiting
        manual_clock.advance(2 * 3600)
        assert [finished(backend, result).status for result in waiting] == ["SUCCESSFUL"] * 2
        remove_idle_keys(backend.task_store.topics)  # A pool does this every minute.
        manual_clock.advance(2 * 3600)
        store.compact()
        remaining_keys = [record.key for name in store.topics() for record in store.topic(name).read()]
        assert remaining_keys == []


# Imports


@pytest.fixture
def exiting_modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Modules that record their import in `site.calls`, and then exit."""
    (tmp_path / "exit").mkdir()
    for name in ("exits.py", "exit/__main__.py"):
        (tmp_path / name).write_text(f"from {site.__name__} import calls\ncalls.append('imported')\nraise SystemExit")
    monkeypatch.syspath_prepend(tmp_path)


@pytest.mark.usefixtures("exiting_modules")
def test_only_a_worker_imports_a_stored_name(store: kafkalite.Store, manual_clock: ManualClock) -> None:
    with configured(tasks_setting(store.path, MAX_BLOCKED_TIME=HOUR, TASK_MODULES=["tests", "exits"])) as backend:
        result = site.note.enqueue()
        forge(backend, result, name="exits.job")

        assert backend.get_result(result.id).task.module_path == "exits.job"
        with pytest.raises(compat.tasks.exceptions.TaskResultMismatch):
            site.note.get_result(result.id)
        assert site.calls == []

        deliver(backend, result)
        assert result.status == "READY"
        assert site.calls == ["imported"]

        manual_clock.advance(3601)
        deliver(backend, result)
        assert result.status == "FAILED"
        assert errors_of(result) == [SystemExit]


@pytest.mark.usefixtures("exiting_modules")
@pytest.mark.parametrize("name", ["exits.job", "exit.__main__.job", "exit.__main__.inner.job", "exit..exits.job"])
def test_a_worker_never_imports_another_module(store: kafkalite.Store, manual_clock: ManualClock, name: str) -> None:
    with configured(tasks_setting(store.path, MAX_BLOCKED_TIME=HOUR, TASK_MODULES=["tests", "exit"])) as backend:
        result = site.note.enqueue()
        forge(backend, result, name=name)

        deliver(backend, result)
        assert "TASK_MODULES" in backend.task_store.get(result.id).reason

        manual_clock.advance(3601)
        deliver(backend, result)
        assert errors_of(result) == [ImportError]
        assert site.calls == []


def test_enqueue_refuses_a_task_that_workers_would_not_import(store: kafkalite.Store) -> None:
    advice = f"add '{site.__name__}' to TASK_MODULES"

    with configured(tasks_setting(store.path, TASK_MODULES=[])), pytest.raises(InvalidTask, match=advice):
        site.note.enqueue()


class LibraryConfig(AppConfig):  # type: ignore[misc]
    name = "tests.unit.contrib"


class ExtendingConfig(LibraryConfig):
    """An app that extends a library with tasks, as `wagtail.search` does."""

    name = "tests.kit"


@pytest.mark.parametrize("app", ["tests.unit", f"{__name__}.LibraryConfig", f"{__name__}.ExtendingConfig"])
def test_the_tasks_of_an_installed_app_need_no_option(store: kafkalite.Store, app: str) -> None:
    setting = tasks_setting(store.path, TASK_MODULES=[])

    with override_settings(INSTALLED_APPS=[*APPS, app]), configured(setting) as backend:
        result = finished(backend, site.note.enqueue())

    assert result.status == "SUCCESSFUL"


# Cron

DAILY_NOTE = {"TASK": site.note.module_path, "SCHEDULE": "@daily"}


@pytest.mark.parametrize("use_tz", [True, False])
def test_each_schedule_of_a_task_has_its_arguments_and_time_zone(
    store: kafkalite.Store, manual_clock: ManualClock, use_tz: bool
) -> None:
    entries = {
        "local": {**DAILY_NOTE, "ARGS": ["Tokyo"]},
        "abroad": {**DAILY_NOTE, "KWARGS": {"value": "Dubai"}, "TIME_ZONE": "Asia/Dubai"},
    }
    setting = tasks_setting(store.path, CRON=entries, TASK_MODULES=[])

    with override_settings(TIME_ZONE="Asia/Tokyo", USE_TZ=use_tz), configured(setting) as backend:
        assert checks.run_checks() == []
        schedules = [load_schedule("default", backend._options, name) for name in entries]
        utc_hours = [schedule.advance(backend.task_store).hour for schedule in schedules]

        manual_clock.advance(24 * 3600)
        for schedule in schedules:
            schedule.advance(backend.task_store)
        work(backend)

    assert utc_hours == [15, 20]
    assert site.calls == ["Tokyo", "Dubai"]


def test_the_system_check_and_the_pool_name_an_invalid_schedule(store: kafkalite.Store) -> None:
    def check(changes: dict[str, Any], reason: str) -> None:
        with configured(tasks_setting(store.path, CRON={"nightly": DAILY_NOTE | changes})):
            (message,) = {error.msg for error in checks.run_checks() if error.is_serious()}
            with pytest.raises(kafkalite.errors.ConfigError) as refusal:
                worker.run()

        assert message.startswith("CRON['nightly'] of task backend 'default'")
        assert reason in message
        assert str(refusal.value) == message

    rows = [
        ({"TASK": None}, "dotted path"),
        ({"TASK": "note"}, "dotted path"),
        ({"TASK": "gone.job"}, "No module named 'gone'"),
        ({"TASK": f"{site.__name__}.plain"}, "is not a task"),
        ({"SCHEDULE": 60}, "SCHEDULE=60 is not valid"),
        ({"SCHEDULE": "61 * * * *"}, "Bad minute"),
        ({"TIME_ZONE": "Mars"}, "'Mars' is not valid"),
        ({"ARGS": "a"}, "pass a list"),
        ({"ARGS": [1, 2]}, "too many positional arguments"),
        ({"ARGS": ["x" * MAX_VALUE_BYTES]}, "the limit is"),
        ({"KWARGS": {"value": HOUR}}, "timedelta"),
        ({"args": []}, "no option 'args'"),
    ]
    check_each(rows, check)


# Order


def test_priorities_have_three_levels_across_queues(backend: Any) -> None:
    submissions = [
        (-1, "default"),
        (0, "mail"),
        (1, "mail"),
        (-100, "mail"),
        (0, "default"),
        (100, "mail"),
        (5, "default"),
    ]
    for priority, queue in submissions:
        site.note.using(priority=priority, queue_name=queue).enqueue([priority, queue])
    work(backend, "default", "mail")
    assert site.calls == [list(submissions[index]) for index in (6, 2, 5, 4, 1, 0, 3)]


@pytest.mark.parametrize("use_tz", [True, False])
def test_a_task_waits_for_run_after(local: Any, manual_clock: ManualClock, use_tz: bool) -> None:
    with override_settings(USE_TZ=use_tz):
        due = datetime.now(timezone(-7 * HOUR) if use_tz else None) + HOUR
        result = site.note.using(run_after=due).enqueue()
        manual_clock.advance(3500)
        assert finished(local, result).status == "READY"
        manual_clock.advance(500)
        assert finished(local, result).status == "SUCCESSFUL"
        assert local.get_result(result.id).task.run_after == due
        assert (result.finished_at.tzinfo is not None) is use_tz


def test_any_name_is_a_queue_of_its_own(store: kafkalite.Store) -> None:
    names = ["a b", "a-b", "a_b", "a.b", "a/b", "", "..", "é", "è", "a.high", "a", "x" * 300, "x" * 301]
    with configured(tasks_setting(store.path, (), PREFIX="p" * 115)) as backend:
        for name in names:
            site.note.using(queue_name=name).enqueue(name)
        for count, name in enumerate(names, 1):
            work(backend, name)
            assert site.calls == names[:count]


def test_backends_on_one_store_are_separate(store: kafkalite.Store) -> None:
    setting = tasks_setting(store.path)
    with configured(setting | {"other one": setting["default"]}) as backend:
        result = site.note.using(backend="other one").enqueue()
        assert finished(backend, result).status == "READY"
        with pytest.raises(DoesNotExist):
            backend.get_result(result.id)
        assert finished(compat.tasks.task_backends["other one"], result).status == "SUCCESSFUL"


# Canceling


def test_a_canceled_task_fails_without_running(backend: Any, store: kafkalite.Store, signals: list[Any]) -> None:
    times = [None, datetime.now(UTC) - HOUR, datetime.now(UTC) + HOUR]
    results = [site.note.using(run_after=time).enqueue() for time in times]
    queue = store.topic("django.default.queue.default.normal", create=False)
    assert queue.scheduled_count() == 1
    for result in results:
        assert backend.cancel(result.id) is True
        assert backend.cancel(result.id) is False
        finished_at = backend.get_result(result.id).finished_at
        assert finished_at is not None
    assert queue.scheduled_count() == 0
    for result in results:
        assert finished(backend, result).status == "FAILED"
        assert errors_of(result) == [TaskCanceledError]
        assert "canceled" in result.errors[0].traceback
    assert site.calls == []
    assert signals == [("enqueued", "READY")] * 3


def test_a_canceled_task_is_running_until_its_code_has_stopped(
    backend: Any, signals: list[Any], caplog: pytest.LogCaptureFixture
) -> None:
    result = site.scripted.enqueue()
    site.during.append(lambda _: site.calls.extend([backend.cancel(result.id), status_of(result)]))

    finished(backend, result)

    assert site.calls == [True, "RUNNING"]
    assert result.status == "FAILED"
    assert errors_of(result) == [TaskCanceledError]
    assert signals == [("enqueued", "READY"), ("started", "RUNNING")]
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


def test_a_finished_task_cannot_be_canceled(backend: Any) -> None:
    result = finished(backend, site.note.enqueue())

    assert backend.cancel(result.id) is False
    assert backend.get_result(result.id) == result


# Attempts


@pytest.mark.parametrize(("lost", "status"), [(1, "SUCCESSFUL"), (2, "FAILED")])
def test_lost_workers_have_their_own_limit(local: Any, signals: list[Any], caplog: Any, lost: int, status: str) -> None:
    result = site.note.enqueue()
    for _ in range(lost):
        forge(local, result, status="RUNNING", worker_ids=["lost"])
        deliver(local, result)
    assert errors_of(finished(local, result)) == [WorkerLostError] * lost
    assert signals[-1] == ("finished", status)
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [WorkerLostError] * (
        status == "FAILED"
    )


def test_retry_after_uses_an_attempt_and_defer_does_not(backend: Any) -> None:
    result = site.scripted.enqueue()
    seen = []
    for kind in [kafkalite.Defer, kafkalite.RetryAfter] * 3:
        site.during.append(raising(kind(3600)))
        assert backend.run_due(skip_delays=True) == 1
        assert backend.run_due() == 0
        result.refresh()
        seen.append((result.status, result.attempts))
    assert seen == [*[("READY", attempts) for attempts in (0, 1, 1, 2, 2)], ("FAILED", 3)]
    assert errors_of(result) == [kafkalite.RetryAfter] * 3


def test_a_receiver_that_raises(local: Any, caplog: pytest.LogCaptureFixture) -> None:
    receiver = raising(ZeroDivisionError())
    for signal, status in (
        (compat.tasks.signals.task_started, "FAILED"),
        (compat.tasks.signals.task_finished, "SUCCESSFUL"),
    ):
        caplog.clear()
        signal.connect(receiver)
        try:
            assert finished(local, site.note.enqueue()).status == status
        finally:
            signal.disconnect(receiver)
        assert [record.exc_info[0] for record in caplog.records if record.levelno == logging.ERROR] == [
            ZeroDivisionError
        ]


# Database transactions


def status_of(result: Any) -> str | None:
    with suppress(DoesNotExist):
        return str(result.task.get_result(result.id).status)
    return None


@pytest.mark.parametrize("aliases", ["default", "other", "default other", "other default", "other default other"])
def test_a_task_is_stored_once_every_open_transaction_has_committed(backend: Any, signals: Any, aliases: str) -> None:
    def nest(left: list[str], rolled_back: int) -> Any:
        if not left:
            return site.note.enqueue()
        with transaction.atomic(left[0]):
            result = nest(left[1:], rolled_back)
            assert backend.run_due() == 0
            assert signals == []
            assert status_of(result) == (None if 0 < rolled_back < len(left) else "READY")
            transaction.set_rollback(len(left) == rolled_back, left[0])
        return result

    for depth, _ in enumerate(aliases.split(), 1):
        assert status_of(nest(aliases.split(), depth)) is None
        assert backend.run_due() == 0
    result = nest(aliases.split(), 0)
    assert signals == [("enqueued", "READY")]
    assert backend.run_due() == 1
    assert status_of(result) == "SUCCESSFUL"

    if _pending:
        # A handled exception of the client may refer to the frame that has called the hook.
        gc.collect()
    assert not _pending


@pytest.mark.real_time
def test_an_uncommitted_task_keeps_its_arguments_and_can_be_canceled(backend: Any) -> None:
    with transaction.atomic():
        async_to_sync(site.note.aenqueue)(value := [1])
        value.append(2)
        canceled = site.note.using(run_after=datetime.now(UTC) + HOUR).enqueue(3)
        assert backend.cancel(canceled.id) is True
        assert backend.cancel(canceled.id) is False
        assert status_of(canceled) == "FAILED"
        assert backend.run_due() == 0
    assert errors_of(finished(backend, canceled)) == [TaskCanceledError]
    assert site.calls == [[1]]
    assert backend.task_store.retry(canceled.id)
    assert finished(backend, canceled).return_value == [3, {}]


def test_a_receiver_that_raises_loses_no_task_of_a_transaction(local: Any, caplog: pytest.LogCaptureFixture) -> None:
    compat.tasks.signals.task_enqueued.connect(receiver := raising(ZeroDivisionError()))
    try:
        with transaction.atomic():
            results = [site.note.enqueue() for _ in range(3)]
    finally:
        compat.tasks.signals.task_enqueued.disconnect(receiver)
    assert list(map(status_of, results)) == ["READY"] * 3
    assert "ZeroDivisionError" in caplog.text


def test_a_task_that_is_lost_after_the_commit_has_no_result(local: Any, monkeypatch: Any) -> None:
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        result = site.note.enqueue()
    assert status_of(result) is None
    monkeypatch.setattr(local.task_store, "add", raising(StoreBusyError("busy")))
    with pytest.raises(StoreBusyError), transaction.atomic():
        result = site.note.enqueue()
    assert status_of(result) is None


@pytest.mark.parametrize("option", [True, False])
def test_a_task_is_stored_at_once_without_the_option_or_autocommit(store: Any, monkeypatch: Any, option: bool) -> None:
    with configured(tasks_setting(store.path, ENQUEUE_ON_COMMIT=option)) as backend, transaction.atomic():
        monkeypatch.setitem(connection.settings_dict, "AUTOCOMMIT", not option)
        assert backend.task_store.get(site.note.enqueue().id)


# Django


@pytest.mark.parametrize("package", compat.PACKAGES)
def test_each_api_gets_its_own_classes_signals_and_errors(local: Any, monkeypatch: Any, package: str) -> None:
    api = pytest.importorskip(package)
    sent = []
    monkeypatch.setattr(site, "scripted", task := api.task(takes_context=True)(site.scripted.func))

    def receive(task_result: Any, **_: object) -> None:
        sent.append(type(task_result))

    for name in ("enqueued", "started", "finished"):
        getattr(api.signals, f"task_{name}").connect(receive)
    site.during.append(lambda context: sent.append(type(context)))
    assert finished(local, task.enqueue()).status is api.TaskResultStatus.SUCCESSFUL
    assert sent == [api.TaskResult, api.TaskResult, api.TaskContext, api.TaskResult]
    for refused in (lambda: task.get_result("0"), lambda: task.using(priority=101), api.task(site.plain).enqueue):
        with pytest.raises(api.exceptions.TaskException):
            refused()


@pytest.mark.parametrize(("max_age", "count"), [(0, 2), (None, 1)])
def test_connections_last_as_long_as_in_requests(
    local: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, max_age: int | None, count: int
) -> None:
    monkeypatch.setitem(connection.settings_dict, "NAME", str(tmp_path / "site.sqlite3"))
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", max_age)
    connection.close()
    try:
        with override_settings(DEBUG=True):
            for rollback in (True, False, False):
                with transaction.atomic():
                    transaction.on_commit(site.query.enqueue)
                    transaction.set_rollback(rollback)
            connection.close()
            work(local)
        assert len(site.calls) == 2
        assert len(set(site.calls)) == count
        assert len(connection.queries) == 1
        assert (connection.connection is None) is (max_age == 0)
    finally:
        connection.close()


@pytest.mark.real_time
def test_threads_share_one_store_until_the_setting_changes(tmp_path: Path) -> None:
    def enqueue(number: int) -> Any:
        return site.note.enqueue(number).task.get_backend().task_store

    with configured(tasks_setting(tmp_path / "new.klite")) as backend, ThreadPoolExecutor(8) as pool:
        (shared,) = set(pool.map(enqueue, range(40)))
        work(backend)
        assert sorted(site.calls) == list(range(40))
    with pytest.raises(ClosedError):
        shared.store.topics()


def test_config_reaches_the_store(tmp_path: Path) -> None:
    with configured(tasks_setting(tmp_path / "new.klite", CONFIG={"durability": "interval"})) as backend:
        assert backend.task_store.store.settings["durability"] == "interval"


def test_an_invalid_option_is_named() -> None:
    def check(name: str, value: object) -> None:
        with pytest.raises(ImproperlyConfigured, match=name), configured(tasks_setting("a.klite", **{name: value})):
            pass

    rows = {
        "STORE": [None, "", 5],
        "CONFIG": ["a=b"],
        "CRON": [["shop.job"], {"shop.job": "@daily"}],
        "TASK_MODULES": ["shop", [""], ["shop.*"], [5]],
        "RESULT_TTL": [60, timedelta(0)],
        "MAX_ATTEMPTS": [0, 101, True, "3"],
        "MAX_LOST_WORKERS": [0],
        "MAX_BLOCKED_TIME": [60],
        "ENQUEUE_ON_COMMIT": ["no"],
        "PREFIX": ["", "a b", "é", "p" * 116],
        "PATH": ["a"],
        "prefix": ["a"],
    }
    check_each([(name, value) for name, values in rows.items() for value in values], check)


def test_the_system_check_warns_of_a_relative_path_and_opens_nothing(tmp_path: Path) -> None:
    for location in ("a.klite", tmp_path / "a.klite", "kafka://localhost:1", ":memory:"):
        with configured(tasks_setting(location)):
            message_ids = [message.id for message in checks.run_checks()]

        # Once a test has imported both Django's tasks and their backport, each of them runs the check.
        task_checks = [check for check in checks.registry.registry.get_checks() if check.__name__ == "check_tasks"]
        assert task_checks
        assert message_ids == (["kafkalite.W001"] * len(task_checks) if location == "a.klite" else [])
    assert not list(tmp_path.iterdir())


def test_the_command_refuses_what_it_cannot_run(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    def check(setting: dict[str, Any], arguments: str, message: str) -> None:
        with configured(setting), pytest.raises(CommandError, match=message):
            call_command("kafkalite_worker", *arguments.split())

    monkeypatch.setattr(worker, "configure_logging", lambda _: None)
    usual = tasks_setting(store.path)
    rows = [
        (usual, "--backend other", "'other' doesn't exist"),
        (usual, "-q mail -q post", "no queue 'post'"),
        (usual, "--job-timeout 0", "timeout=0.0 is not valid"),
        (usual, "--workers 0", "workers=0 is not valid"),
        (tasks_setting(":memory:"), "", "use a path"),
        ({"default": {"BACKEND": f"{compat.PACKAGE}.backends.dummy.DummyBackend"}}, "", "not a KafkaliteBackend"),
    ]
    check_each(rows, check)


def test_the_language_and_time_zone_end_with_their_task(local: Any) -> None:
    from django.utils import timezone, translation

    def current(_: object) -> list[str]:
        return [translation.get_language(), timezone.get_current_timezone_name()]

    site.during += [current, lambda _: [translation.activate("de"), timezone.activate("Asia/Tokyo")], current]
    first, _, last = (site.scripted.enqueue() for _ in range(3))
    assert finished(local, first).return_value == finished(local, last).return_value


def test_any_alias_has_its_own_valid_prefix(backend: Any) -> None:
    aliases = ["a" + " " * 300, "b" + " " * 300]
    assert len({type(backend)(alias, {"OPTIONS": {"STORE": ":memory:"}}).task_store.prefix for alias in aliases}) == 2


def test_a_transaction_that_a_task_leaves_open_does_not_hold_up_later_tasks(local: Any) -> None:
    site.during.extend([lambda _: transaction.atomic().__enter__(), lambda _: site.note.enqueue("child").id])
    for _ in range(2):
        deliver(local, site.scripted.enqueue())
    work(local)
    assert site.calls == ["child"]


def test_a_transaction_of_the_store_is_checked_at_the_call_and_not_at_djangos_commit(backend: Any) -> None:
    store = backend.task_store.store

    with transaction.atomic(), store.transaction(), pytest.raises(TransactionStateError):
        site.note.enqueue()
    with store.transaction(), transaction.atomic(), store.autocommit():
        site.note.enqueue()

    assert backend.run_due() == 1
