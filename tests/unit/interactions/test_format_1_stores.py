"""Everything in a store of format 1 survives its migration, and applications continue on it.

`tests/kit/format_1_writer.py` has written the stores, with the code of the old commits. If a test fails, fix the code.
"""

from collections import defaultdict
from datetime import date
from decimal import Decimal
from pathlib import Path

import confluent_kafka
import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

import kafkalite
from kafkalite import JSON, Store, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.errors import OffsetOutOfRangeError, QueryError, TopicSettingsError
from kafkalite.mirror import Mirror
from kafkalite.network.protocol.apis.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from kafkalite.registry import Registry
from kafkalite.sql import QueryRunner
from kafkalite.storage.access import quotas
from tests.conftest import OpenStore
from tests.kit import format_1_stores
from tests.kit.format_1_stores import COMMITS, FIRST, INSERTS, LAST, ORDER, PLAIN_VALUE, Order
from tests.kit.golden_stores import AVRO_TEA, LAYOUTS, NOW_MS, SCHEMAS, STATES
from tests.kit.manual_clock import until
from tests.kit.release_stores import produce
from tests.kit.wire_client import WireClient
from tests.unit.interactions.golden_kit import set_time, values

pytestmark = pytest.mark.real_time

every_commit = pytest.mark.parametrize("commit", COMMITS)
first_commit = pytest.mark.parametrize("commit", [FIRST])
last_commit = pytest.mark.parametrize("commit", [LAST])
every_state = pytest.mark.parametrize("state", STATES)
every_layout = pytest.mark.parametrize("layout", LAYOUTS)

UNFINISHED_COPY = "unfinished-copy."
MINUTE_MS = 60_000


@pytest.fixture
def state() -> str:
    """The default, for tests of what a kill does not affect."""
    return "killed"


@pytest.fixture
def layout() -> str:
    return "file"


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, commit: str, state: str, layout: str) -> Path:
    set_time(monkeypatch, 0)
    return format_1_stores.extract(commit, state, layout, tmp_path)


@pytest.fixture
def store(open_store: OpenStore, path: Path) -> Store:
    return open_store(path, create=False)


@pytest.fixture
def source(open_store: OpenStore, tmp_path: Path, commit: str, layout: str) -> Store:
    """The source of the mirror, and of the interrupted copy."""
    return open_store(format_1_stores.extract_mirror_source(commit, layout, tmp_path), create=False)


def contents(store: Store) -> dict[str, object]:
    return format_1_stores.contents(store, quotas.quotas_of(engine_of(store)))


def remove_permissions(store: Store) -> None:
    store.admin.delete_user("alice")
    store.admin.clear_acls()


def consumed(store: Store, group_id: str, topic: str, **settings: object) -> list[bytes]:
    with store.consumer_group(group_id, topic, **settings) as group:
        return [record.value for record in group.records(until="end")]


def rows(store: Store, table: str) -> list[tuple[object, ...]]:
    """Return a topic's rows in order, without the metadata columns."""
    return [tuple(row) for row in store.sql(f"SELECT COLUMNS('^[^_]') FROM {table} ORDER BY ALL")]


# Contents


@every_commit
@every_state
@every_layout
def test_a_store_has_what_its_commit_read(store: Store, commit: str, state: str, layout: str) -> None:
    expected = format_1_stores.expected_contents(commit, state, layout)
    # The migration deletes the partial copies of an interrupted repartition and copy, which today's cannot resume.
    assert sum(name.startswith(UNFINISHED_COPY) for name in expected["topics"]) == 2
    expected["topics"] = [name for name in expected["topics"] if not name.startswith(UNFINISHED_COPY)]
    expected = {name: entry for name, entry in expected.items() if not name.startswith(UNFINISHED_COPY)}

    actual = contents(store)

    assert {name: actual.get(name) for name in expected} == expected
    assert {name for name in actual if name.endswith(": offsets")} <= set(expected)


@every_commit
@every_layout
@pytest.mark.full
def test_maintenance_keeps_the_contents(open_store: OpenStore, store: Store, path: Path, tmp_path: Path) -> None:
    store.compact()
    before = contents(store)

    store.compact(purge=True)
    store.backup(tmp_path / "backup.klite")
    store.close()
    kafkalite.vacuum(path)

    assert kafkalite.check(path).ok
    assert contents(open_store(path, create=False)) == before
    assert contents(open_store(tmp_path / "backup.klite", create=False)) == before


@every_commit
def test_keys_and_typed_values_are_read(store: Store) -> None:
    events = store.topic("events")

    assert {record.key: record.value for record in store.topic("table").items()} == {b"1": b"7", b"2": b"8"}
    assert [record.offset for record in events.read(key=b"long")] == list(range(40))
    assert events.append(b"closed", key=b"k" * 300, expected_key_offset=40).offset == 41
    assert [record.value for record in store.topic("repartitioned").read(key=b"1")] == [b"1", b"5", b"9", b"13"]

    def pairs(name: str, **types: object) -> list[tuple[object, object]]:
        return [(record.key, record.value) for record in store.topic(name, **types).read()]

    assert pairs("typed.dataclass", key=str, value=Order) == [("é", ORDER)]
    assert pairs("typed.json", key=int, value=JSON) == [(-7, PLAIN_VALUE)]
    assert pairs("typed.msgpack", value=kafkalite.MSGPACK) == [(None, PLAIN_VALUE)]
    assert pairs("typed.int", value=kafkalite.optional(int)) == [(None, 2**40), (None, None)]

    store.topic("typed.dataclass", key=str, value=Order).append(ORDER, key="é")
    old, new = store.topic("typed.dataclass", key=bytes, value=bytes).read()
    assert new.key == old.key
    assert pairs("typed.dataclass", key=str, value=Order) == [("é", ORDER)] * 2


# Topics


@every_commit
def test_topics_are_altered(store: Store) -> None:
    assert store.topic("unchosen", partitions=3).partition_count == 3
    with pytest.raises(TopicSettingsError):
        store.topic("configured", partitions=3)

    for name in store.topics():
        store.topic(name).alter(retention_bytes=1 << 40)
    store.topic("regrown").alter(partitions=5)
    store.topic("regrown").append(b"added", partition=4)

    assert {store.topic(name).settings["retention_bytes"] for name in store.topics()} == {1 << 40}
    assert store.topic("configured").settings["compression_type"] == "zstd"
    assert b"added" in consumed(store, "regrown.current", "regrown")


@every_commit
@pytest.mark.parametrize("name", ["grown", "repartitioned", "regrown"])
def test_groups_resume_in_a_topic_that_had_fewer_partitions_and_it_is_repartitioned(
    open_store: OpenStore, store: Store, path: Path, name: str
) -> None:
    assert sorted(map(int, consumed(store, f"{name}.current", name))) == list(range(12, 16))
    assert sorted(map(int, consumed(store, f"{name}.lagging", name))) == list(range(6, 16))
    store.close()

    kafkalite.repartition(path, name, 7)

    store = open_store(path, create=False)
    numbers_by_key = defaultdict(list)
    for record in store.topic(name).read():
        numbers_by_key[int(record.key)].append(int(record.value))
    assert numbers_by_key == {key: list(range(key, 16, 4)) for key in range(4)}
    store.topic(name).append(b"16", key=b"0")
    assert consumed(store, f"{name}.lagging", name) == [b"16"]


@last_commit
def test_an_offset_from_before_a_repartition_is_still_refused(store: Store) -> None:
    with pytest.raises(OffsetOutOfRangeError):
        list(store.topic("repartitioned").read(0, start=1))


@every_commit
def test_an_interrupted_copy_and_repartition_are_repeated(
    open_store: OpenStore, store: Store, source: Store, path: Path
) -> None:
    Mirror(source.location, store.location, topics=["copied"]).run(until="end")
    store.close()
    kafkalite.repartition(path, "interrupted", 2)

    store = open_store(path, create=False)
    assert [record.key for record in store.topic("copied").read()] == [b"a", b"b", b"c"]
    assert sorted(record.key for record in store.topic("interrupted").read()) == [b"a", b"b", b"c"]
    assert store.topic("interrupted").partition_count == 2


# Groups, jobs and dead letters


@every_commit
@every_state
def test_consumer_groups_resume(store: Store) -> None:
    assert consumed(store, "billing", "trimmed") == [b"3"]
    assert len(consumed(store, "static", "orders", group_instance_id="one")) == 7


@every_commit
@every_state
def test_jobs_are_delivered(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, store: Store, path: Path, commit: str
) -> None:
    def delivery_counts(store: Store) -> dict[bytes, int]:
        with store.share_group("workers", "jobs") as workers:
            return {job.value: job.delivery_count for job in workers.records(timeout=0)}

    counts = delivery_counts(store)
    assert (b"retried" in counts) == (commit == FIRST)  # The first commit kept a retry's delay only in its index.
    store.close()

    set_time(monkeypatch, 3)
    counts |= delivery_counts(open_store(path, create=False))

    assert counts.pop(b"in flight") in (1, 2)  # A kill loses the count of a delivery that was not acknowledged.
    assert counts == {b"released": 2, b"retried": 2, b"waiting": 1}


@last_commit
@every_state
def test_scheduled_records_are_canceled_or_arrive(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, store: Store, path: Path
) -> None:
    mails = store.topic("mails")
    ids = {record.value: record.schedule_id for record in mails.scheduled()}
    assert len(set(ids.values())) == 3

    assert mails.cancel(ids[b"to be canceled"])
    assert not mails.cancel(ids[b"to be canceled"])
    assert values(store, "mails") == []
    store.close()

    set_time(monkeypatch, 3)
    store = open_store(path, create=False)
    until(lambda: len(values(store, "mails")) >= 2, "the scheduled records are delivered")

    keyed, second = store.topic("mails").read(1)
    assert (keyed.key, keyed.value, list(keyed.headers)) == (b"alice", b"keyed", [("trace", b"\x02")])
    assert second.value == b"same time"
    assert list(store.topic("mails").scheduled()) == []
    assert values(store, "forgotten") == []


@every_commit
def test_dead_letters_are_listed_and_resent_once(store: Store) -> None:
    (rejected,) = kafkalite.dead_letters(store, "jobs.dead")
    assert rejected.record.value == b"rejected"
    assert (rejected.source_topic, rejected.source_offset, rejected.group_id) == ("jobs", 4, "workers")
    assert [letter.record.value for letter in kafkalite.dead_letters(store, "texts.dead")] == [b"skipped", b"new"]

    assert kafkalite.resend(store, "jobs.dead").sent == {"jobs": 1}
    assert kafkalite.resend(store, "texts.dead").sent == {"texts": 2}
    assert kafkalite.resend(store, "texts.dead").sent == {}

    assert values(store, "jobs")[6:] == [b"rejected"]
    skipped, new = store.topic("texts").read(0, start=3)
    assert (skipped.key, skipped.value, list(skipped.headers)) == (b"key", b"skipped", [("trace", b"\x03")])
    assert new.value == b"new"


# Kafka clients


@every_commit
@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_a_user_logs_in(store: Store, mechanism: str) -> None:
    with kafkalite.serve(store, port=0) as server:
        login = {"sasl.mechanism": mechanism, "sasl.username": "alice", "sasl.password": "secret"}
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": server.bootstrap, "security.protocol": "SASL_PLAINTEXT", **login}
        )
        producer.produce("results", b"of alice", timestamp=NOW_MS)
        assert producer.flush(30) == 0
        producer.close()

    assert values(store, "results") == [b"committed", b"of alice"]


@every_commit
@every_state
def test_the_retry_of_an_idempotent_batch_is_recognized(store: Store) -> None:
    remove_permissions(store)
    partitions = [FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)]
    request = FetchRequest(max_wait_ms=0, min_bytes=0, topics=[FetchTopic(topic="idempotent", partitions=partitions)])

    with kafkalite.serve(store, port=0, insecure=True) as server, WireClient("127.0.0.1", server.port) as client:
        (batch,) = client.call(FETCH, request, 12).responses[0].partitions[0].records
        assert produce(client, "idempotent", bytes(batch)) == (0, 0)

    assert values(store, "idempotent") == [b"once"]


@every_commit
@every_state
@pytest.mark.full
def test_an_open_transaction_is_aborted_with_its_offsets(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, path: Path
) -> None:
    set_time(monkeypatch, 3)
    store = open_store(path, create=False)

    with kafkalite.serve(store, port=0):
        until(lambda: values(store, "open") == [b"after the open transaction"], "the open transaction is aborted")
    store.compact(purge=True)

    assert values(store, "transactions") == [b"committed"]
    (offset,) = store.admin.groups("classic")[0].partitions
    assert offset.committed == 1


@every_commit
@pytest.mark.full
def test_kafka_clients_continue(store: Store) -> None:
    """The new consumers get their partitions once the sessions of the killed members have expired, after 45 s."""
    remove_permissions(store)
    store.topic("shared").append(b"next")

    with kafkalite.serve(store, port=0, insecure=True) as server:
        address = {"bootstrap.servers": server.bootstrap, "log_level": 0}
        producer = confluent_kafka.Producer(address | {"transactional.id": "unfinished"})
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce("open", b"next", timestamp=NOW_MS)
        producer.commit_transaction(30)
        producer.close()

        def next_offset(group_id: str, protocol: str, topic: str) -> int:
            with confluent_kafka.Consumer(address | {"group.id": group_id, "group.protocol": protocol}) as consumer:
                consumer.subscribe([topic])
                return consumer.poll(60).offset()

        assert next_offset("classic", "classic", "codecs") == 1
        assert next_offset("modern", "consumer", "trimmed") == 3

        shared = []
        with confluent_kafka.ShareConsumer(address | {"group.id": "sharers"}) as sharer:
            sharer.subscribe(["shared"])
            until(lambda: shared.extend(job.value() for job in sharer.poll(1)) or shared, "the new job arrives")

    assert shared == [b"next"]
    assert values(store, "open") == [b"after the open transaction", b"next"]


# The schema registry


@every_commit
def test_the_registry_serves_its_schemas(store: Store, commit: str) -> None:
    kinds = list(SCHEMAS) if commit == LAST else ["AVRO", "JSON"]
    login = {"basic.auth.user.info": "alice:secret"}

    with Registry(store, port=0) as registry, SchemaRegistryClient({"url": registry.url, **login}) as schemas:
        assert schemas.get_subjects() == [f"{kind.lower()}-value" for kind in kinds]
        assert schemas.get_compatibility("avro-value") == "FULL"
        for schema_id, kind in enumerate(kinds, 1):
            assert schemas.get_schema(schema_id).schema_type == kind
        for schema_id, kind in enumerate(("AVRO", "JSON"), 1):  # Compiling Protobuf would start a process.
            assert schemas.register_schema(f"{kind.lower()}-value", Schema(SCHEMAS[kind], kind)) == schema_id
        id_of_deleted_subject = len(kinds) + 1
        assert schemas.register_schema("new-value", Schema('"long"', "AVRO")) > id_of_deleted_subject

    assert rows(store, "avro") == [("tea",)]


# SQL


def insert(store: Store, statement: str) -> None:
    for progress in store.sql(statement):
        if progress["lag"] == 0:
            break


@every_commit
def test_insert_statements_continue(store: Store) -> None:
    for _ in range(2):
        for statement in INSERTS.values():
            insert(store, statement)

    assert rows(store, "teas") == [("tea", 3), ("tea", 5), ("tea", 10)]
    assert rows(store, "sums") == [("pot", 42), ("tea", 18)]


@first_commit
def test_an_insert_of_the_first_commit_starts_over_once_it_is_dropped(store: Store) -> None:
    insert(store, INSERTS["teas"])
    store.sql("DROP QUERY insert_teas_from_sales")

    insert(store, INSERTS["teas"])

    assert len(values(store, "teas")) == 6


@first_commit
def test_another_insert_does_not_take_the_offsets_of_the_first_commit(store: Store) -> None:
    insert(store, "INSERT INTO teas WITH (query_id = 'pots') SELECT * FROM sales WHERE item = 'pot' EMIT CHANGES")
    insert(store, INSERTS["teas"].replace("teas", "teas WITH (query_id = 'teas')") + ";")

    assert rows(store, "teas") == [("pot", 42), ("tea", 3), ("tea", 5), ("tea", 10)]


@first_commit
def test_aggregates_of_the_first_commit_are_not_computed_from_an_incomplete_source(store: Store) -> None:
    store.topic("sales").delete_records({0: 1})

    with pytest.raises(QueryError, match="sql-sums-"):
        insert(store, INSERTS["sums"])

    assert rows(store, "sums") == [("pot", 42), ("tea", 8)]


@last_commit
@pytest.mark.full
def test_persistent_queries_continue(store: Store) -> None:
    def statuses() -> dict[str, str]:
        return {query["name"]: query["status"] for query in store.sql("SHOW QUERIES") if query["status"] != "ok"}

    assert statuses() == {"failed": "failed", "unstarted": "new"}
    store.sql("CREATE OR REPLACE STREAM failed AS SELECT TRY_CAST(item AS INTEGER) AS n FROM sales EMIT CHANGES")

    customers = store.topic("customers", value=JSON)
    customers.append_many([{"city": "Rome", "age": 41}, {"city": "Oslo", "age": 7}], keys=[b"bob", b"alice"])
    timestamps_ms = [minute * MINUTE_MS for minute in (55, 100, 135)]
    store.topic("clicks", value=JSON).append_many([{"page": "/tea"}] * 3, timestamps_ms=timestamps_ms)
    store.topic("payments", value=JSON).append({"id": 4, "price": "2.10", "day": "2013-01-01", "rate": 2})
    store.topic("avro").append(AVRO_TEA)
    packed = store.topic("typed.msgpack", value=kafkalite.MSGPACK)
    packed.append(PLAIN_VALUE | {"item": "pot"})

    QueryRunner(store, topics=[packed]).run(until="end")

    day = date(2013, 1, 1)
    expected = {
        "totals": [("pot", 42, 1, 42, 42, 42, 1), ("tea", 18, 3, 6, 3, 10, 2)],
        "small": [],
        "daily": [
            (day, False, Decimal("1.25"), Decimal("1.25"), 0.5, 0.5, day),
            (day, True, Decimal("4.60"), Decimal("2.10"), 3, 1, day),
        ],
        "located": [("pot", "Oslo"), ("tea", "Oslo"), ("tea", "Oslo"), ("tea", "Rome")],
        "cities": [("Oslo", 1, 7), ("Rome", 1, 41)],
        "adults": [("Rome",)],
        "clocked": [(True,)] * 4,  # A new query could not use now() in this way.
        "decoded": [("tea",)] * 2,
        "unpacked": [("pot",), ("thé",)],
        "replaced": [("TEA",), ("pot",), ("tea",), ("tea",)],
        "bound": [("pot",), ("tea",), ("tea",)],
        "dropped": [("pot",), ("tea",), ("tea",)],
        "unstarted": [("pot",), ("tea",), ("tea",), ("tea",)],
        "failed": [(None,)] * 4,
        "teas": [("tea", 3), ("tea", 5), ("tea", 10)],
        "sums": [("pot", 42), ("tea", 18)],
    }
    assert {table: rows(store, table) for table in expected} == expected

    # The clicks are at the minutes 5, 50, 65, 75, 55, 100 and 135. For `hourly`, the one at 55 is late.
    def counts_by_minute(table: str) -> list[tuple[int, int]]:
        return [tuple(row) for row in store.sql(f"SELECT epoch(window_start) / 60, n FROM {table} ORDER BY ALL")]

    assert counts_by_minute("hourly") == [(0, 2), (60, 3)]
    assert counts_by_minute("hopping") == [(-30, 1), (0, 3), (30, 4), (60, 3), (90, 2), (120, 1)]
    assert [letter.source_offset for letter in kafkalite.dead_letters(store, "numbers.dlq")] == [0, 1, 2, 3]
    assert statuses() == {}


@last_commit
def test_a_query_that_a_repartition_left_with_duplicates_still_stops(store: Store) -> None:
    (group,) = [group for group in store.admin.groups() if group.group_id.startswith("sql-insert_sums")]
    offsets = {TopicPartition("sales", 0): 3}
    with store.transaction() as transaction:
        metadata = dict.fromkeys(offsets, "repartitioned: processed records may follow")
        transaction.send_offsets(offsets, kafkalite.GroupMetadata(group.group_id), metadata=metadata)

    with pytest.raises(OffsetOutOfRangeError):
        insert(store, INSERTS["sums"])

    store.admin.alter_offsets(group.group_id, offsets)
    insert(store, INSERTS["sums"])
    assert rows(store, "sums") == [("pot", 42), ("tea", 18)]


# The mirror


def mirror(source: Store, target: Store) -> None:
    Mirror(source.location, target.location, topics=["mirrored*"]).run(until="end")


@every_commit
def test_a_mirror_resumes(store: Store, source: Store) -> None:
    mirror(source, store)
    source.topic("mirrored").append(b"b1", partition=1)
    mirror(source, store)

    mirrored = store.topic("mirrored")
    assert [record.value for record in mirrored.read(0)] == [b"a0", b"a1", b"a2"]
    assert [record.value for record in mirrored.read(1)] == [b"b0", b"b1"]
    assert values(store, "mirrored.repartitioned") == [b"copied", b"not copied"]

    # As the changelog says, a group that an earlier mirror has copied follows again once it is deleted in the target.
    store.admin.delete_group("readers")
    mirror(source, store)
    assert [record.value for record in mirrored.read(0, start=committed(store, "readers"))] == [b"a1", b"a2"]


def committed(store: Store, group_id: str) -> int:
    (offset,) = [row.committed for row in store.admin.groups(group_id)[0].partitions if row.committed is not None]
    return offset


@every_commit
def test_a_mirror_notices_that_its_source_topic_was_created_again(store: Store, source: Store) -> None:
    source.delete_topic("mirrored")
    for partition in (0, 1):
        source.topic("mirrored", partitions=2).append_many([b"other"] * 5, partition=partition)

    with pytest.raises(kafkalite.OffsetConflictError):
        mirror(source, store)

    assert sorted(values(store, "mirrored")) == [b"a0", b"a1", b"b0"]


@every_commit
def test_a_mirror_starts_over_once_its_copy_is_deleted(store: Store, source: Store) -> None:
    store.delete_topic("mirrored")

    for _ in range(2):
        mirror(source, store)

    assert sorted(values(store, "mirrored")) == [b"a0", b"a1", b"a2", b"b0"]
