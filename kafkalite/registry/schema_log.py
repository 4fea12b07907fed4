"""The topic `_schemas`: derives the state of all subjects from it, and appends changes conditionally."""

import contextlib
import threading
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from kafkalite import KafkaTimeoutError, OffsetConflictError, Store
from kafkalite.errors import OffsetOutOfRangeError, TopicSettingsError, UnknownTopicError
from kafkalite.registry.subjects import Change, RegistryState

TOPIC: Final = "_schemas"
"""The name that Confluent's registry uses."""
MAX_ATTEMPTS: Final = 100

R = TypeVar("R")


class SchemaLog:
    """The registry's log. It is thread-safe, and any number of processes may each have one."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._read_lock = threading.Lock()
        self._write_lock = threading.Lock()
        self._pending_offset: int | None = None
        """The offset of an append that may not be flushed yet."""
        self._open()

    def _open(self) -> None:
        self._topic = self._store.topic(TOPIC, partitions=1, cleanup_policy="compact")
        self._subjects = RegistryState()

    def run(self, decide: Callable[[RegistryState], tuple[R, Sequence[Change]]]) -> R:
        """Call `decide` with the current state, append the records that it returns, and return its result.

        If another process appends meanwhile, `decide` is called again with the new state. Read-only calls do not wait
        for an append that is blocked on the store.
        """
        with contextlib.ExitStack() as stack:
            for attempt in range(MAX_ATTEMPTS):
                # A serde may look up or register its schema while it serializes a record for a transaction.
                with self._read_lock, self._store.autocommit():
                    self._catch_up()
                    topic = self._topic
                    end = self._subjects.end
                    pending_offset = self._pending_offset
                    result, changes = decide(self._subjects)

                if not changes:
                    # The result may rest on another thread's append, which must be durable before a client sees it.
                    if pending_offset is not None and pending_offset < end:
                        self._store.flush()
                    return result

                if attempt == 0:
                    stack.enter_context(self._write_lock)
                keys, values = zip(*changes, strict=True)
                self._pending_offset = end
                is_appended = False
                with self._store.autocommit(), contextlib.suppress(OffsetConflictError):
                    topic.append_many(values, keys=keys, expected_end_offset=end)
                    is_appended = True
                self._store.flush()  # clients keep ids forever; this also makes others' appends visible
                self._pending_offset = None
                if is_appended:
                    return result
        raise KafkaTimeoutError(f"other processes changed {TOPIC} {MAX_ATTEMPTS} times meanwhile: try again")

    def _catch_up(self) -> None:
        """Apply the records that were appended since the last call. The caller holds `_read_lock`."""
        try:
            ends = self._topic.end_offsets()
        except UnknownTopicError:  # it was deleted
            self._open()
            ends = self._topic.end_offsets()
        if len(ends) > 1:
            raise TopicSettingsError(
                f"topic {TOPIC!r} has {len(ends)} partitions, and the registry needs its records in one: restore the "
                "topic from a backup"
            )

        end = ends[0]
        if end == self._subjects.end:
            return
        try:
            records = self._topic.read(0, start=self._subjects.end)
        except OffsetOutOfRangeError:  # records or the entire topic were deleted
            self._subjects = RegistryState()
            records = self._topic.read(0)

        for record in records:
            self._subjects.apply(record.key, record.value)
            end = max(end, record.offset + 1)
        self._subjects.end = end
