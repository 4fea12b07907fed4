"""How much the client library of a pool's worker fetches and queues.

The library decompresses a whole response at once, but Apache Kafka limits its compressed size: one megabyte may hold
gigabytes of records. The limit cannot change once the client exists. So a worker first reads a few of the newest
records, and asks for less if they compress well. A kafkalite server sends a worker uncompressed batches instead.
"""

from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any, Final

from confluent_kafka import TopicPartition

from kafkalite.backend.protocols import Subscription, Topics
from kafkalite.errors import KafkaliteError
from kafkalite.formats.records import compression
from kafkalite.formats.records.envelope import HEADER_SIZE
from kafkalite.network.client.kafka.cluster import ConsumerClient, KafkaCluster
from kafkalite.system.clock import Deadline

QUEUE_BYTES: Final = 8 << 20
QUEUE_RECORDS: Final = 50_000
QUEUE_BACKOFF_MS: Final = 5
"""How long the library stops fetching when its queue is full. A fast worker must not empty the queue in that time."""
MAX_FETCH_BYTES: Final = 2 << 20
MAX_PARTITION_FETCH_BYTES: Final = MAX_FETCH_BYTES // 4
"""This leaves room for other partitions in each fetch."""
MIN_FETCH_BYTES: Final = 1000
"""The least that the library accepts. A larger batch arrives by itself."""
SAMPLED_PARTITIONS: Final = 4
"""How many partitions of each topic are sampled."""
SAMPLED_OFFSETS: Final = 2
"""How far before its end a partition is sampled. Its last offset may be a transaction marker."""
SAMPLE_SECONDS: Final = 5.0


def worker_settings(cluster: KafkaCluster, topics: Topics, group_id: str, subscription: Subscription) -> dict[str, int]:
    """Return the library's settings for the member of a worker."""
    fetch_bytes = MAX_FETCH_BYTES
    if not cluster.is_kafkalite:
        # The member reports a missing topic or permission itself.
        with suppress(KafkaliteError):
            for value in _sample(cluster, group_id, _newest_offsets(topics, subscription)):
                compressed_size = HEADER_SIZE + len(compression.compress(compression.ZSTD, value))
                fetch_bytes = min(fetch_bytes, QUEUE_BYTES * compressed_size // len(value))
    return _settings(max(fetch_bytes, MIN_FETCH_BYTES))


def _settings(fetch_bytes: int) -> dict[str, Any]:
    return {
        "fetch_max_bytes": fetch_bytes,
        "message_max_bytes": fetch_bytes,  # it does not limit a consumer, but must not exceed `fetch_max_bytes`
        "max_partition_fetch_bytes": MAX_PARTITION_FETCH_BYTES,
        "queued_max_messages_kbytes": QUEUE_BYTES // 1024,
        "queued_min_messages": QUEUE_RECORDS,
        "fetch_queue_backoff_ms": QUEUE_BACKOFF_MS,
    }


def _newest_offsets(topics: Topics, subscription: Subscription) -> list[TopicPartition]:
    """Return an offset near the end of a few partitions of each topic. Empty partitions are omitted."""
    offsets = []
    for name in subscription.names(topics.names):
        topic = topics.get(name)
        bounds = topics.bounds(topic, range(topic.partition_count))
        candidates = [
            TopicPartition(name, number, max(start, end - SAMPLED_OFFSETS))
            for number, (start, end) in bounds.items()
            if start < end
        ]
        offsets += candidates[:SAMPLED_PARTITIONS]
    return offsets


def _sample(cluster: KafkaCluster, group_id: str, offsets: list[TopicPartition]) -> Iterator[bytes]:
    """Yield values from these offsets on, until each partition has responded. The client does not join the group."""
    if not offsets:
        return
    consumer = cluster.client(
        ConsumerClient,
        group_id=group_id,
        enable_auto_commit=False,
        enable_partition_eof=True,
        isolation_level="read_uncommitted",
        fetch_wait_max_ms=1,
        **_settings(MIN_FETCH_BYTES),
    )

    pending = {(offset.topic, offset.partition) for offset in offsets}
    deadline = Deadline(SAMPLE_SECONDS)
    with closing(consumer):
        consumer.assign(offsets)
        while pending and not deadline.passed():
            message: Any = consumer.poll(deadline.left())
            if message is None:
                return
            pending.discard((message.topic(), message.partition()))
            if message.error() is None and message.value():
                yield message.value()
