"""The power is cut after every change that a store makes to its disk, and again during recovery.

Each scenario runs in both layouts and at each durability level. Each crash point is tried with several outcomes for the
unflushed writes, and with an index that is absent, stale, current, mixed from several points in time, or garbage.
Durable commits must survive, no commit may be torn, and the store must remain usable. Finally, canaries inject bugs on
purpose, and each one must be detected.
"""

import random
import time
import zlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import CorruptRecordError
from kafkalite.storage import recovery
from kafkalite.storage.flush import Flusher
from kafkalite.storage.journal import frame, segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.system import disk
from kafkalite.system.clock import Deadline
from kafkalite.system.exiting import closed_at_exit
from tests.integration.faults import outage
from tests.integration.faults.outage import Cut, Recording, RecoveryChecker, cuts, record
from tests.integration.faults.power_cuts_kit import (
    DURABILITIES,
    LAYOUTS,
    STORIES,
    commits,
    cut_again,
    told,
    workshop,
)
from tests.kit.ledger import LEDGER
from tests.kit.power import KEPT, LOST, Change, Disk, Image, Machine, torn

__all__ = ["workshop"]  # fixtures

FAULT_CLASS = "power cuts"
KINDS = [("s.klite", "commit"), ("s", "commit"), ("s", "interval"), ("s.klite", "none")]


# The stories


def seed_of(*parts: object) -> int:
    return zlib.crc32(repr(parts).encode())


@pytest.mark.gate
@pytest.mark.parametrize(
    ("layout", "durability"),
    [
        ("s.klite", "commit"),
        ("s", "commit"),
        # Without --release, `tests/soak` tries a random share of these cuts.
        pytest.param("s", "interval", marks=pytest.mark.release),
        pytest.param("s.klite", "none", marks=pytest.mark.release),
    ],
)
@pytest.mark.parametrize("story", STORIES)
def test_power_cut_after_any_change_keeps_acknowledged_records(
    workshop: Path, story: str, layout: str, durability: str, seed: int
) -> None:
    recording = told(story, layout, durability, workshop)
    judge = RecoveryChecker(f"{story} {layout} {durability}", workshop / "place")
    torn_fates = 2 if durability == "commit" else 4  # more is waiting to be flushed
    judge.judge_all(recording, cuts(recording, seed, torn_fates))
    assert judge.complaints == []
    assert judge.judged >= 40


@pytest.mark.parametrize(("layout", "durability"), KINDS)
def test_a_power_cut_after_a_purge_brings_nothing_back(workshop: Path, layout: str, durability: str) -> None:
    simulated_disk = Disk()
    was_there = False
    for change in told("purge", layout, durability, workshop).machine.changes:
        simulated_disk.apply(change)
        was_there = was_there or any(b"GONE" in data for _, data in simulated_disk.cut(KEPT).files.values())
    assert was_there
    for fate in (*outage.FATES, *map(torn, range(20))):
        assert [name for name, (_, data) in simulated_disk.cut(fate).files.items() if b"GONE" in data] == []


@pytest.mark.parametrize("layout", LAYOUTS)
def test_creation_restarts_after_a_power_cut(workshop: Path, layout: str) -> None:
    """Also where its one write of the superblock was torn, and where some names are there and others not."""
    recording = told("durability", layout, "commit", workshop)
    made = recording.story.moment_of(1)
    judge = RecoveryChecker(f"creation {layout}", workshop / "place")
    all_cuts = cuts(recording, seed_of(layout, "creation"), torn_fates=24)
    judge.judge_all(recording, (cut for cut in all_cuts if cut.moment <= made))
    assert judge.complaints == []
    assert judge.judged >= 60


# Threads, whose commits share flushes

THREADS = 4
EACH = 10


@pytest.mark.full
@pytest.mark.parametrize("layout", LAYOUTS)
def test_commit_that_shared_a_flush_survives(workshop: Path, monkeypatch: pytest.MonkeyPatch, layout: str) -> None:
    """A flush covers what was written before it began, not what came while it lasted."""
    flush = disk.flush
    monkeypatch.setattr(disk, "flush", lambda fd: (time.sleep(0.002), flush(fd)))
    machine = Machine(workshop / "machine")
    machine.root.mkdir()
    with machine, kafkalite.connect(machine.root / layout) as store:
        topic = store.topic("t", partitions=THREADS)
        made = len(machine.changes)

        def append(partition: int) -> list[int]:
            return [at_return(machine, topic, partition, number) for number in range(EACH)]

        with ThreadPoolExecutor(THREADS) as pool:
            acknowledged = list(pool.map(append, range(THREADS)))
    shared = sum(change.kind == "flush" and change.size > 0 for change in machine.changes)
    assert shared > 0, "no commit came during a flush"
    simulated_disk = Disk()
    for moment, change in enumerate(machine.changes, 1):
        simulated_disk.apply(change)
        for fate in (LOST, torn(moment)):
            if moment >= made:
                promised = [sum(at <= moment for at in mine) for mine in acknowledged]
                LEDGER.fault(f"shared flushes {layout}", moment, fate.name)
                assert_acknowledged_survive(promised, simulated_disk.cut(fate), workshop / "place", layout)


def at_return(machine: Machine, topic: kafkalite.Topic[bytes, bytes | None], partition: int, number: int) -> int:
    """Append; how many changes there were when it was acknowledged."""
    topic.append(b"%d %d" % (partition, number), partition=partition)
    return len(machine.changes)


def assert_acknowledged_survive(promised: list[int], image: Image, place: Path, layout: str) -> None:
    """Each partition has at least what was promised, in order."""
    LEDGER.acknowledged(sum(promised))
    with Machine(place, image, boot=1), kafkalite.connect(place / layout, create=False) as store:
        topic = store.topic("t", create=False)
        for partition, least in enumerate(promised):
            values = [record.value for record in topic.read(partition)]
            LEDGER.lost(max(0, least - len(values)))
            assert values == [b"%d %d" % (partition, number) for number in range(len(values))]
            assert len(values) >= least, "a record is lost"
        assert store.check().ok


def test_canary_a_flush_assumed_to_cover_concurrent_writes(workshop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader that raises `durable` to where the tail is when the flush is over: records are lost, or a later frame
    bears witness to bytes that never were on the disk.
    """
    advance = Flusher._advance

    def rash(self: Flusher, end: int, deadline: Deadline) -> float | None:
        before = self._page.flush_count[0]
        pause = advance(self, end, deadline)
        if self._page.flush_count[0] != before:
            self._page.set_flushed(self._index.positions().tail, 0)
        return pause

    monkeypatch.setattr(Flusher, "_advance", rash)
    with LEDGER.isolated(), pytest.raises((AssertionError, CorruptRecordError), match=r"is lost|frame at 0x"):
        test_commit_that_shared_a_flush_survives(workshop, monkeypatch, "s")


# Faults during recovery from faults


@pytest.mark.full
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("story", ["commit", "roll", "close and open", "reuse"])
def test_a_second_cut_during_recovery_loses_nothing_either(
    workshop: Path, monkeypatch: pytest.MonkeyPatch, story: str, layout: str, seed: int
) -> None:
    monkeypatch.setattr(LEDGER, "fault_class", "recovery faults")
    for durability in ("commit", "none"):
        recording = told(story, layout, durability, workshop)
        cut = random.Random(seed).choice(list(cuts(recording, seed)))
        judge = RecoveryChecker(f"recovery of {story} {layout} {durability}", workshop / "place")
        cut_again(judge, recording, cut, seed, depth=2)
        assert judge.complaints == []


@pytest.mark.parametrize("layout", LAYOUTS)
def test_repeated_power_cuts(workshop: Path, layout: str) -> None:
    """Ten lives, each of which ends in a power cut: what any of them promised is there in the last."""
    LEDGER.fault_class = "recovery faults"
    recording = told("commit", layout, "commit", workshop)
    draw = random.Random(seed_of(layout))
    for life in range(10):
        judge = RecoveryChecker(f"life {life} {layout}", workshop / "place")
        cut = draw.choice([cut for cut in cuts(recording, life) if cut.moment > len(recording.machine.changes) // 2])
        recording = judge.judge(recording, cut, boot=life + 2, keeps_indexes=True)
        assert judge.complaints == []


# What nothing witnesses, and what a reader may see


def without(recording: Recording, number: int) -> Cut:
    """The last moment of a run whose disk dropped one write for good; the index went as well."""
    disk = Disk()
    for at, change in enumerate(recording.machine.changes):
        if at != number:
            disk.apply(change)
    return Cut(len(recording.machine.changes), f"write {number} dropped", disk.cut(KEPT), None, "absent", None)


def frame_writes(recording: Recording) -> list[int]:
    """The writes of frames, those of the creation left out."""
    first = recording.story.moment_of(1)
    return [
        number for number, change in enumerate(recording.machine.changes)
        if number >= first and change.kind == "write" and change.data.startswith(frame.MAGIC)
    ]  # fmt: skip


def is_refused(recording: Recording, cut: Cut, place: Path) -> bool:
    """Whether opening it says that it is damaged; if not, what it holds is a prefix, and the check is clean."""
    LEDGER.fault(f"dropped write {recording.path.name}", cut.fate, cut.index_kind)
    path = place / recording.path.name
    with Machine(place, cut.image, boot=1):
        try:
            with kafkalite.connect(path, create=False) as store:
                assert recording.story.is_known(outage.read(store))
                assert store.check().ok
        except CorruptRecordError:
            return True
        return False


@pytest.mark.parametrize("layout", LAYOUTS)
def test_dropped_write_is_detected_through_a_later_commit(workshop: Path, layout: str) -> None:
    """All but the last, as docs/durability.md says under "what is not noticed"."""
    recording = told("append", layout, "commit", workshop)
    writes = frame_writes(recording)
    refused = [is_refused(recording, without(recording, number), workshop / "place") for number in writes]
    assert refused == [True] * (len(writes) - 1) + [False]


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("durability", DURABILITIES)
def test_a_closed_store_notices_every_write_that_the_disk_dropped(workshop: Path, layout: str, durability: str) -> None:
    """The clean end says where it ends."""
    recording = told("close and open", layout, durability, workshop)
    refused = [
        is_refused(recording, without(recording, number), workshop / "place") for number in frame_writes(recording)
    ]
    assert all(refused)
    assert len(refused) >= 8


@pytest.mark.parametrize("layout", LAYOUTS)
def test_readers_see_only_durable_records(workshop: Path, monkeypatch: pytest.MonkeyPatch, layout: str) -> None:
    """With durability "commit": looked at before every flush, and after it."""
    seen: list[tuple[int, int]] = []

    def flush_and_look(machine: Machine, fd: int) -> None:
        look(machine)
        flush(machine, fd)
        look(machine)

    def look(machine: Machine) -> None:
        if machine.changes and (workshop / "machine commit" / layout).exists():
            open_stores = [
                store for store in closed_at_exit if not store._handle.is_closed and workshop in store.path.parents
            ]
            seen.extend((len(machine.changes), outage.count(outage.read(store))) for store in open_stores)

    flush = Machine._flush
    monkeypatch.setattr(Machine, "_flush", flush_and_look)
    recording = told("commit", layout, "commit", workshop)
    for moment, count in seen:
        assert count <= outage.count(recording.story.allowed(moment + 1)[0]), f"before change {moment}"
    assert max(count for _, count in seen) == 27
    assert len(seen) >= 8


@pytest.mark.parametrize("layout", LAYOUTS)
def test_reused_offsets_have_a_higher_leader_epoch(workshop: Path, layout: str) -> None:
    """In a store of durability "none", whose readers had seen what the cut took."""
    root = workshop / "machine"
    recording = record(root / layout, root, commits, durability="none")
    flushed = recording.story.moment_of(5)
    disk = Disk()
    for change in recording.machine.changes:
        disk.apply(change)
    place = workshop / "place"
    with Machine(place, disk.cut(LOST), boot=1), kafkalite.connect(place / layout) as store:
        topic = store.topic("t", create=False)
        end = topic.end_offsets()[0]
        assert end == len(recording.story.allowed(flushed)[0]["t"][1][0])
        topic.append(b"again", partition=0)
        epochs = [batch.leader_epoch for batch in topic.batches(0)]
        assert epochs[-1] > max(epochs[:-1])
        assert [record.offset for record in topic.read(0)] == list(range(end + 1))
        assert store.check().ok


# Canaries: a machine, or an engine, that is broken, and must be found out


def judged(
    recording: Recording, workshop: Path, lies: Callable[[Change], bool] | None = None, torn_fates: int = 1
) -> tuple[int, int, int]:
    """Lost, torn and wrong, counted apart from the run's."""
    with LEDGER.isolated() as mine:
        judge = RecoveryChecker("canary", workshop / "place")
        judge.judge_all(recording, cuts(recording, 1, torn_fates, lies))
        results = mine.results
        assert bool(judge.complaints) == any(results[name] for name in ("lost", "torn", "wrong"))
        return results["lost"], results["torn"], results["wrong"]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_canary_a_disk_that_lies_about_every_flush_loses_records(workshop: Path, layout: str) -> None:
    recording = told("commit", layout, "commit", workshop)
    lost, _, wrong = judged(recording, workshop, lambda change: change.kind == "flush")
    assert lost + wrong > 0
    assert lost > 0


def test_canary_a_disk_that_loses_directory_entries_loses_the_store(workshop: Path) -> None:
    recording = told("commit", "s", "commit", workshop)
    lost, _, _ = judged(recording, workshop, lambda change: change.kind == "flush directory")
    assert lost > 0


@pytest.mark.full
def test_canary_the_directory_above_the_store_needs_its_flush(workshop: Path) -> None:
    recording = told("durability", "s", "commit", workshop)

    lost, torn, wrong = judged(
        recording, workshop, lambda change: change.kind == "flush directory" and change.name == "", torn_fates=0
    )

    assert lost > 0
    assert torn == 0
    assert wrong == 0


@pytest.mark.full
def test_canary_one_omitted_flush_is_detected(workshop: Path) -> None:
    """The last one of a run: nobody comes after it to witness or to mend."""
    recording = told("append", "s", "commit", workshop)
    last = [change for change in recording.machine.changes if change.kind == "flush"][-1]
    lost, torn, wrong = judged(recording, workshop, lambda change: change is last)
    assert lost > 0
    assert torn == 0
    assert wrong == 0


def test_canary_an_engine_that_does_not_flush_its_commits(workshop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Journal, "flush", lambda self, start, end: None)
    lost, _, wrong = judged(told("commit", "s.klite", "commit", workshop), workshop)
    assert lost + wrong > 0


@pytest.mark.full
def test_canary_a_segment_freed_before_it_is_unlinked(workshop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Journal, "link", lambda *_: None)
    recording = told("cleaning", "s.klite", "commit", workshop)
    assert sum(judged(recording, workshop)) > 0


@pytest.mark.full
def test_canary_a_superblock_before_the_segment_that_it_ends_in(workshop: Path) -> None:
    """The clean end is flushed, and the frames before it come later: what a reordered close would be."""
    recording = told("close and open", "s", "none", workshop)
    machine = recording.machine
    clean_end = next(
        number for number, change in enumerate(machine.changes)
        if change.kind == "write" and change.size == superblock.HALF_SIZE
        and (state := superblock.decode(change.data)) is not None and state.state is
        superblock.SuperblockState.CLOSED_CLEANLY
    )  # fmt: skip
    late = max(number for number in range(clean_end) if machine.changes[number].kind == "flush")
    machine.changes.insert(clean_end + 1, machine.changes.pop(late))
    lost, torn, wrong = judged(recording, workshop)
    assert lost + torn + wrong > 0


@pytest.mark.full
def test_canary_a_new_era_that_is_not_flushed_before_the_old_is_cut(
    workshop: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The recovery forgets to flush what it accepts and the segment it begins; a second cut finds nothing."""
    recording = told("roll", "s", "none", workshop)
    begin = recovery._begin_era
    flush = Journal.flush

    def careless(*arguments: object) -> segment.Header:
        Journal.flush = lambda self, start, end: None  # type: ignore[method-assign]
        try:
            return begin(*arguments)  # type: ignore[arg-type]
        finally:
            Journal.flush = flush  # type: ignore[method-assign]

    monkeypatch.setattr(recovery, "_begin_era", careless)
    with LEDGER.isolated():
        judge = RecoveryChecker("canary", workshop / "place")
        first = [cut for cut in cuts(recording, 1) if cut.fate == KEPT.name][-1]
        again = judge.judge(recording, first, keeps_indexes=True)
        judge.judge_all(again, cuts(again, 1), boot=2)
        assert judge.complaints != []


@pytest.mark.full
def test_canary_a_recovery_that_takes_half_a_commit(workshop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The COMMIT mark does not count for it: torn commits have to be called that."""
    monkeypatch.setattr("kafkalite.storage.journal.frame.Frame.is_commit", property(lambda self: True))
    _, torn, wrong = judged(told("commit", "s", "none", workshop), workshop, torn_fates=8)
    assert torn > 0
    assert wrong >= 0
