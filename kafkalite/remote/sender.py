"""Sender: one client that produces, and the outcomes of its records.

Each record is a `PendingBatch` of its own, since records that are sent together need not be neighbours in a cluster's
partition. While records are on their way, a thread has the client run the functions that settle them. Users' callbacks
have another thread, as in a store.
"""

import threading
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException

from kafkalite.api.callbacks import Callbacks
from kafkalite.api.delivery import NO_OFFSET, PendingBatch, tokens
from kafkalite.api.topic import Topic
from kafkalite.errors import ConfigError, KafkaliteError, KafkaTimeoutError, SequenceError, TransactionStateError
from kafkalite.formats.records.native import HeaderTuple
from kafkalite.log import Guard
from kafkalite.model import Headers, RecordMetadata
from kafkalite.remote.cluster import Cluster, Producer
from kafkalite.remote.failure import failure
from kafkalite.storage.catalogue import TopicState
from kafkalite.storage.encoder import RawColumns, TopicEncoder
from kafkalite.system import clock, disk
from kafkalite.system.background import BackgroundThread
from kafkalite.system.clock import Deadline

SERVE_SECONDS: Final = 0.1
PATIENCE: Final = 0.02
"""How long a caller that asks for an outcome lets the record linger, before it has everything sent at once."""
MOST_MESSAGE: Final = 1_000_000_000
"""The client's own limit, at its most: the topic's `max_message_bytes` decides."""
MOST_LINGER: Final = 900_000.0
TRANSACTION_MS: Final = 60_000
"""When the cluster aborts a transaction that was left open: Kafka's `transaction.timeout.ms`."""
BATCH_OVERHEAD: Final = 61
RECORD_OVERHEAD: Final = 32
HEADER_OVERHEAD: Final = 10
"""The most bytes that Kafka's format adds to a record batch, to a record, and to a header."""


class Sender:
    """A client that produces. Threads may share it."""

    def __init__(self, cluster: Cluster, settings: Mapping[str, Any], transactional_id: str | None = None) -> None:
        acks = str(settings["acks"])
        timeout_ms = min(settings["delivery_timeout_ms"], 2**31 - 1, TRANSACTION_MS if transactional_id else 2**31 - 1)
        given = {
            "linger_ms": min(settings["linger_ms"], timeout_ms - 1, MOST_LINGER),
            "batch_size": max(1, settings["batch_size"]),
            "queue_buffering_max_kbytes": max(1, settings["buffer_memory"] // 1024),
            "queue_buffering_max_messages": 0,
            "message_timeout_ms": timeout_ms,
            "compression_type": settings["compression_type"],
            "enable_idempotence": settings["enable_idempotence"] and acks in ("all", "-1"),
            "acks": acks,
            "message_max_bytes": MOST_MESSAGE,
            "allow_auto_create_topics": False,
        }
        if transactional_id is not None:
            given["transactional_id"] = transactional_id
        self.client = cluster.client(Producer, **given)
        self.is_broken = False
        """Whether the client sends nothing any more: the cluster has lost records of it, for instance."""
        self.failed: list[PendingBatch] = []
        self._cluster = cluster
        self._batch_size: int = settings["batch_size"]
        self._open_batches: dict[tuple[str, int], tuple[int, PendingBatch]] = {}
        """For partitions with a small `max_message_bytes`: the bytes that may share a record batch, and their last
        record.
        """
        self._limiting = threading.RLock()
        self._max_block = settings["max_block_ms"] / 1000
        self._serving = BackgroundThread("kafkalite-deliveries")
        self._guard = Guard("receiving delivery reports")
        self._is_serving = False
        self._callbacks = Callbacks()
        self._in_flight: set[PendingBatch] = set()
        """Records whose delivery report has not been handled completely."""
        self.lock = threading.RLock()  # of a producer that is being closed
        self._holds = transactional_id is not None
        self._held: list[tuple[PendingBatch, int, BaseException | None]] = []
        """Outcomes of records in a transaction: they count when it is committed."""
        self.missing: KafkaliteError | None = None
        """Why a record did not get into the open transaction, which must not be committed without it."""

    def send(self, encoder: TopicEncoder[Any, Any], columns: RawColumns, partition: int | None) -> list[PendingBatch]:
        """Send records, each to its partition; raises `KafkaTimeoutError` while the client's memory is full."""
        self._cluster.refresh(encoder.state)
        if partition is not None:
            encoder.check_partition(partition)
        if columns.stamps and 0 in columns.stamps:
            raise ConfigError(
                "timestamp_ms=0 cannot be sent to a cluster, whose client reads it as now: give 1 or more"
            )
        sent = []
        limit = encoder.state.settings["max_message_bytes"]
        produce = partial(self._produce_within, limit) if limit < self._batch_size + BATCH_OVERHEAD else self._produce
        if columns.values:
            for number, part in encoder.by_partition(columns, partition):
                for stamp, key, value, headers in part.rows():
                    batch = PendingBatch(self, self._deliver, encoder.state, number, number, 0.0)
                    batch.rows += (value, key, stamp or clock.now_ms(), headers, next(tokens))
                    batch.has_headers = bool(headers)
                    batch.seal()
                    self._in_flight.add(batch)
                    try:
                        produce(batch, key, value, headers)
                    except KafkaliteError as error:
                        self._in_flight.discard(batch)
                        self.missing = error
                        raise
                    sent.append(batch)
        return sent

    def _produce_within(
        self, limit: int, batch: PendingBatch, key: bytes | None, value: bytes | None, headers: HeaderTuple
    ) -> None:
        """Send a record, but not in a record batch of more than `limit` bytes.

        A broker applies `max.message.bytes` to the batch, and the client has one `batch.size` for all topics. So a
        record that might not fit waits until the earlier ones of its partition are delivered.
        """
        size = RECORD_OVERHEAD + len(key or b"") + len(value or b"")
        size += sum(HEADER_OVERHEAD + len(name.encode()) + len(data or b"") for name, data in headers)
        place, deadline = (batch.topic.name, batch.partition), Deadline(self._max_block)
        with self._limiting:
            queued, last = self._open_batches.get(place, (0, None))
            while last in self._in_flight and BATCH_OVERHEAD + queued + size > limit:
                if deadline.passed():
                    raise KafkaTimeoutError(
                        f"{self._cluster.name} did not take records for max_block_ms: allow more, or check why the "
                        "cluster is slow"
                    )
                self._work(self.client.flush, PATIENCE)
            queued = queued if last in self._in_flight else 0
            self._produce(batch, key, value, headers)
            self._open_batches[place] = queued + size, batch

    def _produce(self, batch: PendingBatch, key: bytes | None, value: bytes | None, headers: HeaderTuple) -> None:
        deadline = Deadline(self._max_block)
        settle = partial(self._settle, batch)
        while True:
            try:
                self.client.produce(
                    batch.topic.name, value, key, batch.partition,
                    on_delivery=settle, timestamp=batch.rows[2], headers=list(headers),
                )  # fmt: skip
                break
            except BufferError as error:
                if deadline.passed():
                    raise KafkaTimeoutError(
                        f"{self._cluster.name} did not take records for max_block_ms, and buffer_memory is full: allow "
                        "more, or check why the cluster is slow"
                    ) from error
                self._work(self.client.poll, PATIENCE)
            except KafkaException as error:
                raise failure(error, f"{self._cluster.name}: sending to topic {batch.topic.name!r}") from error
        if not self._is_serving:
            self._is_serving = True
            self._serving.after(0, self._serve)

    def _work(self, call: Callable[[float], int], seconds: float) -> int:
        """Let the client work for some time; return how many records are on their way.

        It raises a fatal error in any call, and once. The records have their own outcomes all the same.
        """
        try:
            return call(seconds)
        except KafkaException:
            self.is_broken = True
            return len(self.client)

    def _serve(self) -> None:
        """Settle what is done; again as long as records are on their way."""
        with self._guard:
            self._work(self.client.poll, SERVE_SECONDS)
        if not len(self.client):
            self._is_serving = False
            if not len(self.client):
                return
            self._is_serving = True
        self._serving.after(0, self._serve)

    def _settle(self, batch: PendingBatch, error: KafkaError | None, message: Any) -> None:
        """Note a record's outcome. The library calls this, and would lose an exception."""
        batch.rows[2] = message.timestamp()[1]  # the cluster's, for LogAppendTime
        known = message.offset()  # None if it failed, negative with acks=0
        offset = NO_OFFSET if known is None or known < 0 else known
        what = f"{self._cluster.name}: a record for topic {batch.topic.name!r}, partition {batch.partition}"
        found = None if error is None else failure(error, what)
        if isinstance(found, SequenceError):  # now: the caller may send again before `_work` has the fatal error
            self.is_broken = True
        if self._holds:
            self._held.append((batch, offset, found))
        else:
            if found is not None:
                self.failed.append(batch)
            batch.settle(offset, found)
        self._in_flight.discard(batch)

    def is_interrupted(self) -> bool:
        """Whether a signal handler that calls this must not wait: never, as the client's locks are its own."""
        return False

    def last_offsets(self) -> dict[TopicState, dict[int, int]]:
        """The last offset that the open transaction has in each partition."""
        found: dict[TopicState, dict[int, int]] = {}
        for batch, offset, error in self._held:
            if error is None:
                found.setdefault(batch.topic, {})[batch.partition] = offset
        return found

    def await_registration(self, seconds: float) -> None:
        """Before an abort: wait until the client knows that the cluster has opened its transaction.

        If librdkafka aborts while it is adding its first partition, the cluster can be left with an open transaction.
        That would hide all later records of its partitions until it times out.
        """
        deadline = Deadline(seconds)
        while self._in_flight and not self._held and not self.is_broken and not deadline.passed():
            if not self._work(self.client.flush, min(SERVE_SECONDS, deadline.left())):
                return

    def end_transaction(self, error: BaseException | None) -> None:
        """Give the records of a transaction their outcomes: their own, or its error."""
        held, self._held, self.missing = self._held, [], None
        for batch, offset, own in held:
            batch.settle(offset, error or own)

    def call_back(self, call: Any) -> None:
        """Run a user's callback soon, in the thread for callbacks."""
        self._callbacks.submit(call)

    def append(self, encoder: TopicEncoder[Any, Any], columns: RawColumns, partition: int | None) -> RecordMetadata:
        """Send one record, and return its place or raise its error."""
        (batch,) = self.send(encoder, columns, partition)
        self._deliver(batch, Deadline(None))
        if batch.error is not None:
            self.failed.remove(batch)
            raise batch.error
        return batch.outcome_of(batch.rows[-1])

    def _deliver(self, batch: PendingBatch, deadline: Deadline) -> None:
        """Return when a record's outcome is known, or the deadline passes."""
        if self._holds:
            raise TransactionStateError("the transaction is open: ask for outcomes after its block has ended")
        done = threading.Event()
        batch.when_done(done.set)
        done.wait(min(PATIENCE, deadline.left()))
        while not batch.is_done and not deadline.passed():
            self._work(self.client.flush, min(PATIENCE, deadline.left()))

    def flush(self, deadline: Deadline) -> None:
        """Return when all records have their outcomes, and callbacks have run; raises `KafkaTimeoutError`."""
        in_flight: list[PendingBatch] = []
        while self._work(self.client.flush, min(SERVE_SECONDS, deadline.left())):
            if deadline.passed():  # the client also counts records whose delivery report is being handled
                in_flight = list(self._in_flight)
                break
        pending = sum(not batch.is_settled for batch in in_flight)
        if pending:
            raise KafkaTimeoutError(
                f"{pending} records were not committed by {self._cluster.name} in the time allowed, and may still be: "
                "allow more time, or check why the cluster is slow"
            )
        self._callbacks.wait(deadline, in_flight)


class SenderPool:
    """The clients for transactions of a producer, or of a store. One client has one transaction at a time.

    `name` is their transactional id. Without one each client makes up its own, and any number may be in use.
    """

    def __init__(self, cluster: Cluster, settings: Mapping[str, Any]) -> None:
        self._cluster = cluster
        self._settings = settings
        self.name: str | None = settings["transactional_id"]
        self._idle: list[Sender] = []
        self._process = cluster.incarnation

    def take(self) -> Sender:
        """A client that is ready for a transaction; raises `KafkaTimeoutError`, `StorePermissionError`."""
        self._cluster.use()
        if self._process != self._cluster.incarnation:  # a forked child makes its own
            self._process, self._idle = self._cluster.incarnation, []
        if self._idle:
            return self._idle.pop()
        sender = Sender(self._cluster, self._settings, self.name or f"kafkalite-{disk.random_bytes(16).hex()}")
        try:
            sender.client.init_transactions(self._settings["max_block_ms"] / 1000)
        except KafkaException as error:
            raise failure(error, f"{self._cluster.name}: preparing for transactions") from error
        return sender

    def put(self, sender: Sender) -> None:
        """Give a client back that has no transaction."""
        self._idle.append(sender)


def one_record(
    encoder: TopicEncoder[Any, Any], value: Any, key: Any, headers: Headers, timestamp_ms: int | None
) -> RawColumns:
    """A record as columns, checked."""
    return encoder.columns(
        [value],
        None if key is None else [key],
        [headers] if headers else None,
        None if timestamp_ms is None else [timestamp_ms],
    )


def encoder_of(handle: Any, cluster: Any) -> TopicEncoder[Any, Any]:
    """The encoder of a topic of this cluster; raises `ConfigError` for anything else."""
    if not isinstance(handle, Topic) or handle._engine is not cluster:
        raise ConfigError(f"topic={handle!r} is not valid: give a Topic of {cluster.name}, or the name of one")
    return handle._encoder
