"""What the generators of golden stores share: `release_stores` for this version, and `format_1_writer` for old commits.

This module also runs with the code of those commits, so it uses only calls that all of them have.
"""

import hashlib
import tarfile
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import confluent_kafka
from confluent_kafka import schema_registry

import kafkalite
from kafkalite import Acl, Store, Topic

ROOT = Path(__file__).parents[2]
GOLDEN = ROOT / "tests" / "unit" / "storage" / "golden"
LAYOUTS = {"file": "store.klite", "directory": "store/"}
STATES = ("closed", "killed")
NOW = datetime(2013, 1, 1, 12, tzinfo=UTC)
"""The wall clock stands still at this time while the stores are written."""
NOW_MS = int(NOW.timestamp()) * 1000
HOUR = timedelta(hours=1)
MAX_LITERAL_BYTES = 60
"""The JSON files have a hash in place of any longer byte string."""
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
SCHEMAS = {
    "AVRO": '{"type":"record","name":"Order","fields":[{"name":"item","type":"string"}]}',
    "JSON": '{"type":"object","properties":{"item":{"type":"string"}}}',
    "PROTOBUF": 'syntax = "proto3"; message Order { string item = 1; }',
}
AVRO_TEA = b"\0\0\0\0\x01\x06tea"
"""In the registry's wire format, this is the magic byte, schema id 1, and an order of "tea"."""


def unpack(archive: Path, prefix: str, directory: Path) -> Path:
    """Extract the files whose names start with `prefix`, and return that path in `directory`."""
    with tarfile.open(archive) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(directory, [file for file in files if file.name.startswith(prefix)])
    return directory / prefix


def write_repaired(path: str) -> None:
    """Create the store, with offsets that a repair has given up."""
    with kafkalite.connect(path, segment_bytes=1 << 19) as store:
        for value in (b"before", b"to be damaged", b"after"):
            store.topic("repaired").append(value)

    journal_file = min(Path(path).glob("*.segment"), default=Path(path))
    with journal_file.open("r+b") as file:
        file.seek(file.read().index(b"to be damaged"))
        file.write(b"T")
    kafkalite.repair(path)


def write_removed(store: Store) -> None:
    """Write records that compaction, retention or a deletion removes."""
    table = store.topic("table", cleanup_policy="compact", key_index=True)
    for number in range(10):
        table.append(b"%d" % number, key=b"%d" % (number % 3))
    table.append(None, key=b"0")

    for name in ("trimmed", "deleted", "recreated"):
        store.topic(name).append_many([b"0", b"1", b"2"])
    store.topic("trimmed").delete_records({0: 2})
    store.topic("expired", retention_ms=86_400_000).append(b"old", timestamp_ms=0)
    store.delete_topic("deleted")
    store.delete_topic("recreated")
    store.topic("recreated").append(b"new")


def write_native_batches(store: Store) -> None:
    """Write the library's own batches, transactions and offsets. This needs `write_removed` first."""
    orders = store.topic("orders", partitions=2, max_message_bytes=4096)
    orders.append(b"first", key=b"alice", partition=0, headers=[("trace", b"\x01"), ("trace", None), ("é", b"")])
    orders.append_many([b"", None, b"\xff"], keys=[None, b"bob", b""], partition=1, timestamps_ms=[5000, 0, NOW_MS])
    orders.alter(partitions=3)

    with store.producer(compression_type="zstd") as producer:
        producer.send_many(orders, [b"compressed " * 5] * 3, partition=2)
    store.topic("stamped", message_timestamp_type="LogAppendTime").append(b"stamped", timestamp_ms=1)

    results = store.topic("results")
    with store.consumer_group("billing", "trimmed", enable_auto_commit=False) as group:
        assert len(group.poll(timeout=30)) == 1
        with store.producer(transactional_id="library") as producer, producer.transaction(group) as transaction:
            transaction.send(results, b"committed")
    with store.transaction() as transaction:
        transaction.send(results, b"aborted")
        transaction.abort()
    store.topic("trimmed").append(b"3")


def write_schemas(store: Store, kinds: Iterable[str]) -> None:
    """Register one schema of each kind, and write a record with the first."""
    from kafkalite.registry import Registry  # The tests of `storage` import this module, and run without the add-ons.

    with Registry(store, port=0) as registry, schema_registry.SchemaRegistryClient({"url": registry.url}) as client:
        for kind in kinds:
            client.register_schema(f"{kind.lower()}-value", schema_registry.Schema(SCHEMAS[kind], kind))
        client.set_compatibility("avro-value", "FULL")
        client.register_schema("deleted-value", schema_registry.Schema('"string"', "AVRO"))
        client.delete_subject("deleted-value")
    store.topic("avro").append(AVRO_TEA)


def write_with_librdkafka(store: Store, bootstrap: str, members: ExitStack) -> None:
    """Write what only Kafka clients can: their batches, transaction markers, and their kinds of groups.

    The group members stay open until `members` is closed.
    """
    address = {"bootstrap.servers": bootstrap, "log_level": 0}
    for name in ("codecs", "transactions", "open", "shared"):
        store.topic(name)

    for codec in CODECS:
        producer = confluent_kafka.Producer(address | {"compression.type": codec, "linger.ms": 1000})
        producer.produce("codecs", codec * 20, b"key", timestamp=NOW_MS, headers=[("a", b"1"), ("none", None)])
        producer.produce("codecs", None, timestamp=NOW_MS - 1)
        assert producer.flush(30) == 0

    consumer = confluent_kafka.Consumer(
        address | {"group.id": "classic", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    )
    members.callback(consumer.close)
    consumer.subscribe(["codecs"])
    assert consumer.poll(30)
    consumer.commit(offsets=[confluent_kafka.TopicPartition("codecs", 0, 1, "a note")], asynchronous=False)

    store.topic("shared").append_many([b"taken"])
    sharer = members.enter_context(confluent_kafka.ShareConsumer(address | {"group.id": "sharers"}))
    sharer.subscribe(["shared"])
    assert len(sharer.poll(30)) == 1
    sharer.commit_sync()

    def begin(name: str, topic: str, value: bytes) -> confluent_kafka.Producer:
        """Return a new producer with the transactional id `name`, whose open transaction has one record."""
        producer = confluent_kafka.Producer(address | {"transactional.id": name})
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce(topic, value, timestamp=NOW_MS)
        assert producer.flush(30) == 0
        return producer

    begin("client", "transactions", b"aborted").abort_transaction(30)
    begin("client", "transactions", b"fenced")
    begin("client", "transactions", b"committed").commit_transaction(30)
    offsets = [confluent_kafka.TopicPartition("codecs", 0, 2)]
    begin("unfinished", "open", b"open").send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 30)
    store.topic("open").append(b"after the open transaction")


def write_users_and_acls(admin: Any) -> None:
    """`admin` is `store.admin`, or the store itself in format 1."""
    admin.add_user("alice", "secret")
    admin.add_user("bob", "secret")
    admin.delete_user("bob")
    admin.add_acls(
        Acl("User:*", "ALL", "TOPIC", "*"),
        Acl("User:alice", "READ", "GROUP", "bill", "PREFIXED", "10.0.0.1", "DENY"),
    )


def format_line(*fields: object) -> str:
    """Format fields for the JSON file. The files of past releases depend on this format."""
    words = []
    for field in fields:
        if isinstance(field, bytes) and len(field) > MAX_LITERAL_BYTES:
            words.append(f"sha256:{hashlib.sha256(field).hexdigest()[:16]}")
        else:
            words.append(repr(field))
    return " ".join(words)


def record_lines(topic: Topic[bytes, bytes | None]) -> list[str]:
    lines = []
    for partition in range(topic.partition_count):
        lines += [
            format_line(record.partition, record.offset, record.timestamp_ms, record.key, record.value, *record.headers)
            for record in topic.read(partition)
        ]
    return lines


def permission_entries(admin: Any, quotas: Mapping[Any, Any]) -> dict[str, Any]:
    """Return the users, ACLs and quotas for the JSON file."""
    acls = [
        format_line(
            acl.principal,
            acl.operation,
            acl.resource_type,
            acl.resource_name,
            acl.pattern_type,
            acl.host,
            acl.permission,
        )
        for acl in admin.acls()
    ]
    return {
        "users": admin.users(),
        "acls": sorted(acls),
        "quotas": [format_line(entity, limits) for entity, limits in quotas.items()],
    }
