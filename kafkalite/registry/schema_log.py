"""The topic `_schemas`: reads the state of all subjects from it, and appends changes if nobody else was first."""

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
        self._one_at_a_time = threading.Lock()
        self._begin()

    def _begin(self) -> None:
        self._topic = self._store.topic(TOPIC, partitions=1, cleanup_policy="compact")
        self._subjects = Subjects()

    def run(self, decide: Callable[[Subjects], tuple[R, Sequence[Change]]]) -> R:
        """Call `decide` with the current state. Append the records that it returns, and return its answer.

        If another process appends meanwhile, `decide` is called again with the new state.
        """
        with self._one_at_a_time:
            for _ in range(ATTEMPTS):
                self._catch_up()
                answer, changes = decide(self._subjects)
                if not changes:
                    return answer
                keys, values = zip(*changes, strict=True)
                try:
                    self._topic.append_many(values, keys=keys, expected_end_offset=self._subjects.end)
                except OffsetConflictError:
                    is_first = False
                else:
                    is_first = True
                self._store.flush()  # clients keep ids for ever; and this shows what others have appended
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
