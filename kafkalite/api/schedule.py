"""`Topic.scheduled`: reads the schedule a page at a time. Each page starts after the last row of the previous one."""

from collections import deque
from collections.abc import Iterator

from kafkalite.api import enclosing
from kafkalite.api.handle import TopicHandle
from kafkalite.api.writing.delays import scheduled_record
from kafkalite.model import ScheduledRecord
from kafkalite.runtime.habits import refuse_pickling
from kafkalite.system import lifecycle


class ScheduleReader[K, V](Iterator[ScheduledRecord[K, V]]):
    """An iterator of a topic's scheduled records. No transaction may consume it, because none can check it."""

    __reduce__ = refuse_pickling("reader")

    def __init__(self, topic: TopicHandle) -> None:
        self._topic = topic
        self._rows: deque[tuple[bytes, bytes]] = deque()
        self._last_row_key = b""

    def __next__(self) -> ScheduledRecord[K, V]:
        topic = self._topic
        if topic._has_checked_reads:
            enclosing.refuse_read(topic._backend, f"the schedule of topic {topic.name!r}")
        if not self._rows:
            self._read_page()
        if not self._rows:
            raise StopIteration
        return scheduled_record(topic._encoder, self._rows.popleft())

    @lifecycle.call
    def _read_page(self) -> None:
        topic = self._topic
        topic._handle.check_open()
        topic._handle.before_waiting()
        topics = topic._backend.topics
        if rows := topics.scheduled(topics.recent(topic._state), self._last_row_key):
            self._rows, self._last_row_key = deque(rows), rows[-1][0]
