"""Waiting for a log to grow, in one process: no wake-up is lost, and no file is left."""

import errno
import os
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.system import disk, wakeup
from kafkalite.system.clock import Deadline
from kafkalite.system.shared_page import SharedPage
from kafkalite.system.wakeup import Interest, Wakeup
from tests.kit.faults import Injector, failing

PATIENCE = 60.0


@pytest.fixture
def wakeups(tmp_path: Path) -> Iterator[tuple[Wakeup, Wakeup]]:
    """Of a sleeper and of who publishes, in a directory whose name is longer than a socket's may be."""
    directory = tmp_path / ("long" * 40)
    directory.mkdir()
    pair = Wakeup(directory, SharedPage(directory)), Wakeup(directory, SharedPage(directory))
    yield pair
    assert list(directory.glob("*.wake")) == []
    for instance in pair:
        instance.close()
        instance.close()


class Sleeper:
    """A thread that waits until `grow` was called, and the number of times it looked."""

    def __init__(self, wakeup: Wakeup, log_ids: list[int]) -> None:
        self.looks = 0
        self.answers: list[bool] = []
        self._grown = threading.Event()
        self._asleep = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(wakeup, log_ids))
        self._thread.start()
        assert self._asleep.wait(PATIENCE)

    def _run(self, wakeup: Wakeup, log_ids: list[int]) -> None:
        self.answers.append(wakeup.wait(Interest(log_ids), self._ready, Deadline(PATIENCE)))

    def _ready(self) -> bool:
        self.looks += 1
        if self.looks == 2:
            self._asleep.set()
        return self._grown.is_set()

    def grow(self) -> None:
        self._grown.set()

    def join(self) -> None:
        self._thread.join(PATIENCE)
        assert self.answers == [True]


@pytest.mark.real_time  # the manual clock ends a sleep without a notification
def test_notify_wakes_the_readers_of_that_log(wakeups: tuple[Wakeup, Wakeup], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", PATIENCE)
    sleepers = [Sleeper(wakeups[0], [16, 17]) for _ in range(3)]
    for sleeper in sleepers:
        sleeper.grow()
    wakeups[1].notify([17])
    for sleeper in sleepers:
        sleeper.join()


@pytest.mark.real_time  # the manual clock replaces the socket's timeout
def test_lost_notification_delays_by_at_most_a_second(
    wakeups: tuple[Wakeup, Wakeup], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 0.01)
    sleeper = Sleeper(wakeups[0], [16])
    sleeper.grow()
    sleeper.join()


def test_wait_returns_at_once_when_ready(wakeups: tuple[Wakeup, Wakeup]) -> None:
    assert wakeups[0].wait(Interest([16]), lambda: True, Deadline(0))


def test_wait_times_out(wakeups: tuple[Wakeup, Wakeup]) -> None:
    assert not wakeups[0].wait(Interest([16]), lambda: False, Deadline(0))
    assert not wakeups[0].wait(Interest([16]), lambda: False, Deadline(0.02))


def test_notify_without_waiters_does_nothing(wakeups: tuple[Wakeup, Wakeup]) -> None:
    wakeups[0].notify([16])
    assert not wakeups[0].page.disarm(16)


class Between:
    """Armed bytes, where somebody arms in between each look at one and whatever follows it."""

    def __init__(self, armed: memoryview) -> None:
        self._armed = armed

    def __getitem__(self, place: int) -> int:
        was_armed = self._armed[place]
        self._armed[place] = 1
        return was_armed

    def __setitem__(self, place: int, value: int) -> None:
        self._armed[place] = value


def test_arming_during_a_disarm_is_not_lost() -> None:
    page = SharedPage(None)
    page.armed = Between(page.armed)  # type: ignore[assignment]
    assert not page.disarm(16)  # of nobody, so nobody is notified
    assert page.disarm(16)


def leave_behind(wakeups: Wakeup, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the entry of a sleeper whose process does not exist."""
    with monkeypatch.context() as patch:
        patch.setattr(disk, "process_id", lambda: 2**31 - 4)
        sleeper = wakeups.sleeper()
    sleeper.close()  # as in a forked child, which leaves the entry
    return sleeper._name


def test_the_entry_of_a_killed_process_is_removed(
    wakeups: tuple[Wakeup, Wakeup], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    [entry] = tmp_path.rglob(leave_behind(wakeups[0], monkeypatch))
    wakeups[0].page.arm(16)
    wakeups[1].notify([16])
    assert not entry.exists()


@pytest.mark.needs("special files")
def test_a_pipe_survives_a_cleanup_during_its_creation(
    wakeups: tuple[Wakeup, Wakeup], monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, writer = wakeups
    mkfifo = vars(os)["mkfifo"]

    def create_and_clean_up(*arguments: object, **options: object) -> None:
        monkeypatch.setattr(os, "mkfifo", mkfifo)
        mkfifo(*arguments, **options)
        writer.remove_abandoned()

    monkeypatch.setattr(os, "mkfifo", create_and_clean_up)
    sleeper = reader.sleeper()
    sleeper.arm(Interest([16]))
    writer.remove_abandoned()
    writer.notify([16])

    assert sleeper.drain() == [16]
    sleeper.close()


@pytest.mark.needs("symlinks", "modes")
@pytest.mark.parametrize("link", [Path.symlink_to, Path.hardlink_to, lambda new, old: old.rename(new)])
def test_notify_does_not_write_to_a_foreign_file(
    wakeups: tuple[Wakeup, Wakeup], tmp_path: Path, link: Callable[[Path, Path], None]
) -> None:
    [directory] = tmp_path.iterdir()
    (tmp_path / "victim").write_text("unchanged")
    link(entry := directory / f"{disk.process_id()}-0.wake", tmp_path / "victim")
    wakeups[0].page.arm(16)
    wakeups[1].notify([16])
    assert entry.read_text() == "unchanged"
    entry.unlink()


def test_an_entry_that_cannot_be_removed_is_no_error(
    wakeups: tuple[Wakeup, Wakeup], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The commit that notifies is done by then."""
    for _ in range(2):
        leave_behind(wakeups[0], monkeypatch)
        wakeups[0].page.arm(16)
        with Injector(failing(errno.EIO, lasting=False), 1) as fault:
            wakeups[1].notify([16])
        assert fault.struck
        with Injector(failing(errno.EIO, lasting=False), 1) as fault:
            wakeups[0].sleeper().close()
        assert fault.struck
    monkeypatch.setattr(wakeup.native, "notify", lambda *_: False)
    wakeups[0].page.arm(16)
    wakeups[1].notify([16])


def test_notify_without_a_free_descriptor_is_no_error(
    wakeups: tuple[Wakeup, Wakeup], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_directory: int) -> list[str]:
        raise OSError(errno.EMFILE, "Too many open files")

    wakeups[0].page.arm(16)
    with monkeypatch.context() as patch:
        patch.setattr(disk, "names_in", refuse)
        wakeups[1].notify([16])


def test_without_a_directory_it_polls() -> None:
    alone = Wakeup(None, SharedPage(None))
    looks = iter([False, False, False, True])
    assert alone.wait(Interest([1]), lambda: next(looks), Deadline(PATIENCE))
    alone.close()


@pytest.mark.parametrize("durability", ["commit", "none"])
def test_a_follower_gets_each_record_as_it_is_committed(path: Path, durability: str) -> None:
    with kafkalite.connect(path, durability=durability) as store:  # type: ignore[arg-type]
        topic = store.topic("t", partitions=2)
        seen: list[bytes | None] = []
        changed = threading.Condition()

        def follow() -> None:
            for record in topic.read(until=None):
                with changed:
                    seen.append(record.value)
                    changed.notify()
                if record.value == b"19":
                    return

        thread = threading.Thread(target=follow)
        thread.start()
        for number in range(20):
            topic.append(b"%d" % number, partition=number % 2)
            with changed:
                assert changed.wait_for(lambda number=number: len(seen) > number, PATIENCE)  # type: ignore[misc]
        thread.join(PATIENCE)
        assert seen == [b"%d" % number for number in range(20)]
        assert store.check().ok


def test_an_append_succeeds_although_its_process_can_import_nothing_more(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A service that drops its privileges may lose access to the standard library."""
    with kafkalite.connect(tmp_path / "s.klite", segment_bytes=1 << 19) as store:
        topic = store.topic("t")
        engine_of(store).wakeup.page.arm(topic._state.log_id(0))
        monkeypatch.setitem(sys.modules, "socket", None)
        monkeypatch.setitem(sys.modules, "kafkalite.storage.cleaner.cleaner", None)
        assert [topic.append(bytes(400_000)).offset for _ in range(2)] == [0, 1]
