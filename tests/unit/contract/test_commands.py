"""Commands for topics, records and groups do the same on a store and on a cluster."""

import uuid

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
    assert rows(target, "topic list") == [{"topic": "orders", "partitions": 3, "records": 0}]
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


@pytest.mark.slow
def test_info_top_sql_and_metrics_describe_the_store(target: str, store: kafkalite.Store) -> None:
    run(target, "produce orders --create", '{"n": 1}\n{"n": 2}\n')
    count = {"records": None, "offsets": 2} if is_apache_kafka(store) else {"records": 2}
    assert rows(target, "info")[0]["topics"] == [{"topic": "orders", "partitions": 1, **count}]
    assert ("2 offsets" if is_apache_kafka(store) else "2 records") in run(target, "info")
    (topic,) = rows(target, "top --once -i 0.1")[0]["topics"]
    assert topic.items() >= count.items()
    assert ("OFFSETS/S" if is_apache_kafka(store) else "flushes/s") in run(target, "top --once -i 0.1")
    assert run(target, "sql --csv", "SELECT sum(n) AS n FROM orders") == "n\n3\n"
    samples = {one.name: one.value for family in StoreCollector(store).collect() for one in family.samples}
    assert samples["kafka_topic_partition_current_offset"] == 2
    for name in ("kafka_log_log_size", "kafkalite_journal_bytes"):
        assert name not in samples if is_apache_kafka(store) else samples[name] > 0
    assert (store.admin.stats().topics, store.admin.stats().partitions) == (1, 1)
    with pytest.raises(UnknownTopicError):
        store.admin.partition_stats("missing")


def test_groups_have_exactly_the_metadata_that_was_committed(store: kafkalite.Store) -> None:
    name, partition = uuid.uuid4().hex, kafkalite.TopicPartition("orders", 0)
    store.topic("orders").append(b"tea")
    store.admin.alter_offsets(name, {partition: 1})
    assert [one.metadata for one in store.admin.groups(name)[0].partitions] == [""]


@pytest.mark.parametrize(
    "command",
    ["check", "repair", "vacuum", "compact", "log dump", "backup URL b.klite", "topic repartition URL t -p 2"],
)
def test_operations_on_files_refuse_a_url(target: str, command: str) -> None:
    if not target.startswith("kafka://"):
        pytest.skip("it is a file")
    assert "works on a store's files" in run(target, command.replace("URL", target), exit_code=2).replace("│ ", "")


def test_key_lookups_work_unless_it_is_apache_kafka(target: str, store: kafkalite.Store) -> None:
    if is_apache_kafka(store):
        assert "has no key_index" in run(target, "topic create prices -c key.index=true", exit_code=1)
        return
    run(target, "topic create prices -p 3 -c key.index=true")
    run(target, "produce prices -K ,", "tea,1\npot,2\ntea,3\n")
    assert run(target, "consume prices --latest --key tea") == "3\n"
    assert rows(target, "topic list") == [{"topic": "prices", "partitions": 3, "records": 3}]


def test_markers_and_aborted_records_are_not_counted(target: str, store: kafkalite.Store) -> None:
    if not target.startswith("kafka://"):
        pytest.skip("only Kafka clients write markers")
    topic = store.topic("orders")
    producer = Producer({"bootstrap.servers": target.removeprefix("kafka://"), "transactional.id": uuid.uuid4().hex})
    producer.init_transactions(30)
    for values, is_committed in (([b"a", b"b"], True), ([b"x"], False), ([b"c"], True), ([b"y", b"z"], False)):
        producer.begin_transaction()
        for value in values:
            producer.produce("orders", value)
        producer.flush(30)
        store.admin.partition_stats()  # during the transaction
        producer.commit_transaction(30) if is_committed else producer.abort_transaction(30)
    until(lambda: topic.end_offsets() == {0: 10})
    assert run(target, "consume orders -o -2") == "b\nc\n"
    assert run(target, "consume orders -o +2") == "c\n"
    if is_apache_kafka(store):
        assert run(target, "topic list").split() == ["TOPIC", "PARTITIONS", "OFFSETS", "orders", "1", "10"]
    else:
        assert rows(target, "topic describe orders")[0]["partitions"][0]["records"] == 3
        assert [(one.records, one.appended_records) for one in store.admin.partition_stats()] == [(3, 6)]
    assert run(target, "topic trim orders --before -1") == "orders: 5 offsets deleted\n"
    assert run(target, "consume orders") == "c\n"


def test_the_registry_starts_unless_it_is_apache_kafka(store: kafkalite.Store) -> None:
    if is_apache_kafka(store):
        with pytest.raises(UnsupportedError, match="conditional appends"):
            Registry(store, port=0)
    else:
        Registry(store, port=0).close()
    assert store.topics() == ([] if is_apache_kafka(store) else ["_schemas"])
