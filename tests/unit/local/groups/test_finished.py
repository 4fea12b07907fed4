"""`delete_finished` in the cleaner. The contract suite has the rules that both kinds of group share."""

import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.cleaner.cleaner_kit import used


def test_the_regular_cleaning_frees_a_drained_queue_and_writes_nothing_for_a_waiting_one(
    open_store: OpenStore, path: Path, manual_clock: ManualClock
) -> None:
    store = open_store(path, durability="none")
    jobs = store.topic("jobs", delete_finished=True)
    for _ in range(60):
        jobs.append(os.urandom(100_000))
    with store.share_group("g", jobs) as group:
        manual_clock.advance(301)
        before = engine_of(store).last_transaction()
        manual_clock.advance(601)
        assert engine_of(store).last_transaction() == before
        assert used(path) > 6_000_000
        assert len(list(group.records(until="end"))) == 60
    manual_clock.advance(361)
    assert jobs.beginning_offsets() == {0: 60}
    assert used(path) < 2_000_000


def test_group_ids_that_the_setting_cannot_hold_are_refused(open_store: OpenStore) -> None:
    store = open_store(":memory:")
    for names in (
        [],
        [""],
        ["a,b"],
        [" a"],
        ["True"],
        "off",
        "1",
        [1],
        ["é" * 125],
        "a,,b",
        list(map(str, range(101))),
    ):
        with pytest.raises(kafkalite.errors.ConfigError, match="1 to 100 group ids"):
            store.topic("jobs", delete_finished=names)


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_a_group_that_has_only_joined_counts_after_repartitioning(tmp_path: Path, kind: str) -> None:
    with kafkalite.connect(tmp_path / "s") as store:
        jobs = store.topic("jobs", partitions=1, delete_finished=True)
        with getattr(store, kind)("g", jobs) as group:
            group.poll(timeout=0)
    kafkalite.repartition(tmp_path / "s", "jobs", partitions=2)
    with kafkalite.connect(tmp_path / "s") as store:
        store.topic("jobs").append(b"job", partition=0)
        store.admin.alter_offsets("other", {("jobs", 0): 1})
        assert store.compact().expired == 0
