"""The topic `_schemas`: reads the state of all subjects from it, and appends changes if nobody else was first."""

import contextlib
import threading
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from kafkalite import (
    KafkaTimeoutError,
    OffsetConflictError,
    OffsetOutOfRangeError,
    Store,
    TopicSettingsError,
    UnknownTopicError,
)
from kafkalite.registry.subjects import Change, Subjects

TOPIC: Final = "_schemas"
"""Confluent's name."""
ATTEMPTS: Final = 100

R = TypeVar("R")


class SchemaLog:
    """Threads may share it, and any number of processes may have one each."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._reading = threading.Lock()
        self._writing = threading.Lock()
        self._appends_at: int | None = None
        """The offset of an append that may not be flushed yet."""
        self._begin()

    def _begin(self) -> None:
        self._topic = self._store.topic(TOPIC, partitions=1, cleanup_policy="compact")
        self._subjects = Subjects()

    def run(self, decide: Callable[[Subjects], tuple[R, Sequence[Change]]]) -> R:
        """Call `decide` with the current state. Append the records that it returns, and return its answer.

        If another process appends meanwhile, `decide` is called again with the new state. Calls that change nothing do
        not wait for an append that waits for the store.
        """
        with contextlib.ExitStack() as held:
            for attempt in range(ATTEMPTS):
                with self._reading:
                    self._catch_up()
                    topic, end, appends_at = self._topic, self._subjects.end, self._appends_at
                    answer, changes = decide(self._subjects)
                if not changes:
                    if appends_at is not None and appends_at < end:
                        self._store.flush()
                    return answer
                if not attempt:
                    held.enter_context(self._writing)
                keys, values = zip(*changes, strict=True)
                self._appends_at = end
                try:
                    topic.append_many(values, keys=keys, expected_end_offset=end)
                except OffsetConflictError:
                    is_first = False
                else:
                    is_first = True
                self._store.flush()  # clients keep ids forever; and this shows what others have appended
                self._appends_at = None
                if is_first:
                    return answer
        raise KafkaTimeoutError(f"other processes changed {TOPIC} {ATTEMPTS} times meanwhile: try again")

    def _catch_up(self) -> None:
        try:
            ends = self._topic.end_offsets()
        except UnknownTopicError:  # somebody has deleted it
            self._begin()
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
            records = self._topic.read(0, start=self._subjects.end, until=end)
        except OffsetOutOfRangeError:  # records were deleted, or all of the topic
            self._subjects = Subjects()
            records = self._topic.read(0, until=end)
        for record in records:
            self._subjects.apply(record.key, record.value)
        self._subjects.end = end
