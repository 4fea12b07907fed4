"""A mirrored group skips no record, even if either side has removed records since they were copied."""

import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite import Store, TopicPartition
from kafkalite.mirror import Mirror, Status, offset_map
from tests.conftest import OpenStore
from tests.unit.mirror.kit import add, offsets

MirrorRun = Callable[[Store, Path], None]


class Killed(BaseException):
    """Ends a mirror, without any further write."""


@pytest.fixture
def shop(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "shop.klite", durability="none")


@pytest.fixture
def copy(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "copy.klite", durability="none")


@pytest.fixture
def served_copy(copy: Store) -> Iterator[str]:
    """The URL of the copy. Through a server, a marker follows the records of each of the mirror's transactions."""
    with kafkalite.serve(copy, port=0) as server:
        yield f"kafka://{server.bootstrap}"


def run(shop: Store, target: Path | str) -> None:
    Mirror(shop.path, target).run(until="end")


def run_until_killed(shop: Store, target: Path | str) -> None:
    """Copy the new records, but do not store where they are in the target."""

    def kill(status: Status) -> None:
        if status.records:
            raise Killed

    with pytest.raises(Killed):
        Mirror(shop.path, target, progress=kill).run(until="end")


def commit(shop: Store, offset: int, group_id: str = "billing") -> None:
    shop.admin.alter_offsets(group_id, {TopicPartition("t", 0): offset})


def unprocessed(store: Store, group_id: str = "billing") -> list[int]:
    """Return the values that a group would receive."""
    committed = offsets(store, group_id)[0]
    assert committed is not None
    topic = store.topic("t")
    start = max(committed, topic.beginning_offsets()[0])
    return [int(record.value or b"") for record in topic.read(start=start)]


@pytest.mark.parametrize("first_run", [run, run_until_killed])
@pytest.mark.parametrize("is_setting_kept", [True, False], ids=["setting kept", "setting reverted"])
@pytest.mark.parametrize("removal", ["delete_key", "compaction"])
@pytest.mark.parametrize("committed", [5, 9])
def test_a_group_skips_nothing_after_the_copy_has_removed_records(
    shop: Store, copy: Store, committed: int, removal: str, is_setting_kept: bool, first_run: MirrorRun
) -> None:
    keys = [b"alice"] * 4 + [b"%d" % number for number in range(4, 10)]
    shop.topic("t").append_many([b"%d" % number for number in range(10)], keys=keys)
    first_run(shop, copy.path)

    topic = copy.topic("t")
    if removal == "delete_key":
        topic.alter(key_index=True)
        topic.delete_key(b"alice")
    else:
        topic.alter(cleanup_policy="compact")
        copy.compact()
    assert len(list(topic.read())) < 10
    if not is_setting_kept:
        topic.alter(key_index=False, cleanup_policy="delete")

    commit(shop, committed)
    run(shop, copy.path)

    assert unprocessed(copy) == list(range(committed, 10))


def test_a_group_does_not_skip_a_record_that_equals_a_compacted_one(shop: Store, copy: Store) -> None:
    shop.topic("t").append_many([b"0", b"1", b"0"], keys=[b"lamp"] * 3, timestamps_ms=[1] * 3)
    run_until_killed(shop, copy.path)
    copy.topic("t").alter(cleanup_policy="compact")
    copy.compact()

    commit(shop, 1)
    run(shop, copy.path)

    assert unprocessed(copy) == [0]


@pytest.mark.parametrize("committed", [17, 20])
def test_a_group_repeats_nothing_after_the_source_has_removed_records(shop: Store, copy: Store, committed: int) -> None:
    for first in (0, 10):
        add(shop, range(first, first + 10))
        run(shop, copy.path)
        shop.topic("t").delete_records({0: first + 5})

    commit(shop, committed)
    run(shop, copy.path)

    assert unprocessed(copy) == list(range(committed, 20))


@pytest.mark.real_time
def test_a_group_repeats_nothing_where_the_map_has_dropped_transactions(
    shop: Store, copy: Store, served_copy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(offset_map, "MAX_STRETCHES", 4)
    for first in range(0, 16, 2):
        add(shop, range(first, first + 2))
        run(shop, served_copy)

    for offset in range(17):
        commit(shop, offset, f"group-{offset}")
    run(shop, served_copy)

    for offset in range(17):
        assert unprocessed(copy, f"group-{offset}") == list(range(offset, 16))


def test_a_group_skips_nothing_under_random_removals_and_kills(
    shop: Store, copy: Store, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(offset_map, "MAX_STRETCHES", 4)
    choices = random.Random(seed)
    keys = [b"%d" % number for number in range(5)]
    source = shop.topic("t")
    target = copy.topic("t")

    for end in range(10, 90, 10):
        # A record's value is its offset in the source.
        values = [b"%d" % number for number in range(end - 10, end)]
        source.append_many(values, keys=choices.choices(keys, k=len(values)))
        run_mirror = run if choices.random() < 0.25 else run_until_killed
        run_mirror(shop, copy.path)

        topic = source if choices.random() < 0.25 else target
        if choices.random() < 0.8:
            topic.alter(key_index=True)
            topic.delete_key(choices.choice(keys))
            topic.alter(key_index=choices.choice([True, False]))
        else:
            topic.delete_records({0: topic.beginning_offsets()[0] + 3})

        group_offsets = {f"group-{end}-{offset}": offset for offset in choices.sample(range(end - 7, end + 1), 3)}
        for group_id, offset in group_offsets.items():
            commit(shop, offset, group_id)
        run(shop, copy.path)

        copied = [int(record.value or b"") for record in target.read()]
        for group_id, offset in group_offsets.items():
            expected = {value for value in copied if value >= offset}
            assert expected <= set(unprocessed(copy, group_id))
