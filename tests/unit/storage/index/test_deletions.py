"""The hints that tell a transaction whether keys were deleted since its scan."""

from collections.abc import Callable
from pathlib import Path

from kafkalite import Store
from kafkalite.storage.index.replacements import MAX_HINTS


def position_of(store: Store) -> int:
    return store._backend.topics.read_bounds([]).position


def has_deletions(store: Store, start: int, position: int) -> bool:
    topics = store._backend.topics
    return topics.has_deletions(topics.get("seats"), {0: start}, position)


def test_no_deletion_is_missed_among_many(open_store: Callable[..., Store]) -> None:
    store = open_store(":memory:")
    seats = store.topic("seats", key=str, key_index=True)
    offsets = range(3 * MAX_HINTS)
    seats.append_many([b""] * len(offsets), keys=list(map(str, offsets)))

    positions = {}
    for offset in reversed(offsets):
        positions[offset] = position_of(store)
        seats.delete_key(str(offset))

    assert all(has_deletions(store, offset, position) for offset, position in positions.items())
    assert not has_deletions(store, 0, position_of(store))


def test_a_rebuilt_index_still_knows_of_a_deletion(open_store: Callable[..., Store], tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        seats = store.topic("seats", key=str, key_index=True)
        seats.append_many([b"", b""], keys=["a", "b"])
        position = position_of(store)
        seats.delete_key("a")
    (tmp_path / "store" / "index").unlink()

    store = open_store(tmp_path / "store")

    assert has_deletions(store, 0, position)
    assert not has_deletions(store, 0, position_of(store))
