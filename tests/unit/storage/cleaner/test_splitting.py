"""The cleaner splits the large batches of a topic with a key index, and readers get the same records."""

import random
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.formats.records import envelope, native
from kafkalite.formats.records.conversion import to_v2
from kafkalite.formats.records.split import LOOKUP_BATCH_RECORDS
from kafkalite.storage.cleaner import segment_space
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.replica.follower import FollowerJournal
from kafkalite.system import clock
from tests.kit import independent_reader
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.cleaner.merging_kit import seen, stored
from tests.unit.storage.kit import LOG, abandon, flip, frames_of, patch, reboot
from tests.unit.storage.replica.follower_kit import Leader, copies

__all__ = ["copies"]  # fixtures

pytestmark = pytest.mark.store("file", "directory", durability="interval")

COUNT = 600
CLEANING_INTERVAL = 301


def append_large_batch(topic: kafkalite.Topic[Any, Any]) -> None:
    """Append one batch with tombstones, headers, and timestamps out of order. Each key has three records."""
    rng = random.Random(1)
    now_ms = clock.now_ms()
    topic.append_many(
        [None if number % 50 == 7 else rng.randbytes(60) for number in range(COUNT)],
        keys=[b"%d" % (number // 3) for number in range(COUNT)],
        headers=[{"n": b"%d" % number} if number % 2 else () for number in range(COUNT)],
        timestamps_ms=[now_ms - rng.randrange(50) for _ in range(COUNT)],
    )


def max_count(store: Store) -> int:
    return max(header.count for header in stored(store))


@pytest.mark.parametrize("policy", ["delete", "compact"])
@pytest.mark.parametrize(
    "settings", [{}, {"compression_type": "zstd"}, {"message_timestamp_type": "LogAppendTime"}], ids=str
)
def test_readers_get_the_same_records(store: Store, policy: Any, settings: dict[str, Any]) -> None:
    topic = store.topic("t", cleanup_policy=policy, **settings)
    append_large_batch(topic)
    store.compact()
    times = [datetime.fromtimestamp((clock.now_ms() - age) / 1000, UTC) for age in range(-1, 52)]
    records = seen(topic)
    offsets_by_time = list(map(topic.offsets_for_time, times))
    assert len(stored(store)) == 1

    topic.alter(key_index=True)
    store.compact()
    store.flush()

    assert max_count(store) <= LOOKUP_BATCH_RECORDS
    assert seen(topic) == records
    assert list(map(topic.offsets_for_time, times)) == offsets_by_time
    assert list(topic.read(key=b"150")) == [record for record in topic.read() if record.key == b"150"]
    assert len(independent_reader.read(store.path)["t", 0]) == len(records)


def test_tombstones_keep_their_delete_horizon(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t", cleanup_policy="compact", delete_retention_ms=10_000)
    append_large_batch(topic)
    store.compact()
    topic.alter(key_index=True)

    tombstone_counts = []
    for _ in range(2):
        manual_clock.advance(6)
        store.compact()
        tombstone_counts.append(sum(record.value is None for record in topic.read()))

    assert tombstone_counts == [4, 0]


def test_splitting_needs_no_call(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("t")
    append_large_batch(topic)
    manual_clock.advance(CLEANING_INTERVAL)
    assert max_count(store) == COUNT

    topic.alter(key_index=True)
    manual_clock.advance(CLEANING_INTERVAL)
    tail = engine_of(store).positions().tail
    manual_clock.advance(CLEANING_INTERVAL)

    assert max_count(store) <= LOOKUP_BATCH_RECORDS
    assert engine_of(store).positions().tail == tail


def test_merged_batches_are_split_again(store: Store) -> None:
    topic = store.topic("t")
    for number in range(300):
        topic.append(b"value", key=b"%d" % number)
    store.compact()
    assert max_count(store) == 300
    records = seen(topic)

    topic.alter(key_index=True)
    store.compact()

    assert max_count(store) <= LOOKUP_BATCH_RECORDS
    assert seen(topic) == records


def test_compaction_keeps_the_batches_small(store: Store) -> None:
    topic = store.topic("t", key_index=True, cleanup_policy="compact", merge_batches=False)
    append_large_batch(topic)

    store.compact()

    assert max_count(store) <= LOOKUP_BATCH_RECORDS


@pytest.mark.parametrize("kind", ["Kafka's format", "a producer's last", "merge_batches=False"])
def test_what_must_stay_is_not_split(store: Store, kind: str) -> None:
    topic = store.topic("t", merge_batches=kind != "merge_batches=False")
    batch = native.encode([b"value"] * COUNT, keys=[b"key"] * COUNT, base_timestamp=clock.now_ms())
    if kind == "Kafka's format":
        converted = to_v2(envelope.to_bytes(batch))
        batch = envelope.sealed(envelope.parse(converted), converted)
    elif kind == "a producer's last":
        batch = envelope.with_producer(batch, producer_id=7, producer_epoch=0, base_sequence=0)
    engine_of(store).commit(Operation([Append(LOG, batch)]))

    topic.alter(key_index=True)
    store.compact()

    assert max_count(store) == COUNT


def test_a_follower_keeps_the_keys_of_all_parts(copies: list[Store]) -> None:
    leader, follower = copies
    Leader(engine_of(leader), 1, FollowerJournal(engine_of(follower)))
    topic = leader.topic("table", cleanup_policy="compact")
    append_large_batch(topic)
    leader.compact()

    topic.alter(key_index=True)
    leader.compact()

    assert max(header.count for header in stored(follower, "table")) <= LOOKUP_BATCH_RECORDS
    assert list(follower.topic("table").items()) == list(topic.items())
    assert follower.check().ok


def test_repair_does_not_take_a_split_batch_for_its_damaged_part(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """That batch still has a key that was deleted from another part."""
    monkeypatch.setattr(segment_space, "worth_moving", lambda *_, **__: set())
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        append_large_batch(topic)
        topic.alter(key_index=True)
        store.compact()
        topic.delete_key(b"150")
    _, first_part, *_ = frames_of(path, LOG)
    flip(path, first_part.position + 200)
    resolve(path).index.unlink()

    kafkalite.repair(path)

    with kafkalite.connect(path) as store:
        keys = {record.key for record in store.topic("t").read()}
    assert b"150" not in keys
    assert b"151" in keys


@pytest.mark.parametrize("unwritten", [slice(1), slice(1, 2), slice(1, None)], ids=["first", "second", "rest"])
def test_repair_keeps_a_batch_whose_split_was_interrupted(
    path: Path, monkeypatch: pytest.MonkeyPatch, unwritten: slice
) -> None:
    """Some of the parts are in the torn tail. The damage that calls for a repair is in another topic."""
    monkeypatch.setattr(segment_space, "worth_moving", lambda *_, **__: set())
    store = kafkalite.connect(path, durability="commit")
    topic = store.topic("t")
    store.topic("other").append(b"damaged")
    append_large_batch(topic)
    topic.alter(key_index=True)
    store.compact()
    abandon(store)
    reboot(monkeypatch)
    (other_batch,) = frames_of(path, LOG + 1)
    _, *parts = frames_of(path, LOG)
    for part in parts[unwritten]:
        patch(path, part.position, bytes(part.end - part.position))
    flip(path, other_batch.position + 90)

    report = kafkalite.repair(path)

    assert [loss.topic for loss in report.lost] == ["other"]
    with kafkalite.connect(path) as store:
        assert [record.offset for record in store.topic("t").read()] == list(range(COUNT))
