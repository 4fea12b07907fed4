"""When finished tasks are deleted.

A successful task expires after `result_ttl`, or earlier if the store is full. A failed one stays, unless a user sets a
retention on the topic `failed`, or deletes its records.

Applications with the same prefix share their topics, and so their retention. Each one that runs tasks records its
`result_ttl` under the names of its tasks, and the longest one applies. A request lapses once all results that it can
apply to have expired.

The large arguments of successful tasks are deleted by scheduled tombstones, which have to move when the retention
changes. A pool does that while its workers run. The bookkeeping entry `ARGUMENTS_TTL` has the retention for which it
was last completed.

A failed task that is removed leaves its large arguments behind. A pool searches for those whenever the
log start offset of `failed` differs from the entry `FAILED_START`.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import timedelta
from itertools import islice
from typing import Any, Final

import msgspec

from kafkalite import KafkaliteError, OffsetConflictError, Record, ScheduledRecord, Transaction
from kafkalite.api.framework import new_transaction
from kafkalite.errors import NotScheduledError, StorePermissionError
from kafkalite.runtime.noop import never
from kafkalite.tasks.logs import logger, rarely
from kafkalite.tasks.state import EPOCH, MILLISECOND, TaskState, Time, decode, now
from kafkalite.tasks.topics import MAX_TTL, TaskTopics, id_of, key_of

REQUESTS: Final = ("result_ttl",)
ARGUMENTS_TTL: Final = ("arguments_ttl",)
FAILED_START: Final = ("failed_start",)
DELETIONS_PER_COMMIT: Final = 200
RENEWAL_PERIOD: Final = timedelta(hours=1)
"""How often a pool repeats its request."""
EVICTED_FRACTION: Final = 1 / 16
"""About this part of a full store is freed at a time."""
MAX_EVICTED_BYTES: Final = 16 << 20
DEFAULT_EVICTED_BYTES: Final = 512 << 10
"""For a process that has no right to read the store's bound."""


class Request(msgspec.Struct):
    """The `result_ttl` of one task name."""

    ttl: timedelta
    requested_at: Time


def request_ttl(topics: TaskTopics, tx: Transaction, names: Iterable[str]) -> dict[str, timedelta]:
    """Record this application's `result_ttl`, and return those of all names."""
    time = now()
    requests = topics.entry(REQUESTS, dict[str, Request], tx) or {}
    requests = {
        name: request
        for name, request in requests.items()
        if time - request.requested_at - RENEWAL_PERIOD < request.ttl <= MAX_TTL
    }
    requests.update(dict.fromkeys(names, Request(topics.result_ttl, time)))
    topics.set_entry(tx, REQUESTS, requests)
    return {name: request.ttl for name, request in requests.items()}


def apply_ttl(topics: TaskTopics, ttls: dict[str, timedelta]) -> None:
    """Set the retention of successful tasks to the longest of these, and of this application's."""
    ttl = max([topics.result_ttl, *ttls.values()])
    if ttl > topics.result_ttl:
        logger.warning(
            "results stay in the store for %s instead of result_ttl=%s, because %s has stored its results with that "
            "longer result_ttl: give each application a prefix other than %r",
            ttl,
            topics.result_ttl,
            max(ttls, key=ttls.__getitem__),
            topics.prefix,
        )

    previous_ttl = topics.retention()
    if ttl < previous_ttl:
        logger.warning("result_ttl has changed from %s to %s: older results will be deleted", previous_ttl, ttl)

    successful = topics.results["SUCCESSFUL"]
    if successful.settings["retention_ms"] != ttl // MILLISECOND:
        successful.alter(retention_ms=ttl // MILLISECOND)


# Arguments that have a record of their own


def expire_arguments(topics: TaskTopics, tx: Transaction, key: Any, finished_ms: int, ttl: timedelta) -> str | None:
    """Schedule the deletion of a successful task's arguments, and return its schedule id."""
    due = EPOCH + finished_ms * MILLISECOND + ttl
    headers = {"finished_ms": b"%d" % finished_ms}  # As its timestamp, this would cause a compaction at once.
    return tx.send(topics.arguments, None, key=key, partition=0, headers=headers, deliver_at=due).schedule_id


def reschedule_arguments(topics: TaskTopics, should_stop: Callable[[], bool] = never) -> None:
    """Move the deletions of arguments to the current retention, the earliest first. The next call resumes that."""
    ttl = topics.retention()
    completed_ttl = topics.entry(ARGUMENTS_TTL, timedelta)
    if completed_ttl == ttl:
        return
    if completed_ttl is not None:
        # The retention may be changed back before this call is complete.
        with _reserve_transaction(topics) as tx:
            topics.delete_entry(tx, ARGUMENTS_TTL)

    deletions = topics.arguments.scheduled()
    while page := list(islice(deletions, DELETIONS_PER_COMMIT)):
        outdated = [deletion for deletion in page if _is_outdated(deletion, ttl)]
        if outdated:
            _move_deletions(topics, outdated, ttl)
        if should_stop() or topics.retention() != ttl:
            return

    with _reserve_transaction(topics) as tx:
        topics.set_entry(tx, ARGUMENTS_TTL, ttl)


def _reserve_transaction(topics: TaskTopics) -> Transaction:
    """Return a transaction that works in a full store, for which a shorter retention is the cure."""
    return new_transaction(topics.store, uses_reserve=True)


def _finished_ms(deletion: ScheduledRecord[bytes, Any]) -> int:
    return int(dict(deletion.headers)["finished_ms"] or b"")


def _is_outdated(deletion: ScheduledRecord[bytes, Any], ttl: timedelta) -> bool:
    """Return whether a deletion was scheduled for another retention."""
    try:
        finished_ms = _finished_ms(deletion)
    except KeyError, ValueError:
        return False  # Someone else has scheduled this record.
    scheduled_ttl_ms = deletion.deliver_at_ms - finished_ms
    return 0 <= finished_ms <= deletion.deliver_at_ms and scheduled_ttl_ms != ttl // MILLISECOND


def _move_deletions(topics: TaskTopics, deletions: list[ScheduledRecord[bytes, Any]], ttl: timedelta) -> None:
    try:
        with _reserve_transaction(topics) as tx:
            for deletion in deletions:
                tx.cancel(topics.arguments, deletion.schedule_id)
                expire_arguments(topics, tx, deletion.key, _finished_ms(deletion), ttl)
    except NotScheduledError, OverflowError:
        # One of them is invalid or gone, and must not be scheduled again.
        if len(deletions) > 1:
            for deletion in deletions:
                _move_deletions(topics, [deletion], ttl)


def delete_orphaned_arguments(topics: TaskTopics, should_stop: Callable[[], bool] = never) -> None:
    """Delete the arguments whose tasks are gone, if failed tasks were removed since the last complete call."""
    failed_start = topics.results["FAILED"].beginning_offsets()[0]
    if failed_start == (topics.entry(FAILED_START, int) or 0):
        return

    keys = (record.key or b"" for record in topics.arguments.items())
    while page := list(islice(keys, DELETIONS_PER_COMMIT)):
        candidates = [key for key in page if not _has_task(topics, key)]
        if candidates:
            _delete_orphans(topics, candidates)
        if should_stop():
            return

    with _reserve_transaction(topics) as tx:
        topics.set_entry(tx, FAILED_START, failed_start)


def _has_task(topics: TaskTopics, key: bytes, tx: Transaction | None = None) -> bool:
    return any(topics.get(topic, key, tx) is not None for topic in (topics.states, *topics.results.values()))


def _delete_orphans(topics: TaskTopics, keys: list[bytes]) -> None:
    """Delete the arguments of those keys that have no task. The transaction notices a task that is being retried."""
    while True:
        with suppress(OffsetConflictError), _reserve_transaction(topics) as tx:
            for key in keys:
                if not _has_task(topics, key, tx):
                    tx.send(topics.arguments, None, key=key, partition=0)
            return


# A full store


def make_room(topics: TaskTopics, new_task: TaskState | None = None) -> bool:
    """Delete the oldest successful results, with their arguments. Return whether that has made room.

    A new task is refused instead if the results are small. The backlog then fills the store, and someone may still be
    waiting for them. So is a task that is so large that it might not fit even without them.
    """
    is_for_new_work = new_task is not None
    try:
        target_bytes = _bytes_to_free(topics)
        if new_task is not None and len(new_task.arguments) > 2 * target_bytes:
            return False
        records, size = _oldest_results(topics, target_bytes)
        if not records or (is_for_new_work and size < target_bytes):
            return False
        topics.results["SUCCESSFUL"].delete_records(before={0: records[-1].offset + 1})
    except KafkaliteError as error:
        rarely.warning("the store is full, and no results could be deleted: %s", error)
        return False

    rarely.warning(
        "the store is full: deleted the oldest successful results of %r (%d in total) to make room; raise "
        "max_store_bytes, shorten result_ttl, or use discard_result=True",
        topics.prefix,
        len(records),
    )
    with suppress(KafkaliteError):  # Then they expire as scheduled.
        _delete_arguments(topics, [_state_in(record) for record in records])

    if is_for_new_work:
        # Back pressure counts deleted records until the next cleaning, which a commit does not always wait for.
        # Without one, the caller would be refused again and again, and would delete all results.
        try:
            topics.store.compact()
        except KafkaliteError as error:
            rarely.warning("the space of the deleted results is free only after the next cleaning: %s", error)
            return False
    return True


def _bytes_to_free(topics: TaskTopics) -> float:
    try:
        max_store_bytes: int = topics.store.settings["max_store_bytes"]
    except StorePermissionError:
        return DEFAULT_EVICTED_BYTES
    if max_store_bytes <= 0:
        return MAX_EVICTED_BYTES
    return min(MAX_EVICTED_BYTES, EVICTED_FRACTION * max_store_bytes)


def _oldest_results(topics: TaskTopics, target_bytes: float) -> tuple[list[Record[bytes, Any]], int]:
    """Return the oldest successful results that, with their arguments, reach `target_bytes`, and their size."""
    records = []
    size = 0
    for record in topics.results["SUCCESSFUL"].read(0):
        records.append(record)
        size += len(record.value or b"")
        if _state_in(record).schedule_id is not None:
            # Only then do its arguments have a record of their own.
            arguments = topics.get(topics.arguments, record.key or b"")
            size += 0 if arguments is None else len(arguments.value)
        if size >= target_bytes:
            break
    return records, size


def _state_in(record: Record[bytes, Any]) -> TaskState:
    return decode(id_of(record), record.value or b"", ("SUCCESSFUL",))


def _delete_arguments(topics: TaskTopics, states: list[TaskState]) -> None:
    """Delete the arguments of finished tasks now, and cancel the deletions that were scheduled for them."""
    # A finished task has a `schedule_id` only if its arguments have a record of their own.
    deletions = {key_of(state.id): state.schedule_id for state in states if state.schedule_id is not None}
    if not deletions:
        return

    # Outside a transaction, tombstones may use the reserve of a full store.
    topics.arguments.append_many([None] * len(deletions), keys=list(deletions), partition=0)
    with topics.store.transaction() as tx:
        for schedule_id in deletions.values():
            tx.cancel(topics.arguments, schedule_id, missing_ok=True)
