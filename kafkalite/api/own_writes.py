"""The direct writes of a task that takes a context, which must not make its transaction conflict.

Such a task reads keys through its transaction, and may still write them directly. So this counts those writes by key.
If a key has no more new records than that at the commit, they are the task's own (`TopicView.accept_own_writes`).
A scan cannot tell them from those of others, so its transaction is refused instead.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from kafkalite.api import enclosing
from kafkalite.backend.protocols import Backend, Commit
from kafkalite.errors import KafkaliteError
from kafkalite.formats.records import batch


class OwnWrites:
    """What a task has written directly to one topic."""

    def __init__(self) -> None:
        self.counts = Counter[bytes]()
        """For each key that the task has read, the number of its writes since the first read."""
        self.unchecked_keys: set[bytes] = set()
        """The keys that were read before a write whose keys are unknown."""
        self.has_any = False
        """Whether the task has written any key."""
        self.call_count = 0
        """The number of the task's writes, with or without keys."""

    def watch(self, key: bytes) -> None:
        """Count the writes of a key from now on."""
        self.counts.setdefault(key, 0)

    def has_written(self, key: bytes) -> bool:
        """Return whether the task may have written a key since it first read it."""
        return self.counts[key] > 0 or key in self.unchecked_keys

    def record(self, keys: Iterable[bytes | None] | None) -> None:
        """Count writes with these keys. None stands for any keys."""
        self.has_any = True
        self.call_count += 1
        if not self.counts:
            return
        if keys is None:
            self.unchecked_keys.update(self.counts)
        else:
            self.counts.update([key for key in keys if key is not None and key in self.counts])


class TaskReads:
    """Connects the reads and direct writes of a task with its transaction, which `transaction` begins if necessary."""

    def __init__(self, transaction: Callable[[], Any]) -> None:
        self.transaction = transaction
        self._by_topic: dict[str, OwnWrites] = {}

    def own_writes(self, topic_name: str) -> OwnWrites:
        """Return the direct writes to a topic."""
        return self._by_topic.setdefault(topic_name, OwnWrites())

    def record_commit(self, commit: Commit) -> None:
        """Count the records of a commit that is stored."""
        for append in commit.appends:
            if append.topic is not None and not append.schedule_ids:
                writes = self.own_writes(append.topic.name)
                keys: Iterable[bytes | None] = ()
                if writes.counts:
                    _, columns = batch.opened(append.batch, with_headers=False)
                    keys = columns.keys
                writes.record(keys)


def record_commit(backend: Backend, commit: Commit) -> None:
    """Count a stored commit, if the caller is a task."""
    if task_reads := enclosing.task_reads_of(backend):
        task_reads.record_commit(commit)


def record_deletion(backend: Backend, topic_name: str, raw_key: bytes | None = None) -> None:
    """Count the deletion of a key, or of any records, if the caller is a task."""
    if task_reads := enclosing.task_reads_of(backend):
        task_reads.own_writes(topic_name).record(None if raw_key is None else [raw_key])


def record_sends(backend: Backend, topic: Any, keys: Iterable[Any] | None) -> None:
    """Count a producer's sends to a blocking topic or a name, if the caller is a task. This consumes no iterator."""
    task_reads = enclosing.task_reads_of(backend)
    if task_reads is None:
        return

    # The send itself reports an invalid topic or key.
    with suppress(KafkaliteError, AttributeError, TypeError):
        writes = task_reads.own_writes(topic if isinstance(topic, str) else topic.name)
        if keys is None:
            writes.call_count += 1
        elif not isinstance(keys, list | tuple):
            writes.record(None)
        elif isinstance(topic, str):
            writes.record(keys[:])
        else:
            writes.record(topic._encoder.serialize_key(key) for key in keys[:] if key is not None)
