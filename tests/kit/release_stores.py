"""Writes the golden stores of this version: `python -m tests.kit.release_stores`.

The stores have every kind of record. A *layout* is a single file or a directory. The archive has each layout twice: in
`closed/`, and in `killed/`, as left by a process that died with group members and in-flight jobs. Next to the archive,
a JSON file for each layout has what this version read from it.

Each run replaces the version's files, until the changelog no longer calls it unreleased. After that they never change.
"""

import json
import shutil
import sys
import tarfile
import tempfile
from contextlib import ExitStack, chdir, closing
from pathlib import Path
from typing import Any
from unittest import mock

import kafkalite
from kafkalite import Store, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.formats.records import dead_letter, envelope, kafka_v2
from kafkalite.mirror import Mirror
from kafkalite.network.protocol.apis.init_producer_id import INIT_PRODUCER_ID, InitProducerIdRequest
from kafkalite.network.protocol.apis.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from kafkalite.sql import QueryRunner
from kafkalite.storage import catalog
from kafkalite.storage.access import quotas
from kafkalite.storage.cleaner import purge
from kafkalite.storage.cleaner.scheduler import CleanerScheduler
from kafkalite.storage.index import checkpoint
from kafkalite.system import clock
from kafkalite.tasks import Task, Tasks
from tests.kit import golden_stores
from tests.kit.golden_stores import (
    GOLDEN,
    HOUR,
    LAYOUTS,
    NOW,
    NOW_MS,
    ROOT,
    SCHEMAS,
    format_line,
    permission_entries,
    record_lines,
)
from tests.kit.wire_client import WireClient, batch_bytes, one_record_batch

CHANGELOG = ROOT / "CHANGELOG.md"
RELEASES = GOLDEN / "releases"
TOTALS = "CREATE TABLE totals AS SELECT item, sum(amount) AS total FROM sales GROUP BY item EMIT CHANGES"


def write_repaired(path: str) -> None:
    """Create the store, with offsets that a repair has given up, and a topic that has lost a partition."""
    golden_stores.write_repaired(path)
    with kafkalite.connect(path) as store:
        store.topic("shrunk", partitions=3).append_many([b"1", b"2", b"3"], keys=[b"a", b"b", b"c"])
    kafkalite.repartition(path, "shrunk", 2)


def write_cleaned(store: Store) -> None:
    """Write records, and remove some of them in every way."""
    golden_stores.write_removed(store)

    events = store.topic("events", key_index=True)
    events.append_many([b"%d" % number for number in range(40)], keys=[b"long"] * 40, expected_key_offset=-1)
    events.append(b"personal data", key=b"erased")
    events.append(b"opened", key=b"k" * 300, expected_key_offset=-1)
    events.delete_key(b"erased")
    store.compact(purge=True)

    # These records are large enough to start new segments.
    store.topic("large").append_many([bytes(300_000)] * 2)
    store.compact()

    # The purge's catalog record is appended by hand, because only the leader of a replicated store writes it.
    engine = engine_of(store)
    fact = catalog.batch_of([(purge.FACT, 1)])
    engine.decide(lambda _: [Append(catalog.CATALOG_LOG, fact)])
    checkpoint.take(engine.index, engine.current_location(), lambda _: engine.flush())


def write_records(store: Store) -> None:
    """Write the library's own batches, transactions and offsets."""
    golden_stores.write_native_batches(store)
    store.admin.alter_offsets("gone", {TopicPartition("orders", 0): 1})
    store.admin.delete_group("gone")
    store.topic("large").delete_records({0: 1})


def write_jobs(store: Store, members: ExitStack) -> None:
    """Leave a job in each state. The group members that hold some of them stay open until `members` is closed."""
    mails = store.topic("mails")
    markers = store.topic("mails.ids", key_index=True)
    with store.transaction() as transaction:
        transaction.send(markers, b"", key=b"welcome", expected_key_offset=-1)
        transaction.send(mails, b"unique", key=b"alice", headers={"trace": b"\x02"}, deliver_at=NOW + HOUR)
    mails.append(b"later", partition=0, deliver_at=NOW + 2 * HOUR)
    canceled = mails.append(b"canceled", deliver_at=NOW + HOUR)
    assert canceled.schedule_id
    assert mails.cancel(canceled.schedule_id)

    jobs = store.topic("jobs")
    jobs.append_many([b"in flight", b"accepted", b"released", b"retried", b"deferred", b"rejected", b"waiting"])
    store.admin.alter_group("workers", share_partition_max_record_locks=500)
    workers = members.enter_context(store.share_group("workers", jobs, dead_letter=store.topic("jobs.dead")))

    # A slice is no loop, so the first job is not accepted when the member leaves.
    accepted, released, retried, deferred, rejected = workers.poll(max_records=6, timeout=30)[1:]
    workers.accept(accepted)
    workers.release(released)
    workers.release(retried, delay=HOUR)
    workers.defer(deferred, HOUR)
    workers.reject(rejected)
    workers.commit()

    member = store.consumer_group("static", "orders", enable_auto_commit=False, group_instance_id="one")
    assert members.enter_context(member).poll(timeout=30)


def write_queues(store: Store) -> None:
    """Write merged batches, topics that delete finished records, and a dead letter with a traceback."""
    for topic in (store.topic("merged"), store.topic("merged.indexed", key_index=True)):
        for number in range(30):
            topic.append(b"%50d" % number, key=b"%d" % (number % 3))

    joined = store.topic("joined", delete_finished=True)
    named = store.topic("named", delete_finished="fast,absent")
    for topic in (joined, named):
        topic.append(b"job")
    with store.consumer_group("idle", joined, enable_auto_commit=False) as group:
        assert group.poll(timeout=30)
    store.admin.alter_offsets("fast", {TopicPartition(topic.name, 0): 1 for topic in (joined, named)})

    error = dead_letter.with_traceback("ValueError: bad", "Traceback: line 1")
    headers = dead_letter.letter_headers(("jobs", 0), 0, "workers", 1, error)
    store.topic("traced.dead").append(b"job", headers=headers)
    assert store.compact().merged >= 60


def tasks_of(store: Store) -> tuple[Tasks, Task[[str], int]]:
    """Return the application that the stored tasks belong to, and its task `parse`."""
    app = Tasks(store.location, queues=["mail"])
    app.task(name="hourly", cron="0 * * * *")(lambda: 0)

    @app.task(name="parse", retries=1, backoff=HOUR.total_seconds())
    def parse(text: str) -> int:
        return int(text)

    return app, parse


def write_tasks(store: Store) -> None:
    """Leave a task in each state. The topic `task.ids` has their ids."""
    app, parse = tasks_of(store)
    with closing(app), mock.patch("traceback.format_exception", return_value=["a traceback without local paths"]):
        results = {"successful": parse.enqueue("1"), "failed": parse.enqueue("x")}
        # The task with an invalid number fails for good in its second attempt.
        for _ in range(2):
            app.run_due(skip_delays=True)

        results["retrying"] = parse.enqueue("y")
        app.run_due()

        results |= {
            "ready": parse.using(queue_name="mail", priority=1).enqueue("2"),
            "large": parse.using(priority=-1).enqueue("3".rjust(1000)),
            "unique": parse.using(unique="key").enqueue("4"),
            "delayed": parse.using(run_after=HOUR).enqueue("5"),
            "running": parse.enqueue("6"),
            "canceled": parse.enqueue("7"),
        }

        assert results["canceled"].cancel()
        running = app.task_store.unfinished(results["running"].id)
        assert running
        app._runner()._start(running)
        app._schedules[0].advance(app.task_store)

    task_ids = [result.id for result in results.values()]
    store.topic("task.ids", key=str, value=str).append_many(task_ids, keys=list(results))


def write_applications(store: Store) -> None:
    """Write the topics of streaming SQL, the schema registry and a mirror."""
    sales = store.topic("sales", value=kafkalite.JSON)
    sales.append_many([{"item": "tea", "amount": 3}, {"item": "pot", "amount": 42}, {"item": "tea", "amount": 5}])
    store.sql(TOTALS)
    QueryRunner(store).run(until="end")

    golden_stores.write_schemas(store, SCHEMAS)

    with tempfile.TemporaryDirectory() as directory, kafkalite.connect(f"{directory}/source") as source:
        source.topic("mirrored").append(b"copy")
        Mirror(source.location, store.location).run(until="end")


def produce(client: WireClient, topic: str, batch: bytes) -> tuple[int, int]:
    """Send a batch to partition 0, and return the error code and the base offset."""
    data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=0, records=batch)])
    request = ProduceRequest(transactional_id=None, acks=-1, timeout_ms=30_000, topic_data=[data])
    (outcome,) = client.call(PRODUCE, request, 12).responses[0].partition_responses
    return outcome.error_code, outcome.base_offset


def write_as_kafka_clients(store: Store, members: ExitStack) -> None:
    """Write what only Kafka clients can: their batches, transaction markers, and their kinds of groups.

    The server and the group members stay open until `members` is closed.
    """
    server = members.enter_context(kafkalite.serve(store, port=0))
    golden_stores.write_with_librdkafka(store, server.bootstrap, members)

    for name in ("idempotent", "timeless"):
        store.topic(name)
    with WireClient("127.0.0.1", server.port) as client:
        write_idempotent_batch(store, client)
        write_batch_without_timestamp(client)
        write_renewed_epoch(client)


def write_idempotent_batch(store: Store, client: WireClient) -> None:
    """Produce a batch, and store its bytes as the next record, so that a later release can retry it."""
    response = client.call(INIT_PRODUCER_ID, InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1))
    producer = (response.producer_id, response.producer_epoch)
    batch = one_record_batch(None, b"once", producer, sequence=0, is_transactional=False)
    assert produce(client, "idempotent", batch) == (0, 0)
    store.topic("idempotent").append(batch)


def write_batch_without_timestamp(client: WireClient) -> None:
    payload = kafka_v2.pack([b"timeless"], [None])
    # The batch has one record. Both timestamps, and the producer's id, epoch and sequence, are -1.
    fields = envelope.FIELDS.pack(0, 0, -1, -1, -1, -1, -1, 1)
    assert produce(client, "timeless", batch_bytes(fields, payload)) == (0, 0)


def write_renewed_epoch(client: WireClient) -> None:
    """Initialize a transactional id, and then exchange its epoch for the next one."""
    producer = {"producer_id": -1, "producer_epoch": -1}
    for _ in range(2):
        request = InitProducerIdRequest(transactional_id="renewed", transaction_timeout_ms=60_000, **producer)
        response = client.call(INIT_PRODUCER_ID, request)
        producer = {"producer_id": response.producer_id, "producer_epoch": response.producer_epoch}


def write_permissions(store: Store) -> None:
    golden_stores.write_users_and_acls(store.admin)
    entity = ((quotas.CLIENT_ID, None), (quotas.USER, "alice"))
    quotas.alter_quotas(engine_of(store), entity, {quotas.PRODUCER: 1e6})


def write_layout(name: str) -> None:
    """Write one layout to `closed/` and `killed/` in the working directory."""
    write_repaired(f"work/{name}")
    skipped = shutil.ignore_patterns("*run", "mount-*", "*-lock", "*-reserve", "*.damaged-*")

    with kafkalite.connect(f"work/{name}") as store:
        write_queues(store)
        write_cleaned(store)
        write_tasks(store)
        write_records(store)
        write_applications(store)

        with ExitStack() as members:
            write_as_kafka_clients(store, members)
            write_jobs(store, members)
            write_permissions(store)
            shutil.copytree("work", "killed", ignore=skipped, dirs_exist_ok=True)

            # The Kafka clients have not logged in, so they can leave their groups only without users and ACLs.
            store.admin.clear_acls()
            store.admin.delete_user("alice")
        write_permissions(store)

    shutil.copytree("work", "closed", ignore=skipped, dirs_exist_ok=True)
    shutil.rmtree("work")


def contents(store: Store) -> dict[str, Any]:
    """Return the entries of a store's JSON file, and change nothing.

    A later release may add entries. An earlier store is compared only in those that its file has.
    """
    entries: dict[str, Any] = {}
    for name in sorted(store.topics()):
        entries |= _topic_contents(store, name)

    entries["scheduled"] = [
        format_line(mail.schedule_id, mail.deliver_at_ms, mail.partition, mail.key, mail.value, *mail.headers)
        for mail in store.topic("mails").scheduled()
    ]

    entries["groups"] = []
    for group in store.admin.groups():
        entries["groups"] += [
            format_line(group.group_id, row.topic, row.partition, row.committed, row.metadata, row.delayed)
            for row in group.partitions
            if row.committed is not None
        ]
    entries["group settings"] = store.admin.group_settings("workers")["share_partition_max_record_locks"]
    entries["store"] = format_line(store.admin.cluster_id, store.settings["segment_bytes"])
    return entries | permission_entries(store.admin, quotas.quotas_of(engine_of(store)))


def _topic_contents(store: Store, name: str) -> dict[str, Any]:
    topic = store.topic(name, create=False)
    starts = topic.beginning_offsets()
    ends = topic.end_offsets(isolation_level="read_uncommitted")
    stable_offsets = topic.end_offsets()
    overrides = {
        setting.name: setting.value for setting in topic.describe_settings() if setting.value != setting.default
    }

    return {
        f"{name}: id, start, stable and end offsets": format_line(topic.topic_id, starts, stable_offsets, ends),
        f"{name}: settings": overrides,
        f"{name}: records": record_lines(topic),
    }


def main() -> None:
    """Write the archive and the JSON files of this version."""
    release = kafkalite.__version__
    if f"## {release}, unreleased" not in CHANGELOG.read_text(encoding="utf-8"):
        sys.exit(f"{release} is released, so its golden stores never change: begin the next version first")

    clock.wall_ns = lambda: NOW_MS * 1_000_000
    RELEASES.mkdir(exist_ok=True)

    # One JSON file describes both copies of a store, so no cleaning may happen between them.
    without_regular_cleaning = mock.patch.object(CleanerScheduler, "_start_timer")
    with without_regular_cleaning, tempfile.TemporaryDirectory() as directory, chdir(directory):
        for name in LAYOUTS.values():
            Path("work").mkdir()
            write_layout(name)

        with tarfile.open(RELEASES / f"{release}.tar.xz", "w:xz") as archive:
            archive.add("closed")
            archive.add("killed")

        for layout, name in LAYOUTS.items():
            with kafkalite.connect(f"closed/{name}", create=False) as store:
                text = json.dumps(contents(store), indent=1)
            (RELEASES / f"{release}-{layout}.json").write_text(text + "\n")


if __name__ == "__main__":
    main()
