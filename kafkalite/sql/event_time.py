"""One rule for time, which streaming SQL and `kafkalite.streams` share.

A partition's *stream time* is its highest timestamp so far. A record that is over a minute ahead of the clock advances
nothing, so one device with a wrong clock makes no other record late.

The *watermark* is the stream time of the slowest partition that is not idle, or the highest one if all are idle. It
never moves back. A window closes when the watermark reaches its end plus the grace period.

A record is *late* if the stream time of its own partition has reached that point, or the watermark has. The watermark
can pass a partition only while that is idle. So unless one was, lateness depends only on the order within a partition,
and every replay gives the same result.

A partition becomes *idle* after a time without a record, once the persistent queries that fill it have caught up. It is
not idle while it has unread records. When records arrive after a silence or a restart, they may be the start of a
backlog. So those queries have to catch up again before the other partitions count as idle again.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from datetime import timedelta
from itertools import accumulate
from typing import Final

from kafkalite.runtime.noop import always
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

NO_TIME: Final = -(2**62)
"""The stream time of a partition without records."""
MAX_AHEAD_MS: Final = 60_000
IDLE: Final = timedelta(seconds=30)

HasCaughtUp = Callable[[], bool]
"""Returns whether the queries that fill a partition have read what existed when this function was made."""


class _Silence:
    """A partition's time without a record."""

    def __init__(self, seconds: float) -> None:
        self.deadline = Deadline(seconds)
        self.has_caught_up: HasCaughtUp | None = None


class EventTime[P: Hashable]:
    """The stream times and the watermark of a query or a processor. `P` identifies a partition.

    Attributes:
        stream_times_ms: By partition. A checkpoint keeps this, `watermark_ms` and `idle`.
        idle: The partitions that have become idle, and have had no record since.
    """

    def __init__(
        self,
        idle_after: timedelta = IDLE,
        watch_fillers: Callable[[P], HasCaughtUp] = lambda _: always,
        topic_of: Callable[[P], Hashable] = lambda partition: partition,
    ) -> None:
        """Partitions for which `topic_of` returns the same have the same fillers, and share their lookups."""
        self.stream_times_ms: dict[P, int] = {}
        self.watermark_ms = NO_TIME
        self.idle: set[P] = set()
        self._idle_seconds = idle_after.total_seconds()
        self._watch_fillers = watch_fillers
        self._topic_of = topic_of
        self._silences: dict[P, _Silence] = {}
        self._may_have_backlog = True
        """Whether a silence has ended, or the run has begun, since the fillers of the idle partitions were checked."""

    def times_of(self, partition: P, timestamps_ms: Sequence[int], limit_ms: int) -> list[int]:
        """Return the stream time after each of a partition's next records. This changes nothing.

        `limit_ms` is from `latest_plausible_ms`.
        """
        if max(timestamps_ms, default=NO_TIME) > limit_ms:
            timestamps_ms = [NO_TIME if timestamp > limit_ms else timestamp for timestamp in timestamps_ms]
        return list(accumulate(timestamps_ms, max, initial=self.stream_times_ms.get(partition, NO_TIME)))[1:]

    def observe(self, partition: P, timestamps_ms: Sequence[int], limit_ms: int) -> list[int]:
        """Like `times_of`, and count the records as read."""
        times_ms = self.times_of(partition, timestamps_ms, limit_ms)
        if times_ms and min(timestamps_ms) <= limit_ms:
            self.stream_times_ms[partition] = times_ms[-1]
            silence = self._silences.pop(partition, None)
            if partition in self.idle or (silence is not None and silence.deadline.passed()):
                self._may_have_backlog = True
            self.idle.discard(partition)
        return times_ms

    def slowest(self, partitions: Iterable[P], unread: Collection[P], *, is_finite: bool) -> list[P]:
        """Return the partitions that hold back the watermark. There are none if all are idle.

        `unread` are those with unread records. If the run `is_finite`, the others are idle at once, but only for now.
        """
        active = unread if is_finite else [one for one in partitions if one in unread or one not in self.idle]
        least_ms = min((self.stream_times_ms.get(partition, NO_TIME) for partition in active), default=NO_TIME)
        return [partition for partition in active if self.stream_times_ms.get(partition, NO_TIME) == least_ms]

    def advance(self, partitions: Collection[P], unread: Collection[P], *, is_finite: bool) -> None:
        """Advance the watermark. The arguments are those of `slowest`, and `unread` must be fresh in each call."""
        watches: dict[Hashable, HasCaughtUp] = {}
        if self._may_have_backlog and not is_finite:
            self._recheck_idle(watches)

        if slowest := self.slowest(partitions, unread, is_finite=is_finite):
            time_ms = self.stream_times_ms.get(slowest[0], NO_TIME)
        else:
            time_ms = max(self.stream_times_ms.values(), default=NO_TIME)
        self.watermark_ms = max(self.watermark_ms, time_ms)

        # A query that has just caught up may have written to the partition. So this counts only from the next call on.
        if not is_finite:
            silent = [partition for partition in partitions if partition not in unread and partition not in self.idle]
            self.idle.update(partition for partition in silent if self._has_become_idle(partition, watches))

    def _recheck_idle(self, watches: dict[Hashable, HasCaughtUp]) -> None:
        """Make the idle partitions that have fillers wait for those again, but not for another silence."""
        for partition in list(self.idle):
            has_caught_up = self._watch(partition, watches)
            if has_caught_up is not always:
                self.idle.remove(partition)
                silence = self._silences[partition] = _Silence(0)
                silence.has_caught_up = has_caught_up
        self._may_have_backlog = False

    def _watch(self, partition: P, watches: dict[Hashable, HasCaughtUp]) -> HasCaughtUp:
        """Watch a partition's fillers. `watches` has the watches that this call of `advance` has begun, by topic."""
        topic = self._topic_of(partition)
        if topic not in watches:
            watches[topic] = self._watch_fillers(partition)
        return watches[topic]

    def _has_become_idle(self, partition: P, watches: dict[Hashable, HasCaughtUp]) -> bool:
        silence = self._silences.setdefault(partition, _Silence(self._idle_seconds))
        if not silence.deadline.passed():
            return False
        # Looking up the queries only now spares a live feed that cost after each record.
        if silence.has_caught_up is None:
            silence.has_caught_up = self._watch(partition, watches)
        return silence.has_caught_up()


def latest_plausible_ms() -> int:
    """Return the highest timestamp that may advance a stream time now."""
    return clock.now_ms() + MAX_AHEAD_MS
