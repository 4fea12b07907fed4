"""Lifts the retention that release 0.1.0 gave to dead letters and failed tasks, once in each store.

    GROUP.dead-letters    a retention of exactly 30 days is lifted
    PREFIX.failed         a retention of exactly seven days is lifted
    PREFIX.arguments      the scheduled tombstones of failed tasks are canceled

The fact `catalog.KEEPS_FAILURES` says that this is done, so any retention that a user sets later stays. A new store
gets that fact with its first topic.

The cleaner and the delay timer call `lift` before they remove anything, because the application itself may not be the
first to open the store after an upgrade.
"""

from functools import partial
from typing import Final

from kafkalite.backend.operation import Append, Priority
from kafkalite.backend.scheduled import Row, Scheduled
from kafkalite.backend.topic_state import TopicState
from kafkalite.storage import catalog, delayed
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.snapshot import Snapshot

DAY_MS: Final = 86_400_000
DEAD_LETTERS_RETENTION_MS: Final = 30 * DAY_MS
FAILED_TASKS_RETENTION_MS: Final = 7 * DAY_MS
_TASK_TOPICS: Final = ("unfinished", "successful", "failed", "arguments", "keys")


def lift(engine: Engine) -> None:
    """Lift the old defaults, unless that is done. If this is interrupted, the next call completes it."""
    if not engine.read(_is_pending):
        return

    for prefix in engine.read(_task_prefixes):
        queue = delayed.queue_of(engine.topic(f"{prefix}.arguments"))
        last_key = b""
        while rows := delayed.page(engine, queue, last_key):
            engine.decide(partial(_cancellations, prefix, rows), waits=False, priority=Priority.FREEING)
            last_key, _ = rows[-1]

    engine.decide(_retention_changes, waits=False, priority=Priority.FREEING)


def _is_pending(snapshot: Snapshot) -> bool:
    transaction = snapshot.lmdb_transaction
    has_had_topics = index.fact(transaction, "next_log") is not None
    return has_had_topics and not catalog.has_fact(transaction, catalog.KEEPS_FAILURES)


def _task_prefixes(snapshot: Snapshot) -> list[str]:
    """Return the prefix of each application that has tasks in the store."""
    names = set(catalog.topic_names(snapshot.lmdb_transaction))
    candidates = [name.removesuffix(".failed") for name in names if name.endswith(".failed")]
    return [prefix for prefix in candidates if all(f"{prefix}.{suffix}" in names for suffix in _TASK_TOPICS)]


def _cancellations(prefix: str, rows: list[Row], snapshot: Snapshot) -> list[Append]:
    """Return the commit that cancels those of these scheduled tombstones that belong to failed tasks."""
    failed = snapshot.topic(f"{prefix}.failed")
    if failed is None:
        return []

    removals = []
    for row_key, value in rows:
        task_id = Scheduled.decode(value).key
        has_failed = task_id is not None and snapshot.key_offset(failed.log_id(0), task_id) >= 0
        if has_failed and snapshot.state(DELAYED_LOG, row_key) is not None:
            removals.append((row_key, None))
    return delayed.appends_of(removals)


def _retention_changes(snapshot: Snapshot) -> list[Append]:
    """Return the commit that lifts the retentions, and records that."""
    if not _is_pending(snapshot):
        return []

    names = catalog.topic_names(snapshot.lmdb_transaction)
    old_defaults = {name: DEAD_LETTERS_RETENTION_MS for name in names if name.endswith(".dead-letters")}
    old_defaults |= {f"{prefix}.failed": FAILED_TASKS_RETENTION_MS for prefix in _task_prefixes(snapshot)}

    facts: list[catalog.Fact] = []
    for name, retention_ms in old_defaults.items():
        topic = snapshot.topic(name)
        if topic is not None and topic.settings["retention_ms"] == retention_ms:
            facts.append(_without_retention(topic))
    return catalog.appends_of([*facts, (catalog.KEEPS_FAILURES, True)])


def _without_retention(topic: TopicState) -> catalog.Fact:
    return catalog.topic_fact(
        topic.name,
        topic.log_ranges,
        topic.overrides | {"retention_ms": -1},
        topic,
        is_unchosen=topic.is_unchosen,
        grown=topic.earlier_end_offsets,
        added_start=topic.added_start_offset,
    )
