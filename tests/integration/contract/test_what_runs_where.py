"""The table "What runs where" in docs/how-to/kafka-clusters.md is true.

A row's *feature* is the text of its first link. Each feature has one *probe*, a test that tries it on every target. A
probe puts each use of the feature, with the check of its result, in a `with as_documented():` block. Where the table
says "yes", the block must pass. Where it says "no", the block must raise `UnsupportedError` and store nothing.

Without `--full`, the probes run on a file and on the stand-in for Apache Kafka, except those that take seconds.
"""

import asyncio
import contextlib
import re
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

import kafkalite
from kafkalite import JSON, Acl, Store, Topic, TopicPartition, aio
from kafkalite.backup import Uploader
from kafkalite.errors import ConfigError, OffsetConflictError, UnsupportedError
from kafkalite.metrics import StoreCollector
from kafkalite.mirror import Mirror
from kafkalite.registry import Registry
from kafkalite.sql import QueryRunner
from kafkalite.streams import Period, Processor
from kafkalite.tasks import Tasks
from tests.conftest import AUTHORIZER, SUPER_USERS
from tests.integration.workers import pipeline_handlers, worker_handlers
from tests.integration.workers.kit import _event_directory
from tests.kit.apache_kafka import SHARE_GROUPS_KAFKA, apache_kafka
from tests.kit.manual_clock import until
from tests.unit.console.kit import api_of
from tests.unit.contract.commands_kit import run
from tests.unit.contract.kit import CLUSTERS, SERVERS, blocking_only, case, contents, only

__all__ = ["_event_directory"]  # fixtures

TARGETS = [case("file"), pytest.param("served", marks=pytest.mark.full), case("replicated"), *map(case, CLUSTERS)]
PAGE = Path(__file__).parents[3] / "docs" / "how-to" / "kafka-clusters.md"
ROW = re.compile(r"^\| \[([^]]+)\][^|]*\| (yes|no) \| (yes|no) \|([^|]*)\|$")
PATIENCE_S = 60

Block = Callable[[], contextlib.AbstractContextManager[None]]
Orders = Topic[str, str]

FEATURES: dict[str, str] = {}
"""The feature of each probe, by the probe's name."""


class Row:
    """A row of the table."""

    def __init__(self, line: str) -> None:
        cells = ROW.fullmatch(line)
        assert cells, f'a row needs a link, "yes" or "no" twice, and a remark that may be empty: {line}'
        self.feature = cells[1]
        self.runs_on_servers = cells[2] == "yes"
        self.runs_on_kafka = cells[3] == "yes"
        self.remark = cells[4].strip()

    def runs_on(self, target_name: str) -> bool:
        if target_name in SERVERS:
            return self.runs_on_servers
        if target_name in CLUSTERS:
            return self.runs_on_kafka
        return True


def read_rows() -> list[Row]:
    _, _, rest = PAGE.read_text(encoding="utf-8").partition("\n## What runs where\n")
    section, _, _ = rest.partition("\n## ")
    header, _separator, *lines = [line for line in section.splitlines() if line.startswith("|")]

    assert header.startswith("| Feature | kafkalite server or replicated store | Apache Kafka |")
    return [Row(line) for line in lines]


def probe(feature: str) -> Callable[[Callable[..., None]], Any]:
    """Make a test the probe of a feature, and run it on every target."""

    def decorate(test: Callable[..., None]) -> Any:
        FEATURES[test.__name__] = feature
        on_all_targets = pytest.mark.parametrize("target", TARGETS, indirect=True)
        return on_all_targets(blocking_only("asyncio has a row of its own")(test))

    return decorate


@pytest.fixture
def as_documented(request: pytest.FixtureRequest, store: Store) -> Iterator[Block]:
    """A block that must pass, or be refused, as the probe's row says for this target."""
    (row,) = [row for row in read_rows() if row.feature == FEATURES[request.node.originalname]]
    is_supported = row.runs_on(request.node.callspec.params["target"])
    block_count = 0

    @contextlib.contextmanager
    def block() -> Iterator[None]:
        nonlocal block_count
        block_count += 1
        if is_supported:
            yield
            return

        contents_before = contents(store)
        with pytest.raises(UnsupportedError):
            yield
        assert contents(store) == contents_before

    yield block
    assert block_count > 0, "the probe has not tried its feature"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of an Apache Kafka that has both share groups and ACLs."""
    settings = AUTHORIZER, f"super.users={SUPER_USERS}"
    with apache_kafka(tmp_path_factory.mktemp("kafka"), 1, *settings, version=SHARE_GROUPS_KAFKA) as cluster:
        yield cluster.bootstrap


@pytest.fixture
def orders(request: pytest.FixtureRequest, store: Store) -> Orders:
    """A topic with three records. It has a key index wherever that is possible."""
    has_key_index = request.node.callspec.params["target"] not in CLUSTERS
    topic = store.topic("orders", key=str, value=str, key_index=has_key_index)
    for key, value in (("alice", "tea"), ("bob", "pot"), ("alice", "cup")):
        topic.append(value, key=key)
    return topic


@pytest.fixture
def sales(store: Store) -> Topic[bytes, Any]:
    """A topic for SQL."""
    topic = store.topic("sales", value=JSON)
    topic.append({"amount": 3})
    topic.append({"amount": 42})
    return topic


@pytest.fixture
def group_id() -> str:
    """A group id that no other test uses."""
    return f"group-{uuid.uuid4().hex}"


def values_of(records: Any) -> list[Any]:
    return [record.value for record in records]


def wait_for_values(topic: Topic[Any, Any], count: int) -> list[Any]:
    """Return a topic's values once it has `count`. Kafka makes a transaction visible shortly after its commit."""
    until(lambda: len(values_of(topic.read())) >= count, f"{topic.name} has {count} records")
    return values_of(topic.read())


def test_rows_and_probes_correspond_one_to_one() -> None:
    features = [row.feature for row in read_rows()]

    assert sorted(features) == sorted(FEATURES.values())
    assert len(set(features)) == len(features)


def test_each_no_has_an_alternative() -> None:
    refused_rows = [row for row in read_rows() if not row.runs_on_servers or not row.runs_on_kafka]

    assert [row.feature for row in refused_rows if not row.remark] == []


# Writing


@probe("Append one record")
def test_append(as_documented: Block, orders: Orders) -> None:
    with as_documented():
        metadata = orders.append("jam")

        assert values_of(orders.read(start=metadata.offset)) == ["jam"]


@probe("Append many records atomically")
def test_append_many(as_documented: Block, orders: Orders) -> None:
    with as_documented():
        orders.append_many(["jam", "bun"])

        assert wait_for_values(orders, 5)[3:] == ["jam", "bun"]


@probe("Producers")
def test_producers(as_documented: Block, store: Store, orders: Orders) -> None:
    with as_documented():
        with store.producer() as producer:
            producer.send(orders, "jam")
            producer.send_many(orders, ["bun", "pie"])

        assert wait_for_values(orders, 6)[3:] == ["jam", "bun", "pie"]


@probe("Transactions")
def test_transactions(as_documented: Block, store: Store, orders: Orders, group_id: str) -> None:
    copies = store.topic("copies", value=str)

    with as_documented(), store.consumer_group(group_id, orders, enable_auto_commit=False) as group:
        with store.transaction() as tx:
            tx.send(copies, "aborted")
            tx.abort()
        (record,) = group.poll(PATIENCE_S, max_records=1)
        with store.transaction(group) as tx:
            tx.send(copies, record.value)

        assert wait_for_values(copies, 1) == ["tea"]
        assert group.committed() == {TopicPartition("orders", 0): 1}


@probe("Conditional appends")
def test_conditional_appends(as_documented: Block, orders: Orders) -> None:
    with as_documented():
        assert orders.append("jam", expected_end_offset=3).offset == 3
        with pytest.raises(OffsetConflictError):
            orders.append("jam", expected_end_offset=3)

    with as_documented():
        assert orders.append("bun", key="bob", expected_key_offset=1).offset == 4
        with pytest.raises(OffsetConflictError):
            orders.append("bun", key="bob", expected_key_offset=1)


@probe("Delayed delivery")
def test_delayed_delivery(as_documented: Block, orders: Orders) -> None:
    with as_documented():
        orders.append("later", deliver_at=datetime(2100, 1, 1, tzinfo=UTC))

        assert values_of(orders.scheduled()) == ["later"]

    with as_documented():
        orders.append("soon", delay=0.01)

        assert wait_for_values(orders, 4)[3:] == ["soon"]


# Reading


@probe("Reading and replay")
def test_reading(as_documented: Block, orders: Orders) -> None:
    with as_documented():
        assert values_of(orders.read()) == ["tea", "pot", "cup"]
        assert values_of(orders.read(start=1)) == ["pot", "cup"]
        assert values_of(orders.tail(1)) == ["cup"]


@probe("Reading by key")
def test_reading_by_key(as_documented: Block, orders: Orders) -> None:
    with as_documented():
        assert values_of(orders.read(key="alice")) == ["tea", "cup"]
        assert sorted(values_of(orders.items())) == ["cup", "pot"]


@probe("Key lookups")
def test_key_lookups(as_documented: Block, store: Store, orders: Orders) -> None:
    with as_documented():
        assert store.topic("prices", key_index=True).settings["key_index"] is True

    with as_documented():
        assert values_of([orders.get("alice")]) == ["cup"]


@probe("State in a transaction")
def test_state_in_a_transaction(as_documented: Block, store: Store, orders: Orders) -> None:
    with as_documented():
        with store.transaction() as tx:
            tx.send(orders, "jam", key="bob")
            latest = tx.get(orders, "alice")

        assert values_of([latest]) == ["cup"]


@probe("Stream processing")
def test_stream_processing(as_documented: Block, store: Store) -> None:
    store.topic("clicks").append_table(pa.table({"at": [datetime(2024, 1, 1, tzinfo=UTC)] * 3}), timestamp="at")
    counts = store.topic("counts", value=int)

    def count(period: Period) -> None:
        period.tx.send(counts, len(period.table("clicks")))

    with as_documented():
        Processor(store, "count", ["clicks"], count, size=timedelta(hours=1), grace=timedelta(0)).run(until="final")
        assert [record.value for record in counts.read()] == [3]


@probe("Consumer groups")
def test_consumer_groups(as_documented: Block, store: Store, orders: Orders, group_id: str) -> None:
    with as_documented():
        with store.consumer_group(group_id, orders) as group:
            first_values = values_of(group.records(until="end"))
        orders.append("jam")
        with store.consumer_group(group_id, orders) as group:
            later_values = values_of(group.records(until="end"))

        assert first_values == ["tea", "pot", "cup"]
        assert later_values == ["jam"]


@probe("A function that assigns partitions")
def test_custom_assignors(as_documented: Block, store: Store, orders: Orders, group_id: str) -> None:
    def assign_everything(members: Any, topics: Any) -> Any:
        return {member: frozenset(topics["orders"]) for member in members}

    with (
        as_documented(),
        store.consumer_group(group_id, orders, partition_assignment_strategy=assign_everything) as group,
    ):
        assert values_of(group.records(until="end")) == ["tea", "pot", "cup"]


# Worker pools


@pytest.mark.full
@probe("Worker pools")
@pytest.mark.usefixtures("orders")
def test_pools(as_documented: Block, store: Store, group_id: str) -> None:
    with as_documented():
        store.consumer_group(group_id, "orders").run(worker_handlers.handle, until="end")

        assert worker_handlers.values("handled") == ["tea", "pot", "cup"]


@pytest.mark.full
@probe("Pools that handle batches")
@pytest.mark.usefixtures("orders")
def test_pools_with_batches(as_documented: Block, store: Store, group_id: str) -> None:
    with as_documented():
        store.consumer_group(group_id, "orders").run_batches(pipeline_handlers.load, until="end")

        assert worker_handlers.values("loaded") == ["tea", "pot", "cup"]


@pytest.mark.full
@probe("Transactional pools")
@pytest.mark.usefixtures("orders")
def test_transactional_pools(as_documented: Block, store: Store, group_id: str) -> None:
    copies = store.topic("out")

    with as_documented():
        store.consumer_group(group_id, "orders").run(pipeline_handlers.copy, transactional=True, until="end")

        assert wait_for_values(copies, 3) == [b"tea", b"pot", b"cup"]


@pytest.mark.full
@probe("Order by key")
@pytest.mark.usefixtures("orders")
def test_order_by_key(as_documented: Block, store: Store, group_id: str) -> None:
    with as_documented():
        group = store.consumer_group(group_id, "orders")
        group.run(worker_handlers.handle, ordering="key", concurrency=4, until="end")

        handled = worker_handlers.values("handled")
        assert sorted(handled) == ["cup", "pot", "tea"]
        assert handled.index("tea") < handled.index("cup")


@pytest.mark.full
@probe("Retries and dead letters")
def test_retries_and_dead_letters(as_documented: Block, store: Store, group_id: str) -> None:
    jobs = store.topic("jobs")
    jobs.append(b"bad")
    dead = store.topic("dead")

    with as_documented():
        group = store.consumer_group(group_id, jobs)
        group.run(worker_handlers.fail_at_bad, retries=1, backoff=0.01, dead_letter=dead, until="end")

        assert worker_handlers.values("began") == ["bad", "bad"]
        assert wait_for_values(dead, 1) == [b"bad"]

        kafkalite.resend(store, "dead")

        assert wait_for_values(jobs, 2) == [b"bad", b"bad"]


# Job queues and tasks


@probe("Job queues in your own loop")
def test_share_groups(as_documented: Block, store: Store, group_id: str) -> None:
    jobs = store.topic("jobs")
    jobs.append(b"job")

    with as_documented(), store.share_group(group_id, jobs) as group:
        (first_delivery,) = group.poll(PATIENCE_S)
        group.release(first_delivery)
        (second_delivery,) = group.poll(PATIENCE_S)
        group.accept(second_delivery)

        assert second_delivery.value == b"job"
        assert second_delivery.delivery_count == 2


@pytest.mark.full
@probe("Job queues in a pool")
@pytest.mark.usefixtures("orders")
def test_share_group_pools(as_documented: Block, store: Store, group_id: str) -> None:
    with as_documented():
        store.share_group(group_id, "orders").run(worker_handlers.handle, until="end")

        assert sorted(worker_handlers.values("handled")) == ["cup", "pot", "tea"]


@pytest.mark.full
@probe("Other features of job queues")
def test_other_features_of_share_groups(as_documented: Block, store: Store, orders: Orders, group_id: str) -> None:
    dead = store.topic("dead")
    jobs = store.topic("jobs", value=str)
    jobs.append("job")

    with as_documented(), store.share_group(f"{group_id}-dead", jobs, dead_letter=dead) as group:
        group.reject(*group.poll(PATIENCE_S))
        group.commit()

        assert wait_for_values(dead, 1) == [b"job"]

    with as_documented(), store.share_group(f"{group_id}-priority", [jobs, orders], priority=True) as group:
        assert values_of(group.poll(PATIENCE_S, max_records=1)) == ["job"]

    with store.share_group(group_id, jobs) as group:
        (record,) = group.poll(PATIENCE_S)
        with as_documented():
            assert group.lag() == {TopicPartition("jobs", 0): 1}

        with as_documented():
            group.release(record, delay=0.01)
            (record,) = group.poll(PATIENCE_S)

            assert record.delivery_count == 2

        with as_documented():
            group.defer(record, 0.01)
            (record,) = group.poll(PATIENCE_S)

            assert record.delivery_count == 2  # A deferral does not count as a delivery.

        group.accept(record)
        with as_documented():
            assert values_of(group.records(until="end")) == []


def double(number: int) -> int:
    return 2 * number


@probe("Background tasks")
def test_tasks(as_documented: Block, target: str) -> None:
    with as_documented(), contextlib.closing(Tasks(target)) as app:
        result = app.task(double).enqueue(21)
        app.run_due()

        assert result.get(PATIENCE_S) == 42


@probe("Django tasks")
def test_django_tasks(as_documented: Block, target: str) -> None:
    # This import skips the test if Django is missing.
    from tests.unit.contrib.django_kit import configured, site, tasks_setting

    with as_documented(), configured(tasks_setting(target)) as backend:
        result = site.double.enqueue(21)
        backend._runner().run_due(skip_delays=False)
        result.refresh()

        assert result.return_value == 42


# SQL and other APIs


@probe("SQL queries")
@pytest.mark.usefixtures("sales")
def test_sql(as_documented: Block, store: Store) -> None:
    with as_documented():
        (row,) = store.sql("SELECT sum(amount) AS total FROM sales")

        assert row["total"] == 45


@probe("Streaming SQL")
def test_streaming_sql(as_documented: Block, store: Store, sales: Topic[bytes, Any]) -> None:
    with as_documented():
        rows = store.sql("SELECT amount FROM sales WHERE amount > 10 EMIT CHANGES LIMIT 2")
        assert next(rows)["amount"] == 42

        sales.append({"amount": 50})
        assert [row["amount"] for row in rows] == [50]


@pytest.mark.full
@probe("Persistent queries")
@pytest.mark.usefixtures("sales")
def test_persistent_queries(as_documented: Block, store: Store) -> None:
    with as_documented():
        store.sql("CREATE STREAM large AS SELECT amount FROM sales WHERE amount > 10 EMIT CHANGES")
        store.sql(
            "CREATE TABLE counts AS SELECT amount > 0 AS is_paid, count(*) AS n FROM sales GROUP BY 1 EMIT CHANGES"
        )
        QueryRunner(store).run(until="end")

        assert wait_for_values(store.topic("large", value=JSON, create=False), 1) == [{"amount": 42}]
        until(lambda: [row["n"] for row in store.sql("SELECT n FROM counts")] == [2], "the table has the count")


@probe("Data frames")
def test_data_frames(as_documented: Block, store: Store) -> None:
    sales = store.topic("sales", value=JSON)

    with as_documented():
        sales.append_table(pa.table({"amount": [3, 42]}))
        wait_for_values(sales, 2)

        assert sales.to_arrow().read_all()["amount"].to_pylist() == [3, 42]


@probe("asyncio")
def test_asyncio(as_documented: Block, target: str) -> None:
    async def append_and_read() -> list[str]:
        async with await aio.connect(target) as store:
            topic = await store.topic("orders", value=str)
            await topic.append("tea")
            return [record.value async for record in topic.read()]

    with as_documented():
        assert asyncio.run(append_and_read()) == ["tea"]


@probe("kafkalite's schema registry")
def test_schema_registry(as_documented: Block, store: Store) -> None:
    schema = Schema('"string"', "AVRO")

    with as_documented(), Registry(store, port=0) as registry, SchemaRegistryClient({"url": registry.url}) as client:
        client.register_schema("orders-value", schema)

        assert client.get_subjects() == ["orders-value"]


# Administration


@probe("Retention and compaction settings")
def test_retention_settings(as_documented: Block, store: Store) -> None:
    settings: dict[str, Any] = {"retention_ms": 3_600_000, "retention_bytes": 1 << 30, "cleanup_policy": "compact"}

    with as_documented():
        store.topic("prices", **settings)

        stored_settings = store.topic("prices", create=False).settings
        assert {name: stored_settings[name] for name in settings} == settings


@probe("kafkalite's own topic settings")
def test_own_topic_settings(as_documented: Block, store: Store) -> None:
    jobs = store.topic("jobs")
    settings = {"delete_finished": "workers", "merge_batches": False, "key_format": "str", "value_format": "int"}

    for name, value in settings.items():
        with as_documented():
            jobs.alter(**{name: value})

            assert jobs.settings[name] == value


@probe("Erasure")
def test_erasure(as_documented: Block, store: Store, orders: Orders) -> None:
    with as_documented():
        orders.delete_key("alice")

        assert orders.get("alice") is None

    with as_documented():
        report = store.compact(purge=True)

        assert report.problems == ()
        assert [value for value in values_of(orders.read()) if value] == ["pot"]


@probe("Store administration")
@pytest.mark.usefixtures("orders")
def test_store_administration(as_documented: Block, store: Store) -> None:
    with as_documented():
        store.alter(flush_interval_ms=1234)
    with as_documented():
        assert store.settings["flush_interval_ms"] == 1234
    with as_documented():
        store.flush()
    with as_documented():
        assert store.compact().problems == ()
    with as_documented():
        assert "orders" in str(store.admin.disk_usage())


@probe("Topic administration")
def test_topic_administration(as_documented: Block, store: Store, orders: Orders) -> None:
    with as_documented():
        orders.delete_records({0: 2})
        assert values_of(orders.read()) == ["cup"]

        store.topic("jobs", partitions=2).alter(partitions=3)
        assert store.topic("jobs", create=False).partition_count == 3

        store.delete_topic("jobs")
        assert "jobs" not in store.topics()


@probe("Consumer group administration")
@pytest.mark.usefixtures("orders")
def test_group_administration(as_documented: Block, store: Store, group_id: str) -> None:
    with as_documented():
        store.admin.alter_offsets(group_id, {TopicPartition("orders", 0): 2})
        (group,) = store.admin.groups(group_id)
        assert [partition.committed for partition in group.partitions] == [2]

        store.admin.delete_group(group_id)
        assert group_id not in [group.group_id for group in store.admin.groups()]


@probe("Access control lists")
def test_acls(as_documented: Block, store: Store) -> None:
    acl = Acl("User:alice", "READ", "TOPIC", "orders")

    with as_documented():
        store.admin.add_acls(acl)
        assert store.admin.acls() == [acl]

        store.admin.delete_acls(acl)
        assert store.admin.acls() == []


@probe("Command line")
@pytest.mark.usefixtures("orders")
def test_command_line(as_documented: Block, target: str) -> None:
    with as_documented():
        run(target, "produce orders", "jam\n")

        assert run(target, "consume orders") == "tea\npot\ncup\njam\n"


@probe("Web console")
@pytest.mark.usefixtures("orders")
def test_console_and_metrics(as_documented: Block, store: Store) -> None:
    with as_documented(), api_of(store) as api:
        assert [row["topic"] for row in api("topics")["rows"]] == ["orders"]

    with as_documented():
        families = {family.name: family for family in StoreCollector(store).collect()}
        samples = families["kafka_topic_partition_current_offset"].samples

        assert [sample.value for sample in samples if sample.labels["topic"] == "orders"] == [3]


@probe("Mirroring")
@pytest.mark.usefixtures("orders")
def test_mirroring(as_documented: Block, store: Store, target: str, tmp_path: Path) -> None:
    other = tmp_path / "other.klite"

    with as_documented():
        Mirror(target, other, ["orders"]).run(until="end")
        with kafkalite.connect(other) as other_store:
            assert values_of(other_store.topic("orders", create=False).read()) == [b"tea", b"pot", b"cup"]
            other_store.topic("returns").append(b"pot")

        Mirror(other, target, ["returns"]).run(until="end")
        assert wait_for_values(store.topic("returns", create=False), 1) == [b"pot"]


@probe("Operations on files")
@pytest.mark.usefixtures("orders")
def test_operations_on_files(as_documented: Block, store: Store, target: str, tmp_path: Path) -> None:
    with as_documented():
        assert store.path.exists()
    with as_documented():
        assert store.check().ok
    with as_documented():
        store.backup(tmp_path / "copy.klite")
        assert kafkalite.check(tmp_path / "copy.klite").ok
    with as_documented(), Uploader(store, (tmp_path / "bucket").as_uri()):
        until(lambda: any(path.is_file() for path in (tmp_path / "bucket").rglob("*")), "the backup has a file")

    if target.startswith("kafka://"):
        repartition = partial(kafkalite.repartition, topic="orders", partitions=2)
        for function in (kafkalite.check, kafkalite.repair, kafkalite.vacuum, repartition):
            with pytest.raises(ConfigError, match="kafka://"):
                function(target)


# Tasks that meet Apache Kafka


@only(*CLUSTERS)
@blocking_only("`Tasks` opens its store itself")
def test_the_refusal_of_tasks_says_what_to_do(store: Store, target: str) -> None:
    app = Tasks(target)
    task = app.task(double)

    for call in (partial(task.enqueue, 21), app.run, app.counts):
        with pytest.raises(UnsupportedError, match=r"background tasks .* in a file"):
            call()

    assert store.topics() == []


@only(*CLUSTERS)
@blocking_only("the collector takes a blocking store")
def test_metrics_work_after_the_topics_of_tasks_were_mirrored(store: Store) -> None:
    for name in ("unfinished", "successful", "failed", "arguments", "keys"):
        store.topic(f"tasks.{name}")

    families = {family.name: family for family in StoreCollector(store).collect()}

    assert len(families["kafka_topic_partitions"].samples) == 5
