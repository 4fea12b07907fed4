"""`delete_finished` with a group that is known only to the server."""

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.api.store import engine_of
from kafkalite.errors import StorePermissionError
from kafkalite.local.groups.admin import delete_offsets
from tests.conftest import OpenStore
from tests.kit.differential.groups import Member, beating, committing, joining, syncing
from tests.kit.differential.probe import Probe, Topic
from tests.kit.manual_clock import until

pytestmark = pytest.mark.real_time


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
                assert len(list(group.records(until="end"))) == 3
            assert store.compact().expired == 0
            consumer.commit(offsets=[confluent_kafka.TopicPartition("jobs", 0, 100)], asynchronous=False)
    store.admin.delete_group("g")
    assert store.compact().expired == 3
    assert jobs.beginning_offsets() == {0: 3}
    assert jobs.append(b"next").offset == 3


READ = Acl("User:ANONYMOUS", "READ", "TOPIC", "jobs")
WAYS = ("classic", "consumer", "pattern", "share", "commit", "transaction", "share offsets")


@pytest.fixture
def probe(store: kafkalite.Store) -> Iterator[Probe]:
    """A client that may do anything but read the topic, which has three jobs."""
    store.topic("jobs", partitions=1, delete_finished=True).append_many([b"job"] * 3)
    store.admin.add_acls(*(Acl("User:ANONYMOUS", "ALL", kind, "*") for kind in ("GROUP", "TRANSACTIONAL_ID")))
    store.admin.add_acls(
        *(Acl("User:ANONYMOUS", operation, "TOPIC", "*") for operation in ("DESCRIBE", "ALTER_CONFIGS"))
    )
    with (
        kafkalite.serve(store, port=0, group_initial_rebalance_delay_ms=0) as server,
        closing(Probe((server.host, server.port), "", pytest.fail)) as probe,
    ):
        yield probe


def use_group(store: kafkalite.Store, probe: Probe, way: str) -> Callable[[], object]:
    """Join the group `g`, or commit the offset 0. Return a function that leaves."""
    topic = Topic("jobs", engine_of(store).topic("jobs").topic_id)
    start = [topic.with_(partitions=[{}])]

    if way == "classic":
        joined = probe.call("JoinGroup", 3, **joining(topic, "g"))
        assignment = b"\0\0\0\0\0\1\0\4jobs\0\0\0\1\0\0\0\0\xff\xff\xff\xff"
        assignments = [{"member_id": joined.member_id, "assignment": assignment}]
        member = Member("g", joined.member_id, joined.generation_id)
        synced = probe.call("SyncGroup", **syncing(member, assignments=assignments))
        assert not synced.error_code
        return partial(probe.call, "LeaveGroup", 2, group_id="g", member_id=joined.member_id)

    if way in ("consumer", "pattern", "share"):
        api = "ShareGroupHeartbeat" if way == "share" else "ConsumerGroupHeartbeat"
        names = {"subscribed_topic_regex": "j.*"} if way == "pattern" else {"subscribed_topic_names": ["jobs"]}
        more = {} if way == "share" else {"rebalance_timeout_ms": 60_000, "topic_partitions": []}
        heartbeat = probe.call(api, **beating(Member("g", "m", 0)), **names, **more)
        assert not heartbeat.error_code
        return partial(probe.call, api, **beating(Member("g", "m", -1)))

    if way == "commit":
        probe.call("OffsetCommit", **committing(topic, Member("g", "", -1), committed_offset=0))
    elif way == "share offsets":
        probe.call("AlterShareGroupOffsets", group_id="g", topics=start)
    else:
        producer = probe.call("InitProducerId", 2, transactional_id="x", transaction_timeout_ms=60_000)
        ids = {"transactional_id": "x", "producer_id": producer.producer_id, "producer_epoch": producer.producer_epoch}
        probe.call("AddOffsetsToTxn", group_id="g", **ids)
        probe.call("TxnOffsetCommit", 2, group_id="g", topics=start, **ids)
        probe.call("EndTxn", 2, committed=True, **ids)
    return lambda: None


def expired_once_another_group_has_finished(store: kafkalite.Store) -> int:
    store.admin.alter_offsets("another", {("jobs", 0): 3})
    return store.compact().expired


@pytest.mark.parametrize("way", WAYS)
def test_a_client_that_may_not_read_keeps_no_records(store: kafkalite.Store, probe: Probe, way: str) -> None:
    use_group(store, probe, way)
    assert expired_once_another_group_has_finished(store) == 3


@pytest.mark.parametrize("way", WAYS)
def test_the_group_of_a_reader_counts_until_it_is_deleted(store: kafkalite.Store, probe: Probe, way: str) -> None:
    store.admin.add_acls(READ)
    leave = use_group(store, probe, way)
    store.admin.delete_acls(READ)
    leave()
    assert expired_once_another_group_has_finished(store) == 0
    store.admin.delete_group("g")
    use_group(store, probe, "consumer")  # a new group with the same id
    assert store.compact().expired == 3


@pytest.mark.parametrize("way", ["classic", "share"])
def test_a_group_still_counts_after_a_client_changes_its_type(store: kafkalite.Store, probe: Probe, way: str) -> None:
    store.admin.add_acls(READ)
    use_group(store, probe, "consumer")()
    store.admin.delete_acls(READ)
    if way == "classic":
        use_group(store, probe, way)()
    else:
        with store.share_group("g", store.topic("other")) as queue:
            queue.poll(timeout=0)
    assert expired_once_another_group_has_finished(store) == 0


@pytest.mark.parametrize("way", ["commit", "share offsets"])
def test_a_group_still_counts_after_its_offsets_are_deleted(store: kafkalite.Store, probe: Probe, way: str) -> None:
    store.admin.add_acls(READ)
    use_group(store, probe, way)
    store.admin.alter_offsets("g", {(store.topic("other").name, 0): 0})
    delete_offsets(engine_of(store), "g", [kafkalite.TopicPartition("jobs", 0)])
    assert expired_once_another_group_has_finished(store) == 0


def test_the_extensions_need_the_right_to_read(store: kafkalite.Store, probe: Probe) -> None:
    with kafkalite.connect("kafka://{}:{}".format(*probe._address)) as remote:
        with pytest.raises(StorePermissionError):
            remote.admin.alter_offsets("g", {("jobs", 0): 0})
        with pytest.raises(StorePermissionError), remote.share_group("g", remote.topic("jobs")) as group:
            group.poll()
    assert expired_once_another_group_has_finished(store) == 3


def test_a_classic_subscription_may_have_any_name(probe: Probe) -> None:
    for name in ("", "x" * 30_000):
        assert not probe.call("JoinGroup", 3, **joining(Topic(name, bytes(16)), f"g{len(name)}")).error_code


def test_kafka_clients_set_append_and_subtract_group_ids(store: kafkalite.Store, probe: Probe) -> None:
    resource = {"resource_type": 2, "resource_name": "jobs"}
    for operation, value, expected in [
        (3, "a", "true"),
        (2, "b", "b"),
        (2, "a", "a,b"),
        (3, "a,b", None),
        (0, "c", "c"),
    ]:
        change = {"name": "delete.finished", "config_operation": operation, "value": value}
        probe.call("IncrementalAlterConfigs", resources=[resource | {"configs": [change]}])
        configs = probe.call("DescribeConfigs", resources=[resource | {"configuration_keys": None}]).results[0].configs
        assert {config.name: config.value for config in configs}.get("delete.finished") == expected
