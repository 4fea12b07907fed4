"""One run of a processor. In each round, it reads, and then calls the handler for the periods that have closed.

All of those are committed before the next round reads. So a record's period has either been called, or can still take
the record.
"""

import inspect
from collections.abc import Callable, Mapping
from typing import Any, Final, Literal, NamedTuple, NoReturn

import pyarrow as pa

from kafkalite import GroupMetadata, Store, Topic, TopicPartition, Transaction
from kafkalite.errors import (
    ConfigError,
    OffsetConflictError,
    RecordTooLargeError,
    SerializationError,
    TransactionStateError,
)
from kafkalite.runtime.log import log, plural
from kafkalite.sql.claim import Claim
from kafkalite.sql.event_time import NO_TIME, latest_plausible_ms
from kafkalite.sql.late import open_late_topic, send_late
from kafkalite.streams.checkpoint import Checkpoint, SavedProgress
from kafkalite.streams.inputs import Inputs
from kafkalite.streams.period import ClosedRecords, Period, TopicColumns
from kafkalite.streams.schedule import MILLISECOND, Schedule, time_of
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

MAX_EMPTY_PERIODS: Final = 10_000
COMMIT_SECONDS: Final = 0.5
"""How long consecutive calls share a transaction."""
POLL_SECONDS: Final = 0.05
PROGRESS_SECONDS: Final = 10.0

_log: Final = log("kafkalite.streams")


class Job(NamedTuple):
    """What a `Processor` was created with."""

    store: Store
    name: str
    topics: Mapping[str, Topic[Any, Any]]
    handler: Callable[[Period], object]
    schedule: Schedule


class Counts(NamedTuple):
    """What one run has committed."""

    period_count: int = 0
    record_count: int = 0
    late_count: int = 0


class Run:
    """Continues from a checkpoint, under the processor's claim."""

    def __init__(
        self, job: Job, claim: Claim, saved: SavedProgress, checkpoint: Checkpoint, is_stopped: Callable[[], bool]
    ) -> None:
        self._job = job
        self._claim = claim
        self._saved = saved
        self._checkpoint = checkpoint
        """The last one that was committed, or the first one."""
        self._is_stopped = is_stopped
        self._columns = {name: TopicColumns(job.store, topic) for name, topic in job.topics.items()}
        raw_topics = {name: job.store.topic(name, create=False) for name in job.topics}
        self._inputs = Inputs(job.store, job.name, raw_topics, job.schedule, checkpoint)
        self._last_input_at = clock.monotonic()
        self._next_report = Deadline(PROGRESS_SECONDS)
        self._counts = Counts()

    def until(self, until: Literal["end", "final"] | None) -> Counts:
        """Process the input that exists now, or with None, until the processor is stopped."""
        inputs = self._inputs
        inputs.look_up_ends()
        while not self._is_stopped():
            read_count = inputs.read_round(self._open_ms(), is_finite=until is not None)
            is_caught_up = not inputs.unread()
            if read_count or not is_caught_up:
                self._last_input_at = clock.monotonic()

            end_ms = self._job.schedule.closed_until(self._event_time_ms(is_finite=until is not None))
            if until == "final" and is_caught_up and inputs.latest_ms() != NO_TIME:
                end_ms = max(end_ms, self._job.schedule.start_of(inputs.latest_ms()) + self._job.schedule.size_ms)
            self._process(end_ms)

            if until is None:
                if not read_count:
                    clock.sleep(POLL_SECONDS)
                inputs.look_up_ends()
            elif is_caught_up:
                break
        return self._counts

    def _open_ms(self) -> int:
        """Return the time from which records belong to open periods."""
        next_start_ms = self._checkpoint.next_start_ms
        return NO_TIME if next_start_ms is None else next_start_ms

    def _event_time_ms(self, *, is_finite: bool) -> int:
        """Return the watermark or, after `close_after` without input, the last record's time plus that silence."""
        event_time = self._inputs.event_time
        close_after = self._job.schedule.close_after
        silent_ms = int(1000 * (clock.monotonic() - self._last_input_at))
        last_ms = max(event_time.stream_times_ms.values(), default=NO_TIME)
        if is_finite or close_after is None or last_ms == NO_TIME or silent_ms < close_after // MILLISECOND:
            return event_time.watermark_ms
        return last_ms + silent_ms

    # Calling the handler

    def _process(self, end_ms: int) -> None:
        """Call the handler for all open periods before a time, and commit them and the late records."""
        while not self._is_stopped() and (stretch := self._next_stretch(end_ms)):
            self._process_stretch(*stretch)

        if self._inputs.late or self._has_moved():
            with self._claim.transaction() as transaction:
                checkpoint = self._send_progress(transaction, self._checkpoint.next_start_ms, self._saved.state)
            self._record_commit(checkpoint, self._saved.state, Counts())

    def _has_moved(self) -> bool:
        """Return whether a restart would read from other offsets, or find other partitions idle."""
        old_positions = self._checkpoint.positions
        positions = self._inputs.positions(self._open_ms())
        old, new = (
            [(position.first_held, position.is_idle) for position in part] for part in (old_positions, positions)
        )
        return old != new

    def _next_stretch(self, end_ms: int) -> tuple[int, int] | None:
        """Return the start and the end of the next periods before a time, up to a gap that is too long, if any."""
        schedule = self._job.schedule
        earliest = self._inputs.earliest()
        start_ms = self._checkpoint.next_start_ms
        if start_ms is None:
            start_ms = self._checkpoint.first_start_ms
        is_chosen_by_record = start_ms is None
        if start_ms is None:
            start_ms = end_ms if earliest is None else schedule.start_of(earliest[0])
        if start_ms >= end_ms:
            return None

        max_gap_ms = MAX_EMPTY_PERIODS * schedule.size_ms
        next_record_ms = end_ms if earliest is None else min(end_ms, schedule.start_of(earliest[0]))
        if next_record_ms - start_ms > max_gap_ms and schedule.start_ms is not None:
            start_ms = max(start_ms, min(schedule.start_ms, next_record_ms))  # This skips only empty periods.
        if start_ms >= end_ms:
            return None

        # Between two records of such a stretch, there cannot be too many empty periods.
        stretch_end_ms = start_ms + max_gap_ms + schedule.size_ms
        if end_ms <= stretch_end_ms:
            return start_ms, end_ms
        last_ms = self._inputs.latest_ms(stretch_end_ms)
        if last_ms == NO_TIME:
            if earliest is None:  # Only the clock has advanced.
                return start_ms, stretch_end_ms
            self._refuse_gap(start_ms, None)

        after_last_ms = schedule.start_of(last_ms) + schedule.size_ms
        following = self._inputs.earliest(after_last_ms)
        if is_chosen_by_record and following is not None and following[0] <= latest_plausible_ms():
            # The first record is the likely outlier, so it is not processed.
            is_gap_too_long = schedule.start_of(following[0]) - after_last_ms > max_gap_ms
            if is_gap_too_long:
                self._refuse_gap(after_last_ms, earliest)
        return start_ms, after_last_ms

    def _refuse_gap(self, from_ms: int, first: tuple[int, str] | None) -> NoReturn:
        following = self._inputs.earliest(from_ms)
        assert following is not None
        timestamp_ms, place = following
        if timestamp_ms > latest_plausible_ms():
            remedy = (
                "That is ahead of the clock, so start= would make current records late. All earlier periods are "
                "committed: run with until='end', which leaves that record open"
            )
        elif first is None:
            remedy = "Pass start= with that time to skip the empty periods, or choose a larger size"
        else:
            remedy = (
                f"Its first record, in {first[1]}, is from {time_of(first[0]).isoformat()}. Pass start= to skip all "
                "records before a time, or choose a larger size"
            )
        raise ConfigError(
            f"processor {self._job.name!r} would be called for more than {MAX_EMPTY_PERIODS:,} empty periods in a row, "
            f"from {time_of(from_ms).isoformat()} until the record in {place}, which is from "
            f"{time_of(timestamp_ms).isoformat()}. {remedy}"
        )

    def _process_stretch(self, start_ms: int, end_ms: int) -> None:
        """Call the handler from one time to another, in as few transactions as their duration and size allow."""
        records = {
            name: ClosedRecords(columns, self._inputs.before(name, end_ms)) for name, columns in self._columns.items()
        }
        size_ms = self._job.schedule.size_ms
        max_commit_ms = end_ms - start_ms
        while start_ms < end_ms and not self._is_stopped():
            called: list[Period] = []
            try:
                start_ms = self._commit_calls(start_ms, min(end_ms, start_ms + max_commit_ms), records, called)
            except OffsetConflictError:
                _log.debug("processor %r repeats a period, because what it has read has changed", self._job.name)
                max_commit_ms = size_ms
            except (RecordTooLargeError, TransactionStateError) as error:
                # Periods that share a transaction may fail where each by itself would not.
                period_count = (called[-1].end - called[0].start) // (size_ms * MILLISECOND) if called else 0
                if period_count <= 1:
                    error.add_note(_SMALLER if isinstance(error, RecordTooLargeError) else _INSIDE)
                    raise
                max_commit_ms = period_count // 2 * size_ms
        self._inputs.release(start_ms)

    def _commit_calls(
        self, start_ms: int, end_ms: int, records: Mapping[str, ClosedRecords], called: list[Period]
    ) -> int:
        """Call the handler in one transaction, and return how far that got. Each period is added to `called` first."""
        schedule = self._job.schedule
        deadline = Deadline(COMMIT_SECONDS)
        state = self._saved.state
        reached_ms = start_ms
        try:
            with self._claim.transaction() as transaction:
                vars(transaction).update(commit=_refuse_ending, abort=_refuse_ending)
                while reached_ms < end_ms and not (called and (deadline.passed() or self._is_stopped())):
                    call_end_ms = min(end_ms, reached_ms + schedule.max_periods * schedule.size_ms)
                    period = Period(reached_ms, call_end_ms, records, dict(state), transaction)
                    called.append(period)
                    _refuse_unfinished(self._job.handler(period))
                    state = _checked_state(period.state)
                    reached_ms = call_end_ms
                checkpoint = self._send_progress(transaction, reached_ms, state)
        except Exception as error:
            if called:
                error.add_note(
                    f"Processor {self._job.name!r} has stopped in the period from {called[-1].start.isoformat()} to "
                    f"{called[-1].end.isoformat()}. Its next run continues after the last commit."
                )
            raise

        record_count = sum(topic_records.count(start_ms, reached_ms) for topic_records in records.values())
        self._record_commit(checkpoint, state, Counts((reached_ms - start_ms) // schedule.size_ms, record_count))
        return reached_ms

    # Committing

    def _send_progress(
        self, transaction: Transaction, next_start_ms: int | None, state: Mapping[str, pa.Table]
    ) -> Checkpoint:
        """Add the late records, the state and the position to a transaction, and return its checkpoint."""
        store, name, topics, *_ = self._job
        if self._inputs.late:
            late_topic = open_late_topic(store, name, topics.values())
            for topic_name, chunk in self._inputs.late:
                send_late(transaction, late_topic, topic_name, name, chunk)

        old = self._checkpoint
        positions = self._inputs.positions(NO_TIME if next_start_ms is None else next_start_ms)
        checkpoint = Checkpoint(old.size_ms, old.topic_ids, next_start_ms, old.first_start_ms, positions)
        self._saved.send(transaction, checkpoint, state)

        offsets = {TopicPartition(position.topic, position.partition): position.first_held for position in positions}
        transaction.send_offsets(offsets, GroupMetadata(name))
        return checkpoint

    def _record_commit(self, checkpoint: Checkpoint, state: dict[str, pa.Table], added: Counts) -> None:
        name = self._job.name
        self._checkpoint = self._saved.checkpoint = checkpoint
        self._saved.state = state

        late_count = sum(len(chunk.partitions) for _, chunk in self._inputs.late)
        self._inputs.late.clear()
        if late_count and not self._counts.late_count:
            _log.warning("processor %r has copied %s to topic '%s.late'", name, plural(late_count, "late record"), name)

        old = self._counts
        self._counts = Counts(
            old.period_count + added.period_count, old.record_count + added.record_count, old.late_count + late_count
        )
        if added.period_count and self._next_report.passed():
            self._next_report = Deadline(PROGRESS_SECONDS)
            _log.info("processor %r has reached %s: %s", name, time_of(self._open_ms()).isoformat(), self._counts)


_SMALLER: Final = (
    "A period's output and state must fit in one commit: choose a smaller size, keep large state in a topic that you "
    "read with tx.get, or raise the limit."
)
_INSIDE: Final = "A processor's handler runs inside the transaction period.tx."


def _refuse_ending(*_: object, **__: object) -> NoReturn:
    raise TransactionStateError(
        "a handler cannot end period.tx, because it commits together with the processor's position: return to commit, "
        "or raise an exception to abort"
    )


def _refuse_unfinished(result: object) -> None:
    """Raise `ConfigError` if a handler has only returned its work, which the commit would skip for good."""
    if inspect.iscoroutine(result) or inspect.isgenerator(result):
        result.close()
    elif not inspect.isawaitable(result) and not inspect.isasyncgen(result):
        return
    raise ConfigError(
        f"the handler has returned {result!r}, which nothing runs: do the work without `async` and `yield`"
    )


def _checked_state(state: object) -> dict[str, pa.Table]:
    """Return a handler's state as Arrow tables, as a restart would read it. Raises `SerializationError`."""
    if not isinstance(state, dict):
        raise SerializationError(f"period.state is a {type(state).__name__}: keep it a dict of tables by name")

    tables = {}
    for name, table in state.items():
        if not isinstance(name, str) or not hasattr(table, "__arrow_c_stream__"):
            raise SerializationError(
                f"period.state[{name!r}] is a {type(table).__name__}: assign an Arrow table or a DataFrame under a "
                "str. For single values, use a table of one row, as in pyarrow.table({'count': [7]})"
            )
        tables[name] = table if isinstance(table, pa.Table) else pa.table(table)
    return tables
