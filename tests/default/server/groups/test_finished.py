"""`delete_finished` with a group that only the server has."""

import pytest

import kafkalite
from tests.conftest import OpenStore
from tests.kit.manual_clock import until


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
            consumer.subscribe(["jobs", store.topic("other").name])
            until(lambda: consumer.poll(0.01) is None and len(consumer.assignment()) == 2)
            with store.share_group("g", jobs) as group:
                assert len(list(group.records())) == 3
            assert store.compact().expired == 0
            consumer.commit(offsets=[confluent_kafka.TopicPartition("jobs", 0, 100)], asynchronous=False)
    store.admin.delete_group("g")
    assert (store.compact().expired, jobs.beginning_offsets(), jobs.append(b"next").offset) == (3, {0: 3}, 3)
