"""Random histories with every kind of cleaning, after which a checkpoint must give the same index as the journal."""

import random
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.local.groups import admin
from kafkalite.storage.cleaner import segment_space
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import index, key_index
from kafkalite.storage.index.stale_rows import StaleRows
from tests.unit.storage.index.checkpoint_kit import cut, rows, take

STEPS = ("append", "append", "compact", "remove", "delete", "commit", "forget", "clean", "take", "alter", "roll")
KEYED_STEPS = ("append", "append", "append_many", "append_many", "delete_key", "switch index", "compact now", "purge")
KEYED_TOPICS: dict[str, Any] = {"events": "delete", "table": "compact,delete"}


def random_step(store: kafkalite.Store, draw: random.Random) -> None:
    """One change of those that leave traces in the index."""
    topics = [name for name in store.topics() if name != "compacted"]
    name = f"t{draw.randrange(6)}"
    group = f"group-{draw.randrange(4)}"

    match draw.choice(STEPS):
        case "append":
            store.topic(name).append(bytes(draw.choice((10, 1000, 6000))), timestamp_ms=draw.randrange(10**6))
        case "compact":
            topic = store.topic("compacted", cleanup_policy="compact")
            for _ in range(5):
                topic.append(draw.choice((None, bytes(300), bytes(3000))), key=b"%d" % draw.randrange(5))
        case "remove" if topics:
            topic = store.topic(draw.choice(topics))
            topic.delete_records({0: draw.randint(topic.beginning_offsets()[0], topic.end_offsets()[0])})
        case "delete" if topics:
            store.delete_topic(draw.choice(topics))
        case "commit" if topics:
            end = store.topic(topics[0]).end_offsets()[0]
            admin.alter_offsets(engine_of(store), group, {kafkalite.TopicPartition(topics[0], 0): end})
        case "forget" if group in {group.group_id for group in store.admin.groups()}:
            admin.delete_group(engine_of(store), group)
        case "clean":
            cleaner_of(engine_of(store)).clean()
        case "take":
            take(store)
        case "alter":
            store.alter(max_commit_bytes=(1 << 20) + draw.randrange(9))
        case "roll":
            segment_space.roll(engine_of(store))


def random_keyed_step(store: kafkalite.Store, draw: random.Random) -> None:
    """One change of a topic that usually has a key index."""
    name = draw.choice(list(KEYED_TOPICS))
    if name not in store.topics():
        store.topic(name, key_index=True, cleanup_policy=KEYED_TOPICS[name], delete_retention_ms=0, retention_ms=-1)
    topic = store.topic(name)

    # The first key is frequent enough to have rows in `HISTORY`, and the second is too long to be stored as it is.
    def random_key() -> bytes:
        return draw.choice((b"frequent", b"long" * 100, b"%d" % draw.randrange(5), b"%d" % draw.randrange(100)))

    def random_value() -> bytes | None:
        return draw.choice((None, b"", bytes(50), bytes(300)))

    match draw.choice(KEYED_STEPS):
        case "append":
            topic.append(random_value(), key=random_key(), timestamp_ms=draw.randrange(10**6))
        case "append_many":
            numbers = range(draw.choice((3, 40, 200)))
            topic.append_many(
                [random_value() for _ in numbers],
                keys=[random_key() for _ in numbers],
                timestamps_ms=[draw.randrange(10**6) for _ in numbers],
            )
        case "delete_key" if topic.settings["key_index"]:
            topic.delete_key(random_key())
        case "switch index":
            topic.alter(key_index=draw.random() < 0.6)
        case "compact now":
            store.compact()
        case "purge" if draw.random() < 0.2:
            store.compact(purge=True)


def comparable_rows(store: kafkalite.Store) -> dict[bytes, object]:
    """Return what must be equal in two indexes of one journal.

    After a removal, a batch's row has only an upper bound of its timestamp, which `check` verifies. A key's entries may
    be divided into rows in any way.
    """
    table_rows: dict[bytes, object] = {}
    with engine_of(store).reading, engine_of(store).snapshot() as transaction:
        starts = StaleRows(transaction).starts
        histories = {
            key: key_index.entries(transaction, key, starts.get(index.log_id_of(key), 0), index.OFFSET_MAX)
            for key, _ in index.rows(transaction, index.KEYS)
        }

    for key, value in rows(store).items():
        if key.startswith(index.BATCHES):
            table_rows[key] = index.batch_row(key, value)._replace(max_timestamp=0)
        else:
            table_rows[key] = histories.get(key, value)
    return table_rows


def recover_after_histories(path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, rounds: Iterable[object]) -> None:
    """In each round, make random changes, cut the power, and compare the index with the one before and the journal."""
    draw = random.Random(seed)
    store = kafkalite.connect(path)
    take(store)

    for _ in rounds:
        for _ in range(draw.randrange(60)):
            step = draw.choice((random_step, random_keyed_step))
            step(store, draw)
        expected = comparable_rows(store)

        cut(store, monkeypatch)
        store = kafkalite.connect(path)

        assert comparable_rows(store) == expected
        # This derives an index from the whole journal, and compares the two.
        assert store.check().problems == []
        if draw.random() < 0.8:
            take(store)  # as the first cleaning or close would, because this is a new era
    store.close()
