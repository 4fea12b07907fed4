"""Reading leaves a cleanly closed store as it is, and the first write marks it as open safely."""

import contextlib
import errno
import itertools
import os
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import KafkaliteError, StoreGoneError
from kafkalite.storage.copy import backup
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.journal.superblock import HALF_SIZE, Superblock, SuperblockState
from kafkalite.system import clock
from tests.kit import faults, power, procs
from tests.unit.storage.kit import abandon, copied, reboot, state_of, values
from tests.unit.storage.opening_kit import NAMES, filled, holds, rebuilds

__all__ = ["rebuilds"]  # fixtures

APPEND_AND_DIE = """
import kafkalite, os, sys
kafkalite.connect(sys.argv[1]).topic("t").append(b"new", partition=0)
os._exit(0)
"""
READ_AND_DIE = """
import kafkalite, os, sys
store = kafkalite.connect(sys.argv[1])
assert len(list(store.topic("t").read())) == 5
os._exit(0)
"""
APPEND_IN_CHILD_AND_DIE = """
import kafkalite, os, sys
store = kafkalite.connect(sys.argv[1])
if os.fork():
    os.wait()
else:
    store.topic("t").append(b"new", partition=0)
os._exit(0)
"""
RUN_COMMAND = "import runpy; runpy.run_module('kafkalite', run_name='__main__')"
BOTH_OPEN = [SuperblockState.OPEN, SuperblockState.OPEN]


@pytest.fixture(params=[True, False], ids=["with index", "without index"])
def has_index(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


def closed_store(path: Path, has_index: bool) -> Path:
    filled(path)
    if not has_index:
        resolve(path).index.unlink()
    return path


def journal_files(path: Path) -> dict[str, tuple[int, bytes]]:
    """Return the modification time and the bytes of each file that is not derived."""
    files = [resolve(path).file, *path.glob("*.segment")]
    return {file.name: (file.stat().st_mtime_ns, file.read_bytes()) for file in files}


def half_states(path: Path) -> list[SuperblockState]:
    data = resolve(path).file.read_bytes()
    halves = [superblock.decode(data[start : start + HALF_SIZE]) for start in (0, HALF_SIZE)]
    return [half.state for half in halves if half]


# Reading


@pytest.mark.parametrize("read_only", [True, False])
def test_reading_changes_nothing(path: Path, has_index: bool, read_only: bool) -> None:
    before = journal_files(closed_store(path, has_index))

    with kafkalite.connect(path, read_only=read_only) as store:
        assert [record.value for record in store.topic("t", partitions=2).read()] == NAMES
        assert store.admin.stats().era == 0
        assert store.check().ok

    assert journal_files(path) == before
    assert not resolve(path).run.exists()


@pytest.mark.parametrize("command", [["info"], ["check"], ["consume", "t"], ["sql", "select * from t"]], ids=str)
def test_commands_that_read_change_nothing(path: Path, command: list[str]) -> None:
    name, *arguments = command
    if name == "sql":
        pytest.importorskip("duckdb")
    before = journal_files(closed_store(path, has_index=False))

    with procs.python(RUN_COMMAND, name, path, *arguments) as child:
        child.succeed()

    assert journal_files(path) == before


def test_a_read_only_store_neither_cleans_nor_delivers(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t", retention_ms=60_000).append(b"expired")
        store.topic("t").append(b"due", delay=60)
    before = journal_files(path)
    next_hour_ns = clock.wall_ns() + 3600 * 10**9
    monkeypatch.setattr(clock, "wall_ns", lambda: next_hour_ns)

    with kafkalite.connect(path, read_only=True) as store:
        assert values(store) == [b"expired"]
    assert journal_files(path) == before

    with kafkalite.connect(path) as store:
        assert b"due" in values(store)


def test_overlapping_and_killed_readers_change_nothing(path: Path, has_index: bool) -> None:
    before = journal_files(closed_store(path, has_index))

    store = kafkalite.connect(path, read_only=True)
    with procs.python(READ_AND_DIE, path) as child:
        child.succeed()
    abandon(store)
    kafkalite.connect(path).close()

    assert journal_files(path) == before


def test_a_copy_is_indexed_once_and_its_first_write_begins_an_era(path: Path, rebuilds: list[Path]) -> None:
    copy = copied(filled(path), path.parent, "copy")
    for _ in range(2):
        with kafkalite.connect(copy, read_only=True) as store:
            engine_of(store).refuse_replaced()

    holds(copy)

    assert rebuilds == [copy]
    assert state_of(copy).era == 1
    assert not resolve(copy).index_superblock.exists()


def test_the_backup_of_a_closed_store_needs_no_rebuild(path: Path, rebuilds: list[Path]) -> None:
    before = journal_files(filled(path))

    with kafkalite.connect(path, read_only=True) as store:
        store.backup(path.with_stem("backup"))
    holds(path.with_stem("backup"))

    assert journal_files(path) == before
    assert rebuilds == []


# The first write


def test_a_write_to_the_index_alone_marks_it_open(path: Path) -> None:
    with kafkalite.connect(filled(path)) as store:
        assert engine_of(store).write_index(lambda _: half_states(path)) == BOTH_OPEN


def test_a_writer_that_joins_a_reader_marks_it_open(
    path: Path, has_index: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader = kafkalite.connect(closed_store(path, has_index), read_only=True)
    records = reader.topic("t").read(0, until=None, timeout=60)
    assert [next(records).value for _ in NAMES] == NAMES

    with procs.python(APPEND_AND_DIE, path) as child:
        child.succeed()

    assert half_states(path) == BOTH_OPEN
    assert next(records).value == b"new"
    assert reader.admin.stats().era == (0 if has_index else 1)
    assert reader.check().ok
    engine_of(reader).refuse_replaced()

    abandon(reader)
    reboot(monkeypatch)
    holds(path, [*NAMES, b"new"])


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_of_a_reader_marks_it_open(path: Path, has_index: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    with procs.python(APPEND_IN_CHILD_AND_DIE, closed_store(path, has_index)) as parent:
        parent.succeed()

    assert half_states(path) == BOTH_OPEN
    reboot(monkeypatch)
    holds(path, [*NAMES, b"new"])


def test_a_copied_replica_gets_its_own_id_when_it_is_opened_for_writing(path: Path) -> None:
    with kafkalite.connect(filled(path)) as store:
        engine_of(store).set_replica(7, 1)
    copy = copied(path, path.parent, "copy")
    before = journal_files(copy)

    with kafkalite.connect(copy, read_only=True):
        assert journal_files(copy) == before
        with kafkalite.connect(copy) as store:
            assert engine_of(store).replica.id == state_of(copy).copy != 7

    assert state_of(copy).era == 0


def test_a_backup_is_complete_if_an_era_begins_after_its_snapshot(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    superblock_of = backup.superblock_of

    def mark_open_first(engine: Engine) -> Superblock:
        engine.prepare_to_write()
        return superblock_of(engine)

    monkeypatch.setattr(backup, "superblock_of", mark_open_first)
    with kafkalite.connect(closed_store(path, has_index=False)) as store:
        store.backup(path.with_stem("backup"))

    holds(copied(path.with_stem("backup"), path.parent, "restored"))


def test_a_store_that_was_overwritten_under_a_reader_is_not_marked_open(path: Path) -> None:
    newer = copied(filled(path), path.parent, "newer")
    holds(newer)

    with kafkalite.connect(path) as store:
        with resolve(path).file.open("r+b") as file:
            file.write(resolve(newer).file.read_bytes())
        with pytest.raises(StoreGoneError, match="overwritten"):
            store.topic("t").append(b"new")


@pytest.mark.parametrize("ending", [None, abandon, kafkalite.Store.close], ids=["stays open", "all die", "closes"])
@pytest.mark.parametrize(
    "kind", [faults.crash(), faults.torn(), faults.failing(errno.EIO, lasting=False)], ids=lambda kind: kind.name
)
def test_the_next_writer_finishes_an_interrupted_first_write(
    path: Path,
    has_index: bool,
    kind: faults.Kind,
    ending: Callable[[kafkalite.Store], None] | None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for number in itertools.count(1):
        location = closed_store(path.with_stem(f"store{number}"), has_index)
        store = kafkalite.connect(location)
        with faults.Injector(kind, number) as fault, contextlib.suppress(faults.Crash, KafkaliteError):
            engine_of(store).prepare_to_write()
        if ending:
            ending(store)
            store = kafkalite.connect(location)

        store.topic("t").append(b"new", partition=0)

        assert half_states(location) == BOTH_OPEN
        assert store.admin.stats().era == state_of(location).era
        assert (store.admin.stats().era == 0) is has_index
        assert store.check().ok
        abandon(store)
        reboot(monkeypatch)
        holds(location, [*NAMES, b"new"])
        if fault.struck is None:
            break
    assert number > 2


def test_a_power_cut_around_the_first_write_loses_nothing(path: Path, has_index: bool, seed: int) -> None:
    root = path.parent / "disk"
    root.mkdir()
    location = root / path.name
    index_file = resolve(location).index
    with power.Machine(root, index=index_file) as machine:
        closed_store(location, has_index)
        closed_at = len(machine.changes)
        with kafkalite.connect(location) as store:
            store.topic("t").append(b"new", partition=0)
            acknowledged_at = len(machine.changes)

    simulated_disk = power.Disk()
    for count, (change, index_bytes) in enumerate(zip(machine.changes, machine.indexes, strict=True), 1):
        simulated_disk.apply(change)
        if count < closed_at:
            continue

        for outcome in (power.LOST, power.KEPT, power.WITHOUT_NAMES, power.WITHOUT_BYTES, power.torn(seed + count)):
            with power.Machine(root, simulated_disk.cut(outcome), boot=1):
                index_file.write_bytes(index_bytes or b"")
                with kafkalite.connect(location, create=False) as store:
                    recovered = values(store)
                holds(location, recovered)

            if count >= acknowledged_at or recovered != NAMES:
                assert recovered == [*NAMES, b"new"], (count, outcome)


# The size of a new store


def journal_bytes(path: Path) -> int:
    return sum(len(data) for _, data in journal_files(path).values())


@pytest.mark.parametrize("sessions", [1, 10])
def test_ten_events_take_at_most_64_kib(path: Path, sessions: int) -> None:
    for _ in range(sessions):
        with kafkalite.connect(path) as store:
            for _ in range(10 // sessions):
                store.topic("notes", key_index=True).append(os.urandom(1000), key=b"alice")
            with store.consumer_group("readers", "notes") as group:
                assert list(group.records(until="end"))

    assert journal_bytes(path) <= 64 * 1024


def test_a_small_store_stays_small_when_it_is_copied_and_vacuumed(tmp_path: Path) -> None:
    copy = copied(filled(tmp_path / "notes.klite"), tmp_path, "copy")

    holds(copy)
    assert journal_bytes(copy) <= 64 * 1024

    kafkalite.vacuum(copy)
    assert journal_bytes(copy) <= 64 * 1024
