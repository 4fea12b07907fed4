"""A rebuild of the index says why it runs and how far it is, and other processes wait for it."""

import contextlib
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreBusyError
from kafkalite.storage import recovery
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.opening import opener
from kafkalite.system import clock, disk, locks
from kafkalite.system.shared_page import SharedPage, read_rebuild_steps
from tests.unit.storage.kit import abandon, marked_open, reboot, values
from tests.unit.storage.opening_kit import NAMES, filled

SECONDS_PER_FRAME = 4


@pytest.fixture
def slow_rebuild(monkeypatch: pytest.MonkeyPatch, path: Path) -> None:
    """Provide a store without its index, whose rebuild takes long."""
    resolve(filled(path)).index.unlink()
    add = recovery.Derivation.add

    def add_slowly(*arguments: object) -> object:
        clock.sleep(SECONDS_PER_FRAME)
        return add(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(recovery.Derivation, "add", add_slowly)


@pytest.mark.parametrize("cause", ["missing", "machine stopped"])
def test_a_short_rebuild_logs_its_reason_without_a_warning(
    path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, cause: str
) -> None:
    filled(path)
    if cause == "missing":
        resolve(path).index.unlink()
    else:
        abandon(marked_open(path))
        reboot(monkeypatch)
    caplog.set_level("INFO", "kafkalite")

    kafkalite.connect(path).close()

    assert str(path) in caplog.messages[0]
    assert cause in caplog.messages[0]
    assert {record.levelname for record in caplog.records} == {"INFO"}


@pytest.mark.usefixtures("slow_rebuild")
@pytest.mark.parametrize("is_configured", [False, True])
def test_a_long_rebuild_is_visible_once_with_any_logging(
    path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    capsys: pytest.CaptureFixture[str],
    is_configured: bool,
) -> None:
    if not is_configured:
        monkeypatch.setattr(logging.root, "handlers", [])

    kafkalite.connect(path).close()

    printed_lines = capsys.readouterr().err.splitlines()
    first_line, *_, last_line = caplog.messages if is_configured else printed_lines
    assert "missing" in first_line
    assert "% done" in first_line
    assert last_line.startswith("finished")
    assert bool(printed_lines) != is_configured


@pytest.mark.usefixtures("slow_rebuild")
def test_a_rebuild_advances_the_counter_that_others_read(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    counters = []
    monkeypatch.setattr(clock, "sleep", lambda _: counters.append(read_rebuild_steps(run)))
    run = resolve(path).run

    kafkalite.connect(path).close()

    assert len(set(counters)) > len(NAMES)


@contextlib.contextmanager
def other_process_rebuilding(path: Path, monkeypatch: pytest.MonkeyPatch, *, is_stuck: bool) -> Iterator[None]:
    """Hold RECOVER for five minutes of the test's sleeps, as another process would. It gets stuck after one."""
    place = resolve(path)
    place.run.mkdir()
    started = clock.monotonic()
    sleep = clock.sleep

    with place.file.open("r+b", buffering=0) as file, contextlib.closing(SharedPage(place.run, b"")) as page:
        byte = locks.FIRST_BYTE + locks.RECOVER
        disk.lock_call(file.fileno(), byte)()

        def rebuild_meanwhile(_seconds: float) -> None:
            sleep(1)
            elapsed_seconds = clock.monotonic() - started
            if elapsed_seconds > 300:
                page.close()
                disk.unlock_call(file.fileno(), byte)()
            elif elapsed_seconds < 60 or not is_stuck:
                page.rebuild_steps[0] += 1

        with monkeypatch.context() as patch:
            patch.setattr(clock, "sleep", rebuild_meanwhile)
            yield


def test_opening_waits_for_a_rebuild_that_progresses(
    path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    filled(path)

    with other_process_rebuilding(path, monkeypatch, is_stuck=False):
        store = kafkalite.connect(path)

    with store:
        assert values(store) == NAMES
    assert "another process" in caplog.messages[0]


def test_opening_gives_up_on_a_rebuild_that_is_stuck(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    filled(path)
    started = clock.monotonic()

    with other_process_rebuilding(path, monkeypatch, is_stuck=True), pytest.raises(StoreBusyError):
        kafkalite.connect(path)

    assert clock.monotonic() - started == pytest.approx(60 + opener.OPEN_TIMEOUT, abs=15)
