"""Integration tests that extend `tests/unit/contract/test_groups.py`."""

import kafkalite
from tests.unit.contract.kit import only


@only("file", "plain", "kafka")
def test_the_end_is_reached_between_a_transaction_marker_and_a_later_record(store: kafkalite.Store) -> None:
    topic = store.topic("marked")
    with store.producer(transactional_id="marker") as producer, producer.transaction() as transaction:
        transaction.send(topic, b"a")

    with store.consumer_group("reader-of-marked", topic) as group:
        records = group.records(until="end")
        topic.append(b"b")
        group.seek(kafkalite.TopicPartition("marked", 0), 0)  # so that one fetch returns both records

        assert [record.value for record in records] == [b"a"]
        assert [record.value for record in group.records(until="end")] == [b"b"]
