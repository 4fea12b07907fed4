"""Workloads that are recorded, so that a power failure can be simulated at any point of them."""

import random
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner.cleaner import Cleaner
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal import segment
from kafkalite.system import background, disk
from tests.integration.faults import outage
from tests.integration.faults.outage import Cut, Recording, RecoveryChecker, ScenarioWriter, cuts, record
from tests.kit.imitation import imitation
from tests.kit.power import scratch

LAYOUTS = ("s.klite", "s")
DURABILITIES = ("commit", "interval", "none")
SMALL_SEGMENT = 8192


@pytest.fixture
def workshop(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A place in memory; small segments; background tasks run at once or never, so that runs repeat."""
    with scratch() as root:
        monkeypatch.setattr(tempfile, "tempdir", str(root))
        monkeypatch.setattr(segment, "FIRST_SIZE", SMALL_SEGMENT)
        monkeypatch.setattr(background, "after", lambda seconds, task: None if seconds else task())
        monkeypatch.setattr(Cleaner, "clean_for_space", lambda _: None)
        monkeypatch.setattr(Engine, "_take_checkpoint", lambda _: None)  # stories take them themselves
        monkeypatch.setattr(disk, "file_system_type", lambda path: "tmpfs")
        yield root


def appends(scribe: ScenarioWriter) -> None:
    """Single records, of sizes around the sectors', nulls among them."""
    scribe.create_topic("t", 2)
    for number, size in enumerate((0, 1, 300, 511, 700, 4096)):
        scribe.append("t", number % 2, b"%d " % number + bytes([number + 1]) * size, key=b"k" * number or None)
    scribe.append("t", 1, None, key=b"gone")
    scribe.flush()
    scribe.append("t", 0, b"last")


def commits(scribe: ScenarioWriter) -> None:
    """Commits over three partitions, within a sector and over many."""
    scribe.create_topic("t", 3)
    for number, size in enumerate((10, 150, 600, 20)):
        scribe.append_many("t", [b"%d.%d " % (number, n) + bytes([65 + n]) * size for n in range(9)])
        if number == 2:
            scribe.flush()


def rolls(scribe: ScenarioWriter) -> None:
    """Through four segments, with commits that end just before a segment does and such that do not fit."""
    scribe.create_topic("t", 2)
    for number in range(9):
        scribe.append_many("t", [b"%d.%d " % (number, n) + bytes([66 + n]) * 1200 for n in range(5)])
        if number == 5:
            scribe.flush()


def topics(scribe: ScenarioWriter) -> None:
    """Topics made, altered, deleted, made again under the same name."""
    scribe.create_topic("t", 1)
    scribe.append("t", 0, b"first")
    scribe.create_topic("u", 3)
    scribe.alter_topic("t", 86_400_000)
    scribe.append_many("u", [b"a", b"b", b"c", b"d"])
    scribe.delete_topic("t")
    scribe.flush()
    scribe.create_topic("t", 2)
    scribe.append("t", 1, b"second")


def sessions(scribe: ScenarioWriter) -> None:
    """Closed and opened again; the next life begins with what was closed cleanly."""
    scribe.create_topic("t", 2)
    for life in range(3):
        scribe.append_many("t", [b"%d.%d" % (life, n) for n in range(4)])
        scribe.append("t", 0, b"%d" % life)
        scribe.close()
        scribe.open()
    scribe.append("t", 1, b"last")
    scribe.close()


def settings(scribe: ScenarioWriter) -> None:
    """The durability is another one from some commit on."""
    scribe.create_topic("t", 1)
    for durability in ("none", "commit", "interval", "commit"):
        scribe.append("t", 0, b"before %s" % durability.encode())
        scribe.alter_store(durability=durability)
        scribe.append("t", 0, b"after %s" % durability.encode())


def cleaning(scribe: ScenarioWriter) -> None:
    """Segments freed between others and from the first one on, twice; what is left is appended to."""
    scribe.create_topic("kept", 2)
    for life in range(2):
        scribe.create_topic("t", 1)
        for number in range(6):
            scribe.append("t", 0, bytes([number + 1]) * 6000)
            if number == 3:
                scribe.append("kept", life, b"%d" % life)
        scribe.delete_topic("t")
        scribe.clean()
    scribe.append("kept", 1, b"last")


def reuse(scribe: ScenarioWriter) -> None:
    """Ranges freed, joined, split and reused beside a permanent topic. The values imitate later segments."""
    scribe.create_topic("kept", 1)
    scribe.append("kept", 0, b"kept " * 1000)
    starts: dict[int, int] = {}
    for sizes in ((9000, 9000, 20_000), (5000, 14_000, 9000, 9000), (30_000, 5000)):
        scribe.create_topic("t", 1)
        for size in sizes:
            scaled = min(size * segment.FIRST_SIZE // SMALL_SEGMENT, 1_000_000)
            scribe.append("t", 0, imitation(scribe.store, "kept", scaled))
            starts |= {region.number: region.start for region in engine_of(scribe.store).journal.segments.regions()}
        scribe.delete_topic("t")
        scribe.clean()
        scribe.append("kept", 0, b"%d" % len(sizes))
    assert len(set(starts.values())) < len(starts), "no range was reused"


def checkpoints(scribe: ScenarioWriter) -> None:
    """Two checkpoints. After them come new segments and topics, and what lies before and after them is freed."""
    scribe.create_topic("kept", 2)
    for life in range(2):
        scribe.create_topic("t", 1)
        for number in range(4):
            scribe.append("t", 0, bytes([number + 1]) * 6000)
            if number == life:
                scribe.take_checkpoint()
        scribe.append("kept", life, b"%d" % life)
        scribe.delete_topic("t")
        scribe.clean()
    scribe.append("kept", 1, b"last")


def compaction(scribe: ScenarioWriter) -> None:
    """A compacted topic, whose copies replace copies, beside one whose last record is moved."""
    scribe.create_topic("compacted", 2)
    scribe.create_topic("kept", 1)
    scribe.append("kept", 0, b"kept")
    for life in range(3):
        for number in range(8):
            value = None if number == 5 else b"%d.%d " % (life, number) * 200
            scribe.append("compacted", number % 2, value, key=b"%d" % (number % (3 + life)))
            if (life, number) == (1, 4):
                scribe.take_checkpoint()
        scribe.clean()


def erasure(scribe: ScenarioWriter) -> None:
    """Keys are deleted from small and merged batches of two partitions, before and after a checkpoint."""
    scribe.create_topic(outage.EVENTS, 2)
    for life in range(2):
        for number in range(5):
            scribe.append(outage.EVENTS, number // 3, b"%d.%d " % (life, number) * 200, key=b"%d" % (number % 3))
            if number == 1:
                assert scribe.store.compact().merged
        if life:
            scribe.take_checkpoint()
        scribe.delete_key(outage.EVENTS, b"%d" % life)
        scribe.store.compact()


def purging(scribe: ScenarioWriter) -> None:
    """Removed records between others, in two segments and after a checkpoint."""
    for name in ("kept", "compacted", "t"):
        scribe.create_topic(name, 1)
    for number in range(2):
        scribe.append("kept", 0, b"%d " % number * 2500)
        scribe.append("compacted", 0, b"GONE-superseded", key=b"k")
        scribe.append("t", 0, b"GONE-topic")
    scribe.append("compacted", 0, b"current", key=b"k")
    scribe.take_checkpoint()
    scribe.delete_topic("t")
    scribe.purge()


STORIES: dict[str, Callable[[ScenarioWriter], None]] = {
    "append": appends, "commit": commits, "roll": rolls, "topics": topics, "close and open": sessions,
    "durability": settings, "cleaning": cleaning, "checkpoints": checkpoints, "compaction": compaction,
    "reuse": reuse, "erasure": erasure, "purge": purging,
}  # fmt: skip


def told(story: str, layout: str, durability: str, workshop: Path) -> Recording:
    """The recording of a story."""
    root = workshop / f"machine {durability}"
    return record(root / layout, root, STORIES[story], durability=durability)


def cut_again(judge: RecoveryChecker, recording: Recording, first: Cut, seed: int, depth: int) -> None:
    """Cut what a recovery does, at every change; once more from a cut in the middle of it, `depth` times in all."""
    again = judge.judge(recording, first, depth, keeps_indexes=True)
    second = list(cuts(again, seed, torn_fates=1))
    judge.judge_all(again, second, boot=depth + 1)
    if depth > 1 and second:
        cut_again(judge, again, random.Random(seed).choice(second), seed + 1, depth - 1)
