"""Pools of worker processes: what is refused before any process starts."""

import functools
import multiprocessing
import sys
import types
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import ConcurrentUseError, ConfigError, UnknownTopicError
from kafkalite.workers import groups
from kafkalite.workers.arguments import checked_handling
from tests.unit.workers.kit import fill, store

__all__ = ["store"]  # fixtures


def handle(record: object) -> None: ...


async def asynchronous(record: object) -> None: ...


def generator(record: object) -> Iterator[None]:
    yield


def test_share_group_that_is_entered_is_refused(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    with (
        store.share_group("g", "jobs") as group,
        pytest.raises(ConcurrentUseError, match="already in use"),
    ):
        group.run(handle)


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_both_kinds_of_group_refuse_invalid_retry_options(store: kafkalite.Store, kind: str) -> None:
    fill(store, [b"a"])
    group = getattr(store, kind)("g", "jobs")
    with pytest.raises(ConfigError, match="retries=-1 is not valid"):
        group.run(handle, retries=-1)
    for bad in (0, True, 1.5):
        with pytest.raises(ConfigError, match=f"max_jobs={bad} is not valid"):
            group.run(handle, max_jobs=bad)
    with pytest.raises(ConfigError, match="dead_letter=7 is not valid"):
        group.run(handle, dead_letter=7)
    with pytest.raises(ConfigError, match=r"dead_letter='jobs' .*reads"):
        group.run(handle, dead_letter="jobs")
    with pytest.raises(UnknownTopicError):
        group.run(handle, dead_letter="missing")


def test_more_workers_than_partitions_warns_with_a_hint(store: kafkalite.Store) -> None:
    fill(store, [b"a"], [b"b"])
    with pytest.warns(RuntimeWarning, match=r"5 workers for 2 partitions.*: 3 .*share group"):
        groups._warn_of_idle_workers(store.consumer_group("g", "jobs"), 5)
    groups._warn_of_idle_workers(store.consumer_group("g", "jobs"), 2)


class AsynchronousDesk:
    async def __call__(self, record: object) -> None: ...


def local() -> Callable[..., object]:
    def inner(record: object) -> None: ...

    return inner


@pytest.mark.parametrize(
    ("handler", "why"),
    [
        (lambda record: None, "it is a lambda"),
        (local(), "inside a function"),
        (functools.partial(local()), "cannot be imported"),
        (generator, "is a generator"),
        ("tests.handle", "takes a record"),
    ],
)
def test_handler_that_no_other_process_can_import_is_refused_saying_why(
    store: kafkalite.Store, handler: Any, why: str
) -> None:
    fill(store, [b"a"])
    with pytest.raises(ConfigError, match=why):
        store.consumer_group("g", "jobs").run(handler)


def test_handler_of_an_interpreter_is_refused(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    typed = types.ModuleType("__main__")
    typed.__spec__ = None
    exec("def handler(record): ...", vars(typed))
    monkeypatch.setitem(sys.modules, "__main__", typed)
    fill(store, [b"a"])
    with pytest.raises(ConfigError, match="typed into an interpreter"):
        store.consumer_group("g", "jobs").run(typed.handler)


def test_worker_starts_no_workers(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(multiprocessing.current_process(), "name", "kafkalite-worker-1")
    fill(store, [b"a"])
    with pytest.raises(ConfigError, match='under `if __name__ == "__main__":`'):
        store.consumer_group("g", "jobs").run(handle, until="end")


@pytest.mark.parametrize(
    ("given", "error", "why"),
    [
        ({"workers": 0}, ConfigError, "workers=0"),
        ({"workers": True}, ConfigError, "workers=True"),
        ({"retries": -1}, ConfigError, "retries=-1"),
        ({"backoff": -1}, ConfigError, "backoff=-1"),
        ({"concurrency": 0}, ConfigError, "concurrency=0"),
        ({"lifespan": lambda: None}, ConfigError, "the lifespan .* is a lambda"),
        ({"until": "latest"}, ConfigError, "until='latest'"),
        ({"dead_letter": "nowhere"}, UnknownTopicError, "nowhere"),
        ({"dead_letter": "jobs"}, ConfigError, "the group itself reads"),
        ({"on_error": "ignore"}, ConfigError, "use one of 'raise', 'skip', 'dead_letter'"),
    ],
)
def test_invalid_arguments_are_refused_before_a_process_starts(
    store: kafkalite.Store, given: dict[str, Any], error: type[Exception], why: str
) -> None:
    fill(store, [b"a"])
    with pytest.raises(error, match=why):
        store.consumer_group("g", "jobs").run(handle, **given)


def test_group_that_is_entered_or_does_not_commit_is_refused(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    with (
        store.consumer_group("g", "jobs") as group,
        pytest.raises(ConcurrentUseError, match="already in use"),
    ):
        group.run(handle)
    with pytest.raises(ConfigError, match="enable_auto_commit=False"):
        store.consumer_group("g", "jobs", enable_auto_commit=False).run(handle)


def test_callback_that_no_other_process_can_import_is_refused(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    group = store.consumer_group("g", "jobs", on_assigned=lambda *_: None)
    with pytest.raises(ConfigError, match="importable"):
        group.run(handle)


def test_async_handlers_are_recognized_through_partials_and_objects() -> None:
    handlers = [
        asynchronous,
        functools.partial(asynchronous),
        AsynchronousDesk(),
        functools.partial(AsynchronousDesk()),
    ]
    assert [checked_handling(handler).is_async for handler in handlers] == [True] * 4
    assert [checked_handling(handler).is_async for handler in (handle, functools.partial(handle))] == [False] * 2


def test_a_run_to_the_end_does_not_wait_for_a_topic(store: kafkalite.Store) -> None:
    with pytest.raises(UnknownTopicError, match="later"):
        store.consumer_group("g", "later").run(handle, until="end")


@pytest.mark.parametrize("module", ["socket", "threading"])
def test_a_process_that_gevent_has_patched_is_refused(store: kafkalite.Store, module: str) -> None:
    group = store.consumer_group("g", fill(store, [b"a"]))
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "gevent.monkey", types.SimpleNamespace(is_module_patched=module.__eq__))
        with pytest.raises(ConfigError, match="gevent's monkey patching"):
            group.run(handle)
