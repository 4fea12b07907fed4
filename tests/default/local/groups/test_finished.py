"""`delete_finished` in the cleaner. The contract suite has the rules that both kinds of group share."""

import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from tests.conftest import OpenStore
from tests.default.storage.cleaner.test_cleaner import used
from tests.kit.manual_clock import ManualClock, until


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


@pytest.mark.real_time
@pytest.mark.slow
def test_a_classic_group_counts_from_its_assignment_and_not_beyond_the_end(open_store: OpenStore) -> None:
    confluent_kafka = pytest.importorskip("confluent_kafka")
    store = open_store(":memory:")
    jobs = store.topic("jobs", delete_finished=True)
    jobs.append_many([b"job"] * 3)
    with kafkalite.serve(store, port=0) as server:
        settings = {"bootstrap.servers": server.bootstrap, "group.id": "classic", "enable.auto.commit": False}
        with confluent_kafka.Consumer(settings) as consumer:
            consumer.subscribe(["jobs"])
            until(lambda: consumer.poll(0.01) is None and bool(consumer.assignment()))
            with store.share_group("g", jobs) as group:
                assert len(list(group.records())) == 3
            assert store.compact().expired == 0
            consumer.commit(offsets=[confluent_kafka.TopicPartition("jobs", 0, 100)], asynchronous=False)
    store.admin.delete_group("g")
    assert (store.compact().expired, jobs.beginning_offsets(), jobs.append(b"next").offset) == (3, {0: 3}, 3)
