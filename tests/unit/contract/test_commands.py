"""Commands for topics, records and groups do the same on a store and on a cluster."""

import uuid
from unittest.mock import ANY

import pytest
from confluent_kafka import Producer

import kafkalite
from kafkalite.errors import GroupNotFoundError, UnknownTopicError, UnsupportedError
from kafkalite.metrics import StoreCollector
from kafkalite.registry import Registry
from tests.kit.manual_clock import until
from tests.unit.contract.commands_kit import rows, run
from tests.unit.contract.kit import blocking_only, over

pytestmark = [
    over(memory="no command can name a store inside of another process"),
    blocking_only("the command line has one API"),
    pytest.mark.usefixtures("store"),
]


def test_topics_are_created_altered_and_deleted(target: str) -> None:
    run(target, f"topic create {target} orders -p 2")
    run(target, "topic alter orders -p 3 -c retention.ms=5000000")

    assert rows(target, "topic list") == [{"topic": "orders", "partitions": 3, "records": 0, "bytes": ANY}]
    assert rows(target, "topic describe orders")[0]["settings"]["retention_ms"] == 5_000_000
    assert "did you mean 'orders'?" in run(target, "consume order", exit_code=1)

    run(target, "topic delete orders")
    assert rows(target, "topic list") == []


def test_records_are_produced_consumed_and_trimmed(target: str) -> None:
    run(target, "produce orders --create -K ,", "alice,tea\nbob,pot\nalice,cup\n")
    assert run(target, "consume orders --key alice") == "tea\ncup\n"
    assert run(target, "consume orders -o -1 --follow -n 1") == "cup\n"

    run(target, "topic trim orders --before 1")
    assert run(target, "consume orders -o @-1h") == "pot\ncup\n"


def test_groups_are_moved_described_and_deleted(target: str, store: kafkalite.Store) -> None:
    name = uuid.uuid4().hex
    run(target, "produce orders --create", "tea\npot\ncup\n")

    run(target, f"group seek {name} -t orders -o 1")
    assert rows(target, f"group describe {name}")[0]["lag"] == 2
    assert name in run(target, "group list")

    run(target, f"group delete {name}")
    assert "there is no group" in run(target, f"group describe {name}", exit_code=1)
    with pytest.raises(GroupNotFoundError):
        store.admin.groups(name)


def is_apache_kafka(store: kafkalite.Store) -> bool:
    return store.admin.stats().journal_bytes is None


def test_info_top_sql_and_metrics_describe_the_store(target: str, store: kafkalite.Store) -> None:
    run(target, "produce orders --create", '{"n": 1}\n{"n": 2}\n')

    # Apache Kafka reports only ranges of offsets, which may include transaction markers and gaps.
    if is_apache_kafka(store):
        counts = {"records": None, "offsets": 2}
        info_text = "2 offsets"
        top_text = "OFFSETS/S"
    else:
        counts = {"records": 2}
        info_text = "2 records"
        top_text = "flushes/s"

    assert rows(target, "info")[0]["topics"] == [{"topic": "orders", "partitions": 1, "bytes": ANY, **counts}]
    assert info_text in run(target, "info")

    (topic,) = rows(target, "top --once -i 0.1")[0]["topics"]
    assert topic.items() >= counts.items()
    assert top_text in run(target, "top --once -i 0.1")

    assert run(target, "sql --csv", "SELECT sum(n) AS n FROM orders") == "n\n3\n"

    samples = {}
    for family in StoreCollector(store).collect():
        for sample in family.samples:
            samples[sample.name] = sample.value
    assert samples["kafka_topic_partition_current_offset"] == 2
    for name in ("kafka_log_log_size", "kafkalite_journal_bytes"):
        if is_apache_kafka(store):
            assert name not in samples
        else:
            assert samples[name] > 0

    assert store.admin.stats().topics == 1
    assert store.admin.stats().partitions == 1
    with pytest.raises(UnknownTopicError):
        store.admin.partition_stats("missing")


def test_groups_have_exactly_the_metadata_that_was_committed(store: kafkalite.Store) -> None:
    name = uuid.uuid4().hex
    store.topic("orders").append(b"tea")

    store.admin.alter_offsets(name, {kafkalite.TopicPartition("orders", 0): 1})

    group = store.admin.groups(name)[0]
    assert [partition.metadata for partition in group.partitions] == [""]


@pytest.mark.parametrize(
    "command",
    ["check", "repair", "vacuum", "log dump", "backup URL b.klite", "topic repartition URL t -p 2"],
)
def test_operations_on_files_refuse_a_url(target: str, command: str) -> None:
    if not target.startswith("kafka://"):
        pytest.skip("it is a file")

    message = run(target, command.replace("URL", target), exit_code=2)

    # The message is wrapped in a box, whose borders may interrupt the sentence.
    assert "store's files" in message.replace("│ ", "")


def test_key_lookups_work_unless_it_is_apache_kafka(target: str, store: kafkalite.Store) -> None:
    if is_apache_kafka(store):
        assert "has no key_index" in run(target, "topic create prices -c key.index=true", exit_code=1)
        return

    run(target, "topic create prices -p 3 -c key.index=true")
    run(target, "produce prices -K ,", "tea,1\npot,2\ntea,3\n")

    assert run(target, "consume prices --latest --key tea") == "3\n"
    assert rows(target, "topic list") == [{"topic": "prices", "partitions": 3, "records": 3, "bytes": ANY}]


def test_markers_and_aborted_records_are_not_counted(target: str, store: kafkalite.Store) -> None:
    if not target.startswith("kafka://"):
        pytest.skip("only Kafka clients write markers")

    topic = store.topic("orders")
    producer = Producer({"bootstrap.servers": target.removeprefix("kafka://"), "transactional.id": uuid.uuid4().hex})
    producer.init_transactions(30)

    # With | for a marker, the offsets 0 to 9 become: a b | x | c | y z |
    transactions = [([b"a", b"b"], True), ([b"x"], False), ([b"c"], True), ([b"y", b"z"], False)]
    for values, is_committed in transactions:
        producer.begin_transaction()
        for value in values:
            producer.produce("orders", value)
        producer.flush(30)
        store.admin.partition_stats()  # counting during an open transaction must not distort the later counts
        if is_committed:
            producer.commit_transaction(30)
        else:
            producer.abort_transaction(30)
    until(lambda: topic.end_offsets() == {0: 10})

    assert run(target, "consume orders -o -2") == "b\nc\n"  # the last two records
    assert run(target, "consume orders -o +2") == "c\n"  # all but the first two

    if is_apache_kafka(store):
        assert run(target, "topic list").split() == ["TOPIC", "PARTITIONS", "OFFSETS", "orders", "1", "10"]
    else:
        assert rows(target, "topic describe orders")[0]["partitions"][0]["records"] == 3
        (stats,) = store.admin.partition_stats()
        assert stats.records == 3
        assert stats.appended_records == 6  # this includes the aborted ones

    output = run(target, "topic trim orders --before -1")
    assert output == "orders: 5 offsets deleted\n"  # the last record, c, has offset 5
    assert run(target, "consume orders") == "c\n"


def test_the_registry_starts_unless_it_is_apache_kafka(store: kafkalite.Store) -> None:
    if is_apache_kafka(store):
        with pytest.raises(UnsupportedError, match="conditional appends"):
            Registry(store, port=0)
        assert store.topics() == []
    else:
        Registry(store, port=0).close()
        assert store.topics() == ["_schemas"]
