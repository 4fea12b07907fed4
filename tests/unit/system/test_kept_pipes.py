"""A writer keeps the pipes of readers open between wake-ups, and still notices when readers come and go."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from kafkalite.system import disk, wakeup
from kafkalite.system.shared_page import SharedPage
from kafkalite.system.wakeup import Sleeper, Wakeup

pytestmark = pytest.mark.needs("special files")

LOG_ID = 16


@pytest.fixture
def writer(tmp_path: Path) -> Iterator[Wakeup]:
    with contextlib.closing(Wakeup(tmp_path, SharedPage(tmp_path))) as service:
        yield service


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Wakeup]:
    with contextlib.closing(Wakeup(tmp_path, SharedPage(tmp_path))) as service:
        yield service


@pytest.fixture
def kept(reader: Wakeup, writer: Wakeup) -> Iterator[Sleeper]:
    """A sleeper whose pipe the writer keeps open."""
    with contextlib.closing(reader.sleeper()) as sleeper:
        wake(writer, times=2)
        sleeper.drain()
        yield sleeper


def wake(writer: Wakeup, times: int = 1) -> None:
    for _ in range(times):
        writer.page.arm(LOG_ID)
        writer.notify([LOG_ID])


def kill(sleeper: Sleeper) -> None:
    """Close a sleeper's pipe and leave its name, as a killed process does."""
    assert sleeper.receiver is not None
    sleeper.receiver.close()


def open_pipe_count(path: Path) -> int:
    directory = disk.OpenFile(disk.open_directory(path))
    open_pipes = [pipe for pipe in path.glob("*.wake") if wakeup.native.is_listening(directory.fd, pipe.name)]
    return len(open_pipes)


def test_a_repeated_wake_up_opens_nothing(writer: Wakeup, kept: Sleeper) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(os, "open")
        wake(writer)

    assert kept.drain() == [LOG_ID]


def test_a_new_reader_is_woken_too(reader: Wakeup, writer: Wakeup, kept: Sleeper) -> None:
    with contextlib.closing(reader.sleeper()) as newcomer:
        wake(writer)

        assert newcomer.drain() == [LOG_ID]
        assert kept.drain() == [LOG_ID]


def test_the_next_wake_up_closes_a_removed_pipe(writer: Wakeup, kept: Sleeper, tmp_path: Path) -> None:
    (pipe,) = tmp_path.glob("*.wake")
    with pipe.open("wb", buffering=0) as probe:
        kept.close()
        wake(writer)

        with pytest.raises(BrokenPipeError):
            probe.write(b"x")


def test_the_kept_pipe_of_a_killed_reader_expires(writer: Wakeup, kept: Sleeper, tmp_path: Path) -> None:
    kill(kept)
    assert open_pipe_count(tmp_path) == 1  # The writer counts as a reader, so it cannot get SIGPIPE.

    wake(writer, times=wakeup.MAX_UNREAD_BYTES // 2)

    assert list(tmp_path.glob("*.wake")) == []


def test_a_killed_reader_is_noticed_when_another_starts(
    reader: Wakeup, writer: Wakeup, kept: Sleeper, tmp_path: Path
) -> None:
    (old_pipe,) = tmp_path.glob("*.wake")
    kill(kept)

    with contextlib.closing(reader.sleeper()):
        wake(writer)

    assert not old_pipe.exists()


def test_kept_pipes_are_limited_and_end_with_the_store(reader: Wakeup, writer: Wakeup, tmp_path: Path) -> None:
    sleepers = [reader.sleeper() for _ in range(wakeup.MAX_KEPT_PIPES + 3)]

    wake(writer, times=3)
    for sleeper in sleepers:
        assert sleeper.drain() == [LOG_ID] * 3
        kill(sleeper)
    assert open_pipe_count(tmp_path) == wakeup.MAX_KEPT_PIPES

    writer.close()
    assert open_pipe_count(tmp_path) == 0
