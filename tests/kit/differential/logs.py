"""Scenarios of partitions: producing, fetching, and looking up or deleting offsets."""

import gzip
from typing import Any

from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.formats.records import compression, envelope, kafka_v2
from tests.kit.differential.constants import EARLIEST, LATEST, MAX_TIMESTAMP, READ_COMMITTED, READ_UNCOMMITTED
from tests.kit.differential.probe import NOON, UNKNOWN_ID, Fields, Probe, Topic, batch, versions


def producing(topic: Topic, records: bytes | None, partition: int = 0, **fields: Any) -> Fields:
    """Return the fields of a Produce request."""
    data = topic.with_(partition_data=[{"index": partition, "records": records}])
    return {"acks": -1, "timeout_ms": 30_000, "topic_data": [data]} | fields


def fetching(topic: Topic, offset: int = 0, partition: Fields | None = None, **fields: Any) -> Fields:
    """Return the fields of a Fetch request. `partition` overrides fields of its entry for partition 0."""
    entry = {"fetch_offset": offset, "partition_max_bytes": 1 << 20}
    if partition:
        entry |= partition
    return {"topics": [topic.with_(partitions=[entry])]} | fields


def listing(topic: Topic, timestamp: int, isolation_level: int = READ_UNCOMMITTED, **partition: int) -> Fields:
    """Return the fields of a ListOffsets request. `partition` overrides fields of its entry for partition 0."""
    topics = [topic.with_(partitions=[{"timestamp": timestamp, **partition}])]
    return {"replica_id": -1, "isolation_level": isolation_level, "topics": topics, "timeout_ms": 30_000}


def deleting(topic: Topic, offset: int, partition: int = 0) -> Fields:
    """Return the fields of a DeleteRecords request."""
    return {
        "topics": [topic.with_(partitions=[{"partition_index": partition, "offset": offset}])],
        "timeout_ms": 30_000,
    }


def missing(probe: Probe) -> Topic:
    """Return a topic that does not exist."""
    return Topic(probe.name("missing"), UNKNOWN_ID)


def filled(probe: Probe) -> Topic:
    """Return a topic whose partition 0 has offsets 2 to 8, in batches of three, and whose partition 1 is empty."""
    topic = probe.topic(2)
    # The greatest timestamp is in the middle batch.
    for delay_ms in (0, 20, 10):
        probe.call("Produce", **producing(topic, batch(3, timestamp=NOON + delay_ms)))
    probe.call("DeleteRecords", **deleting(topic, 2))
    return topic


def produce(probe: Probe) -> None:
    """Produce valid batches, with unusual requests and to topics with various settings."""
    topic = filled(probe)
    # Versions 0 to 2 are for older record formats, and are in `every_version.py`.
    for version in versions("Produce")[3:]:
        probe.ask("valid", "Produce", version, **producing(topic, batch(2)))
    for version in (3, 8, 13):
        probe.ask("unknown topic", "Produce", version, **producing(missing(probe), batch()))
        for partition in (-1, 2):
            probe.ask(f"partition {partition}", "Produce", version, **producing(topic, batch(), partition))

    for acks in (1, 2, -2):
        probe.ask(f"acks {acks}", "Produce", **producing(topic, batch(), acks=acks))
    probe.ask("acks 0 with an error", "Produce", **producing(topic, batch(), 7, acks=0))

    probe.ask("no topics", "Produce", acks=1)
    probe.ask("no topic id", "Produce", **producing(Topic("", NO_UUID), batch()))
    for name in ("", "a b"):
        probe.ask(f"topic {name!r}", "Produce", 12, **producing(Topic(name, UNKNOWN_ID), batch()))
    probe.ask("internal topic", "Produce", 12, **producing(Topic("__consumer_offsets", UNKNOWN_ID), batch()))

    stamped_topic = probe.topic(message_timestamp_type="LogAppendTime")
    probe.ask("log append time", "Produce", **producing(stamped_topic, batch(2)))
    probe.ask("log append time", "Fetch", **fetching(stamped_topic))

    compacted_topic = probe.topic(cleanup_policy="compact")
    for version in (7, 8, 13):
        keyless_batch = batch(4, keys=[b"k", None, b"", None])
        probe.ask("records without keys", "Produce", version, **producing(compacted_topic, keyless_batch))
    payload = kafka_v2.pack([b"v"] * 2, [b"k", None])
    compressed_batch = batch(2, payload=_gzip(payload), attributes=compression.GZIP)
    probe.ask("compressed records without keys", "Produce", **producing(compacted_topic, compressed_batch))
    probe.ask("compacted", "DeleteRecords", **deleting(compacted_topic, 0))

    small_topic = probe.topic(max_message_bytes=str(len(batch(3))))
    for count in (3, 4):
        probe.ask(f"{count} records where 3 fit", "Produce", **producing(small_topic, batch(count)))


def unusual_batches(probe: Probe) -> None:
    """Produce each unusual or invalid batch to a partition of its own, and fetch what was stored."""
    two_records = kafka_v2.pack([b"v"] * 2)
    batches = {
        "no bytes": b"",
        "half a header": batch()[:30],
        "truncated": batch()[:-1],
        "two batches": batch() + batch(),
        "wrong checksum": batch(crc=1),
        "magic 1": batch(magic=1),
        "magic 3": batch(magic=3),
        "no records": batch(0),
        "base offset 5": batch(base_offset=5),
        "wrong last offset delta": batch(2, last_offset_delta=5),
        "fewer records than counted": batch(3, payload=two_records),
        "more records than counted": batch(1, payload=two_records),
        "garbage": batch(1, payload=b"\xff" * 20),
        "control": batch(attributes=envelope.CONTROL),
        "transactional without a producer": batch(attributes=envelope.TRANSACTIONAL),
        "unknown codec": batch(attributes=7),
        "gzip": batch(2, payload=_gzip(two_records), attributes=compression.GZIP, max_timestamp=NOON),
        "damaged gzip": batch(2, payload=two_records, attributes=compression.GZIP),
        "log append time": batch(attributes=envelope.LOG_APPEND_TIME),
        "wrong max timestamp": batch(2, max_timestamp=5),
        "no timestamp": batch(timestamp=-1),
        "producer without a sequence": batch(1, (5, 0), -1),
    }

    topic = probe.topic(len(batches))
    for partition, (label, records) in enumerate(batches.items()):
        probe.ask(label, "Produce", **producing(topic, records, partition))
        probe.ask(label, "Fetch", **fetching(topic, 0, {"partition": partition}))


def idempotence(probe: Probe) -> None:
    """Produce each history, a list of epochs and sequences of batches with two records, to a partition of its own."""
    histories = {
        "retry": [(0, 0), (0, 0), (0, 2), (0, 0)],
        "retry of a forgotten batch": [*((0, sequence) for sequence in range(0, 14, 2)), (0, 0), (0, 4)],
        "gap": [(0, 0), (0, 3), (0, 1), (0, 2)],
        "start in the middle": [(0, 4), (0, 6)],
        "new epoch": [(0, 0), (1, 2), (1, 0), (0, 2), (0, 0)],
    }

    topic = probe.topic(len(histories))
    for partition, (label, history) in enumerate(histories.items()):
        producer_id = probe.ask(label, "InitProducerId", transactional_id=None).producer_id
        for index, (epoch, sequence) in enumerate(history):
            records = batch(2, (producer_id, epoch), sequence)
            request = producing(topic, records, partition)
            probe.ask(f"{label} {index}: epoch {epoch} sequence {sequence}", "Produce", **request)
        probe.ask(label, "DescribeProducers", topics=[topic.with_(partition_indexes=[partition])])

    unknown = [topic.with_(partition_indexes=[-1, 9]), missing(probe).with_(partition_indexes=[0])]
    probe.ask("unknown", "DescribeProducers", topics=unknown)
    probe.ask("invalid name", "DescribeProducers", topics=[{"name": "a b", "partition_indexes": [0]}])


def fetch(probe: Probe) -> None:
    """Fetch in each version, and with values at and beyond the limits of each field."""
    topic = filled(probe)
    for version in versions("Fetch"):
        probe.ask("valid", "Fetch", version, **fetching(topic, 7))
    for version in (4, 12, 18):
        for offset in (-1, 1, 2, 9, 10):
            probe.ask(f"offset {offset}", "Fetch", version, **fetching(topic, offset))
        probe.ask("read committed", "Fetch", version, **fetching(topic, 7, isolation_level=READ_COMMITTED))
        probe.ask("unknown topic", "Fetch", version, **fetching(missing(probe)))

    two_batches_size = 2 * len(batch(3))
    partition_fields = {
        "partition": (-1, 1, 2),
        "partition_max_bytes": (-1, 0, 1, two_batches_size - 1, two_batches_size),
        "current_leader_epoch": (-2, 0, 1),
        "last_fetched_epoch": (0, 1),
    }
    for name, values in partition_fields.items():
        # Only partition 0 has records.
        offset = 0 if name == "partition" else 3
        for value in values:
            probe.ask(f"{name} {value}", "Fetch", **fetching(topic, offset, {name: value}))
    probe.ask("beyond the last fetched epoch", "Fetch", **fetching(topic, 12, {"last_fetched_epoch": 0}))

    request_fields = {"max_bytes": (-1, 0, 1), "min_bytes": (-1, 1 << 30), "max_wait_ms": (-1,)}
    for name, values in request_fields.items():
        for value in values:
            probe.ask(f"{name} {value}", "Fetch", **fetching(topic, 3, None, **{name: value}))

    for session_id in (0, -1, 77):
        for epoch in (-2, -1, 0, 1):
            request = fetching(topic, 7, session_id=session_id, session_epoch=epoch)
            probe.ask(f"session {session_id} epoch {epoch}", "Fetch", **request)

    probe.ask("no topics", "Fetch")
    probe.ask("no partitions", "Fetch", topics=[topic.with_()])
    probe.ask("twice", "Fetch", topics=fetching(topic, 7)["topics"] * 2)


def offsets(probe: Probe) -> None:
    """Look up offsets by timestamp and by leader epoch, and delete records."""
    topic = filled(probe)
    # The timestamps from -6 to -1 have special meanings, some of them only in later versions.
    for version in versions("ListOffsets"):
        for timestamp in range(-7, 0):
            probe.ask(f"timestamp {timestamp}", "ListOffsets", version, **listing(topic, timestamp))
    for timestamp in (-6, -5, -4, -3, -2, -1, 0, NOON + 2, NOON + 11, NOON + 22, NOON + 23):
        for partition in (0, 1, 2):
            probe.ask(
                f"{timestamp} in {partition}", "ListOffsets", **listing(topic, timestamp, partition_index=partition)
            )
    for epoch in (-2, 0, 1):
        probe.ask(f"leader epoch {epoch}", "ListOffsets", **listing(topic, LATEST, current_leader_epoch=epoch))
    probe.ask("unknown topic", "ListOffsets", **listing(missing(probe), LATEST))
    probe.ask("twice", "ListOffsets", replica_id=-1, topics=[topic.with_(partitions=[{"timestamp": LATEST}] * 2)])

    for partition in (0, 1, 2):
        for current_epoch, epoch in ((-1, -1), (-1, 0), (0, 1), (1, 0)):
            entry = {"partition": partition, "current_leader_epoch": current_epoch, "leader_epoch": epoch}
            label = f"epoch {epoch} at {current_epoch} in {partition}"
            probe.ask(label, "OffsetForLeaderEpoch", topics=[topic.with_(partitions=[entry])])
    probe.ask("unknown topic", "OffsetForLeaderEpoch", 2, topics=[missing(probe).with_(partitions=[{}])])

    for offset in (-2, 0, 4, 10, 9, -1):
        probe.ask(f"offset {offset}", "DeleteRecords", **deleting(topic, offset))
    probe.ask("unknown partition", "DeleteRecords", 0, **deleting(topic, 0, 2))
    probe.ask("unknown topic", "DeleteRecords", 1, **deleting(missing(probe), 0))
    for timestamp in (MAX_TIMESTAMP, EARLIEST, LATEST, 0):
        probe.ask(f"{timestamp} after deleting all", "ListOffsets", **listing(topic, timestamp))


SCENARIOS = {scenario.__name__: scenario for scenario in (produce, unusual_batches, idempotence, fetch, offsets)}


def _gzip(data: bytes) -> bytes:
    """Compress to the same bytes on all platforms: byte 9 of the header names the operating system."""
    compressed = gzip.compress(data, compresslevel=9, mtime=0)
    return compressed[:9] + b"\x03" + compressed[10:]
