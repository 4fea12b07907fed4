"""Fills the golden stores of format 1. `format_1_stores` runs this with the code of an old commit, never today's."""

import importlib
import json
import shutil
import struct
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import confluent_kafka
import xxhash

import kafkalite
from kafkalite import TopicPartition
from kafkalite.mirror import Mirror
from tests.kit import golden_stores
from tests.kit.format_1_stores import INSERTS, LAST, ORDER, PLAIN_VALUE, Order, contents
from tests.kit.golden_stores import HOUR, LAYOUTS, NOW, NOW_MS, SCHEMAS, STATES

Store = Any
"""The old commit's class."""

IS_LAST = sys.argv[-1] == LAST
"""The first commit lacks scheduled records, group settings, Protobuf, filtered resending, and named queries."""
clock = importlib.import_module("kafkalite.system.clock" if IS_LAST else "kafkalite.clock")
quotas = importlib.import_module("kafkalite.storage.quotas")
old_package: Any = kafkalite

LARGE_VALUE = bytes(300_000)
"""One of these fills a segment, and exceeds the size of one commit of a copy."""
MINUTE_MS = 60_000
QUERIES = """
CREATE STREAM payments (id BIGINT, price DECIMAL(10, 2), day DATE, rate DOUBLE);
CREATE TABLE totals AS SELECT item, sum(amount) AS total, count(*) AS n, avg(amount) AS mean, min(amount) AS low,
    max(amount) AS high, count(*) FILTER (amount > 4) AS large FROM sales GROUP BY item EMIT CHANGES;
CREATE TABLE small AS SELECT item, sum(amount) AS total FROM sales GROUP BY item HAVING total < 10 EMIT CHANGES;
CREATE TABLE daily AS SELECT day, id % 2 = 0 AS even, sum(price) AS revenue, max(price) AS top, sum(rate) AS rates,
    avg(rate) AS mean, min(day) AS first FROM payments GROUP BY day, even EMIT CHANGES;
CREATE STREAM hourly AS SELECT page, count(*) AS n FROM clicks
    WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 10 MINUTES) GROUP BY page EMIT FINAL;
CREATE TABLE hopping AS SELECT page, count(*) AS n FROM clicks
    WINDOW HOPPING (SIZE 1 HOUR, ADVANCE BY 30 MINUTES) GROUP BY page EMIT CHANGES;
CREATE STREAM located AS SELECT item, city FROM sales LEFT JOIN customers USING (_key) EMIT CHANGES;
CREATE TABLE cities AS SELECT city, count(*) AS n, sum(age) AS ages FROM customers GROUP BY city EMIT CHANGES;
CREATE TABLE adults AS SELECT city FROM customers WHERE age >= 18 EMIT CHANGES;
CREATE STREAM numbers WITH (on_error = 'dead_letter') AS SELECT item::INTEGER AS n FROM sales EMIT CHANGES;
CREATE STREAM decoded AS SELECT item FROM avro EMIT CHANGES;
CREATE STREAM clocked AS SELECT year(now()) > 2000 AS is_recent FROM sales EMIT CHANGES;
CREATE STREAM replaced AS SELECT item FROM sales EMIT CHANGES;
CREATE STREAM failed AS SELECT item::INTEGER AS n FROM sales EMIT CHANGES;
CREATE STREAM dropped AS SELECT item FROM sales EMIT CHANGES
"""


class InterruptionError(Exception):
    """Stops a copy or a repartition after its first commit."""


def interrupt(copied: int, total: int) -> None:
    if 0 < copied < total:
        raise InterruptionError


def engine_of(store: Store) -> Any:
    if IS_LAST:
        return importlib.import_module("kafkalite.api.store").engine_of(store)
    return store._engine


def write_freed_segments(store: Store) -> None:
    """Free segments at the start of the journal, and after one that stays. Format 1 has a kind of mark for each."""
    for live_records in (0, 2):
        for _ in range(live_records):
            store.topic("large").append(LARGE_VALUE)
        for _ in range(3):
            store.topic("freed").append(LARGE_VALUE)
        store.delete_topic("freed")
        store.compact()


def kinds_of_marks(path: Path) -> set[int]:
    """Return the kinds of marks in a store's segment headers."""
    journal = b"".join(file.read_bytes() for file in sorted(path.glob("*.segment")) or [path])
    headers = [journal[at : at + 96] for at in range(0, len(journal), 4096) if journal.startswith(b"klsegmnt", at)]
    return {
        kind
        for header in headers
        for successor in headers
        for kind in (1, 2)
        if header[88:] == struct.pack(">Q", xxhash.xxh3_64_intdigest(header[:80] + successor[64:80], seed=kind))
    }


def write_typed(store: Store) -> None:
    store.topic("typed.dataclass", key=str, value=Order).append(ORDER, key="é")
    store.topic("typed.json", key=int, value=kafkalite.JSON).append(PLAIN_VALUE, key=-7)
    store.topic("typed.msgpack", value=kafkalite.MSGPACK).append(PLAIN_VALUE)
    store.topic("typed.int", value=kafkalite.optional(int)).append_many([2**40, None])

    events = store.topic("events", key_index=True)
    events.append_many([b"%d" % number for number in range(40)], keys=[b"long"] * 40, expected_key_offset=-1)
    events.append(b"opened", key=b"k" * 300, expected_key_offset=-1)


def write_settings(store: Store) -> None:
    store.alter(flush_interval_ms=250, cleaner_min_live_ratio=0.4)
    store.topic("unchosen")
    store.topic("uncompressed", compression_type="uncompressed" if IS_LAST else "none")
    store.topic("configured", partitions=2, cleanup_policy="compact,delete", retention_bytes=1 << 30)
    store.topic("configured").alter(compression_type="zstd", min_cleanable_dirty_ratio=0.25, delete_retention_ms=5)
    if IS_LAST:
        store.alter(offsets_retention_minutes=1_000_000)
        store.topic("configured").alter(segment_ms=3_600_000, flush_messages=1, preallocate=True)
        store.alter_group("workers", share_partition_max_record_locks=500)
        store.alter_group("billing", consumer_session_timeout_ms=50_000)


def write_repartitioned(store: Store) -> None:
    """Write topics whose records are the numbers from 0 in order, with the number modulo 4 as the key."""

    def append(name: str, number: int) -> None:
        # The first commit did not record when a topic grew, so only the timestamps of moved batches give their order.
        timestamp_ms = NOW_MS if IS_LAST else NOW_MS + number
        store.topic(name).append(b"%d" % number, key=b"%d" % (number % 4), timestamp_ms=timestamp_ms)

    names = ("grown", "repartitioned", "regrown")
    for name in names:
        topic = store.topic(name, partitions=2, key_index=name == "repartitioned")
        for number in range(12):
            append(name, number)
            if number in (5, 11):
                group_id = f"{name}.lagging" if number == 5 else f"{name}.current"
                ends = {TopicPartition(name, partition): end for partition, end in topic.end_offsets().items()}
                store.alter_offsets(group_id, ends)

    store.topic("grown").alter(partitions=3)
    store.topic("repartitioned").repartition(3)
    store.topic("repartitioned").repartition(4)
    store.topic("regrown").repartition(3)
    store.topic("regrown").alter(partitions=4)
    for name in names:
        for number in range(12, 16):
            append(name, number)


def write_interrupted(store: Store, source: Store) -> None:
    """Leave a repartition of `interrupted`, and a copy of the source's `copied`, unfinished."""
    for topic in (store.topic("interrupted", partitions=1), source.topic("copied")):
        for key in (b"a", b"b", b"c"):
            topic.append(LARGE_VALUE, key=key)

    with suppress(InterruptionError):
        store.topic("interrupted").repartition(2, progress=interrupt)
    with suppress(InterruptionError):
        kafkalite.copy_topics(source, store, topics=["copied"], progress=interrupt)
    assert store.topic("interrupted").partition_count == 1
    assert "copied" not in store.topics()


def write_mirrored(store: Store, source: Store) -> None:
    """Mirror two topics and a group. The source then gets one more record in each."""
    mirrored = source.topic("mirrored", partitions=2)
    mirrored.append_many([b"trimmed", b"a0", b"a1"], partition=0)
    mirrored.append_many([b"b0"], partition=1)
    mirrored.delete_records({0: 1})
    source.alter_offsets("readers", {TopicPartition("mirrored", 0): 2})

    moved = source.topic("mirrored.repartitioned", partitions=1)
    moved.append(b"copied", key=b"key")
    moved.repartition(2)

    Mirror(source.path, store.path, topics=["mirrored*"]).run(until="end")
    mirrored.append(b"a2", partition=0)
    moved.append(b"not copied", key=b"key")


def write_sql(store: Store) -> None:
    """Run each kind of persistent query. The topic `sales` then gets a record that they have not read."""
    sales = store.topic("sales", value=kafkalite.JSON)
    for customer, item, amount in ((b"alice", "tea", 3), (b"bob", "pot", 42), (b"alice", "tea", 5)):
        sales.append({"item": item, "amount": amount}, key=customer)

    store.topic("sums", cleanup_policy="compact")
    for statement in INSERTS.values():
        for progress in store.sql(statement):
            if progress["lag"] == 0:
                break

    if IS_LAST:
        write_named_queries(store)
    sales.append({"item": "tea", "amount": 10}, key=b"bob")


def write_named_queries(store: Store) -> None:
    customers = store.topic("customers", value=kafkalite.JSON, cleanup_policy="compact")
    customers.append_many([{"city": "Oslo", "age": 30}, {"city": "Oslo", "age": 40}], keys=[b"alice", b"bob"])
    timestamps_ms = [minute * MINUTE_MS for minute in (5, 50, 65, 75)]
    store.topic("clicks", value=kafkalite.JSON).append_many([{"page": "/tea"}] * 4, timestamps_ms=timestamps_ms)
    payments = [{"id": number, "price": "1.25", "day": "2013-01-01", "rate": 0.5} for number in range(3)]
    store.topic("payments", value=kafkalite.JSON).append_many(payments)

    for statement in QUERIES.split(";"):
        store.sql(statement)
    store.sql("CREATE STREAM bound AS SELECT item FROM sales WHERE amount > $low EMIT CHANGES", {"low": 4})
    packed = store.topic("typed.msgpack", value=kafkalite.MSGPACK)
    store.sql('CREATE STREAM unpacked AS SELECT item FROM "typed.msgpack" EMIT CHANGES', topics=[packed])

    runner = importlib.import_module("kafkalite.sql").QueryRunner(store, topics=[packed])
    with suppress(kafkalite.QueryError):  # The query `failed` stops at its first record.
        runner.run(until="end")

    store.sql("CREATE OR REPLACE STREAM replaced AS SELECT upper(item) AS item FROM sales EMIT CHANGES")
    store.sql("DROP STREAM dropped")
    store.sql("CREATE STREAM unstarted AS SELECT item FROM sales EMIT CHANGES")


def write_dead_letters(store: Store) -> None:
    """Write the dead letters of a consumer group. The first was resent, and the last commit has skipped the second."""
    texts = store.topic("texts")
    letters = store.topic("texts.dead")

    def consume() -> None:
        settings = {"value": int, "on_error": "dead_letter", "dead_letter": letters.name}
        with store.consumer_group("parsers", texts.name, **settings) as group:
            list(group.records(until="end"))

    texts.append(b"resent")
    consume()
    store.alter_offsets("resend-texts.dead", {TopicPartition(letters.name, 0): 1})

    texts.append(b"skipped", key=b"key", headers={"trace": b"\x03"})
    consume()
    if IS_LAST:
        assert old_package.resend(store, letters.name, where=lambda _: False).skipped == 1

    texts.append(b"new")
    consume()


def write_scheduled(store: Store) -> None:
    mails = store.topic("mails", partitions=2)
    with store.transaction() as transaction:
        transaction.send(mails, b"keyed", key=b"alice", headers={"trace": b"\x02"}, deliver_at=NOW + HOUR)
    mails.append_many([b"same time", b"to be canceled"], partition=1, deliver_at=NOW + 2 * HOUR)

    store.topic("forgotten").append(b"of a deleted topic", deliver_at=NOW + HOUR)
    store.delete_topic("forgotten")
    store.topic("forgotten")


def write_jobs(store: Store, members: ExitStack) -> None:
    """Leave a job in each state. The group members that hold some of them stay open until `members` is closed."""
    jobs = store.topic("jobs")
    jobs.append_many([b"in flight", b"accepted", b"released", b"retried", b"rejected", b"waiting"])
    workers = members.enter_context(store.share_group("workers", jobs, dead_letter=store.topic("jobs.dead")))

    in_flight, accepted, released, retried, rejected = workers.poll(max_records=5, timeout=30)
    workers.accept(accepted)
    workers.release(released)
    workers.release(retried, delay=HOUR.total_seconds())
    workers.reject(rejected)
    workers.commit()
    members.callback(workers.release, in_flight)

    member = store.consumer_group("static", "orders", enable_auto_commit=False, group_instance_id="one")
    assert members.enter_context(member).poll(timeout=30)


def write_as_kafka_clients(store: Store, members: ExitStack) -> None:
    server = members.enter_context(kafkalite.serve(store, port=0))
    golden_stores.write_with_librdkafka(store, server.bootstrap, members)
    address = {"bootstrap.servers": server.bootstrap, "log_level": 0}

    store.topic("idempotent")
    # One random id in eight is in the range that has since been reserved. Such a producer must be restarted.
    with mock.patch("kafkalite.server.apis.init_producer_id.new_producer_id", return_value=1000):
        producer = confluent_kafka.Producer(address | {"enable.idempotence": True})
        producer.produce("idempotent", b"once", timestamp=NOW_MS)
        assert producer.flush(30) == 0

    settings = {"group.id": "modern", "group.protocol": "consumer", "auto.offset.reset": "earliest"}
    consumer = confluent_kafka.Consumer(address | settings | {"enable.auto.commit": False})
    members.callback(consumer.close)
    consumer.subscribe(["^trim.*"])
    consumer.commit(consumer.poll(30), asynchronous=False)


def write_permissions(store: Store) -> None:
    golden_stores.write_users_and_acls(store)
    quotas.alter_quotas(engine_of(store), (("client-id", None), ("user", "alice")), {"producer_byte_rate": 1e6})


def copy_files(target: Path) -> None:
    """Copy the store's files, except for its pipes and sockets, and the original that the repair has kept."""

    def skipped(directory: str, names: list[str]) -> list[str]:
        return [name for name in names if name.endswith((".wait", ".wake")) or ".damaged" in name]

    shutil.copytree("work", target, ignore=skipped)


def write_layout(layout: str) -> None:
    """Write one layout to `closed/`, `killed/` and `sources/` in the working directory."""
    path = f"work/{LAYOUTS[layout]}"
    Path("work").mkdir()
    Path("sources", layout).mkdir(parents=True)
    golden_stores.write_repaired(path)

    with kafkalite.connect(path) as store:
        golden_stores.write_removed(store)
        write_freed_segments(store)
        golden_stores.write_native_batches(store)
        write_typed(store)
        write_settings(store)
        write_repartitioned(store)
        write_dead_letters(store)
        golden_stores.write_schemas(store, SCHEMAS if IS_LAST else ("AVRO", "JSON"))
        write_sql(store)
        if IS_LAST:
            write_scheduled(store)

        with kafkalite.connect(f"sources/{layout}/source.klite") as source:
            write_mirrored(store, source)
            write_interrupted(store, source)
        shutil.rmtree(f"sources/{layout}/source.klite-run", ignore_errors=True)

        with ExitStack() as members:
            write_as_kafka_clients(store, members)
            write_jobs(store, members)
            write_permissions(store)
            copy_files(Path("killed", layout))

            # The Kafka clients have not logged in, so they can leave their groups only without users and ACLs.
            store.clear_acls()
            store.delete_user("alice")
        write_permissions(store)

    assert kinds_of_marks(Path(path)) == {1, 2}
    copy_files(Path("closed", layout))
    shutil.rmtree("work")


def write_contents(state: str, layout: str) -> None:
    """Write the JSON file of a store. This reads a copy, because opening a store changes it."""
    with tempfile.TemporaryDirectory() as directory:
        shutil.copytree(Path(state, layout), directory, dirs_exist_ok=True)
        with kafkalite.connect(Path(directory, LAYOUTS[layout]), create=False) as store:
            assert not store.check().problems
            entries = contents(store, quotas.quotas_of(engine_of(store)))
    Path(state, f"{layout}.json").write_text(json.dumps(entries, indent=1) + "\n")


def main() -> None:
    clock.wall_ns = lambda: NOW_MS * 1_000_000
    if not IS_LAST:
        for module in ("kafkalite.write.encoder", "kafkalite.producer"):
            vars(sys.modules[module])["_wall_ns"] = clock.wall_ns  # These have their own reference to the clock.

    for layout in LAYOUTS:
        write_layout(layout)
        for state in STATES:
            write_contents(state, layout)


if __name__ == "__main__":
    main()
