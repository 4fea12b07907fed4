"""A transaction commits its records and a group's offsets atomically."""

from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.errors import ConfigError, ProducerFencedError, TransactionStateError, UnknownTopicError
from tests.conftest import OpenStore
from tests.unit.contract.kit import as_dict, blocking_only, increment, only, over, table_of, value_of

Names = kafkalite.Topic[bytes, str]


def values(topic: Names) -> str:
    return "".join(record.value for record in topic.read())


def test_records_appear_together_at_the_end(store: kafkalite.Store) -> None:
    first_topic = store.topic("one", value=str)
    second_topic = store.topic("two", value=str)

    with store.producer() as producer:
        with producer.transaction() as transaction:
            delivery = transaction.send(first_topic, "a", key=b"k")
            batch_delivery = transaction.send_many(second_topic, ["b", "c"])

            assert not delivery.done()
            with store.autocommit():
                assert values(first_topic) == ""
                assert values(second_topic) == ""
            with pytest.raises(TransactionStateError, match="no outcome yet"):
                delivery.result()
            with pytest.raises(TransactionStateError, match="open"):
                producer.send(first_topic, "x")

        assert delivery.result().offset == 0
        assert batch_delivery.result() == {0: range(2)}
        assert values(first_topic) == "a"
        assert values(second_topic) == "bc"

        producer.send(first_topic, "d").result()

    assert values(first_topic) == "ad"


def test_an_exception_aborts(store: kafkalite.Store) -> None:
    topic = store.topic("t", value=str)

    with pytest.raises(ZeroDivisionError), store.transaction() as transaction:  # noqa: PT012
        delivery = transaction.send(topic, "a")
        raise ZeroDivisionError

    with store.transaction() as transaction:
        transaction.send(topic, "b")
        transaction.abort()
        with pytest.raises(TransactionStateError, match="was aborted"):
            transaction.send(topic, "c")

    assert values(topic) == ""
    assert isinstance(delivery.exception(), TransactionStateError)

    topic.append("d")
    assert values(topic) == "d"


def test_an_exception_without_a_text_aborts(store: kafkalite.Store) -> None:
    class MuteError(Exception):
        def __repr__(self) -> str:
            raise RuntimeError("no text")

        __str__ = __repr__

    with pytest.raises(MuteError), store.transaction() as transaction:  # noqa: PT012
        delivery = transaction.send(store.topic("t"), b"a")
        raise MuteError

    assert isinstance(delivery.exception(), TransactionStateError)


def test_a_groups_offsets_are_committed_with_the_records(store: kafkalite.Store) -> None:
    source = store.topic("source", value=str)
    target = store.topic("target", value=str)
    with store.producer() as producer:
        producer.send_many(source, "abc")

    with store.consumer_group("g", source, enable_auto_commit=False) as group, store.producer() as producer:
        # An abort returns the group to its first record, although it has read all three.
        with pytest.raises(ZeroDivisionError), producer.transaction(group):  # noqa: PT012
            list(group.records(until="end"))
            raise ZeroDivisionError

        with producer.transaction(group) as transaction:
            for record in group.records(until="end", max_records=2):
                transaction.send(target, record.value.upper())
        assert values(target) == "AB"

        # After a commit, an abort returns the group only to the committed offset.
        with pytest.raises(ZeroDivisionError), producer.transaction(group) as transaction:  # noqa: PT012
            for record in group.records(until="end"):
                transaction.send(target, record.value.upper())
                raise ZeroDivisionError

        with producer.transaction(group) as transaction:
            for record in group.records(until="end"):
                transaction.send(target, record.value.upper())

    assert values(target) == "ABC"
    with store.consumer_group("g", source) as group:
        assert list(group.records(until="end")) == []


@over(memory="nobody else can open a private store")
def test_new_producer_with_the_same_transactional_id_fences_the_old_one(
    store: kafkalite.Store, connect: OpenStore, target: str
) -> None:
    topic = store.topic("t", value=str)

    with store.producer(transactional_id="name") as old, connect(target) as other:
        with pytest.raises(TransactionStateError, match="in transactions only"):
            old.send(topic, "x")
        with old.transaction() as transaction:
            transaction.send(topic, "a")

        with other.producer(transactional_id="name") as new:
            with pytest.raises(ProducerFencedError), old.transaction() as transaction:
                transaction.send(topic, "b")
            with new.transaction() as transaction:
                transaction.send("t", b"c")

    assert values(topic) == "ac"


def test_group_with_auto_commit_is_refused(store: kafkalite.Store) -> None:
    topic = store.topic("t", value=str)

    with (
        store.consumer_group("g", topic) as group,
        pytest.raises(ConfigError, match="enable_auto_commit=False"),
        store.transaction(group),
    ):
        pass


# Topics of other connections. They are blocking ones, also where the transaction is of asyncio.


@over(memory="each connection is another store")
def test_handles_of_several_connections_keep_their_order(store: kafkalite.Store, target: str) -> None:
    own_topic = store.topic("t", value=str)
    with kafkalite.connect(target) as other_store:
        other_topic = other_store.topic("t", value=str)

    with store.transaction() as transaction:
        transaction.send(other_topic, "a")
        transaction.send(own_topic, "b")
        transaction.send(other_topic, "c")
        transaction.send("t", b"d")
        transaction.send_many(other_topic, ["e"])
        transaction.send(own_topic, "f")

    assert values(own_topic) == "abcdef"


@over(memory="each connection is another store", clusters="Kafka cannot check a precondition")
def test_handles_of_several_connections_see_each_others_writes(store: kafkalite.Store, target: str) -> None:
    own_table = table_of(store)

    with kafkalite.connect(target) as other_store, store.transaction() as transaction:
        other_table = table_of(other_store)
        for table in (other_table, own_table, other_table):
            increment(transaction, table, "k")

        assert value_of(transaction.get("counts", b"k")) == own_table.value_serde.serialize(3)

    assert as_dict(own_table) == {"k": 3}


@only("served", "plain")
@blocking_only("it patches the backend")
def test_a_topic_of_another_connection_is_looked_up_once(
    store: kafkalite.Store, target: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    topics = store._handle.backend.topics
    look_up = Mock(wraps=topics.get)
    monkeypatch.setattr(topics, "get", look_up)

    with kafkalite.connect(target) as other_store:
        topic = other_store.topic("t")
        for _ in range(3):
            with store.transaction() as transaction:
                transaction.send(topic, b"a")

    assert look_up.call_count == 1


@only("file", "served", "plain")
def test_a_replaced_topic_of_another_connection_is_refused(store: kafkalite.Store, target: str) -> None:
    with kafkalite.connect(target) as other_store:
        old_topic = other_store.topic("t")
        store.delete_topic("t")
        store.topic("t")

        with pytest.raises(UnknownTopicError), store.transaction() as transaction:
            transaction.send(old_topic, b"a")


@only("served", "plain")
def test_a_topic_of_another_cluster_is_refused(store: kafkalite.Store, open_store: OpenStore) -> None:
    store.topic("t")

    with (
        kafkalite.serve(open_store(":memory:"), port=0) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}") as other_store,
        store.transaction() as transaction,
        pytest.raises(ConfigError, match=r"topic=.* this store"),
    ):
        transaction.send(other_store.topic("t"), b"a")
