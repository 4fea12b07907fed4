"""The power is cut at every write while a producer loads a month of flights; recovery must be correct.

The segments have their real sizes. The journal of the complete run is the reference: in all partitions, a recovered
store must match the state after one of its commits, and include everything acknowledged before the power failed.
"""

import random
import tempfile
from bisect import bisect_left
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

import kafkalite
from examples.flights.flights import Flight, read_flights
from kafkalite.formats.records.envelope import parse
from kafkalite.storage.journal.place import resolve
from tests.integration.faults.outage import INDEXES, Cut, has_clean_end, index_beside, put_beside
from tests.kit.csv_lines import sha256, weave
from tests.kit.ledger import LEDGER
from tests.kit.power import KEPT, LOST, Disk, Machine, scratch, torn
from tests.unit.storage.kit import abandon, abandon_at, frames_of

FAULT_CLASS = "power cuts"
OPERATION = "bulk load"
STORE_NAME = "flights.klite"
TOPIC = "flights"
PARTITIONS = 8
CHUNK = 3000


class Run(NamedTuple):
    """A recorded ingestion: all values by partition, how many there were in each after every commit, and what was
    acknowledged when: (moment, counts by partition).
    """

    machine: Machine
    path: Path
    values: list[list[bytes]]
    states: list[list[int]]
    promises: list[tuple[int, list[int]]]

    def promised(self, moment: int) -> list[int]:
        """Counts that a cut before change number `moment` must leave; none before the topic was made."""
        return max(counts for at, counts in self.promises if at <= moment)


@pytest.fixture
def workshop(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    with scratch() as root:
        monkeypatch.setattr(tempfile, "tempdir", str(root))
        yield root


def recorded(root: Path, rows: list[Flight]) -> Run:
    """The load, on a machine that can be cut."""
    root.mkdir()
    path = root / STORE_NAME
    machine = Machine(root, index=resolve(path).index)
    acknowledged: list[tuple[int, int]] = []

    with machine:
        store = kafkalite.connect(path)
        topic = store.topic(TOPIC, partitions=PARTITIONS)
        made = len(machine.changes)
        with store.producer() as producer:
            for base in range(0, len(rows), CHUNK):
                chunk, keys, timestamps_ms = zip(*rows[base : base + CHUNK], strict=True)
                producer.send_many(topic, chunk, keys=keys, timestamps_ms=timestamps_ms).result()
                acknowledged.append((len(machine.changes), base + len(chunk)))
        values = [[record.value or b"" for record in topic.read(number)] for number in range(PARTITIONS)]
        assert store.check().ok
        abandon(store)

    lines = [row.line for row in rows]
    assert sha256(weave(lines, values)) == sha256(lines)
    places = {line: number for number, line in enumerate(lines)}
    assert len(places) == len(lines)

    promises = [(0, []), (made, [0] * PARTITIONS)]
    promises += [
        (at, [bisect_left(partition, sent, key=places.__getitem__) for partition in values])
        for at, sent in acknowledged
    ]
    return Run(machine, path, values, states_of(path), promises)


def states_of(path: Path) -> list[list[int]]:
    """Records in each partition after every commit, from the undamaged journal."""
    counts = [0] * PARTITIONS
    states = [list(counts)]
    for stored_frame in frames_of(path):
        if stored_frame.log_id >= 16:
            counts[stored_frame.log_id - 16] += parse(stored_frame.batch).count
            if stored_frame.is_commit:
                states.append(list(counts))
    return states


def cuts(run: Run, seed: int, torn_fates: int) -> Iterator[Cut]:
    """A cut before the first write and after every change: all lost, all kept, and torn."""
    disk = Disk()
    draw = random.Random(seed)
    machine = run.machine
    for moment in range(len(machine.changes) + 1):
        if moment:
            disk.apply(machine.changes[moment - 1])
        now = machine.indexes[min(moment, len(machine.indexes) - 1)]
        older = [index_image for index_image in machine.indexes[:moment] if index_image is not None]
        for fate in (LOST, KEPT, *(torn(draw.randrange(2**32)) for _ in range(torn_fates))):
            image = disk.cut(fate)
            kind = draw.choice(INDEXES)
            is_closed = has_clean_end(image, STORE_NAME)
            yield Cut(
                moment, fate.name, image, index_beside(kind, now, older, draw, has_clean_end=is_closed), kind, None
            )


def verify_store(run: Run, cut: Cut, place: Path) -> None:
    """Bring it back, compare, continue."""
    LEDGER.fault(OPERATION, cut.moment, f"{cut.fate}, index {cut.index_kind}")
    promised = run.promised(cut.moment)
    LEDGER.acknowledged(sum(promised))

    path = place / STORE_NAME
    with Machine(place, cut.image, boot=1):
        put_beside(path, cut)
        try:
            with kafkalite.connect(path) as store:
                assert promised == [] or TOPIC in store.topics()
                topic = store.topic(TOPIC, partitions=PARTITIONS)
                recovered = values_of(topic)
                compare(run, promised, recovered)

                appended = topic.append(b"on", partition=0)
                assert appended.offset == len(recovered[0])
                report = store.check()
                assert report.ok, str(report)
        except (kafkalite.KafkaliteError, AssertionError) as error:
            LEDGER.wrong(1)
            raise AssertionError(f"cut before change {cut.moment}, {cut.fate}, index {cut.index_kind}") from error
        finally:
            abandon_at(path)


def values_of(topic: kafkalite.Topic[bytes, bytes | None]) -> list[list[bytes | None]]:
    """By partition; offsets have to be dense."""
    partitions = []
    for number in range(PARTITIONS):
        batches = list(topic.batches(number))
        offsets = [offset for batch in batches for offset in batch.offsets]
        assert offsets == list(range(len(offsets)))
        partitions.append([value for batch in batches for value in batch.values])
    return partitions


def compare(run: Run, promised: list[int], found: list[list[bytes | None]]) -> None:
    """Whole commits, all that was acknowledged, the right bytes."""
    counts = [len(values) for values in found]
    lacking = sum(max(0, promised_count - has) for promised_count, has in zip(promised, counts, strict=False))
    LEDGER.lost(lacking)
    assert lacking == 0, f"{counts} where {promised} were acknowledged"
    if counts not in run.states:
        LEDGER.torn(1)
    assert counts in run.states
    for number, values in enumerate(found):
        assert values == run.values[number][: len(values)]


def test_a_cut_at_every_write_of_a_bulk_load(workshop: Path, seed: int) -> None:
    run = recorded(workshop / "machine", list(read_flights(limit=6_000).rows))
    known = set()
    for cut in cuts(run, seed, torn_fates=6):
        key = (cut.key(), tuple(run.promised(cut.moment)))
        if key not in known:
            known.add(key)
            verify_store(run, cut, workshop / "place")
    print(f"{len(run.machine.changes)} changes, {len(known)} cuts, {len(run.states)} commits")
    assert len(known) > 2 * len([change for change in run.machine.changes if change.kind == "write"])


@pytest.mark.release
def test_a_cut_at_every_write_of_all_january(workshop: Path, seed: int) -> None:
    run = recorded(workshop / "machine", list(read_flights().rows))
    for cut in cuts(run, seed, torn_fates=6):
        verify_store(run, cut, workshop / "place")


def test_canary_a_disk_that_lies_during_the_ingestion(workshop: Path) -> None:
    """It reports each flush after the topic was made as done, and does none of them."""
    run = recorded(workshop / "machine", list(read_flights(limit=6_000).rows))
    changes = run.machine.changes
    made = run.promises[1][0]
    disk = Disk(lies=lambda change: any(change is later_change for later_change in changes[made:]))
    for change in changes:
        disk.apply(change)
    cut = Cut(len(changes), LOST.name, disk.cut(LOST), None, "absent", None)
    with LEDGER.isolated() as mine, pytest.raises(AssertionError, match="cut before change"):
        verify_store(run, cut, workshop / "place")
    assert mine.results["lost"] >= 6_000 - sum(run.states[1])
