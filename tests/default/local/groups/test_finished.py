"""`delete_finished` in the cleaner. The contract suite has the rules that both kinds of group share."""

import os
from pathlib import Path

from kafkalite.api.store import engine_of
from tests.conftest import OpenStore
from tests.default.storage.cleaner.test_cleaner import used
from tests.kit.manual_clock import ManualClock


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
        assert (engine_of(store).last_transaction(), used(path) > 6_000_000) == (before, True)
        assert len(list(group.records())) == 60
    manual_clock.advance(361)
    assert (jobs.beginning_offsets(), used(path) < 2_000_000) == ({0: 60}, True)
