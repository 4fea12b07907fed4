"""Every kind of reader keeps its named pipe between waits, and releases it when it ends."""

import asyncio
import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, aio
from kafkalite.api.store import engine_of
from kafkalite.system import wakeup
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.waiting import LogWatcher
from kafkalite.system.wakeup import Interest, Sleeper
from tests.kit.manual_clock import until
from tests.unit.local.read.waiting import on_wait

RECORDS = 5
KINDS = ["consumer_group", "share_group", "read"]


@pytest.fixture
def created(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The names of the pipes that the test has created."""
    names = []
    listen = wakeup.native.listen

    def counting_listen(directory: int, name: str, access: Any) -> Any:
        names.append(name)
        return listen(directory, name, access)

    monkeypatch.setattr(wakeup.native, "listen", counting_listen)
    return names


def pipes(path: Path) -> list[Path]:
    return list(path.parent.rglob("*.wake"))


def wait_briefly(store: Store, interest: Interest) -> None:
    engine_of(store).wakeup.wait(interest, lambda: False, Deadline(0))


@pytest.mark.parametrize("kind", KINDS)
def test_a_reader_creates_one_pipe_and_removes_it(path: Path, created: list[str], kind: str) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        with contextlib.ExitStack() as stack:
            reader = topic.read(until=None) if kind == "read" else stack.enter_context(getattr(store, kind)("g", topic))
            records = iter(reader)
            for _ in range(RECORDS):
                with on_wait(lambda: topic.append(b"x")):
                    next(records)
        if kind == "read":
            del reader, records

        assert len(created) == 1
        assert pipes(path) == []


@pytest.mark.real_time
@pytest.mark.parametrize("kind", KINDS)
def test_an_asyncio_reader_creates_one_pipe_and_removes_it(
    path: Path, created: list[str], monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    sleep = LogWatcher._sleep

    async def consume() -> None:
        async with aio.connect(path) as store:
            topic = await store.topic("t")

            async def append_and_sleep(watcher: LogWatcher, interest: Interest, seconds: float) -> None:
                store._context.store.topic("t").append(b"x")
                await sleep(watcher, interest, seconds)

            monkeypatch.setattr(LogWatcher, "_sleep", append_and_sleep)
            async with contextlib.AsyncExitStack() as stack:
                if kind == "read":
                    records = topic.read(until=None)
                else:
                    records = aiter(await stack.enter_async_context(getattr(store, kind)("g", topic)))
                for _ in range(RECORDS):
                    await anext(records)
            if kind == "read":
                del records

            assert len(created) == 1
            assert pipes(path) == []

    asyncio.run(consume())


@pytest.mark.real_time
def test_the_scan_of_followers_creates_one_pipe_and_removes_it(
    path: Path, created: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    sleep = Sleeper.sleep
    monkeypatch.setattr("kafkalite.api.following.MAX_SLEEP", 0.01)
    with kafkalite.connect(path) as store:
        topic = store.topic("t")

        def append_and_sleep(sleeper: Sleeper, seconds: float) -> None:
            topic.append(b"x", key=b"k")
            sleep(sleeper, seconds)

        monkeypatch.setattr(Sleeper, "sleep", append_and_sleep)
        records = topic.read(key=b"k", until=None)
        for _ in range(RECORDS):
            next(records)
        del records

        until(lambda: not pipes(path), "the scan has ended")
        assert len(created) == 1


def test_idle_readers_of_the_same_logs_share_a_pipe(path: Path, created: list[str]) -> None:
    with kafkalite.connect(path) as store:
        interests = [Interest([16]) for _ in range(50)]
        for interest in interests:
            wait_briefly(store, interest)

        assert len(created) == 1


def test_idle_pipes_are_limited_and_end_with_the_store(path: Path) -> None:
    interests = [Interest([log_id]) for log_id in range(16, 66)]
    with kafkalite.connect(path) as store:
        for interest in interests:
            wait_briefly(store, interest)
        assert len(pipes(path)) == wakeup.MAX_IDLE_ENDPOINTS
        sleepers = [entry.sleeper for entry in engine_of(store).wakeup._idle.values()]

    assert pipes(path) == []
    assert all(sleeper.receiver is None for sleeper in sleepers)


def expire_idle_pipe(store: Store) -> None:
    """Send the wake-ups for log 16 that another reader of it would request, two bytes each."""
    service = engine_of(store).wakeup
    for _ in range(wakeup.MAX_UNREAD_BYTES // 2):
        service.page.arm(16)
        service.notify([16])


@pytest.mark.real_time
@pytest.mark.needs("special files")
@pytest.mark.parametrize("in_loop", [False, True], ids=["blocking", "asyncio"])
def test_writers_remove_an_unread_pipe_and_its_reader_replaces_it(
    path: Path, monkeypatch: pytest.MonkeyPatch, *, in_loop: bool
) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 60)
    with kafkalite.connect(path) as store, asyncio.Runner() as runner:
        service = engine_of(store).wakeup
        watcher = LogWatcher(lambda: service, runner.get_loop())
        interest = Interest([16])

        def wait(ready: Callable[[], bool], deadline: Deadline) -> None:
            if in_loop:
                runner.run(watcher.until(interest, ready, deadline))
            else:
                service.wait(interest, ready, deadline)

        wait(lambda: False, Deadline(0))
        expire_idle_pipe(store)
        assert pipes(path) == []

        # The old pipe ends the first sleep. Only a new one can end the second.
        answers = iter([False, False, True])

        def notify_and_answer() -> bool:
            service.notify([16])
            return next(answers)

        deadline = Deadline(30)
        wait(notify_and_answer, deadline)

        assert not deadline.passed()
        assert len(pipes(path)) == 1
