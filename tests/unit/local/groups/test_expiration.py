"""`offsets_retention_minutes`: only groups that had neither members nor commits for that long are deleted (KIP-211)."""

from collections.abc import Callable
from pathlib import Path

import kafkalite
from kafkalite import TopicPartition
from tests.kit.manual_clock import ManualClock

Open = Callable[..., kafkalite.Store]
DAY = 86_400
FIRST = TopicPartition("t", 0)


def left(store: kafkalite.Store) -> set[str]:
    store.compact()
    return {info.group_id for info in store.admin.groups()}


def test_offsets_are_kept_by_default(open_store: Open, tmp_path: Path, manual_clock: ManualClock) -> None:
    store = open_store(tmp_path / "s.klite")
    store.topic("t")
    store.admin.alter_offsets("g", {FIRST: 0})
    manual_clock.jump(1000 * DAY)
    assert left(store) == {"g"}


def test_only_abandoned_groups_expire(open_store: Open, tmp_path: Path, manual_clock: ManualClock) -> None:
    store = open_store(tmp_path / "s.klite", config={"offsets.retention.minutes": 7 * 24 * 60})
    topic = store.topic("t")
    topic.append(b"a")
    statement = "sql-target-0123456789ab"
    for name in ("abandoned", "returns", "stays"):
        with store.consumer_group(name, topic) as group:
            consumed = list(group.records(until="end"))
            assert len(consumed) == 1
    for name in ("commits", statement):
        store.admin.alter_offsets(name, {FIRST: 0})
    with store.share_group("queue", topic) as queue:
        queue.poll(timeout=0)
    kept = {statement, "queue"}

    with store.consumer_group("stays", topic) as member:
        member.poll(timeout=0)
        manual_clock.jump(6 * DAY)
        store.admin.alter_offsets("commits", {FIRST: 1})
        with store.consumer_group("returns", topic) as group:
            polled = group.poll(timeout=0)
            assert not polled  # so it commits nothing
        assert left(store) == kept | {"abandoned", "returns", "stays", "commits"}

        manual_clock.jump(2 * DAY)
        assert left(store) == kept | {"returns", "stays", "commits"}

        manual_clock.jump(6 * DAY)
        assert left(store) == kept | {"stays"}

    # The retention of "stays" counts from when its member left.
    manual_clock.jump(6 * DAY)
    assert left(store) == kept | {"stays"}

    manual_clock.jump(2 * DAY)
    assert left(store) == kept
