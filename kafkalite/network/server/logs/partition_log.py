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
from typing import Final, NamedTuple

from kafkalite.backend.operation import FIRST_RECEIPT_ID, Append, Operation
from kafkalite.backend.topic_state import TopicState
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
        if not isinstance(self.checked, tuple):
            return 0
        return max(0, stored_bytes(self.checked[0]) - len(self.batch))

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


def _decided_prefix(
    fetched: FetchedPartition, first_index: int, outcome_of: Callable[[envelope.Envelope], bool | None]
) -> FetchedPartition:
    """Return a fetch up to the first batch whose outcome is unknown, with the aborted transactions in that part.

    The batches before `first_index` need no outcome. `outcome_of` returns whether a batch was committed, or None if it
    is undecided. It raises `CorruptRecordError` if the batch's marker may be damaged.
    """
    aborted: list[AbortedRange] = []
    aborting: set[int] = set()  # the producers whose aborted transaction has not reached its marker yet

    for index, batch in enumerate(fetched.batches[first_index:], first_index):
        header = envelope.parse(batch)
        if header.is_control:
            aborting.discard(header.producer_id)
            continue
        if not header.is_transactional or header.producer_id in aborting:
            continue

        try:
            is_committed = outcome_of(header)
        except CorruptRecordError:
            if index == 0:
                raise
            # The client gets the earlier batches now, and the error from its next fetch, which begins here.
            return fetched._replace(batches=fetched.batches[:index], aborted=aborted)

        if is_committed is None:
            stable_batches = fetched.batches[:index]
            return fetched._replace(batches=stable_batches, last_stable_offset=header.base_offset, aborted=aborted)
        if not is_committed:
            aborting.add(header.producer_id)
            aborted.append(AbortedRange(header.producer_id, header.base_offset))
    return fetched._replace(aborted=aborted)


class _ReadAheads:
    """The markers that earlier fetches found beyond their last batch.

    Without them, each fetch within a long transaction would read to its end again. A fetch removes them while in use.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: list[tuple[int, Markers]] = []

    def take(self, log_id: int, offset: int) -> Markers | None:
        with self._lock:
            for index, (kept_log_id, markers) in enumerate(self._kept):
                if kept_log_id == log_id and markers.start <= offset < markers.end:
                    return self._kept.pop(index)[1]
        return None

    def keep(self, log_id: int, markers: Markers) -> None:
        with self._lock:
            self._kept.append((log_id, markers))
            count = sum(kept.count for _, kept in self._kept)
            while len(self._kept) > MAX_READ_AHEADS or count > MAX_KEPT_MARKERS:
                count -= self._kept.pop(0)[1].count


class PartitionLogs:
    """The partitions of a store. Thread-safe."""

    def __init__(self, engine: Engine, on_damage: Callable[[], object] | None = None) -> None:
        self._engine = engine
        self._on_damage = on_damage
        """On a replicated store: called when a fetch finds a damaged batch."""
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
        sealed = [produced.attempt[0] if produced.attempt else _outcome(_seal, produced) for produced in batches]
        sequenced = [
            Sequenced.of(produced.topic.name, produced.partition, produced.batch, produced.principal)
            for produced in batches
        ]

        operations: dict[int, Operation] = {}
        added: dict[TransactionalProducer, list[TopicPartition]] = {}
        for index, (produced, batch, sequence) in enumerate(zip(batches, sealed, sequenced, strict=True)):
            is_next = sequence is None or self.order.receive(sequence)
            if not isinstance(batch, SealedBatch):
                continue
            operation = produced.attempt[1] if produced.attempt else self._operation(produced, batch, added)
            # With KIP-890 each transaction has a new epoch, whose sequence starts at 0.
            must_start_at_0 = produced.may_begin and batch.fields[1] & TRANSACTIONAL
            operation.may_start_sequence = is_next and not (must_start_at_0 and batch.base_sequence)
            operations[index] = operation

        failures: dict[int, KafkaliteError] = {}
        try:
            if operations:
                self._engine.commit_all(list(operations.values()), timeout)
        except KafkaliteError as error:
            if timeout == 0:
                raise WouldWaitError(_with_attempts(batches, sealed, operations)) from error
            # After these two errors, the operations that are already done keep their outcomes.
            is_refusal = isinstance(error, (NotLeaderError, NotEnoughReplicasError))
            failures = {
                index: error for index, operation in operations.items() if not (is_refusal and operation.is_done)
            }

        outcomes: list[Appended | KafkaliteError] = []
        for index, batch in enumerate(sealed):
            if isinstance(batch, KafkaliteError):
                outcomes.append(batch)
            elif index in failures:
                outcomes.append(failures[index])
            else:
                outcomes.append(_appended(operations[index], batch))
        return list(map(self._in_order, sequenced, outcomes, strict=False))

    def append_requests(self, requests: Sequence[Sequence[ProducedBatch]]) -> list[list[Appended | KafkaliteError]]:
        """Append the batches of several requests with a shared flush, and return the outcomes by request."""
        outcomes = iter(self.append([batch for request in requests for batch in request]))
        return [list(islice(outcomes, len(request))) for request in requests]

    def log_start_offsets(self, batches: Iterable[ProducedBatch]) -> list[int]:
        """Return the log start offset of each batch's partition, which must exist."""
        log_ids = [produced.topic.log_id(produced.partition) for produced in batches]
        return self._engine.read(lambda snapshot: [snapshot.log_start_offset(log_id) for log_id in log_ids])

    def _in_order(self, batch: Sequenced | None, outcome: Appended | KafkaliteError) -> Appended | KafkaliteError:
        """Record an idempotent batch's outcome in `order`, and return the outcome to respond with."""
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
            decide=lambda snapshot: self.transactions.batch(
                snapshot, producer, topic_partition, append, may_begin, others
            )
        )

    def fetch(
        self, ranges: Sequence[FetchRange], max_bytes: int, *, reads_committed: bool = False
    ) -> list[FetchedPartition | KafkaliteError]:
        """Fetch batches from partitions in turn, up to `max_bytes` in total, but at least one batch.

        With `reads_committed` a partition ends at its last stable offset, before the first transaction that is open.
        """
        outcomes: list[FetchedPartition | KafkaliteError] = []
        total_bytes = 0
        stored_batch_count = 0
        last_batch_bytes = 0
        try:
            at_end = self._engine.read(self._cached_ends, ranges)
        except KafkaliteError:  # each partition reports it
            at_end = [None] * len(ranges)

        for fetch_range, cached in zip(ranges, at_end, strict=True):
            if cached is not None and cached.high_watermark == fetch_range.offset:
                # The client is at the end of a partition that has not changed, so the earlier empty result still holds.
                outcomes.append(cached)
                continue

            free_bytes = min(fetch_range.max_bytes, max_bytes - total_bytes)
            if fetch_range.decompresses and free_bytes < last_batch_bytes:
                # Otherwise each further partition would decompress a batch, only to find that it does not fit.
                free_bytes = 0
            room = _FetchBudget(free_bytes, MAX_FETCHED_BATCHES - stored_batch_count, is_first=total_bytes == 0)
            outcome = _outcome(self._fetch, fetch_range, room, reads_committed)
            outcomes.append(outcome)
            if isinstance(outcome, FetchedPartition) and outcome.batches:
                last_batch_bytes = len(outcome.batches[-1])
                total_bytes += sum(map(len, outcome.batches))
                stored_batch_count += len(outcome.batches) + outcome.joined
        return outcomes

    def _cached_ends(self, snapshot: Snapshot, ranges: Sequence[FetchRange]) -> list[FetchedPartition | None]:
        """Return what an earlier fetch found at the end of each partition, or None if it may have changed since."""
        at_end = self._at_end
        changed_log_ids = self._changes.take(snapshot.positions, len(at_end))
        if changed_log_ids is None:
            at_end.clear()
        else:
            for log_id in changed_log_ids:
                at_end.pop(log_id, None)

        # This runs for every partition of every fetch, so it stays one expression.
        return [
            at_end.get(fetch_range.topic.log_ids[fetch_range.partition])
            if 0 <= fetch_range.partition < len(fetch_range.topic.log_ids)
            else None
            for fetch_range in ranges
        ]

    def _fetch(self, fetch_range: FetchRange, room: _FetchBudget, reads_committed: bool) -> FetchedPartition:
        """Fetch one partition. Raises `CorruptRecordError` if its first batch is damaged.

        The cleaner may move a batch during the read, so `retrying` gives up only if the same position fails twice.
        """
        log_id = fetch_range.topic.log_id(fetch_range.partition)
        try:
            fetched = retrying(self._read, fetch_range, log_id, room, reads_committed)
        except UnreadableBatchError as error:
            self._report_damage()
            if error.log_id != log_id:
                raise
            last = error.row.last_offset
            problem = f"the batch at offset {fetch_range.offset} is damaged"
            raise log_reader.damaged(
                fetch_range.topic, fetch_range.partition, fetch_range.offset, last, problem
            ) from None
        return self._committed(fetch_range, fetched) if reads_committed else fetched

    def _report_damage(self) -> None:
        if self._on_damage is not None:
            self._on_damage()

    def _read(
        self, fetch_range: FetchRange, log_id: int, room: _FetchBudget, reads_committed: bool
    ) -> FetchedPartition:
        """Read a partition's batches, and convert them to Kafka's format, while they fit into `room`."""
        bounds, rows = self._look_up(fetch_range, log_id, room, reads_committed)
        batches: list[bytes | memoryview] = []
        size = joined = 0
        while (index := len(batches) + joined) < len(rows):
            if (batches or not room.is_first) and is_budget_spent():
                break
            try:
                batch = batch_reads.read(self._engine.journal, log_id, rows[index])
            except UnreadableBatchError:
                if batches:
                    break  # the next fetch begins here
                raise

            converted, added = self._convert(fetch_range, batch, rows, index, room.max_bytes - size)
            if fetch_range.decompresses:
                converted = conversion.without_compression(converted)
            size += len(converted)  # more than it has in the journal if it was compressed there
            if size > room.max_bytes and (batches or not room.is_first):
                break
            batches.append(converted)
            joined += added

        visible_end = bounds.last_stable_offset if reads_committed else bounds.high_watermark
        if fetch_range.marks_end and batches and rows[len(batches) + joined - 1].last_offset + 1 == visible_end:
            batches[-1:] = conversion.with_end_marker(batches[-1], fetch_range.offset)
            if len(batches) > 1 and sum(map(len, batches)) > room.max_bytes:
                batches.pop()  # the next fetch gets the marker
        return bounds._replace(batches=batches, joined=joined)

    def _convert(
        self, fetch_range: FetchRange, batch: memoryview, rows: Sequence[BatchRow], index: int, max_bytes: int
    ) -> tuple[bytes | memoryview, int]:
        """Convert the batch of `rows[index]`. Return it, and the number of later batches that were added to it.

        Consecutive tiny batches, a run, are joined into one. A run lies within the requested offsets, so the runs of
        a share consumer's ranges never overlap.
        """
        may_join = conversion.is_tiny(batch) and envelope.parse(batch).base_offset >= fetch_range.offset
        later_rows = rows[index + 1 : index + runs.MAX_RECORDS] if may_join else ()
        while later_rows:
            end = min(fetch_range.end, rows[index].last_offset + runs.MAX_RECORDS)
            views = log_reader.read_run(self._engine, fetch_range.topic.log_id(fetch_range.partition), later_rows, end)
            run = conversion.run_to_v2(batch, views, max_bytes)
            if run is None:
                break
            run_batch, joined = run
            if len(run_batch) <= max_bytes:
                return run
            if is_budget_spent():
                break
            later_rows = later_rows[: joined // 2]
        return self._converted.get(rows[index].position, batch), 0

    def _committed(self, fetch_range: FetchRange, fetched: FetchedPartition) -> FetchedPartition:
        """Add the list of aborted transactions to a fetch.

        If a marker is not published yet, or compaction has just removed it, the fetch ends before that transaction's
        batches, even if the transaction's record says that it has ended.
        """
        for index, batch in enumerate(fetched.batches):
            header = envelope.parse(batch)
            if header.is_transactional and not header.is_control:
                return self._resolve_transactions(fetch_range, fetched, index, header.base_offset)
        return fetched._replace(aborted=[])

    def _resolve_transactions(
        self, fetch_range: FetchRange, fetched: FetchedPartition, first_index: int, first_offset: int
    ) -> FetchedPartition:
        """As `_committed`, from the first batch of a transaction on. A reader looks ahead in the log for markers."""
        reader = LogReader(self._engine, fetch_range.topic, fetch_range.partition, first_offset)
        reader.markers = self._read_aheads.take(reader.log_id, first_offset)
        try:
            decided = _decided_prefix(fetched, first_index, reader.is_committed)
        except CorruptRecordError:
            self._report_damage()
            raise

        is_complete = len(decided.batches) == len(fetched.batches)
        if is_complete and reader.markers is not None:
            next_fetch_offset = envelope.parse(fetched.batches[-1]).last_offset + 1
            if reader.markers.end > next_fetch_offset:
                self._read_aheads.keep(reader.log_id, reader.markers)
        return decided

    def _look_up(
        self, fetch_range: FetchRange, log_id: int, room: _FetchBudget, reads_committed: bool
    ) -> tuple[FetchedPartition, Sequence[BatchRow]]:
        """Return the partition's bounds, and the next batches that fit: at least one for the first partition."""

        def find(snapshot: Snapshot) -> tuple[FetchedPartition, list[BatchRow]]:
            rows: list[BatchRow] = []
            size = 0
            snapshot.refresh(fetch_range.topic)  # This raises if the topic was deleted.
            start = snapshot.log_start_offset(log_id)
            end = snapshot.high_watermark(log_id)
            if not start <= fetch_range.offset <= end:
                raise OffsetOutOfRangeError(
                    f"topic {fetch_range.topic.name!r}, partition {fetch_range.partition} has offsets {start} to "
                    f"{end}, not {fetch_range.offset}"
                )

            stable_end = self.transactions.stable_end(snapshot, fetch_range.topic, fetch_range.partition, end)
            visible_end = stable_end if reads_committed else end
            last_offset = min(fetch_range.end, visible_end) - 1
            max_batches = max(0, room.max_batches)
            found = snapshot.published_batches(log_id, fetch_range.offset, last_offset, max_batches, room.max_bytes)
            for row in map(BatchRow._make, found):
                size += row.length
                if row.last_offset >= visible_end or (size > room.max_bytes and (rows or not room.is_first)):
                    break
                rows.append(row)

            bounds = FetchedPartition((), start, end, stable_end)
            if fetch_range.offset == stable_end == end:
                self._at_end[log_id] = bounds
            return bounds, rows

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
        if found_ms is None or offset >= end:
            return ListedOffset(NO_OFFSET)
        return ListedOffset(offset, found_ms)


def _with_attempts(
    batches: Sequence[ProducedBatch], sealed: Sequence[SealedBatch | KafkaliteError], operations: dict[int, Operation]
) -> list[ProducedBatch]:
    """Return the batches with the operations that were begun for them, so that another `append` continues those."""
    attempts = {
        index: (batch, operations[index]) for index, batch in enumerate(sealed) if isinstance(batch, SealedBatch)
    }
    return [produced._replace(attempt=attempts.get(index)) for index, produced in enumerate(batches)]


def _outcome[T](call: Callable[..., T], *arguments: object) -> T | KafkaliteError:
    """Return a call's result, or its error."""
    try:
        return call(*arguments)
    except KafkaliteError as error:
        error.__context__ = error.__cause__ = None  # their frames may hold a decompressed batch
        return error.with_traceback(None)


def check_all(batches: Sequence[ProducedBatch]) -> list[ProducedBatch]:
    """Check the records of one request's batches. This is the costly part of an append, and any thread can do it."""
    budget = produce_budget(sum(len(produced.batch) for produced in batches))
    return [produced._replace(checked=_outcome(_check, produced, budget)) for produced in batches]


def check_quickly(batches: Sequence[ProducedBatch]) -> list[ProducedBatch] | None:
    """Like `check_all`, for the event loop. Return None if the batches are too large, or may be recompressed."""
    if any(produced.topic.settings["compression_type"] != "producer" for produced in batches):
        return None
    budget = Budget(QUICK_ENTRIES, QUICK_BYTES)
    checked_batches = [
        produced._replace(checked=_outcome(_check, produced, budget, QUICK_BYTES)) for produced in batches
    ]
    if any(isinstance(produced.checked, RecordTooLargeError) for produced in checked_batches):
        return None
    return checked_batches


def _check(produced: ProducedBatch, budget: Budget, max_bytes: int = MAX_DECOMPRESSED_BYTES) -> tuple[Append, Checked]:
    """Validate a client's batch, and apply the topic's settings to it. Raises the error to respond with."""
    topic, partition, batch, *_ = produced
    log_id = topic.log_id(partition)  # raises UnknownPartitionError
    entries_before = budget.entries
    produce_rules.check_size(topic, len(batch))
    produce_rules.check_framing(batch)

    sealed = envelope.from_client(batch)
    checked = kafka_v2.check(sealed, min(MAX_EXPANSION * topic.max_record_bytes, max_bytes), budget)
    check_entries(
        entries_before - budget.entries, topic.max_record_bytes, is_compressed=bool(envelope.codec_of(sealed))
    )
    if topic.is_compacted and not checked.have_keys:
        raise produce_rules.missing_keys(topic, sealed)

    append = Append(log_id, produce_rules.apply(topic, sealed, checked.max_timestamp), topic)
    if topic.has_fixed_key_partitions:
        produce_rules.check_key_partitions(topic, partition, sealed)
    if topic.settings["key_index"]:
        append = prepare(append)
    return append, checked


def _seal(produced: ProducedBatch) -> SealedBatch:
    """Return a batch as it is stored: with the timestamp and the attributes that the server derives."""
    topic = produced.topic
    checked = produced.checked
    if checked is None:
        checked = _check(produced, produce_budget(len(produced.batch)))
    if isinstance(checked, KafkaliteError):
        raise checked

    sealed = checked[0].batch._replace(min_timestamp=checked[1].min_timestamp)
    max_timestamp = checked[1].max_timestamp
    attributes, _, base_timestamp, *_ = envelope.FIELDS.unpack(sealed.fields)
    if attributes & TRANSACTIONAL and produced.transactional_id is None:
        raise RefusalError(
            AUTHORIZATION_ERRORS["TRANSACTIONAL_ID"], "a batch of a transaction needs its transactional id"
        )
    if attributes & TRANSACTIONAL and sealed.producer_id < 0:
        raise InvalidRecordError("a batch of a transaction needs a producer id")
    if sealed.producer_id >= FIRST_RECEIPT_ID and not attributes & TRANSACTIONAL:
        raise InvalidRecordError(f"the producer id {sealed.producer_id} is reserved: get one with InitProducerId")

    new_attributes = attributes
    if topic.settings["message_timestamp_type"] == "LogAppendTime":
        new_attributes |= LOG_APPEND_TIME
        max_timestamp = clock.now_ms()
    elif max_timestamp < 0:  # no record has a timestamp: as in Kafka, retention counts from the append
        new_attributes |= NO_TIMESTAMPS
        max_timestamp = clock.now_ms()
    if (new_attributes, max_timestamp) == (attributes, sealed.max_timestamp):
        return sealed
    return envelope.seal(
        sealed.payload,
        sealed.count,
        base_timestamp,
        max_timestamp,
        new_attributes,
        sealed.last_offset_delta,
        sealed.producer_id,
        sealed.producer_epoch,
        sealed.base_sequence,
        magic=sealed.magic,
        min_timestamp=sealed.min_timestamp,
    )


def _appended(operation: Operation, batch: SealedBatch) -> Appended | KafkaliteError:
    if isinstance(operation.error, KafkaliteError):
        return operation.error
    has_append_time = batch.fields[1] & LOG_APPEND_TIME
    return Appended(operation.offsets[0], batch.max_timestamp if has_append_time else NO_TIMESTAMP)
