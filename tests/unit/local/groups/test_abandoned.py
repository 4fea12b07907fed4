"""Unclosed groups and stores: the garbage collector may finalize them during a commit, which holds the WRITE lock."""

from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Topic
from tests.kit.garbage import _no_chance_collection
from tests.kit.manual_clock import ManualClock, until
from tests.unit.local.groups.kit import filled, topic

__all__ = ["_no_chance_collection", "topic"]  # fixtures

pytestmark = pytest.mark.store("directory")


def test_callbacks_of_an_abandoned_group_are_not_called(
    store: kafkalite.Store, topic: Topic[Any, Any], manual_clock: ManualClock
) -> None:
    called: list[object] = []
    groups = [store.consumer_group("g", topic, on_revoked=lambda _, partitions: called.append(partitions))]
    groups[0].join()
    with pytest.warns(ResourceWarning, match="was not closed"):
        groups.clear()
    with store.consumer_group("g", topic) as other:
        until(lambda: other.poll(timeout=0.05, max_records=1), "the other member gets a record")
    manual_clock.advance(0)  # the background thread closes the abandoned group
    assert called == []


def test_a_store_stays_open_while_something_of_it_is_in_use(tmp_path: Path) -> None:
    path = tmp_path / "other.klite"
    with kafkalite.connect(path) as other:
        filled(other)

    def connect() -> kafkalite.Store:
        return kafkalite.connect(path)

    with pytest.warns(ResourceWarning, match="was not closed"):  # noqa: PT031  (one block for all four)
        assert len(list(connect().topic("t").read())) == 6
        assert len(list(connect().read(["t"]))) == 6
        with connect().consumer_group("g", "t") as group:
            assert len(list(group.records(until="end"))) == 6
        with connect().share_group("s", "t") as shares:
            assert len(list(shares.records(until="end"))) == 6
        del group, shares
