"""Soak tests that extend `tests/unit/storage/index/test_checkpoint.py`."""

import random
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.local.groups import admin
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import index
from tests.kit import budget
from tests.unit.storage.index.checkpoint_kit import Recoveries, cut, recoveries, rows, take

__all__ = ["recoveries"]  # fixtures


STEPS = ("append", "append", "compact", "remove", "delete", "commit", "forget", "clean", "take", "alter")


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


def rows_without_timestamps(store: kafkalite.Store) -> dict[bytes, object]:
    """After a removal, a batch's row has only an upper bound, which a recovery may lower. `check` verifies it."""
    return {
        key: index.batch_row(key, value)._replace(max_timestamp=0) if key.startswith(index.BATCHES) else value
        for key, value in rows(store).items()
    }


def test_recovery_restores_the_store_after_any_history(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries, seed: int
) -> None:
    draw = random.Random(seed)
    store = kafkalite.connect(path)
    for _ in budget.rounds(3, at_least=20):
        for _ in range(draw.randrange(60)):
            random_step(store, draw)
        expected = rows_without_timestamps(store)
        cut(store, monkeypatch)
        store = kafkalite.connect(path)
        assert rows_without_timestamps(store) == expected
        assert store.check().ok
    store.close()
    assert recoveries.count(True) > len(recoveries) // 2
