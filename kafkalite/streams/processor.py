"""`Processor`: checks its arguments and what the store has of it, and starts a run or forgets its progress."""

import inspect
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Final, Literal

from kafkalite import Store, Topic
from kafkalite.errors import ConfigError, GroupNotFoundError
from kafkalite.formats.records.dead_letter import LATE_SUFFIX
from kafkalite.formats.tables import declared
from kafkalite.model import EPOCH
from kafkalite.sql import catalog
from kafkalite.sql.claim import Claim
from kafkalite.sql.event_time import IDLE
from kafkalite.streams.checkpoint import Checkpoint, SavedProgress
from kafkalite.streams.period import Period
from kafkalite.streams.run import Counts, Job, Run
from kafkalite.streams.schedule import MILLISECOND, Schedule

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,200}")


class Processor:
    """Calls a function for each period of event time once that is complete, and commits its results exactly once.

    A live run, a run that is killed and restarted, and a replay give the same output, unless a partition was idle, or a
    record was over a minute ahead of the clock. It works on a file, a kafkalite server and Apache Kafka.

    A period closes when the slowest partition of all topics has passed its end plus `grace`. A record that comes after
    its own partition has passed that point is late, and is copied to the topic `NAME.late`.

    The group `NAME` shows the processor's lag, and can hold back a topic's `delete_finished`.

    Args:
        store: The store of the topics, the output and the processor's progress.
        name: Identifies the progress: up to 200 letters, digits, dots, hyphens and underscores.
        topics: The topics to read, as handles or names. A record's timestamp is its event time.
        handler: A blocking function that takes a `Period`. It is called for each period in order, also for empty ones.
            After a crash or a conflict, it is called again for those that were not committed.
        size: The length of a period, in whole milliseconds (Kafka Streams' `TimeWindows`).
        grace: How far the timestamps within one partition may be out of order.
        start: An aware datetime in the first period. Earlier records are skipped, also in later runs, and do not count
            as late. By default, it is the time of the earliest record. Once a period is committed, this can only skip a
            run of more than 10,000 empty ones.
        max_periods: How many periods one call may cover. More make a backlog faster, but the handler must then group by
            time itself.
        idle: How long a partition must be without a record before periods close without waiting for it.
        close_after: After this long without any input, time advances with the clock from the last record's, so that the
            last period closes. An outage of the source then makes its records late.

    Raises:
        ConfigError: An argument is invalid.
        UnknownTopicError: A topic does not exist.
    """

    def __init__(
        self,
        store: Store,
        name: str,
        topics: Sequence[Topic[Any, Any] | str],
        handler: Callable[[Period], object],
        *,
        size: timedelta,
        grace: timedelta,
        start: datetime | None = None,
        max_periods: int = 1,
        idle: timedelta = IDLE,
        close_after: timedelta | None = None,
    ) -> None:
        if not isinstance(store, Store):
            raise ConfigError(f"store={store!r} is not valid: pass a store from the blocking kafkalite.connect()")
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise ConfigError(f"name={name!r} is not valid: use 1 to 200 letters, digits, '.', '-' and '_'")
        is_lazy = inspect.iscoroutinefunction(handler) or inspect.isgeneratorfunction(handler)
        if not callable(handler) or is_lazy:
            raise ConfigError(f"handler={handler!r} is not valid: pass a function without `async` and `yield`")

        handles = _handles(store, "topics", topics)
        if not handles:
            raise ConfigError("topics=[] is not valid: pass at least one topic")

        schedule = _checked_schedule(size, grace, start, max_periods, idle, close_after)
        self._job = Job(store, name, handles, handler, schedule)
        self._is_stopped = False

    def __repr__(self) -> str:
        return f"<Processor {self._job.name!r} of {', '.join(self._job.topics)}>"

    def run(self, until: Literal["end", "final"] | None = None) -> Counts:
        """Continue after the last commit. This fences any other runner of the processor, in any process.

        An exception of the handler stops the run, and gets a note that names its period. Nothing is lost: the next run
        calls the handler for that period again.

        Args:
            until: With None, wait for new records until `stop` is called. `"end"` reads the records that exist now, and
                leaves the open periods for the next run. `"final"` closes them too, and a later run continues after
                them. Both wait for no partition, so use them only when the earlier stages have finished.

        Returns:
            What this run has committed: `period_count`, `record_count` and `late_count`.

        Raises:
            ConfigError: `size` or `topics` differ from those of the stored progress, or there are more than 10,000
                empty periods in a row.
            ProducerFencedError: Another runner has started, or the processor was reset.
            OffsetOutOfRangeError: Retention has removed records that were not processed.
            RecordTooLargeError: The output and the state of one period exceed `max_commit_bytes`.
            SerializationError: The handler has put something other than a table into the state.
        """
        if until not in ("end", "final", None):
            raise ConfigError(f"until={until!r} is not valid: pass 'end', 'final', or None to wait for new records")

        try:
            with self._claim() as claim:
                saved = SavedProgress(self._job.store, self._job.name)
                checkpoint = self._checked_checkpoint(saved)
                return Run(self._job, claim, saved, checkpoint, lambda: self._is_stopped).until(until)
        finally:
            self._is_stopped = False

    def stop(self) -> None:
        """End the running `run` after its current call, or else the next one. Safe in any thread or signal handler."""
        self._is_stopped = True

    def reset(self, outputs: Sequence[Topic[Any, Any] | str] = ()) -> None:
        """Forget the position, the state and the late records, so that the next run starts over. This fences a runner.

        Args:
            outputs: Topics to empty first, so that a replay replaces their records. The column types that `send_table`
                has stored for them are forgotten too. A processor that reads one of them needs a `reset` of its own.

        Raises:
            ConfigError: An output is also an input.
            UnknownTopicError: An output does not exist.
        """
        store, name, topics, _, schedule = self._job
        emptied = _handles(store, "outputs", outputs)
        if inputs := sorted(emptied.keys() & topics.keys()):
            raise ConfigError(f"outputs= has {inputs[0]!r}, which the processor reads: a replay needs those records")
        if late_topic := catalog.existing(store, name + LATE_SUFFIX):
            emptied[late_topic.name] = late_topic

        with self._claim() as claim:
            saved = SavedProgress(store, name)
            # After a crash in between, a run must neither continue without its output, nor repeat it.
            with claim.transaction() as transaction:
                saved.send_checkpoint(transaction, Checkpoint(schedule.size_ms, {}, is_resetting=True))

            for topic in emptied.values():
                topic.delete_records(topic.end_offsets(isolation_level="read_uncommitted"))
                _forget_types(store, topic)
            with suppress(GroupNotFoundError):
                store.admin.delete_group(name)

            with claim.transaction() as transaction:
                saved.send_deletion(transaction)

    def _claim(self) -> Claim:
        name = self._job.name
        return Claim(self._job.store, f"streams-{name}", f"processor {name!r} was started again elsewhere, or reset")

    def _checked_checkpoint(self, saved: SavedProgress) -> Checkpoint:
        """Return the checkpoint to continue from. Raises `ConfigError` if it is not that of this processor."""
        _, name, topics, _, schedule = self._job
        topic_ids = {topic.name: topic.topic_id for topic in topics.values()}
        checkpoint = saved.checkpoint
        if saved.damage is not None:
            raise saved.damage
        if checkpoint is not None and checkpoint.is_resetting:
            raise ConfigError(f"the last reset() of processor {name!r} was interrupted: call it again")
        if checkpoint is None:
            return Checkpoint(schedule.size_ms, topic_ids, first_start_ms=schedule.start_ms)

        remedy = "use another name, or start over with reset(outputs=[…])"
        if checkpoint.size_ms != schedule.size_ms:
            old_size, size = (size_ms * MILLISECOND for size_ms in (checkpoint.size_ms, schedule.size_ms))
            raise ConfigError(f"processor {name!r} has run with size={old_size}, not {size}: pass that, {remedy}")
        if checkpoint.topic_ids.keys() != topic_ids.keys():
            old_names = list(checkpoint.topic_ids)
            raise ConfigError(
                f"processor {name!r} has read topics={old_names}, not {list(topics)}: pass those, {remedy}"
            )
        for topic_name, topic_id in topic_ids.items():
            if checkpoint.topic_ids[topic_name] != topic_id:
                raise ConfigError(f"topic {topic_name!r} of processor {name!r} was deleted and created again: {remedy}")

        if checkpoint.next_start_ms is None and checkpoint.first_start_ms != schedule.start_ms:
            # No period is committed, so `start` may still move forward. Records that it has skipped stay skipped.
            starts_ms = [
                start_ms for start_ms in (checkpoint.first_start_ms, schedule.start_ms) if start_ms is not None
            ]
            checkpoint.first_start_ms = max(starts_ms)
        return checkpoint


def _handles(store: Store, argument: str, topics: Iterable[Topic[Any, Any] | str]) -> dict[str, Topic[Any, Any]]:
    """Return topics by name. Raises `ConfigError` unless they are different topics of this store."""
    if isinstance(topics, str | Topic) or not isinstance(topics, Iterable):
        raise ConfigError(f"{argument}={topics!r} is not a list of topics: pass [{topics!r}]")

    handles = {}
    for topic in topics:
        if not isinstance(topic, str | Topic):
            raise ConfigError(f"{argument}= has {topic!r}: pass topics of the blocking API, or their names")
        own = store.topic(topic if isinstance(topic, str) else topic.name, create=False)
        if own.name in handles:
            raise ConfigError(f"{argument}= has {own.name!r} twice: pass each topic once")
        if isinstance(topic, Topic) and topic.topic_id != own.topic_id:
            raise ConfigError(f"{argument}= has {topic!r}, which is not in this store: get it with store.topic()")
        handles[own.name] = own if isinstance(topic, str) else topic
    return handles


def _checked_schedule(
    size: timedelta,
    grace: timedelta,
    start: datetime | None,
    max_periods: int,
    idle: timedelta,
    close_after: timedelta | None,
) -> Schedule:
    durations = {
        "size": size,
        "grace": grace,
        "idle": idle,
        "close_after": timedelta(0) if close_after is None else close_after,
    }
    for name, duration in durations.items():
        if not isinstance(duration, timedelta) or duration < timedelta(0):
            raise ConfigError(f"{name}={duration!r} is not valid: pass a timedelta that is not negative")
    if not size or size % MILLISECOND:
        raise ConfigError(f"size={size!r} is not valid: pass whole milliseconds, such as timedelta(hours=1)")
    if type(max_periods) is not int or max_periods < 1:
        raise ConfigError(f"max_periods={max_periods!r} is not valid: pass an int, 1 or more")
    if start is not None and (not isinstance(start, datetime) or start.utcoffset() is None):
        raise ConfigError(f"start={start!r} is not valid: pass an aware datetime, such as datetime.now(UTC)")

    size_ms = size // MILLISECOND
    start_ms = None if start is None else (start - EPOCH) // size * size_ms
    return Schedule(size_ms, grace // MILLISECOND, start_ms, max_periods, idle, close_after)


def _forget_types(store: Store, topic: Topic[Any, Any]) -> None:
    """Delete the column types that tables have left for a topic. Those that a user has declared stay."""
    declaration = declared.read_declaration(store, topic.name, topic.topic_id)
    if declaration is not None and not declaration.fixed:
        catalog.catalog_topic(store).append(None, key=declared.KEY_PREFIX + topic.name.encode())
