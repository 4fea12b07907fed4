"""Reads topics of a cluster without a group: a `Reader`.

It has a consumer of its own, which is assigned the partitions and joins no group. Fetched messages are sorted by
partition. A partition is finished with its last record, or with the first one past its end, or when the cluster has
nothing more: the last offsets may be those of control records.

The client library would continue at its offset in whatever log the topic's name refers to now. So the reader compares
the topic's id before it delivers records. After a lost connection it also fetches the last record of each partition
again, and compares it: a restored backup has the same id, and reuses offsets.

A `Source` is a topic with the ranges to read.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from operator import methodcaller
from typing import Any, Final, TypeVar

from confluent_kafka import TIMESTAMP_LOG_APPEND_TIME, TopicPartition

from kafkalite.backend import calls
from kafkalite.backend.catch_up import CatchUpReader
from kafkalite.backend.protocols import Fetched, Range, Source, Topics
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import CorruptRecordError, ForkedError, KafkaliteError, KafkaTimeoutError, OffsetOutOfRangeError
from kafkalite.formats.records.dead_letter import is_automatic
from kafkalite.formats.records.native import NO_HEADERS, Columns, HeaderTuple
from kafkalite.network.client.failure import client_code, failure
from kafkalite.network.client.kafka.cluster import CALL_SECONDS, ConsumerClient, KafkaCluster
from kafkalite.runtime.noop import never
from kafkalite.system import clock, forking, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS, Wait

T = TypeVar("T")

MAX_RECORDS: Final = 1000
POLL_RECORDS: Final = 500
FIRST_POLL_RECORDS: Final = 8
"""The library cannot limit a poll in bytes, so a small one first shows how large the records are."""
READ_AHEAD_RECORDS: Final = 10_000
READ_AHEAD_BYTES: Final = 4 << 20
"""How much is taken from the client library's queue at a time, so that each of many partitions gets a large batch."""
WAIT_SECONDS: Final = 0.5
"""The longest single wait for records. After it, a closed store is noticed."""
MIN_WAIT_SECONDS: Final = 0.002
FOLLOW_MS: Final = 500
"""How long the broker may delay a fetch that finds no records."""
GROWTH_SECONDS: Final = 5.0
"""How often a reader of whole topics without an end checks for new partitions."""
IDENTITY_SECONDS: Final = 0.1
"""How long a comparison of topic ids is valid: less than the client takes to find a topic that was created again."""
DISCONNECTED: Final = frozenset({client_code("TRANSPORT"), client_code("ALL_BROKERS_DOWN")})

PartitionKey = tuple[str, int]
"""A topic's name and a partition."""


def run_of(source: Source, partition: int, messages: Sequence[Any]) -> Fetched:
    """Convert messages of one partition to columns."""
    stamps = [message.timestamp() for message in messages]
    columns = Columns(
        [message.offset() for message in messages],
        [stamp for _, stamp in stamps],
        [message.key() for message in messages],
        [message.value() for message in messages],
        _headers(messages),
    )
    epoch = messages[0].leader_epoch()
    timestamp_type, _ = stamps[0]
    is_log_append_time = timestamp_type == TIMESTAMP_LOG_APPEND_TIME
    return Fetched(source, partition, columns, -1 if epoch is None else epoch, is_log_append_time)


def _headers(messages: Sequence[Any]) -> list[HeaderTuple]:
    """Return the headers of each message. Raises `CorruptRecordError` for a name that is not UTF-8."""
    column: list[HeaderTuple] = []
    try:
        # The library returns a result together with its error. Only a call from C is sure to raise it immediately.
        column.extend(tuple(headers or NO_HEADERS) for headers in map(methodcaller("headers"), messages))
    except (UnicodeDecodeError, SystemError) as error:
        message = messages[len(column)]
        raise CorruptRecordError(
            f"topic {message.topic()!r}, partition {message.partition()}, offset {message.offset()} has a header whose "
            "name is not UTF-8, which Kafka's protocol requires: read from the next offset, and fix its producer"
        ) from error
    return column


def fetched(consumer: ConsumerClient, max_records: int, seconds: float) -> list[Any]:
    """Return up to `max_records` messages, waiting at most `seconds` for the first."""
    first = consumer.poll(seconds)
    if first is None:
        return []
    if max_records > 1:
        return [first, *consumer.consume(max_records - 1, 0)]
    return [first]


def read_ahead(poll: Callable[[int, float], list[Any]], max_records: int, seconds: float) -> Iterator[list[Any]]:
    """Yield the results of `poll` until the library's queue is empty or a limit is reached. Only the first waits."""
    size = 0
    fitting_count = FIRST_POLL_RECORDS
    while max_records > 0 and size < READ_AHEAD_BYTES:
        count = min(max_records, fitting_count, POLL_RECORDS)
        messages = poll(count, seconds)
        yield messages
        if len(messages) < count:
            return
        max_records -= count
        polled_bytes = sum(map(len, messages))
        size += polled_bytes
        record_bytes = max(1, polled_bytes // count)
        fitting_count = max(1, (READ_AHEAD_BYTES - size) // record_bytes)
        seconds = 0


def by_partition(messages: Iterable[Any]) -> dict[PartitionKey, list[Any]]:
    """Sort messages and errors by their partitions, and keep their order within each."""
    partitions: dict[PartitionKey, list[Any]] = defaultdict(list)
    for message in messages:
        partitions[message.topic(), message.partition()].append(message)
    return partitions


def refuse_replaced(cluster: KafkaCluster, topics: Topics, topic: TopicState) -> None:
    """Raise `UnknownTopicError` if a topic was deleted, even if a new one has its name. This takes one request."""
    if cluster.is_kafkalite:
        topics.current(topic)
    else:
        cluster.refuse_replaced(topic)


def is_id_check_due(cluster: KafkaCluster, compared_at: float | None) -> bool:
    """Return whether to compare topic ids before fetched records are delivered. A kafkalite server makes that cheap."""
    return cluster.is_kafkalite or compared_at is None or clock.monotonic() - compared_at > IDENTITY_SECONDS


class KafkaReader:
    """A `Reader` on a Kafka cluster."""

    def __init__(
        self,
        cluster: KafkaCluster,
        topics: Topics,
        sources: Sequence[Source],
        *,
        follow: bool,
        wait: Wait | None = None,
    ) -> None:
        self._topics = topics
        self._cluster = cluster
        self._forks = forking.forks
        self._follow = follow
        self._wait = wait
        """asyncio's replacement for sleeping, which raises if the task was canceled. None for a blocking reader."""
        self._sources = {source.topic.name: source for source in sources}
        self._unfinished: dict[PartitionKey, tuple[int, int | None]] = {
            (source.topic.name, span.partition): (span.start, span.end)
            for source in sources
            for span in source.ranges
            if span.end is None or span.start < span.end
        }
        """The start and end offsets of the unfinished partitions."""

        self._consumer: ConsumerClient | None = None
        self._runs: deque[Fetched] = deque()
        self._reached: set[PartitionKey] = set()
        """The partitions whose end the consumer has reached at least once."""
        self._has_checked_starts = False
        self._received_at = self._checked_growth_at = clock.monotonic()
        self._ids_checked_at: float | None = None
        self._needs_id_check = False
        """Whether records were fetched since the last one was delivered."""
        self._id_check = calls.Resumable()
        """Continues a comparison of topic ids in a thread if the caller runs out of time."""
        self._last: dict[PartitionKey, Any] = {}
        """The last message that was fetched of each partition."""
        self._unverified: set[PartitionKey] = set()
        """Partitions whose last message is being fetched again."""
        self._failure: KafkaliteError | None = None
        """Why the reader cannot continue."""
        self._codes: set[int] = set()
        """The errors of the consumer's connections since the last message."""

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        if self._follow:
            deadline = Deadline(timeout)
            # This repeats `_fill` while the cluster is down, and raises StopIteration at the deadline.
            calls.following(deadline, self._fill, deadline)
        else:
            self._fill(Deadline(None))
        try:
            decoded = decode(self._runs[0])
        except KafkaliteError:  # The next call skips a run that cannot be decoded, but repeats an interrupted one.
            self._runs.popleft()
            raise
        self._runs.popleft()
        return decoded

    def _fill(self, deadline: Deadline) -> None:
        """Wait until there is a run. Raises StopIteration at the end, or at the deadline."""
        while not self._runs:
            if self._forks != forking.forks:
                raise ForkedError("this iterator belongs to the parent process: read again in the child")
            if not self._unfinished:
                if self._consumer is not None and self._ids_checked_at is None:  # the end may be another topic's
                    self._check_topic_ids()
                self._close()
                raise StopIteration
            if self._failure is not None:
                raise self._failure

            self._cluster.check_open()
            lifecycle.before_waiting()
            self._fetch(self._consumer or self._start(), min(WAIT_SECONDS, max(deadline.left(), MIN_WAIT_SECONDS)))
            if not self._runs and deadline.passed() and self._is_idle():
                raise StopIteration

            silence = clock.monotonic() - max(self._received_at, self._ids_checked_at or 0)
            if silence > WAIT_SECONDS and calls.allowance() <= calls.GRACE_SECONDS and not self._is_idle():
                self._check_topic_ids()  # past the caller's deadline, wait only for a cluster that responds
            if not self._runs and self._follow and self._wait is not None:
                self._wait(NO_LOGS, never, Deadline(0))  # lets asyncio notice a canceled task

        if self._needs_id_check and is_id_check_due(self._cluster, self._ids_checked_at):
            self._id_check.run(self._check_topic_ids, is_repeatable=True)
        self._needs_id_check = False

    def _check_topic_ids(self) -> None:
        for source in self._sources.values():
            refuse_replaced(self._cluster, self._topics, source.topic)
        self._ids_checked_at = clock.monotonic()

    def _is_idle(self) -> bool:
        """Return whether a timeout may end the wait: not before the records that existed at the start were fetched."""
        return self._reached.issuperset(self._unfinished) or clock.monotonic() - self._received_at > CALL_SECONDS

    def _start(self) -> ConsumerClient:
        """Create the consumer, at the first read and again after a lost connection, and assign it the partitions."""
        starts = self._starts()
        codes: set[int] = set()  # The callback refers to the set, so that the client does not keep this reader alive.
        self._codes = codes
        consumer = self._cluster.client(
            ConsumerClient,
            group_id="kafkalite",  # required by the client, but never joined
            enable_auto_commit=False,
            enable_partition_eof=True,
            auto_offset_reset="error",
            on_error=lambda error: codes.add(error.code()),
            fetch_wait_max_ms=FOLLOW_MS if self._follow else 1,  # the end is known when a request finds nothing
        )
        self._consumer = consumer
        consumer.assign(starts)
        return consumer

    def _close(self) -> None:
        if self._consumer is not None:
            self._consumer.close()
            self._consumer = None

    def _fetch(self, consumer: ConsumerClient, seconds: float) -> None:
        """Poll for at most `seconds`, and add the records to `_runs`. Raises the first error of a partition.

        After a lost connection it closes the consumer instead, and `_fill` starts another one.
        """
        messages = list(chain.from_iterable(read_ahead(partial(fetched, consumer), READ_AHEAD_RECORDS, seconds)))
        if messages:
            self._received_at = clock.monotonic()
        elif not self._follow and clock.monotonic() - self._received_at > CALL_SECONDS:
            raise KafkaTimeoutError(f"{self._cluster.name} has sent nothing for {CALL_SECONDS:g} s: is it reachable?")
        else:
            self._cluster.follow_leader(consumer, next(iter(self._unfinished)))
            if not self._has_checked_starts and clock.monotonic() - self._received_at > WAIT_SECONDS:
                with suppress(KafkaTimeoutError):
                    self._check_starts()

        if messages and self._codes & DISCONNECTED and self._last:  # reconnected: restart at the last messages
            self._close()
            return
        if messages:
            self._codes.clear()
        if self._follow and clock.monotonic() - self._checked_growth_at > GROWTH_SECONDS:
            with suppress(KafkaTimeoutError):  # the messages must not be lost
                self._add_partitions(consumer)

        try:
            errors = [
                self._take(consumer, partition_key, partition_messages)
                for partition_key, partition_messages in by_partition(messages).items()
            ]
        except CorruptRecordError as corrupt:  # the other messages are dropped, so no later call may continue
            self._failure = corrupt
            raise
        for error in filter(None, errors):  # last, so that no record is lost
            if isinstance(error, OffsetOutOfRangeError) and not self._follow:  # its end will never come
                self._failure = error
            raise error

    def _check_starts(self) -> None:
        """Find the partitions that start after their last stable offset. The library never reports their ends."""
        silent = self._unfinished.keys() - self._reached - self._last.keys()
        for name in {name for name, _ in silent}:
            numbers = [number for topic, number in silent if topic == name]
            for number, (_, stable_end) in self._topics.stable_bounds(self._sources[name].topic, numbers).items():
                start, _ = self._unfinished[name, number]
                if start > stable_end:
                    self._reached.add((name, number))
                    if not self._follow:
                        del self._unfinished[name, number]
        self._has_checked_starts = True

    def _starts(self) -> list[TopicPartition]:
        """Return a new consumer's starting offsets: each partition's last message, unless retention removed it."""
        starts = {partition_key: start for partition_key, (start, _) in self._unfinished.items()}
        self._unverified.clear()
        for name, source in self._sources.items():
            numbers = [number for topic, number in self._last.keys() & starts.keys() if topic == name]
            for number, (first, _) in self._topics.stable_bounds(source.topic, numbers).items():
                offset = self._last[name, number].offset()
                if offset >= first:
                    starts[name, number] = offset
                    self._unverified.add((name, number))
                else:
                    starts[name, number] = offset + 1
        return [TopicPartition(*partition_key, start) for partition_key, start in starts.items()]

    def _verified(self, partition_key: PartitionKey, messages: list[Any]) -> list[Any] | None:
        """Return these messages without the refetched one, or None if another record now has its offset."""
        first = messages[0]
        last = self._last[partition_key]
        if first.offset() > last.offset():
            topic = self._sources[partition_key[0]].topic
            # Compaction leaves gaps, and so does `delete_key`, in its topic and among the dead letters.
            is_same = topic.is_compacted or topic.settings["key_index"] or is_automatic(topic.name)
        else:
            is_same = (first.timestamp(), first.key(), first.value()) == (last.timestamp(), last.key(), last.value())
        if not is_same:
            return None
        self._unverified.remove(partition_key)
        return messages[1:] if first.offset() == last.offset() else messages

    def _take(
        self, consumer: ConsumerClient, partition_key: PartitionKey, messages: list[Any]
    ) -> KafkaliteError | None:
        """Queue a partition's next records, up to its end. Return the partition's error, if any."""
        if partition_key not in self._unfinished:
            return None
        name, number = partition_key
        _, end = self._unfinished[partition_key]
        errors = [error for message in messages if (error := message.error()) is not None]
        reached = [
            message.offset()
            for message in messages
            if message.error() and message.error().code() == client_code("PARTITION_EOF")
        ]
        messages = [message for message in messages if message.error() is None]

        if reached:
            self._reached.add(partition_key)
        if messages and partition_key in self._unverified:
            verified = self._verified(partition_key, messages)
            if verified is None:
                self._failure = OffsetOutOfRangeError(
                    f"{self._cluster.name}: topic {name!r}, partition {number} no longer has "
                    f"the record that was read at offset {self._last[partition_key].offset()}: it was restored from a "
                    "backup, or lost records. Read it again"
                )
                return self._failure
            messages = verified
        if messages:
            self._last[partition_key] = messages[-1]
            self._needs_id_check = True
        before_end = messages if end is None else [message for message in messages if message.offset() < end]
        if before_end:
            self._queue(partition_key, before_end)

        is_finished = bool(reached) and not self._follow and calls.unlimited(self._is_end, partition_key, reached[-1])
        if is_finished or (end is not None and messages and messages[-1].offset() >= end - 1):
            del self._unfinished[partition_key]
            consumer.pause([TopicPartition(*partition_key)])

        for error in errors:
            if error.code() != client_code("PARTITION_EOF"):
                return failure(error, f"{self._cluster.name}: reading topic {name!r}, partition {number}")
        return None

    def _is_end(self, partition_key: PartitionKey, offset: int) -> bool:
        """Return whether a partition really ends here. A new leader may not know the high watermark yet."""
        _, end = self._unfinished[partition_key]
        if end is None or offset >= end:
            return True
        name, number = partition_key
        _, stable_end = self._topics.stable_bounds(self._sources[name].topic, [number])[number]
        return offset >= stable_end

    def _queue(self, partition_key: PartitionKey, messages: list[Any]) -> None:
        name, number = partition_key
        source = self._sources[name]
        only_key = source.only_key
        if only_key is not None:
            messages = [message for message in messages if message.key() == only_key]
        for start in range(0, len(messages), MAX_RECORDS):
            self._runs.append(run_of(source, number, messages[start : start + MAX_RECORDS]))

    def _add_partitions(self, consumer: ConsumerClient) -> None:
        """Follow partitions that were added to whole topics, from their beginning."""
        self._checked_growth_at = clock.monotonic()
        for name, source in self._sources.items():
            if source.grows:
                count = self._topics.current(source.topic).partition_count
                if added := [number for number in range(count) if (name, number) not in self._unfinished]:
                    bounds = self._topics.bounds(source.topic, added)
                    starts = {number: start for number, (start, _) in bounds.items()}
                    self._unfinished |= {(name, number): (start, None) for number, start in starts.items()}
                    consumer.incremental_assign(
                        [TopicPartition(name, number, start) for number, start in starts.items()]
                    )


class TableReader:
    """A `Reader` of the latest record of each key. It scans the topic, and keeps those records in memory."""

    def __init__(self, cluster: KafkaCluster, topics: Topics, source: Source) -> None:
        self._latest: dict[int, dict[bytes, tuple[Any, ...]]] = {}
        """By partition and key: the fields of the latest record, in the order of `Columns`."""
        self._scan(cluster, topics, source)

        # Compaction may remove a record during the scan because a newer one was appended. A second pass finds that one.
        # A kafkalite server needs none, because it tells `CatchUpReader` how far to read.
        if source.topic.is_compacted and not cluster.is_kafkalite:
            starts = {number: end or 0 for number, _, end in source.ranges}
            bounds = topics.stable_bounds(source.topic, list(starts))
            ranges = [Range(number, max(first, starts[number]), end) for number, (first, end) in bounds.items()]
            self._scan(cluster, topics, source._replace(ranges=ranges))

        self._runs: deque[Fetched] = deque()
        for partition, latest in sorted(self._latest.items()):
            rows = list(latest.values())
            for start in range(0, len(rows), MAX_RECORDS):
                columns = Columns(*zip(*rows[start : start + MAX_RECORDS], strict=True))
                self._runs.append(Fetched(source, partition, columns, -1, False))
        self._latest.clear()

    def _scan(self, cluster: KafkaCluster, topics: Topics, source: Source) -> None:
        open_reader = partial(KafkaReader, cluster, topics, follow=False)
        reader = CatchUpReader(topics, open_reader([source]), [source], open_reader)
        with suppress(StopIteration):
            while True:
                reader.take(self._add, None)

    def _add(self, fetched: Fetched) -> None:
        """Keep each record as the latest one of its key. A tombstone removes the key."""
        latest = self._latest.setdefault(fetched.partition, {})
        columns = fetched.columns
        rows = zip(*columns, strict=True)
        for key, value, row in zip(columns.keys, columns.values, rows, strict=True):
            if key is not None:
                latest.pop(key, None)  # so that the rows stay in the order of their offsets
                if value is not None:
                    latest[key] = row

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        if not self._runs:
            raise StopIteration
        decoded = decode(self._runs[0])
        self._runs.popleft()
        return decoded
