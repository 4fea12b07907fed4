"""One execution of a persistent query: it writes the changes to the target topic exactly once.

Each chunk is one transaction, which commits the results, the dead letters, the late records, the changed state and the
offsets. A query that was killed therefore continues where it stopped. A chunk with many dead letters takes several
transactions.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from itertools import groupby
from typing import Any, Final, Literal, NoReturn, Self

import msgspec

from kafkalite import (
    GroupMetadata,
    GroupPartition,
    KafkaliteError,
    KafkaTimeoutError,
    OutcomeUnknownError,
    Store,
    TopicPartition,
    Transaction,
)
from kafkalite.errors import (
    GroupNotFoundError,
    OffsetOutOfRangeError,
    ProducerFencedError,
    QueryError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.formats.records.dead_letter import letter_headers
from kafkalite.formats.serde import recorded
from kafkalite.formats.tables.chunk import Chunk
from kafkalite.formats.tables.kinds import UNKNOWN
from kafkalite.sql import catalog
from kafkalite.sql.aggregation import NULL_TYPE
from kafkalite.sql.catalog import CHECKPOINT, Catalog, Definition, QueryCheckpoint, TargetVersion, claim_query
from kafkalite.sql.changes import refuse_table
from kafkalite.sql.columns import type_name
from kafkalite.sql.database import Interruptible, connect
from kafkalite.sql.event_time import IDLE
from kafkalite.sql.fillers import CHECK_SECONDS, FillerWatch, watch_tables
from kafkalite.sql.late import open_late_topic, send_late
from kafkalite.sql.output import NO_TIMESTAMP, RecordOutput
from kafkalite.sql.pipeline import Pipeline, PipelineStep, Types, log
from kafkalite.sql.plan import Plan
from kafkalite.sql.table import SKIP_HINT
from kafkalite.sql.topics import AnyTopic, RawTopic
from kafkalite.system import clock

COUNTS: Final = ("read", "written", "late", "failed", "invalid")
"""Records read, written, left out because they were late or failed, and read with nulls and an `_error`."""
PROGRESS_COLUMNS: Final = ("read", "written", "lag", "late", "failed", "invalid")
MAX_MESSAGE_CHARACTERS: Final = 1000
"""The limit of an error's text in a dead letter or a checkpoint."""
MAX_LETTER_BYTES: Final = 256 << 10
"""The limit for the dead letters of one transaction, unless there is only one.

It is a quarter of the lowest `max_commit_bytes`.
"""
LETTER_OVERHEAD: Final = 200
"""The bytes that a dead letter is assumed to need in a commit, besides its content."""
MAY_REPEAT: Final = "repartitioned: processed records may follow"
"""The metadata that a repartition in store format 1 gave to offsets that it could not translate exactly."""
STATE_SETTINGS: Final = {"partitions": 1, "cleanup_policy": "compact", "delete_retention_ms": 3_600_000}


def _no_identities() -> list[Any]:
    return []


def _missing_handle(definition: Definition, topic: str) -> UnsupportedError:
    what = "upcast" if topic in definition.upcast else "serdes"
    return UnsupportedError(
        f"the query {definition.name!r} was created with the {what} of {topic!r}, and cannot decode that topic "
        "otherwise: run it in Python, and pass the same handle in topics=, as in QueryRunner(store, topics=[…])"
    )


def _stopped(definition: Definition, cause: QueryError) -> QueryError:
    """Return the error of a query that stops at a record. It names only remedies that get past that record."""
    how = "run the changed INSERT" if definition.kind == "INSERT" else "use CREATE OR REPLACE"
    # An invalid record fails before any expression is evaluated, so no cast helps. Its error has its own remedy.
    correction = "Add that condition" if SKIP_HINT in str(cause) else "Correct the query, for example with TRY_CAST"
    return QueryError(
        f"the query {definition.name!r} has stopped at {cause}\n{correction}, or set WITH (on_error = 'skip') or WITH "
        f"(on_error = 'dead_letter'). To continue at that record, {how}"
    )


class Compiled:
    """A definition, bound to the columns of its topics."""

    def __init__(
        self,
        store: Store,
        definition: Definition,
        types: Types,
        handles: Sequence[AnyTopic],
        idle: timedelta = IDLE,
        **settings: Any,
    ) -> None:
        """`settings` are those of a missing target. Raises `QueryError`, `UnsupportedError` or `UnknownTopicError`."""
        if missing := set(definition.typed) - {topic.name for topic in handles}:
            raise _missing_handle(definition, min(missing))

        database = connect()
        self.plan = plan = Interruptible(database)(
            lambda: Plan(database, store, definition.select, definition.parameters, definition.now, handles)
        )
        for topic in plan.topics.values():
            if topic.name in definition.upcast and not topic.has_upcast:
                raise _missing_handle(definition, topic.name)
        self._store_catalog = Catalog(store)

        settings = {**plan.source.raw.settings, "cleanup_policy": "delete", **settings}
        settings |= {"key_format": recorded.RAW, "value_format": recorded.RAW}
        partitions = plan.source.raw.partition_count
        with suppress(UnknownTopicError):
            target = store.topic(definition.target, create=False)
            target_settings = dict(target.settings)
            partitions = target.partition_count  # raises if the target was deleted meanwhile
            settings = target_settings
        self.output = RecordOutput(plan, definition.target, settings, partitions)

        declared = {topic.name for topic in plan.topics.values() if self._store_catalog.is_declared(topic.raw)}
        known = {name: columns for name, columns in types.items() if name not in declared}
        self.pipeline = Pipeline(database, plan, self.output, known, idle)

    def target_columns(self) -> dict[str, str]:
        """Return the types with which the target's records are to be read, where JSON alone does not tell them."""
        if self.plan.is_copy:
            source_columns = self._store_catalog.columns(self.plan.source.raw)
            if source_columns is None:
                return {}
            return dict(source_columns["types"])

        columns = {}
        for name, sql_type in self.output.members.items():
            kind = UNKNOWN.name if sql_type == NULL_TYPE else type_name(sql_type)
            if kind is not None:
                columns[name] = kind
        return columns


def committed_offsets(store: Store, definition: Definition) -> list[GroupPartition]:
    """Return the partitions of the source for which the query's group has an offset."""
    try:
        (group,) = store.admin.groups(definition.group_id)
    except GroupNotFoundError:
        return []
    return [
        progress
        for progress in group.partitions
        if progress.topic == definition.sources[0] and progress.committed is not None
    ]


class QueryExecution:
    """Takes a query over from any earlier run, and continues it. A failure is recorded for SHOW QUERIES.

    Attributes:
        counts: The `COUNTS` of this run.
        tables: Whether the queries that fill the joined tables have caught up. Until then, no record is read.
    """

    def __init__(
        self,
        store: Store,
        definition: Definition,
        handles: Sequence[AnyTopic],
        *,
        idle: timedelta = IDLE,
        is_finite: bool = False,
        waits_for_tables: bool = True,
    ) -> None:
        """If the run `is_finite`, partitions are idle at once. Without `waits_for_tables`, their fillers have run.

        Raises `ProducerFencedError` if the definition is no longer current.
        """
        self._idle = idle
        self._is_finite = is_finite
        self._waits_for_tables = waits_for_tables
        self._store = store
        self._definition = definition
        self._handles = handles
        self.counts: Counter[str] = Counter()
        self._claim = claim_query(store, definition.name)
        """Makes this run's transactions. It fences earlier runs, and a later claim fences it."""
        self._checkpoint: QueryCheckpoint | None = None
        """The checkpoint that was last loaded or committed."""
        self._state: RawTopic | None = None
        self.tables = FillerWatch(store, (), definition.name)

    def __enter__(self) -> Self:
        try:
            self._start()
        except BaseException as error:
            self.__exit__(type(error), error, None)
            raise
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with self._claim, suppress(KafkaliteError):
            # After an unknown outcome, this run's checkpoint may be outdated, and must not be written again.
            is_ours = not isinstance(error, ProducerFencedError | OutcomeUnknownError)
            if isinstance(error, KafkaliteError) and is_ours:
                self._record_failure(str(error)[:MAX_MESSAGE_CHARACTERS])

    def _record_failure(self, message: str) -> None:
        """Add an error to the last checkpoint, unless it has that error or the store has another checkpoint."""
        if self._state is None or self._checkpoint is None or self._checkpoint.error == message:
            return
        if catalog.last_checkpoint(self._store, self._definition) not in (None, self._checkpoint):
            return

        failed = msgspec.structs.replace(self._checkpoint, error=message)
        with self._claim.transaction() as transaction:
            transaction.send(self._state, msgspec.json.encode(failed), key=CHECKPOINT)

    @property
    def lag(self) -> int:
        """The number of offsets that are left to read."""
        return self._pipeline.lag

    def _start(self) -> None:
        """Restore the query from its state topic and its group's offsets, and commit what is due before reading."""
        store = self._store
        definition = self._definition
        current = Catalog(store)
        if current.queries.get(definition.name.lower()) != definition:
            raise ProducerFencedError(f"the query {definition.name!r} was replaced or dropped")
        if self._waits_for_tables:
            self.tables = watch_tables(store, definition, current.queries.values())

        saved = catalog.read_latest(store, definition.state_topic)
        committed = committed_offsets(store, definition)
        if CHECKPOINT in saved:
            checkpoint = catalog.verified_checkpoint(definition, saved)
        elif committed:
            raise QueryError(
                f"the state of the query {definition.name!r}, in the topic {definition.state_topic!r}, was deleted: "
                "DROP the query, and create it again"
            )
        else:
            checkpoint = QueryCheckpoint("", definition.revision, definition.types, dict(definition.start_offsets))
        self._checkpoint = checkpoint

        self._state = catalog.open_or_create(store, definition.state_topic, **STATE_SETTINGS)
        self._target = store.topic(definition.target, create=False)
        self._dead_letters = None
        if definition.dead_letter:
            self._dead_letters = store.topic(definition.dead_letter, create=False)
        self._compiled = Compiled(store, definition, definition.types | checkpoint.types, self._handles, self._idle)
        self._pipeline = pipeline = self._compiled.pipeline

        # The query keeps the column types of its own target up to date, unless a user has declared them.
        entry = current.columns(self._target)
        owns_columns = definition.kind != "INSERT"
        self._columns: dict[str, str] | None = None
        if owns_columns and entry and not entry["fixed"]:
            self._columns = entry["types"]

        positions = self._positions(checkpoint, committed)
        pipeline.start(positions, saved, has_results=bool(checkpoint.counts.get("read")))
        pipeline.stream.may_have_missed_tombstone = checkpoint.may_have_missed_tombstone
        if pipeline.event_time is not None:
            pipeline.event_time.watermark_ms = checkpoint.watermark_ms
            if positions == checkpoint.positions:  # Otherwise a user has moved the group.
                pipeline.event_time.stream_times_ms = dict(checkpoint.stream_times_ms)
                pipeline.event_time.idle = set(checkpoint.idle)

        # The target may still have the rows of an earlier query. Delete them on the first run.
        if definition.clears_target and not checkpoint.positions:
            keys = list(catalog.read_latest(store, definition.target))
            self._process([PipelineStep(self._compiled.output.retractions(keys, _no_identities))])
        if checkpoint.revision != definition.revision:
            self._process(pipeline.refresh(), is_atomic=True)
        self._process(pipeline.steps(waits=False, is_finite=self._is_finite))

    def _positions(self, checkpoint: QueryCheckpoint, committed: Sequence[GroupPartition]) -> dict[int, int]:
        """Return where to continue. The group's offsets count, because a user can move them."""
        plan = self._compiled.plan
        name = self._definition.name
        if any(progress.metadata == MAY_REPEAT for progress in committed):
            raise OffsetOutOfRangeError(
                f"topic {plan.source.name!r} was repartitioned while the query {name!r} was lagging, so it would "
                "process some records twice. To start over, DROP the query. To accept the duplicates, commit the "
                f"offsets of the group {self._definition.group_id!r} again with store.admin.alter_offsets()"
            )
        if plan.source.is_compacted != self._definition.reads_table:
            raise QueryError(
                f"the cleanup policy of {plan.source.name!r} has changed, and with it the meaning of the query "
                f"{name!r}: change it back, or DROP the query"
            )
        is_same_topic = checkpoint.source_id in ("", plan.source.raw.topic_id)
        if not is_same_topic and (plan.uses_offsets or (not committed and plan.source.is_compacted)):
            raise QueryError(f"the topic {plan.source.name!r} was deleted and created again: DROP the query {name!r}")

        before = checkpoint.positions if is_same_topic else {}
        positions = before | {progress.partition: progress.committed or 0 for progress in committed}
        if not positions and not plan.source.is_compacted:
            # If records that arrived after the query's creation were removed, return offsets for which `seek` raises.
            starts = plan.source.raw.beginning_offsets()
            ends = self._definition.end_offsets
            if any(start > ends.get(partition, start) for partition, start in starts.items()):
                return {partition: min(start, ends.get(partition, start)) for partition, start in starts.items()}

        is_rewound = any(positions[partition] < offset for partition, offset in before.items())
        if is_rewound and plan.is_aggregated and not plan.source.is_compacted:
            raise OffsetOutOfRangeError(
                f"the group {self._definition.group_id!r} was moved back, so the query {name!r} would count records "
                f"twice: move it to the offsets {before} again, or DROP the query to start over"
            )
        return positions

    def _target_version(self) -> TargetVersion:
        """Describe the target. Raise if it is a table in which new rows would no longer replace the old ones."""
        assert self._checkpoint is not None
        target = self._target
        before = self._checkpoint.target
        now = TargetVersion(target.topic_id, target.partition_count)
        if before in (None, now) or not self._compiled.plan.is_updating or not self._checkpoint.counts.get("written"):
            return now

        if before is not None and now.topic_id != before.topic_id:
            raise QueryError(
                f"the table {target.name!r} was deleted with its rows: DROP the query, and create it again"
            )
        raise QueryError(
            f"partitions were added to the table {target.name!r}, so new rows would not replace the old ones: DROP "
            "the query, run `kafkalite topic repartition` on the table, and create the query again"
        )

    def step(self) -> bool:
        """Process and commit the next chunk, if one arrives soon. Return whether there was anything to commit.

        Raises:
            QueryError: A record fails, and `on_error` is `raise`. The records before it are committed.
            ProducerFencedError: Another run has taken over, or the query was replaced or dropped.
            OffsetOutOfRangeError: Records were removed unread.
            UnknownTopicError: A topic was deleted.
        """
        if not self.tables():
            clock.sleep(CHECK_SECONDS)
            return self._process(self._pipeline.steps(waits=False, is_finite=self._is_finite))  # This updates the lag.
        return self._process(self._pipeline.steps(is_finite=self._is_finite))

    def _process(self, steps: Iterable[PipelineStep], *, is_atomic: bool = False) -> bool:
        """Commit the steps. Unless `is_atomic`, those before a failing record are committed too."""
        definition = self._definition
        counts: Counter[str] = Counter()
        records: list[Any] = []
        letters: list[Any] = []
        late: list[Chunk] = []
        letter_bytes = 0
        for step in steps:
            if step.error is not None and definition.on_error == "raise":
                if step.records is not None and counts["read"] and not is_atomic:
                    self._commit(records, letters, late, counts)
                raise _stopped(definition, step.error)

            if step.error is not None:
                if not self.counts["failed"] and not counts["failed"]:
                    message = "the query %r left out %s (SHOW QUERIES counts further ones as 'failed')"
                    log.warning(message, definition.name, str(step.error))
                new_letters = self._letters(step.records, step.error)
                size = sum(LETTER_OVERHEAD + len(msgspec.msgpack.encode(letter)) for letter in new_letters)
                if new_letters and letters and letter_bytes + size > MAX_LETTER_BYTES and not is_atomic:
                    # The failing record has changed no state or position yet.
                    self._commit(records, letters, late, counts)
                    records = []
                    letters = []
                    late = []
                    counts = Counter()
                    letter_bytes = 0
                letters += new_letters
                letter_bytes += size

            records += step.changes
            if step.late is not None:
                late.append(step.late)
            counts.update(
                read=0 if step.records is None else len(step.records.partitions),
                written=len(step.changes),
                late=0 if step.late is None else len(step.late.partitions),
                failed=0 if step.error is None else 1,
                invalid=step.invalid,
            )
        return self._commit(records, letters, late, counts)

    def _letters(self, chunk: Chunk | None, error: QueryError) -> list[Any]:
        """Return the dead letter for a record, if the query has a topic for them."""
        if chunk is None or not self._dead_letters:
            return []
        (offset,), _, (key,), (value,), (headers,) = chunk.columns
        source = (self._definition.sources[0], chunk.partitions[0])
        message = str(error)[:MAX_MESSAGE_CHARACTERS]
        added = letter_headers(source, offset, self._definition.group_id, 1, message)
        return [(value, key, [*headers, *added], chunk.partitions[0])]

    def _commit(
        self, records: Sequence[Any], letters: Sequence[Any], late: Sequence[Chunk], counts: Counter[str]
    ) -> bool:
        """Atomically commit records with the state and the positions, unless nothing has changed."""
        assert self._checkpoint is not None
        assert self._state is not None
        definition = self._definition
        pipeline = self._pipeline
        source = self._compiled.plan.source.raw
        stream = pipeline.stream
        event_time = pipeline.event_time

        # An earlier error remains visible until the query has read a record, or has none left to read.
        checkpoint = QueryCheckpoint(
            source.topic_id,
            definition.revision,
            pipeline.types,
            dict(stream.positions),
            target=self._target_version(),
            may_have_missed_tombstone=stream.may_have_missed_tombstone,
            counts=dict(Counter(self._checkpoint.counts) + counts),
            error=None if counts["read"] or not pipeline.lag else self._checkpoint.error,
        )
        if event_time is not None:
            checkpoint.stream_times_ms = dict(event_time.stream_times_ms)
            checkpoint.watermark_ms = event_time.watermark_ms
            checkpoint.idle = sorted(event_time.idle)
        if checkpoint == self._checkpoint and not records:
            return False

        changes = pipeline.state.take_changes() | {CHECKPOINT: msgspec.json.encode(checkpoint)}
        columns = None if self._columns is None else self._compiled.target_columns()
        late_topic = open_late_topic(self._store, definition.late_name, [source]) if late else None
        with self._claim.transaction() as transaction:
            _send(transaction, self._target, records)
            if late_topic is not None:
                for chunk in late:
                    send_late(transaction, late_topic, source.name, definition.group_id, chunk)
            if self._dead_letters:
                _send_letters(transaction, self._dead_letters, letters)
            if columns is not None and columns != self._columns:
                ((key, value),) = catalog.columns_record(self._target, columns, is_fixed=False).items()
                transaction.send(catalog.catalog_topic(self._store), value, key=key)
            transaction.send_many(self._state, list(changes.values()), keys=list(changes))
            offsets = {TopicPartition(source.name, number): offset for number, offset in stream.positions.items()}
            transaction.send_offsets(offsets, GroupMetadata(definition.group_id))
            _ = source.partition_count  # raises if the name in the offsets now belongs to another topic

        if late_topic is not None and not self.counts["late"]:
            message = "the query %r has copied late records to topic %r (SHOW QUERIES counts them as 'late')"
            log.warning(message, definition.name, late_topic.name)
        self._checkpoint = checkpoint
        self._columns = columns
        self.counts += counts
        return True


def _send(transaction: Transaction, topic: RawTopic, records: Sequence[Any]) -> None:
    """Send records in order. One without a timestamp gets the current time.

    A record without a key goes to the partition of its source record, so that event time stays in order there.
    """
    count = topic.partition_count if records else 0
    by_partition: dict[int | None, list[Any]] = {}
    for record in records:
        _, key, _, _, source_partition = record
        partition = source_partition % count if key is None else None
        by_partition.setdefault(partition, []).append(record)

    for partition, part in by_partition.items():
        for is_missing, run in groupby(part, lambda record: record[2] <= NO_TIMESTAMP):
            values, keys, timestamps_ms, headers, _ = zip(*run, strict=True)
            times = None if is_missing else timestamps_ms
            transaction.send_many(topic, values, keys=keys, partition=partition, timestamps_ms=times, headers=headers)


def _send_letters(transaction: Transaction, topic: RawTopic, letters: Sequence[Any]) -> None:
    """Send dead letters with the current time, and each in a batch of its own, so that no setting refuses them."""
    count = topic.partition_count if letters else 0
    for value, key, headers, source in letters:
        partition = source % count if key is None else None
        transaction.send_many(topic, [value], keys=[key], partition=partition, headers=[headers], validate=False)


class Insertion:
    """The result of INSERT INTO: iterating over it runs the query, and its rows are the progress.

    Attributes:
        purpose: The command line sets this if it stops iterating at a lag of 0: "once" if the run ends there, and
            "handover" if a runner continues it.
    """

    is_endless = True
    may_retract = False
    columns = PROGRESS_COLUMNS
    types = ()
    warnings = ()

    def __init__(self, store: Store, definition: Definition, handles: Sequence[AnyTopic]) -> None:
        self._store = store
        self._definition = definition
        self._handles = handles
        self.purpose: Literal["follow", "once", "handover"] = "follow"

    def rows(self) -> Iterator[tuple[int, ...]]:
        """Yield the progress of this run, at its start and after each commit."""
        is_finite = self.purpose == "once"
        with QueryExecution(self._store, self._definition, self._handles, is_finite=is_finite) as execution:
            while True:
                progress = execution.counts.copy()
                progress["lag"] = execution.lag
                yield tuple(progress[name] for name in PROGRESS_COLUMNS)
                while not execution.step():
                    if self.purpose == "handover" and not execution.tables():
                        return  # The runner starts the queries that this one waits for.
                    if is_finite and execution.tables.stall is not None:
                        raise KafkaTimeoutError(execution.tables.stall)

    def table(self, table_format: str) -> NoReturn:
        """Raise `UnsupportedError`, because the result is unbounded."""
        refuse_table(table_format)
