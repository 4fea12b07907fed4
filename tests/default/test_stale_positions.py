"""Each holder of a position against each event that invalidates it: it resumes at the right record, or gets an error.

The mirror has its own tests.
"""
# ruff: noqa: PT012  (it is the end of a block that raises, and the block belongs to the test)

import asyncio
import random
import shutil
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
import kafkalite.aio
from kafkalite import FencedMemberError, OffsetOutOfRangeError, Store, TopicPartition, UnknownTopicError
from kafkalite.api.store import engine_of
from kafkalite.console.search import search
from kafkalite.formats.records import control, native
from kafkalite.formats.schemas.error_codes import ErrorCode
from kafkalite.local.groups.admin import read_offsets
from kafkalite.local.groups.group_log import Committed
from kafkalite.metrics import StoreCollector
from kafkalite.model import REPARTITION_GAP, REPEATS, GroupMetadata
from kafkalite.registry.schema_log import SchemaLog
from kafkalite.server import offsets
from kafkalite.server.partition_log import PartitionLogs, Wanted
from kafkalite.storage.maintenance import copy_topics
from tests.conftest import OpenStore, require
from tests.default.local.read.test_log_reader_isolation import Wire
from tests.default.storage.maintenance.test_repartition import Raw, by_key, expected, fill

FIRST = TopicPartition("t", 0)


@pytest.fixture
def store(open_store: OpenStore, path: Path) -> Store:
    return open_store(path, durability="none")


@pytest.fixture
def topic(store: Store) -> Raw:
    found = store.topic("t")
    fill(found, 70)
    return found


def numbers(records: Iterable[kafkalite.Record[Any, Any]]) -> list[int]:
    return sorted(int(record.value) for record in records)


# Repartition


def test_new_logs_start_far_above_the_old_ends_and_count_only_their_records(store: Store, topic: Raw) -> None:
    for partitions in (2, 3, 4):
        old = topic.end_offsets()
        topic.repartition(partitions)
        starts, ends = topic.beginning_offsets(), topic.end_offsets()
        assert max(old.values()) + REPARTITION_GAP <= min(starts.values()) < 2**53 // 10**6
        assert sum(ends.values()) - sum(starts.values()) == 70
        wanted = [Wanted(topic._state, number, at, 1000) for number, end in old.items() for at in (0, end - 1, end)]
        assert {type(one) for one in PartitionLogs(engine_of(store)).fetch(wanted, 1000)} == {OffsetOutOfRangeError}
    store.alter_offsets("g", {FIRST: starts[0]})
    assert store.groups("g")[0].lag == 70
    samples = [sample for family in StoreCollector(store).collect() for sample in family.samples]
    assert [one.value for one in samples if "messagesin" in one.name and "t" in one.labels.values()] == [70]


def test_a_repartitioned_topic_can_be_copied_and_backed_up(
    store: Store, topic: Raw, open_store: OpenStore, tmp_path: Path
) -> None:
    topic.repartition(20)
    starts, ends = topic.beginning_offsets(), topic.end_offsets()
    kafkalite.copy_topics(store, tmp_path / "copy", ["t"])
    backup = store.backup(tmp_path / "backup.klite").path
    for other in (open_store(tmp_path / "copy").topic("t"), open_store(backup).topic("t")):
        assert (other.beginning_offsets(), other.end_offsets(), by_key(other)) == (starts, ends, expected(70))


def test_a_repair_reports_only_the_lost_records_of_a_repartitioned_topic(open_store: OpenStore, tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    with kafkalite.connect(path) as store:
        store.topic("t").repartition(2)
        lost = store.topic("t").append(b"damaged", partition=0).offset
        store.topic("t").append(b"intact", partition=1)
    path.write_bytes(path.read_bytes().replace(b"damaged", b"DAMAGED"))
    assert [(one.partition, one.first, one.last) for one in kafkalite.repair(path).lost] == [(0, lost, lost)]
    assert open_store(path).topic("t").append(b"next", partition=0).offset == lost + 1


def test_old_offsets_are_refused_everywhere(store: Store, topic: Raw) -> None:
    store.alter_offsets("g", {FIRST: 70})
    topic.repartition(2)
    topic.alter(partitions=3)
    translated = read_offsets(engine_of(store), "g")

    def send_offsets() -> None:
        with store.transaction() as transaction:
            transaction.send_offsets({FIRST: 70}, GroupMetadata("g"))

    def as_member(call: Callable[[Any], object]) -> None:
        with store.consumer_group("g", topic, enable_auto_commit=False) as group:
            call(group)

    calls: list[Callable[[], object]] = [
        lambda: topic.read(0, start=70),
        lambda: store.alter_offsets("g", {FIRST: 70}),
        lambda: search(topic, {0: 70}, bool, lambda _: {}, 10, backward=False),
        lambda: as_member(lambda group: group.commit({FIRST: 70})),
        lambda: as_member(lambda group: group.seek(FIRST, 70)),
        send_offsets,
    ]
    for call in calls:
        with pytest.raises(OffsetOutOfRangeError):
            call()
    added = TopicPartition("t", 2)
    for write in (None, lambda *_: []):  # OffsetCommit and TxnOffsetCommit, in groups of both protocols
        sent = {FIRST: Committed(70), added: Committed(0)}
        codes = offsets.commit(engine_of(store), "g", sent, ErrorCode.NONE, lambda _: None, write)
        assert codes == {FIRST: ErrorCode.OFFSET_OUT_OF_RANGE, added: ErrorCode.NONE}
    assert read_offsets(engine_of(store), "g")[FIRST] == translated[FIRST]
    with pytest.raises(kafkalite.OffsetConflictError):
        topic.append(b"x", partition=0, expected_end_offset=len(list(topic.read(0))))


def test_a_transaction_does_not_commit_offsets_for_a_log_that_was_replaced_meanwhile(store: Store, topic: Raw) -> None:
    with pytest.raises(OffsetOutOfRangeError, match="repartitioned"), store.transaction() as transaction:
        transaction.send_offsets({FIRST: 70}, GroupMetadata("g"))
        topic.repartition(2)
    with pytest.raises(UnknownTopicError), store.transaction() as transaction:
        transaction.send_offsets({FIRST: topic.end_offsets()[0]}, GroupMetadata("g"))
        store.delete_topic("t")
        store.topic("t")
    assert read_offsets(engine_of(store), "g") == {}


def test_a_member_continues_in_the_new_logs_up_to_the_end(store: Store, topic: Raw) -> None:
    seen = []
    with store.consumer_group("g", topic) as group:
        for batch in group.batches(until="end"):
            seen += batch
            if len(seen) == 14:
                group.commit()
                topic.repartition(3)
                with pytest.raises(FencedMemberError, match="repartitioned"):
                    group.seek(FIRST, 0)
    assert numbers(seen) == list(range(70))


def test_a_translation_is_exact_or_says_that_it_is_not(
    store: Store, seed: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(copy_topics, "COMMIT_BYTES", 600)
    draw, topic = random.Random(seed), store.topic("t", partitions=2)
    fill(topic, 140)
    ends = topic.end_offsets()
    cuts = [{number: draw.randint(0, end) for number, end in ends.items()} for _ in range(6)]
    cuts += [ends, {0: 0, 1: 0}, {0: 0, 1: ends[1]}]
    seen = [Counter(numbers(topic.read(until=cut))) for cut in cuts]
    for number, cut in enumerate(cuts):
        store.alter_offsets(f"g{number}", {TopicPartition("t", one): at for one, at in cut.items()})
    topic.repartition(3)
    inexact = []
    for number, counts in enumerate(seen):
        found = read_offsets(engine_of(store), f"g{number}")
        counts.update(numbers(topic.read(start={place.partition: one.offset for place, one in found.items()})))
        assert set(counts) == set(range(140))
        inexact.append(found[FIRST].metadata == REPEATS)
        assert inexact[-1] == (f"group 'g{number}' was lagging" in caplog.text)
        assert inexact[-1] or counts.total() == 140
    assert inexact[-3:] == [False, False, True]


def test_a_group_that_stands_before_a_marker_gets_nothing_again(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_topics, "COMMIT_BYTES", 1)
    topic, client = store.topic("t", partitions=2), Wire(engine_of(store), native.encode, 5)
    client.send(b"0")
    client.end(control.COMMIT)
    for _ in range(8):
        topic.append(b"1", partition=1)
    store.alter_offsets("g", {FIRST: 1, TopicPartition("t", 1): 8})
    topic.repartition(3)
    assert store.groups("g")[0].lag == 0


def test_a_share_group_follows_a_repartition_until_it_has_acquired_records(store: Store, topic: Raw) -> None:
    with store.share_group("q", [topic]) as queue:
        assert sum(queue.lag().values()) == 70
        topic.repartition(2)
        seen = queue.poll(1)
        with pytest.raises(kafkalite.UnsupportedError, match="share group"):
            topic.repartition(3)
        while found := queue.poll(timeout=0):
            seen += found
    assert numbers(seen) == list(range(70))


def test_the_registry_does_not_serve_a_part_of_its_schemas(store: Store) -> None:
    log = SchemaLog(store)
    store.topic("_schemas").repartition(2)
    with pytest.raises(kafkalite.TopicSettingsError, match="2 partitions"):
        log.run(lambda _: (None, []))


# Restore


@pytest.mark.needs("movable")
def test_a_follower_of_a_store_that_a_backup_replaces_gets_an_error(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        follower = store.topic("t").read(until=None)
        shutil.move(store.backup(tmp_path / "backup.klite").path, store.path)
        with pytest.raises(kafkalite.StoreGoneError):
            next(follower)


# Retention

VALUE = b'{"a":"%s"}' % (b"x" * 20_000)


@pytest.fixture
def long(open_store: OpenStore, path: Path) -> tuple[Store, Callable[[], None]]:
    """A store whose topic has 100 batches, and a function that removes 95 of them and frees their segments."""
    if path.suffix:
        require("holes")  # otherwise a reader can still deliver the batches that it has located
    store = open_store(path, durability="none", segment_bytes=1 << 19)
    for _ in range(100):
        store.topic("t").append(VALUE)
    return store, lambda: store.topic("t").delete_records({0: 95})


@pytest.mark.parametrize("reset", ["earliest", "latest", "error"])
def test_an_overtaken_group_follows_auto_offset_reset(long: Any, reset: Any) -> None:
    store, overtake = long
    store.alter_offsets("g", {FIRST: 0})
    with store.consumer_group("g", "t", auto_offset_reset=reset) as group:
        group.poll()
        overtake()
        if reset == "error":
            with pytest.raises(OffsetOutOfRangeError, match="auto_offset_reset='error'"):
                group.poll()
        else:
            assert [one.offset for one in group.poll()] == ([] if reset == "latest" else [95])


@pytest.mark.real_time
def test_an_overtaken_group_continues_in_asyncio(long: Any) -> None:
    store, overtake = long

    async def consume() -> list[int]:
        seen = []
        async with kafkalite.aio.connect(store.path) as opened, opened.consumer_group("g", "t") as group:
            async for record in group.records():
                seen.append(record.offset)
                if not record.offset:
                    overtake()
        return seen

    assert asyncio.run(consume()) == [0, 95, 96, 97, 98, 99]


def test_an_overtaken_share_group_continues(long: Any) -> None:
    store, overtake = long
    with store.share_group("q", ["t"]) as queue:
        queue.poll(1)
        overtake()
        assert [one.offset for one in queue.records(until="end")][-5:] == [95, 96, 97, 98, 99]
