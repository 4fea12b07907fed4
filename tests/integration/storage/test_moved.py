"""Integration tests that extend `tests/unit/storage/test_moved.py`."""

from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreGoneError
from tests.conftest import OpenStore
from tests.kit.forks import Forked
from tests.unit.storage.kit import values
from tests.unit.storage.moved_kit import fill, move


@pytest.mark.needs("fork", "movable")
def test_a_forked_child_does_not_take_a_new_store_for_its_parents(path: Path, open_store: OpenStore) -> None:
    def parent() -> None:
        with kafkalite.connect(path) as store:
            fill(store, b"old", 5)
            there = move(path, f"moved{path.suffix}")

            def child() -> None:
                assert store.topic("t").append(b"by the child").offset == 5
                store.close()

            _in_child(child)
            assert values(store)[5:] == [b"by the child"]

            def late_child() -> None:
                move(there, f"again{path.suffix}")
                with kafkalite.connect(there) as new:
                    fill(new, b"new", 1)
                with pytest.raises(StoreGoneError, match="was moved or deleted"):
                    store.topic("t").append(b"to whom?")

            _in_child(late_child)

    _in_child(parent)
    assert len(values(open_store(path.with_name(f"moved{path.suffix}")))) == 1
    assert len(values(open_store(path.with_name(f"again{path.suffix}")))) == 6


def _in_child(work: Callable[[], None]) -> None:
    child = Forked(work)
    try:
        child.result()
    finally:
        child.close()
