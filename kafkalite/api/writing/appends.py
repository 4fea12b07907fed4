"""The commits of `Topic.append` and `append_many`.

An append has three phases: prepare a `Commit`, pass it to the writer, and read its outcome. asyncio replaces only the
second. The writer stores the outcome in the commit: its `error`, or in `offsets` the base offset of each append.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from kafkalite.api import enclosing, own_writes, rules
from kafkalite.api.enclosing import may_be_enclosed
from kafkalite.api.handle import DEFAULT_TIMEOUT, TopicHandle
from kafkalite.api.writing import bulk
from kafkalite.api.writing.pending_batch import NO_OFFSET
from kafkalite.api.writing.pending_group import in_sent_order
from kafkalite.api.writing.unstored_sends import unstored_sends
from kafkalite.backend.commit_limit import check_commit_size
from kafkalite.backend.encoder import single_key
from kafkalite.backend.operation import Append
from kafkalite.backend.protocols import Commit
from kafkalite.backend.scheduled import new_id
from kafkalite.local.files import local_engine
from kafkalite.model import (
    Headers,
    OffsetRanges,
    Raw,
    RecordMetadata,
)
from kafkalite.runtime.log import plural
from kafkalite.system.clock import Deadline

_new_tuple = tuple.__new__
"""Creates a named tuple from all its fields, without the cost of its constructor. For hot paths."""


def prepare_one(
    topic: TopicHandle,
    value: Raw,
    key: Raw,
    partition: int | None,
    headers: Headers,
    timestamp_ms: int | None,
    expected_end_offset: int | None,
    expected_key_offset: int | None,
    due_ms: int | None,
) -> tuple[Commit, int]:
    """Validate the arguments of `append`, after the serdes. Return its commit, and the record's partition."""
    state = topic._state
    if not topic._is_current(state):
        _refresh(topic)

    partition, batch = topic._encoder.encode_one(
        value, key, partition, headers, timestamp_ms, expected_end_offset, due_ms
    )
    log_id = state.log_ids[partition]
    commit = Commit((_new_tuple(Append, (log_id, batch, state, expected_end_offset, (), None)),))

    if due_ms is not None:
        # A record that is already due (`due_ms` is 0) bypasses the schedule, but its caller still gets an id.
        commit.schedule_ids = (new_id(due_ms),)
        if due_ms:
            commit.appends = (Append(log_id, batch, state, expected_end_offset, commit.schedule_ids),)
    if expected_key_offset is not None:
        commit.expectations = (topic._encoder.expectation(log_id, key, expected_key_offset),)
    return commit, partition


def _refresh(topic: TopicHandle) -> None:
    """Update `_state`, in case another process has altered the topic.

    An event loop may call this, so it does nothing if it would have to wait for a local store's index.
    """
    if topic._backend.is_remote or local_engine(topic._backend, "append").can_read_now():
        topic._backend.topics.recent(topic._state)


def store(topic: TopicHandle, commit: Commit) -> None:
    """Pass a commit to the writer, after this process's earlier sends to the topic."""
    if topic.name in unstored_sends.by_topic:
        rules.before_commit(topic._backend, commit, Deadline(DEFAULT_TIMEOUT))
    topic._handle.writer.commit_all((commit,), DEFAULT_TIMEOUT)


def outcome_of_one(topic: TopicHandle, commit: Commit, partition: int) -> RecordMetadata:
    """Return the outcome of an `append`, or raise its error."""
    if commit.error is not None:
        raise commit.error
    if may_be_enclosed():
        own_writes.record_commit(topic._backend, commit)

    append = commit.appends[0]
    offset = NO_OFFSET if append.schedule_ids else commit.offsets[0]
    timestamp_ms = append.batch.max_timestamp
    metadata: RecordMetadata = _new_tuple(RecordMetadata, (topic.name, partition, offset, timestamp_ms))
    if commit.schedule_ids:
        # `RecordMetadata` is a subclass of a named tuple. The id is an ordinary attribute, so the tuple keeps its
        # four fields.
        metadata.schedule_id = commit.schedule_ids[0].hex()
    return metadata


def prepare_many(
    topic: TopicHandle,
    columns: Sequence[Any],
    key: object = None,
    partition: int | None = None,
    expected_end_offset: int | None = None,
    expected_key_offset: int | None = None,
    due_ms: int | None = None,
) -> Commit:
    """Validate the arguments of `append_many`, and return its commit. `columns` are from `bulk.columns_of`."""
    if bulk.has_lazy_column(columns):
        check_size = partial(check_commit_size, topic._handle.writer)
        with enclosing.reading_iterables(topic._backend):
            columns = bulk.read_all(columns, topic._encoder, check_size)
    values, keys, header_column, timestamps_ms = columns
    state = topic._state
    if not topic._is_current(state):
        _refresh(topic)

    batches, raw_keys = topic._encoder.encode_many(
        values, keys, partition, header_column, timestamps_ms, expected_end_offset, due_ms
    )

    appends = []
    schedule_ids: list[bytes] = []
    expected_end = expected_end_offset
    for batch_partition, batch, batch_schedule_ids in batches:
        ids_to_schedule = batch_schedule_ids if due_ms else ()
        appends.append(Append(state.log_ids[batch_partition], batch, state, expected_end, ids_to_schedule))
        schedule_ids += batch_schedule_ids
        # The next batch expects the partition to end after this one. A scheduled batch does not move the end.
        if expected_end is not None and not due_ms:
            expected_end += batch.count

    commit = Commit(appends)
    commit.schedule_ids = schedule_ids
    if not appends:
        # An expected offset is checked even if there is nothing to append.
        expectations = topic._encoder.expectations_without_records(partition, expected_end)
        if expected_key_offset is not None:
            key_partition, expected_key = topic._encoder.locate_expected_key(key, partition)
            log_id = state.log_id(key_partition)
            expectations.append(topic._encoder.expectation(log_id, expected_key, expected_key_offset))
        commit.expectations = expectations
        # This raises `UnsupportedError` if there is an expectation, and the backend cannot check one.
        topic._handle.writer.validate((), (), bool(commit.expectations))
    elif expected_key_offset is not None:
        raw_key = single_key(raw_keys)
        commit.expectations = (topic._encoder.expectation(appends[0].log_id, raw_key, expected_key_offset),)
    return commit


def outcome_of_many(topic: TopicHandle, commit: Commit) -> OffsetRanges:
    """Return the outcome of an `append_many`, or raise its error."""
    if commit.error is not None:
        raise commit.error
    if may_be_enclosed():
        own_writes.record_commit(topic._backend, commit)

    log_ids = topic._state.log_ids
    ranges = OffsetRanges()
    if commit.schedule_ids:
        ranges.schedule_ids = in_sent_order(commit.schedule_ids)

    for index, append in enumerate(commit.appends):
        if append.schedule_ids:
            continue  # Scheduled records have no offsets yet.
        partition = log_ids.index(append.log_id)
        offsets = commit.offsets_of(index)
        start = ranges[partition].start if partition in ranges else offsets[0]
        ranges[partition] = range(start, offsets[-1] + 1)
    return ranges


def store_table(topic: TopicHandle, rows: Iterable[Any], store_types: Callable[[], None], *, is_in_memory: bool) -> int:
    """Commit the chunks of a table, and return the number of rows. `store_types` is called before the first commit."""
    commits: Iterable[Commit] = (
        prepare_many(topic, (chunk.values, chunk.keys, None, chunk.timestamps_ms)) for chunk in rows
    )
    if is_in_memory:
        # Encode all of it first, so that nothing is stored if a row is invalid.
        commits = list(commits)

    sent_count = 0
    stored_count = 0
    try:
        for commit in commits:
            if not stored_count:
                store_types()
            # The rows count as sent before their commit, because an interrupted commit may still complete.
            sent_count += sum(append.batch.count for append in commit.appends)
            store(topic, commit)
            outcome_of_many(topic, commit)  # raises the commit's error
            stored_count = sent_count
    except BaseException as error:
        if sent_count:
            progress = f"The first {plural(stored_count, 'row')} of the table are in {topic.name!r}"
            uncertain_count = sent_count - stored_count
            if uncertain_count:
                progress += f", and the next {uncertain_count:,} may be too: count them before you continue"
            error.add_note(f"{progress}.")
        raise
    return stored_count
