"""Partitions as Kafka's clients see them: batches are appended and fetched as bytes, and searched by time.

A request names many partitions, and each has its own outcome: a value, or a kafkalite error, whose `code` goes into the
response. All batches of a request are appended in one transaction and flushed together. Only published records are
returned, so a power failure cannot undo what a client has read.

The records of a batch in Kafka's format are stored unchanged, once it is certain that embedded readers can decode them
(`formats.records.kafka_v2.check`). Header fields that the store relies on are derived, not trusted. A batch is copied
once when it is fetched, from the journal's map. Embedded processes append to the same partitions, and their batches are
converted for clients (`formats.records.conversion`), a run of tiny ones into one. A batch is recompressed only if the
topic's `compression_type` names another codec.

Batches of transactions are appended as they arrive, and a marker later decides their outcome. They are fetched as in
Kafka (KIP-98): a read_committed client gets the records before the last stable offset, and the response lists the
aborted transactions, which the client skips.
"""

import threading
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple, TypeVar

from kafkalite.common.operation import FIRST_RECEIPT_ID, Append, Operation
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import (
    CorruptRecordError,
    InvalidRecordError,
    KafkaliteError,
    NotEnoughReplicasError,
    NotLeaderError,
    OffsetOutOfRangeError,
    RecordTooLargeError,
)
from kafkalite.formats.records import conversion, envelope, kafka_v2, runs
from kafkalite.formats.records.budget import Budget, is_budget_spent
from kafkalite.formats.records.conversion import ConvertedBatches
from kafkalite.formats.records.envelope import LOG_APPEND_TIME, NO_TIMESTAMPS, TRANSACTIONAL, SealedBatch
from kafkalite.formats.records.kafka_v2 import Checked
from kafkalite.formats.records.limits import MAX_EXPANSION, check_entries
from kafkalite.formats.records.markers import Markers
from kafkalite.local.read import log_reader
from kafkalite.local.read.log_reader import LogReader
from kafkalite.model import TopicPartition
from kafkalite.network.server.error_code import RefusalError
from kafkalite.network.server.limits import MAX_DECOMPRESSED_BYTES, QUICK_BYTES, QUICK_ENTRIES, produce_budget
from kafkalite.network.server.logs import produce_rules
from kafkalite.network.server.logs.producer_order import ProducerOrder, Sequenced
from kafkalite.network.server.logs.transactions import TransactionalProducer, Transactions
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.storage import batch_reads
from kafkalite.storage.batch_reads import UnreadableBatchError, retrying
from kafkalite.storage.changes import Changes
from kafkalite.storage.cleaner import timestamps
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.prepared import prepare, stored_bytes
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock

LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3
"""Kafka's special timestamps: the end, the start, and the record with the greatest timestamp."""
NO_TIMESTAMP: Final = -1
NO_OFFSET: Final = -1
MAX_FETCHED_BATCHES: Final = 10_000
"""Batches of one fetch. Tiny ones cost far more than their bytes."""
MAX_READ_AHEADS: Final = 1000
MAX_KEPT_MARKERS: Final = 200_000
"""Limits on the transaction markers that are cached between fetches."""

MAX_OFFSET: Final = 2**63 - 1

T = TypeVar("T")


class ProducedBatch(NamedTuple):
    """A client's batch for a partition. Its bytes must not change until it is appended.

    A batch of a transaction needs the producer's `transactional_id`. With `may_begin` the partition is added to the
    transaction.
    """

    topic: TopicState
    partition: int
    batch: bytes | memoryview
    transactional_id: str | None = None
    may_begin: bool = False
    principal: str = ""
    checked: "tuple[Append, Checked] | KafkaliteError | None" = None
    """Set by `check_all`."""
    attempt: tuple[SealedBatch, Operation] | None = None
    """What an append without waiting has begun. The operation may or may not be done."""

    @property
    def added_bytes(self) -> int:
        """How much more the store writes for a checked batch than the client has sent."""
        return max(0, stored_bytes(self.checked[0]) - len(self.batch)) if isinstance(self.checked, tuple) else 0

    @property
    def is_transactional(self) -> bool:
        """Whether the batch, which may be invalid, claims to be part of a transaction."""
        return len(self.batch) >= envelope.HEADER_SIZE and bool(self.batch[envelope.PREFIX_SIZE + 1] & TRANSACTIONAL)


class WouldWaitError(Exception):
    """An append with a timeout of 0 has not finished. Appending `batches` continues it, and repeats no record."""

    def __init__(self, batches: Sequence[ProducedBatch]) -> None:
        self.batches = batches


class Appended(NamedTuple):
    """Where a batch was appended, and its time if the topic's `message_timestamp_type` is LogAppendTime."""

    base_offset: int
    log_append_time_ms: int = NO_TIMESTAMP


class FetchRange(NamedTuple):
    """A partition to fetch, with its first offset and byte limit. Batches that start at or after `end` are omitted."""

    topic: TopicState
    partition: int
    offset: int
    max_bytes: int
    end: int = MAX_OFFSET
    marks_end: bool = False
    """Whether a marker stands in for the partition's last record if that was removed (`conversion.with_end_marker`)."""
    decompresses: bool = False
    """Whether to send no compressed batch, so that `max_bytes` limits the client's memory too."""


class AbortedRange(NamedTuple):
    """Batches of this producer are aborted, from an offset up to its next control batch."""

    producer_id: int
    first_offset: int


class FetchedPartition(NamedTuple):
    """The fetched batches, and the bounds of the partition. The first batch may begin before the requested offset.

    `aborted` is only set by a fetch of committed records.
    """

    batches: Sequence[bytes | memoryview]
    log_start_offset: int
    high_watermark: int
    last_stable_offset: int
    aborted: Sequence[AbortedRange] = ()
    joined: int = 0
    """The number of stored batches that were added to the batch before them."""


class ListedOffset(NamedTuple):
    """A record's offset and timestamp, both -1 if there is none. A start and an end have no timestamp."""

    offset: int
    timestamp_ms: int = NO_TIMESTAMP


class _FetchBudget(NamedTuple):
    """The remaining budget of a fetch. The first batch of a response may exceed `max_bytes`."""

    max_bytes: int
    max_batches: int
    is_first: bool


class _ReadAheads:
    """The markers that earlier fetches found beyond their last batch.

    Without them, each fetch within a long transaction would read to its end again. A fetch removes them while in use.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: list[tuple[int, Markers]] = []

    def take(self, log_id: int, offset: int) -> Markers | None:
        with self._lock:
            for at, (kept_log_id, markers) in enumerate(self._kept):
                if kept_log_id == log_id and markers.start <= offset < markers.end:
                    return self._kept.pop(at)[1]
        return None

    def keep(self, log_id: int, markers: Markers) -> None:
        with self._lock:
            self._kept.append((log_id, markers))
            count = sum(one.count for _, one in self._kept)
            while len(self._kept) > MAX_READ_AHEADS or count > MAX_KEPT_MARKERS:
                count -= self._kept.pop(0)[1].count


class PartitionLogs:
    """The partitions of a store. Thread-safe."""

    def __init__(self, engine: Engine, on_damage: Callable[[], object] | None = None) -> None:
        self._engine = engine
        self._on_damage = on_damage
        self._converted = ConvertedBatches()
        self._read_aheads = _ReadAheads()
        self._changes = Changes(engine)
        self._at_end: dict[int, FetchedPartition] = {}
        """By log id: the result of a fetch at the high watermark, until the log changes. Written during snapshots."""
        self.order = ProducerOrder()
        self.transactions = Transactions(engine)

    def append(
        self, batches: Sequence[ProducedBatch], timeout: float | None = DEFAULT_TIMEOUT
    ) -> list[Appended | KafkaliteError]:
        """Append batches; return when they are as durable as the store promises, and visible.

        If an idempotent producer sends a batch again, it is appended once, and keeps its first offset. With a
        timeout of 0, this raises `WouldWaitError` if the commit does not succeed at once.
        """
        sealed = [one.attempt[0] if one.attempt else _outcome(_seal, one) for one in batches]
        sequenced = [Sequenced.of(one.topic.name, one.partition, one.batch, one.principal) for one in batches]
        operations: dict[int, Operation] = {}
        added: dict[TransactionalProducer, list[TopicPartition]] = {}
        for number, (one, batch, sequence) in enumerate(zip(batches, sealed, sequenced, strict=True)):
            is_next = sequence is None or self.order.receive(sequence)
            if isinstance(batch, SealedBatch):
                operations[number] = one.attempt[1] if one.attempt else self._operation(one, batch, added)
                must_start_at_0 = one.may_begin and batch.fields[1] & TRANSACTIONAL  # its epoch is new (KIP-890)
                operations[number].may_start_sequence = is_next and not (must_start_at_0 and batch.base_sequence)
        failures: dict[int, KafkaliteError] = {}
        try:
            if operations:
                self._engine.commit_all(list(operations.values()), timeout)
        except KafkaliteError as error:
            if timeout == 0:
                attempts = {
                    at: (batch, operations[at]) for at, batch in enumerate(sealed) if isinstance(batch, SealedBatch)
                }
                raise WouldWaitError(
                    [one._replace(attempt=attempts.get(at)) for at, one in enumerate(batches)]
                ) from error
            is_refusal = isinstance(error, (NotLeaderError, NotEnoughReplicasError))  # earlier outcomes stand
            failures = {number: error for number, one in operations.items() if not (is_refusal and one.is_done)}
        outcomes = [
            batch if isinstance(batch, KafkaliteError) else failures.get(number) or _appended(operations[number], batch)
            for number, batch in enumerate(sealed)
        ]
        return list(map(self._in_order, sequenced, outcomes))

    def append_requests(self, requests: Sequence[Sequence[ProducedBatch]]) -> list[list[Appended | KafkaliteError]]:
        """Append the batches of several requests with a shared flush, and return the outcomes by request."""
        outcomes = iter(self.append([batch for request in requests for batch in request]))
        return [list(islice(outcomes, len(request))) for request in requests]

    def log_start_offsets(self, batches: Iterable[ProducedBatch]) -> list[int]:
        """Return the log start offset of each batch's partition, which must exist."""
        log_ids = [one.topic.log_id(one.partition) for one in batches]
        return self._engine.read(lambda snapshot: [snapshot.log_start_offset(log_id) for log_id in log_ids])

    def _in_order(self, batch: Sequenced | None, outcome: Appended | KafkaliteError) -> Appended | KafkaliteError:
        if batch is None:
            return outcome
        if isinstance(outcome, KafkaliteError):
            return self.order.refused(batch, outcome)
        self.order.appended(batch)
        return outcome

    def _operation(
        self, produced: ProducedBatch, batch: SealedBatch, added: dict[TransactionalProducer, list[TopicPartition]]
    ) -> Operation:
        """Build a batch's operation. `added` collects the partitions that one commit adds to each transaction."""
        topic, number, _, transactional_id, may_begin, *_ = produced
        prepared = produced.checked[0].prepared if isinstance(produced.checked, tuple) else None
        append = Append(topic.log_id(number), batch, topic, prepared=prepared)
        if transactional_id is None or not batch.fields[1] & TRANSACTIONAL:
            return Operation([append])
        producer = TransactionalProducer(transactional_id, batch.producer_id, batch.producer_epoch)
        topic_partition = TopicPartition(topic.name, number)
        others = added.setdefault(producer, [])
        others.append(topic_partition)
        return Operation(
            decide=lambda at: self.transactions.batch(at, producer, topic_partition, append, may_begin, others)
        )

    def fetch(
        self, wanted: Sequence[FetchRange], max_bytes: int, *, reads_committed: bool = False
    ) -> list[FetchedPartition | KafkaliteError]:
        """Fetch batches from partitions in turn, up to `max_bytes` in total, but at least one batch.

        With `reads_committed` a partition ends at its last stable offset, before the first transaction that is open.
        """
        outcomes: list[FetchedPartition | KafkaliteError] = []
        size = count = last_batch_bytes = 0
        try:
            at_end = self._engine.read(self._unchanged, wanted)
        except KafkaliteError:  # each partition reports it
            at_end = [None] * len(wanted)
        for one, known in zip(wanted, at_end, strict=True):
            if known is not None and known.high_watermark == one.offset:
                outcomes.append(known)
                continue
            free_bytes = min(one.max_bytes, max_bytes - size)
            if one.decompresses and free_bytes < last_batch_bytes:
                # Otherwise each further partition would decompress a batch, only to find that it does not fit.
                free_bytes = 0
            room = _FetchBudget(free_bytes, MAX_FETCHED_BATCHES - count, is_first=not size)
            outcomes.append(_outcome(self._fetch, one, room, reads_committed))
            if isinstance(outcomes[-1], FetchedPartition) and outcomes[-1].batches:
                last_batch_bytes = len(outcomes[-1].batches[-1])
                size += sum(map(len, outcomes[-1].batches))
                count += len(outcomes[-1].batches) + outcomes[-1].joined
        return outcomes

    def _unchanged(self, snapshot: Snapshot, wanted: Sequence[FetchRange]) -> list[FetchedPartition | None]:
        """Return what an earlier fetch found at the end of each partition, or None if it may have changed since."""
        at_end = self._at_end
        grown = self._changes.take(snapshot.positions, len(at_end))
        for log_id in list(at_end) if grown is None else grown:
            at_end.pop(log_id, None)
        return [
            at_end.get(one.topic.log_ids[one.partition]) if 0 <= one.partition < len(one.topic.log_ids) else None
            for one in wanted
        ]

    def _fetch(self, wanted: FetchRange, room: _FetchBudget, reads_committed: bool) -> FetchedPartition:
        log_id = wanted.topic.log_id(wanted.partition)
        try:
            fetched = retrying(self._read, wanted, log_id, room, reads_committed)
        except UnreadableBatchError as error:
            self._report_damage()
            if error.log_id != log_id:
                raise
            last, problem = error.row.last_offset, f"the batch at offset {wanted.offset} is damaged"
            raise log_reader.damaged(wanted.topic, wanted.partition, wanted.offset, last, problem) from None
        return self._committed(wanted, fetched) if reads_committed else fetched

    def _report_damage(self) -> None:
        if self._on_damage is not None:
            self._on_damage()

    def _read(self, wanted: FetchRange, log_id: int, room: _FetchBudget, reads_committed: bool) -> FetchedPartition:
        found, rows = self._look_up(wanted, log_id, room, reads_committed)
        batches: list[bytes | memoryview] = []
        size = joined = 0
        while (number := len(batches) + joined) < len(rows):
            if (batches or not room.is_first) and is_budget_spent():
                break
            try:
                batch = batch_reads.read(self._engine.journal, log_id, rows[number])
            except UnreadableBatchError:
                if batches:
                    break  # the next fetch begins here
                raise
            converted, added = self._convert(wanted, batch, rows, number, room.max_bytes - size)
            if wanted.decompresses:
                converted = conversion.without_compression(converted)
            size += len(converted)  # more than it has in the journal if it was compressed there
            if size > room.max_bytes and (batches or not room.is_first):
                break
            batches.append(converted)
            joined += added

        visible_end = found.last_stable_offset if reads_committed else found.high_watermark
        if wanted.marks_end and batches and rows[len(batches) + joined - 1].last_offset + 1 == visible_end:
            batches[-1:] = conversion.with_end_marker(batches[-1], wanted.offset)
            if len(batches) > 1 and sum(map(len, batches)) > room.max_bytes:
                batches.pop()  # the next fetch gets the marker
        return found._replace(batches=batches, joined=joined)

    def _convert(
        self, wanted: FetchRange, batch: memoryview, rows: Sequence[BatchRow], number: int, max_bytes: int
    ) -> tuple[bytes | memoryview, int]:
        """Convert the batch of `rows[number]`. Return it, and the number of later batches that were added to it.

        A run lies within the wanted offsets, so the runs of a share consumer's ranges never overlap.
        """
        may_join = conversion.is_tiny(batch) and envelope.parse(batch).base_offset >= wanted.offset
        later = rows[number + 1 : number + runs.MAX_RECORDS] if may_join else ()
        while later:
            end = min(wanted.end, rows[number].last_offset + runs.MAX_RECORDS)
            views = log_reader.read_run(self._engine, wanted.topic.log_id(wanted.partition), later, end)
            if (run := conversion.run_to_v2(batch, views, max_bytes)) is None:
                break
            if len(run[0]) <= max_bytes:
                return run
            later = () if is_budget_spent() else later[: run[1] // 2]
        return self._converted.get(rows[number].position, batch), 0

    def _committed(self, wanted: FetchRange, fetched: FetchedPartition) -> FetchedPartition:
        """Add the list of aborted transactions to a fetch.

        If a marker is not published yet, or compaction has just removed it, the fetch ends before that transaction's
        batches, even if the transaction's record says that it has ended.
        """
        reader: LogReader | None = None
        aborted: list[AbortedRange] = []
        aborting: set[int] = set()
        for number, batch in enumerate(fetched.batches):
            header = envelope.parse(batch)
            producer_id, offset = header.producer_id, header.base_offset
            if header.is_control:
                aborting.discard(producer_id)
            elif header.is_transactional and producer_id not in aborting:
                if reader is None:
                    reader = LogReader(self._engine, wanted.topic, wanted.partition, offset)
                    reader.markers = self._read_aheads.take(reader.log_id, offset)
                try:
                    is_committed = reader.is_committed(header)
                except CorruptRecordError:
                    if number:  # the next fetch begins here
                        return fetched._replace(batches=fetched.batches[:number], aborted=aborted)
                    self._report_damage()
                    raise
                if is_committed is None:
                    return fetched._replace(
                        batches=fetched.batches[:number], last_stable_offset=offset, aborted=aborted
                    )
                if not is_committed:
                    aborting.add(producer_id)
                    aborted.append(AbortedRange(producer_id, offset))
        if reader is not None and reader.markers is not None and reader.markers.end > header.last_offset + 1:
            self._read_aheads.keep(reader.log_id, reader.markers)
        return fetched._replace(aborted=aborted)

    def _look_up(
        self, wanted: FetchRange, log_id: int, room: _FetchBudget, reads_committed: bool
    ) -> tuple[FetchedPartition, Sequence[BatchRow]]:
        """Return the partition's bounds, and the next batches that fit: at least one for the first partition."""

        def find(snapshot: Snapshot) -> tuple[FetchedPartition, list[BatchRow]]:
            rows, size = list[BatchRow](), 0
            snapshot.refresh(wanted.topic)
            start = snapshot.log_start_offset(log_id)
            end = snapshot.high_watermark(log_id)
            if not start <= wanted.offset <= end:
                raise OffsetOutOfRangeError(
                    f"topic {wanted.topic.name!r}, partition {wanted.partition} has offsets {start} to {end}, not "
                    f"{wanted.offset}"
                )
            stable_end = self.transactions.stable_end(snapshot, wanted.topic, wanted.partition, end)
            visible_end = stable_end if reads_committed else end
            limits = min(wanted.end, visible_end) - 1, max(0, room.max_batches), room.max_bytes
            for row in snapshot.published_batches(log_id, wanted.offset, *limits):
                size += row.length
                if row.last_offset >= visible_end or (size > room.max_bytes and (rows or not room.is_first)):
                    break
                rows.append(row)
            found = FetchedPartition((), start, end, stable_end)
            if wanted.offset == stable_end == end:
                self._at_end[log_id] = found
            return found, rows

        return self._engine.read(find)

    def list_offset(
        self, topic: TopicState, partition: int, timestamp_ms: int, *, reads_committed: bool = False
    ) -> ListedOffset:
        """Find the first record at or after a timestamp, or at `EARLIEST`, `LATEST` or `MAX_TIMESTAMP`.

        With `reads_committed`, the partition ends at its last stable offset. Raises `UnknownTopicError` or
        `UnknownPartitionError`.
        """
        engine = self._engine
        start, end = log_reader.bounds(engine, topic, [partition])[partition]
        if timestamp_ms == EARLIEST:
            return ListedOffset(start)
        if reads_committed:
            end = retrying(engine.read, self.transactions.stable_end, topic, partition, end)
        if timestamp_ms == LATEST:
            return ListedOffset(end)
        if timestamp_ms == MAX_TIMESTAMP:
            timestamp_ms, _ = timestamps.max_timestamp(engine, topic.log_id(partition), end)
        offset, found_ms = log_reader.first_since(engine, topic, partition, timestamp_ms)
        return ListedOffset(NO_OFFSET) if found_ms is None or offset >= end else ListedOffset(offset, found_ms)


def _outcome(call: Callable[..., T], *arguments: object) -> T | KafkaliteError:
    """Return a call's result, or its error."""
    try:
        return call(*arguments)
    except KafkaliteError as error:
        error.__context__ = error.__cause__ = None  # their frames may hold a decompressed batch
        return error.with_traceback(None)


def check_all(batches: Sequence[ProducedBatch]) -> list[ProducedBatch]:
    """Check the records of one request's batches. This is the costly part of an append, and any thread can do it."""
    budget = produce_budget(sum(len(one.batch) for one in batches))
    return [one._replace(checked=_outcome(_check, one, budget)) for one in batches]


def check_quickly(batches: Sequence[ProducedBatch]) -> list[ProducedBatch] | None:
    """Like `check_all`, for the event loop. Return None if the batches are too large, or may be recompressed."""
    if any(one.topic.settings["compression_type"] != "producer" for one in batches):
        return None
    budget = Budget(QUICK_ENTRIES, QUICK_BYTES)
    found = [one._replace(checked=_outcome(_check, one, budget, QUICK_BYTES)) for one in batches]
    return None if any(isinstance(one.checked, RecordTooLargeError) for one in found) else found


def _check(produced: ProducedBatch, budget: Budget, max_bytes: int = MAX_DECOMPRESSED_BYTES) -> tuple[Append, Checked]:
    topic, partition, batch, *_ = produced
    log_id, entries = topic.log_id(partition), budget.entries  # raises UnknownPartitionError
    produce_rules.check_size(topic, len(batch))
    produce_rules.check_framing(batch)
    sealed = envelope.from_client(batch)
    checked = kafka_v2.check(sealed, min(MAX_EXPANSION * topic.max_record_bytes, max_bytes), budget)
    check_entries(entries - budget.entries, topic.max_record_bytes, is_compressed=bool(envelope.codec_of(sealed)))
    if topic.is_compacted and not checked.have_keys:
        raise produce_rules.missing_keys(topic, sealed)
    append = Append(log_id, produce_rules.apply(topic, sealed, checked.max_timestamp), topic)
    return prepare(append) if topic.settings["key_index"] else append, checked


def _seal(produced: ProducedBatch) -> SealedBatch:
    topic, checked = produced.topic, produced.checked or _check(produced, produce_budget(len(produced.batch)))
    if isinstance(checked, KafkaliteError):
        raise checked
    sealed, max_timestamp = checked[0].batch, checked[1].max_timestamp
    attributes, _, base_timestamp, *_ = envelope.FIELDS.unpack(sealed.fields)
    if attributes & TRANSACTIONAL and produced.transactional_id is None:
        raise RefusalError(
            AUTHORIZATION_ERRORS["TRANSACTIONAL_ID"], "a batch of a transaction needs its transactional id"
        )
    if attributes & TRANSACTIONAL and sealed.producer_id < 0:
        raise InvalidRecordError("a batch of a transaction needs a producer id")
    if sealed.producer_id >= FIRST_RECEIPT_ID and not attributes & TRANSACTIONAL:
        raise InvalidRecordError(f"the producer id {sealed.producer_id} is reserved: get one with InitProducerId")
    derived = attributes
    if topic.settings["message_timestamp_type"] == "LogAppendTime":
        derived, max_timestamp = derived | LOG_APPEND_TIME, clock.now_ms()
    elif max_timestamp < 0:  # no record has a timestamp: as in Kafka, retention counts from the append
        derived, max_timestamp = derived | NO_TIMESTAMPS, clock.now_ms()
    if (derived, max_timestamp) == (attributes, sealed.max_timestamp):
        return sealed
    return envelope.seal(
        sealed.payload, sealed.count, base_timestamp, max_timestamp, derived,
        sealed.last_offset_delta, sealed.producer_id, sealed.producer_epoch, sealed.base_sequence, magic=sealed.magic,
    )  # fmt: skip


def _appended(operation: Operation, batch: SealedBatch) -> Appended | KafkaliteError:
    if isinstance(operation.error, KafkaliteError):
        return operation.error
    has_our_time = batch.fields[1] & LOG_APPEND_TIME
    return Appended(operation.offsets[0], batch.max_timestamp if has_our_time else NO_TIMESTAMP)
