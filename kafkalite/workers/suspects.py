"""Suspects: records that were in flight when a worker or a whole pool died. A suspect waits, and the others continue.

A death counts against all records in flight. So that it does not count against the same ones again, a worker asks the
supervisor for a *turn* before it repeats a record. A record that gets none is deferred, which uses no attempt.

- A suspect never runs in a worker with a record that is in its last attempt, nor with another suspect until it has run
  for `PROBATION_SECONDS`. After two deaths of a pool, both hold for the whole pool and the whole attempt. All other
  records run beside it.
- If the handler allows a job more than `ALONE_KILLS` deaths, a first-time suspect waits for others like it for only
  `PROBATION_SECONDS` in all. Otherwise fifty long jobs would take minutes to restart. It may cost each one more death.
- After two deaths, it first waits for `BACKOFF`, and then up to `IDLE_SECONDS` for its worker, or its pool, to be idle.
- If it was in flight when a worker died, its last attempt runs alone in its worker: otherwise a series of other records
  could use up all its attempts. It waits up to `ALONE_SECONDS` for an idle worker, and only then is one drained for it.
- In a remote consumer group, it waits as long for the dead worker's successor to get its partitions. There, revoking a
  partition with a record in flight stops all partitions of the worker.

When a whole pool dies, no supervisor is left to count that.
A share group counts deliveries itself. In a consumer group, a worker commits a `Mark` as the metadata of a record's
offset before it starts the record. Any later commit removes the mark, so one that a partition's next owner finds means
that its writer died. Normally only one record in `WINDOW` is marked, starting with a worker's first one. The killer is
then somewhere in that window, so the next owner marks each of its records.
"""

import re
from typing import Final, NamedTuple

from kafkalite.common.backoff import Backoff
from kafkalite.system import clock
from kafkalite.workers.messages import Turn, TurnRequest
from kafkalite.workers.slot import Slot

WINDOW: Final = 1000
BACKOFF: Final = Backoff(initial=0.1, factor=2, maximum=10, jitter=0)
PROBATION_SECONDS: Final = 3.0
IDLE_SECONDS: Final = 5.0
ALONE_SECONDS: Final = 30.0
REBALANCE_SECONDS: Final = 2.5
"""How long after a remote worker has joined the others know of it: a heartbeat, and a poll."""
YIELD_SECONDS: Final = 600.0
"""How long a suspect waits for the last attempts of other records, which may follow each other without a gap."""
ALONE_KILLS: Final = 4
"""After this many, each attempt may be the last one: the handler may have a limit of its own."""
SPACING_SECONDS: Final = 0.05
"""The interval at which deferred records become due, however many there are."""
MAX_SUSPECTS: Final = 10_000


class Mark(NamedTuple):
    """How many times the record at the committed offset was started and did not end, and where its window ends."""

    kills: int = 0
    end: int = 0

    def __str__(self) -> str:
        return f"kafkalite worker: start {self.kills}, window ends at {self.end}"

    def covers(self, offset: int) -> bool:
        """Return whether an offset is in its window."""
        return self.end - WINDOW <= offset < self.end

    @classmethod
    def parse(cls, metadata: str) -> "Mark":
        """Return the mark in an offset's metadata, or else an empty one."""
        found = re.match(r"kafkalite worker: start (\d+), window ends at (\d+)", metadata)
        return cls(*map(int, found.groups())) if found else cls()


class _Runner(NamedTuple):
    """A suspect, or a record in its last attempt."""

    slot: Slot
    kills: int
    may_kill_pool: bool
    is_last: bool
    began: float

    @property
    def is_first_time_suspect(self) -> bool:
        return self.kills == 1 and not (self.is_last or self.may_kill_pool)

    def endangers(self, other: "_Runner") -> bool:
        may_share = abs(self.began - other.began) > PROBATION_SECONDS and not (self.is_last or other.is_last)
        is_beside = self.kills > 0 and self.slot is other.slot and not may_share
        return is_beside or (self.may_kill_pool and (other.may_kill_pool or other.is_last))


class Suspects:
    """The supervisor's decisions. Records are known by log id and offset."""

    def __init__(
        self, slots: list[Slot], interrupted: set[tuple[int, int]], *, is_remote: bool = False, max_crashes: int = 0
    ) -> None:
        self._has_spare_attempts = max_crashes > ALONE_KILLS
        self._slots = slots
        self._is_remote = is_remote
        self._interrupted = interrupted
        self._kills: dict[tuple[int, int], int] = {}
        self._waiting_since: dict[tuple[int, int], float] = {}
        self._running: dict[tuple[int, int], _Runner] = {}
        self._due = 0.0

    def count_kill(self, key: tuple[int, int]) -> None:
        """Count a worker's death against a record."""
        self._kills[key] = self._kills.pop(key, 0) + 1
        for known in (self._kills, self._waiting_since):
            while len(known) > MAX_SUSPECTS:
                del known[next(iter(known))]

    def end_turn(self, slot: Slot, key: tuple[int, int] | None = None) -> None:
        """End a record's turn, or all turns of a worker."""
        self._running = {at: one for at, one in self._running.items() if one.slot is not slot or key not in (at, None)}

    def turn(self, slot: Slot, request: TurnRequest) -> Turn:
        """Decide whether a worker may start a record now."""
        key, now = request[:2], clock.monotonic()
        kills = self._kills.get(key, 0)
        new = _Runner(slot, kills, key in self._interrupted or request.kills > max(1, kills), request.is_last, now)
        is_suspect, is_alone = kills > 0 or new.may_kill_pool, kills >= (1 if new.is_last else ALONE_KILLS)
        if not (is_suspect or new.is_last):
            return Turn()
        waited = now - self._waiting_since.setdefault(key, now)
        others = (one for one in self._running.values() if one.kills or one.may_kill_pool or waited < YIELD_SECONDS)
        if self._has_spare_attempts and new.is_first_time_suspect and waited > PROBATION_SECONDS:
            others = (one for one in others if not one.is_first_time_suspect)
        must_wait = any(new.endangers(one) or one.endangers(new) for one in others)
        if kills > 1 or new.may_kill_pool or is_alone:
            is_busy = any(map(Slot.held, self._slots if new.may_kill_pool else [slot]))
            patience = ALONE_SECONDS if is_alone and slot.held() else IDLE_SECONDS
            must_wait = must_wait or waited < BACKOFF.delay(max(1, kills)) or (is_busy and waited < patience)
        if self._is_remote and request.kills and waited < ALONE_SECONDS:
            must_wait |= any(now < one.joined + REBALANCE_SECONDS for one in self._slots if one is not slot)
        if must_wait:
            self._due = max(self._due + SPACING_SECONDS, now + min(1, 0.2 + waited / 2))
            return Turn(self._due - now)
        del self._waiting_since[key]
        self._running[key] = new
        return Turn(0, is_suspect, is_alone)
