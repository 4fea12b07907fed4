"""Producer: collects records in batches, and commits them.

`send` adds a record to its partition's open batch and returns. A batch is *sealed* when it is full, when its linger
time is over, or when its outcome is asked for. Sealed batches wait in one queue, in order. The thread that commits
takes all batches that are there. One thread commits at a time, which keeps the order of every partition:

    open, by (topic, partition)  --seal-->  queue  --commit-->  done

The sender itself commits a full batch, which slows down a sender that is too fast. The background thread commits
lingering batches.

Until a batch is stored, it holds back the progress of this process's groups (`common.unstored_sends`).
"""

import sys
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self, TypeVar, Unpack, overload

from kafkalite.api.habits import AnswersHabits
from kafkalite.api.handle import Handle
from kafkalite.api.options import SendManyOptions, SendOptions
from kafkalite.api.topic import Topic, encoder_of
from kafkalite.api.writing.commit_queue import RETRY_SECONDS, CommitQueue
from kafkalite.api.writing.delays import due_time
from kafkalite.api.writing.delivery import (
    NOT_QUEUED,
    BatchSend,
    Delivery,
    PendingBatch,
    PendingGroup,
    delivery_of,
    tokens,
)
from kafkalite.common import calls
from kafkalite.common.encoder import TopicEncoder, checked_column, header_tuple
from kafkalite.common.recent import Recent
from kafkalite.common.scheduled import new_id
from kafkalite.common.topic_state import TopicState
from kafkalite.common.unstored_sends import unstored_sends
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    DeliveryError,
    ForkedError,
    InterruptedCallError,
    KafkaliteError,
    KafkaTimeoutError,
    OutcomeUnknownError,
    StoreFailedError,
    TransactionStateError,
    UnknownPartitionError,
    UnknownTopicError,
    noted_on,
)
from kafkalite.formats.records.envelope import MAX_BATCH_RECORDS
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.records.native import HeaderTuple
from kafkalite.model import Headers, OffsetRanges, Raw, RecordMetadata
from kafkalite.scalars import plain
from kafkalite.system import background, clock, lifecycle
from kafkalite.system.clock import Deadline, check_timeout

if TYPE_CHECKING:
    from kafkalite.api.consumer_group import ConsumerGroup
    from kafkalite.api.transaction import Transaction

K = TypeVar("K")
V = TypeVar("V")

STREAM_RECORDS: Final = 10_000
RECORD_OVERHEAD: Final = 8
MAX_TARGETS: Final = 10_000
UNEXPECTED_RETRY_SECONDS: Final = 1.0
SHOWN_FAILURES: Final = 3

_main, _same_process = lifecycle.main, lifecycle.same_process


class CommitHooks(NamedTuple):
    """When a producer commits. By default a sender may block; asyncio gives functions that never do."""

    on_open: Callable[[], None]
    """A batch is opened: have it committed when its linger time is over."""
    on_full: Callable[[], None]
    """A batch was sealed: commit it, or have it committed."""
    wait_for_memory: Callable[[], None]
    """Return when `buffer_memory` has room for another batch, or raise."""


class _Buffer:
    """A topic's open batches by partition, and the partition for records without a key until its batch is full."""

    __slots__ = ("__weakref__", "encoder", "open", "scheduled", "sticky", "topic")

    def __init__(self, encoder: TopicEncoder[Any, Any]) -> None:
        self.topic = encoder.state
        self.encoder = encoder
        self.open: dict[int, PendingBatch] = {}
        self.scheduled: dict[int, PendingBatch] = {}
        """The same for scheduled records, which have batches of their own."""
        self.sticky = encoder.next_keyless_partition()


class _SendTarget:
    """What `send` needs from a topic handle, in one object."""

    __slots__ = (
        "buffer",
        "encoder",
        "has_formats",
        "key_is_plain",
        "max_bytes",
        "open",
        "partitions",
        "serialize_key",
        "serialize_value",
        "value_is_plain",
    )

    def __init__(self, handle: Topic[Any, Any], buffer: _Buffer) -> None:
        self.encoder = encoder = handle._encoder
        self.buffer = buffer
        self.open = buffer.open
        self.partitions = encoder.key_partitions()
        self.serialize_key = encoder.serialize_key
        self.serialize_value = encoder.serialize_value
        self.has_formats = encoder.has_formats
        self.key_is_plain = encoder.takes_bytes_as_key
        self.value_is_plain = encoder.takes_bytes
        self.max_bytes: int = encoder.state.max_record_bytes

    def adopt_new_partitions(self) -> bool:
        """Use new partitions for keys from now on. Return whether there are any."""
        if self.partitions.partition_count == self.encoder.state.partition_count:
            return False
        self.partitions = self.encoder.key_partitions()
        return True


@lifecycle.guarded(exempt=("send", "send_many"))  # too hot, and unbounded: only their steps are calls
class Producer(metaclass=AnswersHabits, built_from=Handle):
    """Sends records to a store's topics in batches. Created by `Store.producer`; thread-safe.

    No group of this process stores its progress before the earlier sends are stored, unless `acks` is 0. So a loop that
    reads from a group and sends needs no `flush`.

    Methods raise `ClosedError` once the producer is closed.

    Attributes:
        settings: The producer's settings, including defaults.
    """

    def __init__(
        self,
        handle: Handle,
        topics: "Callable[[str], Topic[bytes, Raw]]",
        settings: Mapping[str, Any],
        hooks: CommitHooks | None = None,
    ) -> None:
        self._hooks = hooks or CommitHooks(self._linger_from_now, self._commit_sealed, self._wait_for_memory)
        self._is_async = hooks is not None
        self._handle = handle
        self._backend = handle.backend
        self._writer = handle.backend.writer(settings)
        self._topics = topics
        self.settings = dict(settings)
        self._linger: float = settings["linger_ms"] / 1000
        self._max_block: float = settings["max_block_ms"] / 1000
        self._batch_size: int = settings["batch_size"]
        self._delivery_timeout: float = settings["delivery_timeout_ms"] / 1000
        self._waits_for_acks = str(settings["acks"]) != "0"
        self._full_at = max(1, min(self._batch_size, MAX_BATCH_RECORDS * RECORD_OVERHEAD))
        self._handles: dict[str, Topic[bytes, Raw]] = {}
        self._closed = False
        self._begin()
        lifecycle.reset_in_child(self._begin)
        handle.children.add(self)

    def _begin(self) -> None:
        """Reset to no batches and no transaction, initially and in a forked child."""
        self._transaction: Transaction | None = None
        self._targets: dict[object, _SendTarget] = {}
        self._buffers: Recent[TopicState, _Buffer] = Recent(MAX_TARGETS)
        """The one buffer of each topic. Its batches and targets refer to it."""
        self._open_batches: dict[PendingBatch, _Buffer] = {}
        """All of them, in order: a producer may have sent to far more topics than it has open batches."""
        self._queue = CommitQueue(
            self._writer, self.settings, lambda topic: self._buffers[topic].encoder, is_remote=self._backend.is_remote
        )
        self._is_commit_scheduled = False

    def __repr__(self) -> str:
        return f"<Producer of {self._backend.location!r}{', closed' if self._closed else ''}>"

    def __enter__(self) -> Self:
        self._check_open()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the producer"):
            self.close()

    def _claim(self) -> None:
        """Claim the transactional id, if there is one."""
        try:
            self._writer.claim(self._max_block)
        except BaseException:
            self._closed = True
            raise

    def _check_open(self) -> None:
        if self._closed or not self._backend.is_open:
            raise ClosedError("the producer is closed: create a new one with store.producer()")

    # Sending

    @overload
    def send(
        self, topic: Topic[K, V], value: V, *, key: K | None = None, **options: Unpack[SendOptions]
    ) -> Delivery[RecordMetadata]: ...
    @overload
    def send(
        self, topic: str, value: Raw, *, key: bytes | None = None, **options: Unpack[SendOptions]
    ) -> Delivery[RecordMetadata]: ...
    def send(  # noqa: PLR0915  (the hot path is inlined)
        self,
        topic: Any,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
        delay: float | timedelta | None = None,
        deliver_at: datetime | None = None,
    ) -> Delivery[RecordMetadata]:
        """Add a record to its partition's batch, which is committed when it is full or after `linger_ms`.

        Args:
            topic: A topic handle, or the name of an existing topic. With a name, keys and values are `bytes`.
            value: The record's value. `None` is a tombstone, if the value type allows it.
            key: The record's key. Required in a compacted topic.
            partition: The partition. By default, it is chosen by the key's murmur2 hash, as in Kafka; records without a
                key are spread over the partitions.
            headers: Pairs of name and value, or a mapping. A `str` value is stored as UTF-8, and read as `bytes`.
            timestamp_ms: Milliseconds since the Unix epoch. Defaults to now.
            delay: Seconds until the record is appended to the topic. Until then, it is stored in the schedule. The
                timestamp defaults to the due time.
            deliver_at: The due time, as an aware `datetime`, instead of `delay`.

        Returns:
            A future for the record's metadata. It also reports commit errors, such as `StoreFullError` or, over
            `kafka://`, `OutcomeUnknownError`.

        Raises:
            SerializationError: A key or value does not match the topic's type.
            TopicSettingsError: The topic has another `key_format` or `value_format` than the handle writes.
            RecordTooLargeError: A record exceeds `max_message_bytes`.
            InvalidRecordError: A record for a compacted topic has no key.
            InvalidTimestampError: A timestamp is too far in the future (`message_timestamp_after_max_ms`).
            UnknownPartitionError: The partition does not exist.
            UnknownTopicError: The topic does not exist.
            TransactionStateError: The producer has an open transaction or a `transactional_id`.
            KafkaTimeoutError: `buffer_memory` stayed full for `max_block_ms`.
            UnsupportedError: A delay was passed for Apache Kafka.
        """
        if not _same_process[0] or _main.call is not None:
            lifecycle.refuse_handler()
        target = self._targets.get(topic) or self._target(topic)
        if value.__class__ is bytes and target.value_is_plain:
            size = len(value) + RECORD_OVERHEAD
        else:
            value = target.serialize_value(value)
            size = (len(value) if value is not None else 0) + RECORD_OVERHEAD
        if key is not None:
            if key.__class__ is not bytes or not target.key_is_plain:
                key = target.serialize_key(key)
            size += len(key) if key is not None else 0
        if target.has_formats and target.encoder.accepting_settings is not target.buffer.topic.settings:
            target.encoder.check_formats((key,), (value,), self._max_block)
        if key is None and target.buffer.topic.is_compacted:
            target.encoder.refuse_missing_key(self._max_block)
        token: object = next(tokens)
        batches = target.open
        due_ms = 0
        if delay is not None or deliver_at is not None:
            token = new_id(due_ms := due_time(delay, deliver_at, self._writer) or 0)
            if due_ms:
                batches, timestamp_ms = target.buffer.scheduled, due_ms if timestamp_ms is None else timestamp_ms
        if timestamp_ms is None:
            now = clock.wall_ns() // 1_000_000
        else:
            now = target.encoder.checked_timestamp(timestamp_ms, due_ms, self._max_block)
        pairs = header_tuple(headers) if headers else None
        if pairs or size > target.max_bytes or not now:
            size = self._checked_size(target, record_size(key, value, pairs), now, pairs)
        if partition is not None:
            try:
                target.buffer.topic.log_id(partition)
            except UnknownPartitionError:
                target.encoder.check_partition(partition := plain(partition), self._max_block)
        while True:
            if (chosen := partition) is None:
                chosen = target.buffer.sticky if key is None else target.partitions[key]
            batch = batches.get(chosen)
            if batch is None:
                try:
                    if self._has_new_partitions(target):
                        continue
                    target.encoder.check_formats((key,), (value,), self._max_block)  # the topic was just refreshed
                    batch = self._open(target.buffer, batches, chosen)
                except UnknownTopicError:
                    is_scheduled, target = batches is not target.open, self._refresh_target(topic)
                    batches = target.buffer.scheduled if is_scheduled else target.open
                    continue
            if pairs:
                batch.has_headers = True
            rows = batch.rows
            rows += (value, key, now, pairs, token)  # one atomic call: it runs no other Python code
            if not batch.is_sealed or self._was_counted(batch, token):
                break
        batch.size = size = batch.size + size
        if size >= self._full_at:
            self._seal(target.buffer, batch)
            self._hooks.on_full()
        delivery: Delivery[RecordMetadata] = Delivery()
        delivery._pending = batch
        delivery._token = token
        return delivery

    @lifecycle.call
    def _has_new_partitions(self, target: _SendTarget) -> bool:
        """Return whether a topic has new partitions, so that the record's partition must be chosen again."""
        self._refresh_topic(target)
        if not target.adopt_new_partitions():
            return False
        self._targets.clear()  # other handles of this topic share its open batches
        return True

    def _refresh_topic(self, target: _SendTarget) -> None:
        calls.within(Deadline(self._max_block), self._backend.topics.recent, target.buffer.topic)

    @lifecycle.call
    def _target(self, topic: object) -> _SendTarget:
        """Return the target for a topic handle or name, creating it on first use."""
        self._check_open()
        self._refuse_transactional()
        handle: Any = topic
        if isinstance(topic, str):
            handle = self._handles.get(topic) or self._handles.setdefault(
                topic, calls.within(Deadline(self._max_block), self._topics, topic)
            )
        encoder = encoder_of(handle, self._backend)
        with self._queue.lock:
            buffer = self._buffers.get(encoder.state) or self._buffers.add(encoder.state, _Buffer(encoder))
            if len(self._targets) >= MAX_TARGETS:  # the program may create a handle for each record
                self._targets.clear()
            if len(self._handles) > MAX_TARGETS:  # or a topic
                self._handles.clear()
            target = self._targets[topic] = _SendTarget(handle, buffer)
        return target

    @lifecycle.call
    def _refresh_target(self, topic: object) -> _SendTarget:
        """Look up a deleted topic again. Its name may now refer to a new topic, but its handle is no longer valid."""
        if not isinstance(topic, str):
            raise UnknownTopicError(
                f"topic {getattr(topic, 'name', topic)!r} was deleted: get it again with store.topic()"
            )
        with self._queue.lock:
            self._targets.pop(topic, None)
            self._handles.pop(topic, None)
        return self._target(topic)

    def _checked_size(self, target: _SendTarget, size: int, timestamp_ms: int, pairs: HeaderTuple | None) -> int:
        """Validate a record, and return what it adds to the size of its batch."""
        self._writer.validate((timestamp_ms,), (pairs or (),), False)
        target.encoder.check_size(size, self._max_block)
        target.max_bytes = target.buffer.topic.max_record_bytes
        return size + RECORD_OVERHEAD

    @lifecycle.call
    def _open(self, buffer: _Buffer, batches: dict[int, PendingBatch], partition: int) -> PendingBatch:
        """Open a new batch for a partition in `batches`, unless another thread has just done so."""
        self._hooks.wait_for_memory()
        with self._queue.lock:
            self._check_open()
            batch = batches.get(partition)
            if batch is None:
                self._hooks.on_open()  # do this first: an interrupt must not leave an open batch that nobody commits
                expires = clock.monotonic() + self._delivery_timeout
                batch = PendingBatch(self._queue, partial(self._deliver, buffer), buffer.topic, partition, expires)
                batch.is_done = not self._waits_for_acks
                batch.is_scheduled = batches is buffer.scheduled
                self._open_batches[batch] = buffer
                self._hold_back_groups(buffer, batch)
                batches[partition] = batch  # last: from now on, threads add records without the lock
        return batch

    def _hold_back_groups(self, buffer: _Buffer, batch: PendingBatch) -> None:
        """Keep the groups of this process from storing any later progress until a new batch is stored."""
        if self._waits_for_acks:
            sender = None if self._is_async else threading.get_ident()
            batch.send = BatchSend(batch, self._backend, partial(self._seal, buffer, batch), sender)
            unstored_sends.add(batch.send)

    @lifecycle.call
    def _was_counted(self, batch: PendingBatch, token: object) -> bool:
        """Whether the batch has a record that was added while it was being sealed."""
        with self._queue.lock:
            return batch.holds(token)

    @lifecycle.call
    def _seal(self, buffer: _Buffer, batch: PendingBatch) -> None:
        """Close a batch for new records, and queue it."""
        with self._queue.lock:
            self._seal_locked(buffer, batch)

    def _seal_locked(self, buffer: _Buffer, batch: PendingBatch) -> None:
        if batch.is_sealed:
            return
        try:
            self._move_to_queue(buffer, batch)
        except BaseException:  # Ctrl-C: finish this, since only this call knows the batch by now
            if batch.queued_size == NOT_QUEUED:
                self._move_to_queue(buffer, batch)
            raise

    def _move_to_queue(self, buffer: _Buffer, batch: PendingBatch) -> None:
        batches = buffer.scheduled if batch.is_scheduled else buffer.open
        if batches.get(batch.partition) is batch:
            del batches[batch.partition]
        self._open_batches.pop(batch, None)
        batch.seal()
        if buffer.sticky == batch.partition:
            buffer.sticky = buffer.encoder.next_keyless_partition()
        if batch.count:
            self._queue.add([batch])
        else:
            batch.set_outcome()

    def _seal_all(self) -> None:
        with self._queue.lock:
            for batch, buffer in list(self._open_batches.items()):
                self._seal_locked(buffer, batch)

    @overload
    def send_many(
        self,
        topic: Topic[K, V],
        values: Iterable[V],
        *,
        keys: Iterable[K | None] | None = None,
        **options: Unpack[SendManyOptions],
    ) -> Delivery[OffsetRanges]: ...
    @overload
    def send_many(
        self,
        topic: str,
        values: Iterable[Raw],
        *,
        keys: Iterable[bytes | None] | None = None,
        **options: Unpack[SendManyOptions],
    ) -> Delivery[OffsetRanges]: ...
    def send_many(
        self,
        topic: Any,
        values: Iterable[Any],
        *,
        keys: Iterable[Any] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
        delay: float | timedelta | None = None,
        deliver_at: datetime | None = None,
    ) -> Delivery[OffsetRanges]:
        """Send many records efficiently. They are committed batch by batch, not atomically.

        If this raises, records from earlier in the iterable may still be committed.

        Args:
            topic: A topic handle, or the name of an existing topic. With a name, keys and values are `bytes`.
            values: The records' values.
            keys: One key per value.
            partition: The partition for all records. By default, each record's key determines it.
            timestamps_ms: One timestamp per value, in milliseconds since the Unix epoch. Defaults to now.
            headers: One set of headers per value.
            delay: Seconds until the records are appended to the topic. Until then, they are stored in the schedule. The
                timestamp defaults to the due time.
            deliver_at: The due time, as an aware `datetime`, instead of `delay`.

        Returns:
            A future for the offsets from the first record to the last, by partition. A range may include records from
            other producers. The future also reports commit errors. Scheduled records have no offsets yet.

        Raises:
            SerializationError: A key or value does not match the topic's type.
            TopicSettingsError: The topic has another `key_format` or `value_format` than the handle writes.
            RecordTooLargeError: A record exceeds `max_message_bytes`.
            InvalidRecordError: A record for a compacted topic has no key.
            InvalidTimestampError: A timestamp is too far in the future (`message_timestamp_after_max_ms`).
            UnknownPartitionError: The partition does not exist.
            UnknownTopicError: The topic does not exist.
            TransactionStateError: The producer has an open transaction or a `transactional_id`.
            KafkaTimeoutError: `buffer_memory` stayed full for `max_block_ms`.
            ConfigError: `keys`, `timestamps_ms` or `headers` differs in length from `values`.
            UnsupportedError: A delay was passed for Apache Kafka.
        """
        target = self._recent_target(topic)
        if partition is not None:
            target.encoder.check_partition(partition := plain(partition), self._max_block)
        due_ms = due_time(delay, deliver_at, self._writer)
        streams = [
            None if column is None else iter(checked_column(column))
            for column in (values, keys, headers, timestamps_ms)
        ]
        chunks = []
        for first in range(0, sys.maxsize, STREAM_RECORDS):
            taken = [None if stream is None else list(islice(stream, STREAM_RECORDS)) for stream in streams]
            if not taken[0]:
                break
            chunks.append(self._send_columns(target, taken, partition, due_ms, first))
            self._hooks.on_full()
        if any(taken):
            raise ConfigError(
                "keys=, headers= or timestamps_ms= has more entries than there are values: pass one per value"
            )
        return delivery_of(PendingGroup(chunks))

    @lifecycle.call
    def _recent_target(self, topic: object) -> _SendTarget:
        target = self._targets.get(topic) or self._target(topic)
        try:
            self._refresh_topic(target)
        except UnknownTopicError:
            if isinstance(topic, str):  # the name may now belong to another topic
                target = self._refresh_target(topic)
        return target

    @lifecycle.call
    def _send_columns(
        self, target: _SendTarget, taken: Sequence[Any], partition: int | None, due_ms: int | None, first: int
    ) -> list[PendingBatch]:
        encoder, buffer = target.encoder, target.buffer
        values, keys, headers, stamps = taken
        columns = encoder.columns(values, keys, headers, stamps, due_ms, first=first, max_block=self._max_block)
        self._writer.validate(columns.stamps or (), columns.headers or (), False)
        expires = clock.monotonic() + self._delivery_timeout
        batches: list[PendingBatch] = []
        with self._queue.lock:
            self._check_open()
            for number, part in encoder.by_partition(columns, partition):
                earlier = (buffer.scheduled if due_ms else buffer.open).get(number)
                if earlier is not None:
                    self._seal_locked(buffer, earlier)
                for run in part.split(self._full_at):
                    batch = PendingBatch(self._queue, partial(self._deliver, buffer), buffer.topic, number, expires)
                    batch.seal(run)
                    batch.is_scheduled = bool(due_ms)
                    batch.size = run.size
                    batch.is_done = not self._waits_for_acks
                    batches.append(batch)
            try:
                for batch in batches:
                    self._hold_back_groups(buffer, batch)
                self._queue.add(batches)
            except BaseException:  # Ctrl-C: a batch that was not queued would never have an outcome
                unstored_sends.remove(
                    [batch.send for batch in batches if batch.send and batch.queued_size == NOT_QUEUED]
                )
                raise
        return batches

    # Transactions

    def transaction(self, group: "ConsumerGroup[Any, Any] | None" = None) -> "Transaction":
        """Create a transaction, whose records are committed atomically (KIP-98).

        Entering it first commits the records that this producer has already sent. A producer has at most one open
        transaction; while it is open, `Producer.send` raises `TransactionStateError`.

        Args:
            group: A consumer group member with `enable_auto_commit=False`. The transaction also commits the offsets of
                the records that it has delivered (KIP-447). If the transaction aborts, they are delivered again.

        Returns:
            A transaction for one `with` block, which commits when the block exits. See `Transaction` for its errors.

        Raises:
            ConfigError: `group` is not a consumer group.
        """
        from kafkalite.api.transaction import Transaction  # noqa: PLC0415  (imported when the first one is made)

        self._check_open()
        return Transaction(
            self._handle, self._writer, self._topics, self.settings, group,
            on_begin=self._begin_transaction, on_end=self._end_transaction,
        )  # fmt: skip

    def _begin_transaction(self, transaction: "Transaction") -> None:
        with self._queue.lock:
            self._check_open()
            if self._transaction is not None:
                raise TransactionStateError("this producer already has an open transaction: it can have one at a time")
            self._transaction = transaction
            self._targets = {}  # so that `send` must look up its target, and notices the transaction
        try:
            self._flush(Deadline(self._max_block))
        except BaseException:
            self._end_transaction()
            raise

    def _end_transaction(self) -> None:
        self._transaction = None

    def _refuse_transactional(self) -> None:
        if self._transaction is not None:
            raise TransactionStateError("a transaction of this producer is open: send through it, or end it first")
        if (name := self.settings["transactional_id"]) is not None:
            raise TransactionStateError(
                f"a producer with transactional_id={name!r} sends in transactions only: "
                "with producer.transaction() as tx: tx.send(…)"
            )

    # Committing

    def _commit(self, deadline: Deadline) -> KafkaliteError | None:
        """Commit the sealed batches. The background thread retries those that a retriable failure keeps back."""
        error = self._queue.commit_all(deadline)
        if error is not None:
            self._linger_from_now(RETRY_SECONDS)
        return error

    @lifecycle.call
    def _commit_sealed(self) -> None:
        """Commit the sealed batches; wait while `buffer_memory` is full."""
        with suppress(InterruptedCallError):  # a finalizer is sending: the interrupted commit takes this batch too
            if not self._queue.start():
                self._commit(Deadline(None))
        self._wait_for_memory()

    def _has_memory(self) -> bool:
        """Whether at most `buffer_memory` is uncommitted."""
        left: int = self.settings["buffer_memory"] - self._queue.bytes
        return left >= len(self._open_batches) * self._full_at or left >= self._open_bytes()

    def _wait_for_memory(self) -> None:
        """Wait until less than `buffer_memory` is uncommitted; raises `KafkaTimeoutError` after `max_block_ms`."""
        if self._has_memory():
            return
        limit: int = self.settings["buffer_memory"]
        deadline = Deadline(self._max_block)
        self._seal_all()
        error = self._queue.commit_until(lambda: self._queue.bytes <= limit, deadline)
        if self._queue.bytes > limit:
            raise KafkaTimeoutError(
                f"{self._queue.bytes} bytes, more than buffer_memory={limit}, still wait to be committed after "
                f"max_block_ms={self.settings['max_block_ms']}: {error}"
            ) from error

    def _open_bytes(self) -> int:
        with self._queue.lock:
            return sum(batch.size for batch in self._open_batches)

    def _deliver(self, buffer: _Buffer, batch: PendingBatch, deadline: Deadline) -> None:
        """Commit a batch now, because a caller is waiting for it. Returns when it is done or the deadline passes."""
        if batch.queue is not self._queue:
            raise ForkedError("this delivery belongs to the parent process, which commits it: send again in the child")
        self._seal(buffer, batch)
        self._queue.commit_until(lambda: batch.is_done, deadline)

    # Lingering

    def _linger_from_now(self, seconds: float | None = None) -> None:
        """Schedule a background commit for when the linger time expires, unless one is already scheduled."""
        if not self._is_commit_scheduled:
            self._is_commit_scheduled = True
            try:
                background.after(self._linger if seconds is None else seconds, self._on_linger_expired)
            except BaseException:  # Ctrl-C: perhaps there is no task
                self._is_commit_scheduled = False
                raise

    def _on_linger_expired(self) -> None:
        """The background thread's task. It keeps the producer alive while there are batches to commit."""
        self._is_commit_scheduled = False
        if not self._backend.is_open:
            return
        try:
            self._seal_all()
            if not self._queue.start():
                self._commit(Deadline(None))
        except Exception:
            self._linger_from_now(UNEXPECTED_RETRY_SECONDS)
            raise

    # Ending

    def flush(self, timeout: float | None = None) -> None:
        """Commit all records sent so far, and wait for their outcome.

        This also waits for their callbacks. Failed records are reported by their deliveries or by `close`, not here.

        Args:
            timeout: Seconds to wait. `None` waits forever.

        Raises:
            KafkaTimeoutError: Records are still pending after `timeout`. They may be committed later.
        """
        self._check_open()
        check_timeout(timeout)
        self._flush(Deadline(timeout))

    def _flush(self, deadline: Deadline) -> None:
        self._seal_all()
        self._queue.flush(deadline)

    def __del__(self) -> None:
        if not getattr(self, "_closed", True) and self._backend.is_open:
            lifecycle.leaked(self, None)  # it has no pending batches, or the background thread would refer to it

    def _mark_closed(self) -> None:
        """Mark the producer as closed, even if batches are pending."""
        with self._queue.lock:
            self._closed = True
            self._targets = {}

    def close(self) -> None:
        """Abort any open transaction, commit pending records and close the producer. Calling it again does nothing.

        Raises:
            DeliveryError: Records failed, and no delivery has reported the failure.
            KafkaTimeoutError: Records are still pending after `delivery_timeout_ms`. They may be committed later.
        """
        self._close(self._delivery_timeout)

    def _close(self, timeout: float) -> None:
        if self._closed:
            return
        if not self._backend.is_open:
            self._closed = True
            return
        if self._transaction is not None:
            self._transaction.close()
        deadline = Deadline(timeout)
        try:
            self._flush(deadline)
        finally:
            self._mark_closed()
        self._flush(deadline)  # what callbacks and other threads sent meanwhile; from now on `send` raises
        self._writer.close()
        failures = tuple(failure for batch in self._queue.failed for failure in batch.failures())
        if failures:
            for batch in self._queue.failed:
                if batch.send is not None:
                    batch.send.mark_raised_by_close()

            shown = "; ".join(dict.fromkeys(str(error) for _, error in failures[:SHOWN_FAILURES]))
            # After a failed flush, the records are in the journal, and a later flush publishes them.
            unknown = sum(isinstance(error, OutcomeUnknownError | StoreFailedError) for _, error in failures)
            counts = {"were not committed": len(failures) - unknown, "may or may not be committed": unknown}
            summary = ", and ".join(f"{count} records {outcome}" for outcome, count in counts.items() if count)
            raise DeliveryError(f"{summary}: {shown}", failures)
