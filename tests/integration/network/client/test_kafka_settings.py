"""Apache Kafka with features that are turned off, and with transactional ids that expire."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import kafkalite
from kafkalite import GroupMetadata, Producer, Store, TopicPartition
from kafkalite.errors import ProducerFencedError, UnsupportedError
from kafkalite.network.client.kafka.transactional_ids import is_claimed
from tests.kit.apache_kafka import apache_kafka
from tests.kit.manual_clock import until

pytestmark = [pytest.mark.full, pytest.mark.needs("java", "mvn"), pytest.mark.xdist_group("forgetful-kafka")]

EXPIRY = "transactional.id.expiration.ms=4000", "transaction.remove.expired.transaction.cleanup.interval.ms=200"


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with apache_kafka(tmp_path_factory.mktemp("kafka"), 1, *EXPIRY, features=["group.version=0"]) as broker:
        yield f"kafka://{broker.bootstrap}"


@pytest.fixture
def store(url: str) -> Iterator[Store]:
    with kafkalite.connect(url) as connected:
        yield connected


def assert_groups_are_classic(store: Store) -> None:
    store.topic("orders").append(b"x")

    with store.consumer_group("billing", "orders") as group:
        assert [record.value for record in group.records(until="end")] == [b"x"]
    (info,) = store.admin.groups("billing")
    assert info.type == "Classic"
    assert [partition.committed for partition in info.partitions] == [1]

    with pytest.raises(UnsupportedError), store.consumer_group("new", "orders", group_protocol="consumer"):
        pass


def test_a_default_group_works_with_group_version_0(store: Store) -> None:
    assert_groups_are_classic(store)


def test_a_default_group_works_if_only_the_classic_protocol_is_allowed(tmp_path: Path) -> None:
    with (
        apache_kafka(tmp_path, 1, "group.coordinator.rebalance.protocols=classic") as broker,
        kafkalite.connect(f"kafka://{broker.bootstrap}") as store,
    ):
        assert_groups_are_classic(store)


def test_acls_cannot_be_listed_without_an_authorizer(store: Store) -> None:
    with pytest.raises(UnsupportedError):
        store.admin.acls()


def await_expiry(store: Store, transactional_id: str) -> None:
    until(lambda: not is_claimed(store._backend._connection, transactional_id))


def commit(store: Store, name: str, producer: Producer, number: int, *, has_record: bool) -> None:
    """Commit `number` as the offset of the group `name`, and perhaps as a record of that topic."""
    with producer.transaction() as transaction:
        if has_record:
            transaction.send(store.topic(name), b"%d" % number)
        transaction.send_offsets({TopicPartition(name, 0): number}, GroupMetadata(name))


def committed(store: Store, group_id: str) -> int | None:
    (group,) = store.admin.groups(group_id)
    return group.partitions[0].committed


@pytest.mark.parametrize("has_record", [True, False])
def test_the_first_transaction_after_the_expiry_of_its_id_is_committed(store: Store, has_record: bool) -> None:
    name = f"idle-{has_record}"
    topic = store.topic(name)

    with store.producer(transactional_id=name) as producer:
        commit(store, name, producer, 1, has_record=True)
        await_expiry(store, name)
        commit(store, name, producer, 2, has_record=has_record)

    until(lambda: committed(store, name) == 2)
    assert [record.value for record in topic.read()] == ([b"1", b"2"] if has_record else [b"1"])


def test_append_many_works_after_the_expiry_of_its_id(store: Store) -> None:
    topic = store.topic("batches")
    topic.append_many([b"a", b"b"])
    with store.producer(transactional_id="younger") as producer, producer.transaction() as transaction:
        transaction.send(store.topic("other"), b"x")
    await_expiry(store, "younger")

    topic.append_many([b"c", b"d"])

    assert [record.value for record in topic.read()] == [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize("has_record", [True, False])
def test_a_producer_with_an_expired_id_does_not_fence_its_successor(url: str, store: Store, has_record: bool) -> None:
    name = f"replaced-{has_record}"
    topic = store.topic(name)
    write = partial(commit, store, name)

    with store.producer(transactional_id=name) as old, kafkalite.connect(url) as other_store:
        write(old, 1, has_record=True)
        await_expiry(store, name)
        with other_store.producer(transactional_id=name) as new:
            commit(other_store, name, new, 2, has_record=True)
            for _ in range(2):
                with pytest.raises(ProducerFencedError):
                    write(old, 9, has_record=has_record)
            commit(other_store, name, new, 3, has_record=True)

    assert [record.value for record in topic.read()] == [b"1", b"2", b"3"]
