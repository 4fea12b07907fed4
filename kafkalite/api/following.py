"""Followers of a key: `read(key=..., until=None)`.

The followers of a topic in one store handle share a `Scan`, a thread that reads the new records. When it meets a
followed key, it marks those offsets as *due* for that key's followers, and wakes them. A `Follower` reads its due
offsets itself, as a bounded `read(key=...)` does. So a slow follower has one range for each partition, and no records.

A scan starts at the last stable offset; what a follower needs before that is due when it joins. A scan never changes
its partitions. Instead it is closed, and its followers join a new one. That happens when:

- a follower needs another partition. The new scan covers the whole topic.
- partitions are added.
- it meets damaged or removed records. Each follower's own read then shows whether they concern it.

Any other error is passed to all followers. The scan refers to them weakly, and ends after the last one.
"""

import copy
import threading
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import chain, repeat
from typing import Final, TypeVar
from weakref import WeakSet, WeakValueDictionary

from kafkalite import errors
from kafkalite.api.handle import Handle
from kafkalite.api.history import KeyReader
from kafkalite.backend import Fetched, KeyPage, KeyRange, Range, Reader, Source
from kafkalite.common import calls
from kafkalite.formats.records.limits import DECODED_HEADER_BYTES, record_size
from kafkalite.formats.records.native import with_key
from kafkalite.system import background, clock, greenlets, lifecycle
from kafkalite.system.wakeup import MAX_SLEEP, NO_LOGS, POLL_SLEEP, Wait

T = TypeVar("T")
_Route = Callable[[bytes], int] | None
"""Returns the partition of an indexed key, unless the user chose one. It changes if an empty topic gets partitions."""

REFRESH_SECONDS: Final = 2.0
"""How often a scan checks whether its topic was deleted, or has new partitions."""
RECENT_BATCHES: Final = 256
RECENT_BYTES: Final = 8 << 20

_scans: Final = WeakValueDictionary[object, "Scan"]()
"""The newest scan, by process, handle and topic."""
_locks: Final = defaultdict[int, threading.RLock](threading.RLock)
"""By `lifecycle.forks`. It guards the offsets of all scans and followers. Its holder does no I/O."""


class Scan:
    """Reads new records for the followers of a topic."""

    def __init__(self, handle: Handle, source: Source, positions: dict[int, int], partition_count: int) -> None:
        self._backend, self._topic, self._partition_count = handle.backend, source.topic, partition_count
        self.positions = positions
        """By partition, the offset before which the followers have been notified."""
        self.followers = WeakValueDictionary[bytes | None, WeakSet[Follower]]()
        """By key. Each follower keeps its set alive."""
        self.recent = deque[tuple[int, Fetched]](maxlen=RECENT_BATCHES)
        """The last batches of a remote topic without a key index, where a bounded read needs a new consumer. Each comes
        with the total size up to its end."""
        self.is_closed = self.has_failed = False
        source = source._replace(ranges=[Range(*one, None) for one in positions.items()], grows=False, only_key=None)
        self._refresh = clock.Deadline(REFRESH_SECONDS)
        self._polls = self._backend.is_remote and greenlets.is_active()  # no other greenlet runs while librdkafka waits
        reader = self._backend.reader([source], follow=True, wait=self._check if self._backend.is_remote else None)
        handle.children.add(self)
        background.BackgroundThread("kafkalite-scan", lingers=False).after(0, lambda: self._run(reader))

    def _run(self, reader: Reader) -> None:
        while not self.is_closed:
            try:
                self._check()
                reader.take(self._dispatch, 0 if self._polls else MAX_SLEEP)
            except StopIteration:
                self.recent.clear()
            except Exception as error:  # noqa: BLE001  (raised in each follower)
                self._fail(error)
        self.close()

    def _check(self, *_: object) -> None:
        """Raise StopIteration if the scan is over. A remote reader also calls this, as it may outlast its timeout."""
        with _locks[lifecycle.forks]:  # a follower may be joining
            if self.is_closed or not self.followers or self._topic.partition_count != self._partition_count:
                self.is_closed = True
                raise StopIteration
        if greenlets.is_active():
            clock.sleep(POLL_SLEEP if self._polls else 0)
        if self._refresh.passed():
            with suppress(errors.KafkaTimeoutError):  # followers wait for a server, however long it is down
                self._backend.topics.current(self._topic)
            self._refresh = clock.Deadline(REFRESH_SECONDS)

    def _dispatch(self, fetched: Fetched) -> None:
        offsets, _, keys, values, headers = fetched.columns
        if self._backend.is_remote and not self._topic.settings["key_index"]:
            sizes = map(record_size, keys, values, headers, repeat(DECODED_HEADER_BYTES))
            total = sum(sizes, self.recent[-1][0] if self.recent else 0)
            self.recent.append((total, fetched))
            while total - self.recent[0][0] > RECENT_BYTES:
                self.recent.popleft()
        with _locks[lifecycle.forks]:
            if self.is_closed:  # its followers may have joined another one
                return
            for key in vars(self.followers)["data"].keys() & keys:  # the underlying dict intersects in C
                for follower in self.followers.get(key, ()):
                    follower.add_due(fetched.partition, offsets[keys.index(key)], offsets[-1] + 1)
            self.positions[fetched.partition] = offsets[-1] + 1

    def _fail(self, error: Exception) -> None:
        """Close the scan if a new one would start after the problem. Otherwise report it, and pause before a retry."""
        is_damage = isinstance(error, errors.CorruptRecordError)
        if is_damage or isinstance(error, errors.OffsetOutOfRangeError):
            with suppress(Exception):
                bounds = self._backend.topics.stable_bounds(self._topic, list(self.positions))
                if any(self.positions[one] < (end if is_damage else first) for one, (first, end) in bounds.items()):
                    self.close()
        if not self.is_closed:
            self.has_failed = True  # it gets no new followers
            self._wake_all(error)
            clock.sleep(MAX_SLEEP)

    def _wake_all(self, error: Exception | None = None) -> None:
        with _locks[lifecycle.forks]:
            for follower in chain.from_iterable(self.followers.values()):
                follower.error = error or follower.error
                follower.wake()

    def close(self) -> None:
        """Stop scanning. The followers join another scan, unless the store is closed."""
        self.is_closed = True
        self._wake_all()


class Follower:
    """A `Reader` of `source.only_key` without an end. It first returns the records of `history`."""

    def __init__(
        self, handle: Handle, source: Source, wait: Wait | None, history: KeyReader | None = None, route: _Route = None
    ) -> None:
        self._handle, self.source, self._wait, self._route = handle, source, wait, route
        self._backend, self._key, self._forks = handle.backend, source.only_key or b"", lifecycle.forks
        self._offsets = {one.partition: history.page.end if history else one.start for one in source.ranges}
        """By partition, the end of what was read or is due."""
        self._first_ends: dict[int, int] = {}
        """Where each partition ended at first. `Scan.recent` may have earlier records that were erased by then."""
        self._due: dict[int, int] = {}
        """By partition, the start of what is due."""
        self._ranges: list[tuple[int, int, int]] = []
        """What was due, and is being read."""
        self._reader: Reader | None = history
        self.error: Exception | None = None
        self.wakers: list[Callable[[], object]] = []
        """What ends the current wait, until it is called."""
        self._join({})

    def _join(self, scanned: dict[int, int]) -> None:
        """Join the topic's scan, or start one. All that exists after `scanned`, the last scan's positions, is due."""
        topic, count = self.source.topic, self._backend.topics.recent(self.source.topic).partition_count
        own = {*self._offsets, *range(count if self.source.grows else 0)}
        if self._route:
            own.add(self._route(self._key))
        scan = _scans.get(name := (self._forks, self._handle, topic))
        is_whole = scan is not None and not scan.is_closed and not own <= scan.positions.keys()
        reached = {one: scan.positions.get(one, 0) for one in own} if scan else {}
        bounds = self._backend.topics.stable_bounds(topic, range(count) if is_whole else list(own))
        with _locks[self._forks]:
            if scan and any(reached.get(one, 0) > end for one, (_, end) in bounds.items()):
                scan.has_failed = True  # the log is shorter now, as after a restore
            if (scan := _scans.get(name)) and not scan.has_failed and not own <= scan.positions.keys():
                scan.close()
            if scan is None or scan.is_closed or scan.has_failed:
                scan = _scans[name] = Scan(self._handle, self.source, {one: bounds[one][1] for one in bounds}, count)
            for partition in own:
                (first, end), position = bounds[partition], scan.positions[partition]
                start = scanned.get(partition, 0) if partition in self._offsets else first
                self._offsets.setdefault(partition, first)
                self._first_ends.setdefault(partition, end)
                # A scan before the log start may only have passed transaction markers. Otherwise it will fail.
                self.add_due(partition, start, position if position < first else max(position, end))
            (peers := scan.followers.setdefault(self._key, WeakSet())).add(self)
            self._scan, self._peers = scan, peers

    def add_due(self, partition: int, start: int, end: int) -> None:
        """Note that these offsets may have the key, and that no others since the last call do. Hold the lock."""
        if (start := max(start, self._offsets.get(partition, end))) < end:
            self._due[partition], self._offsets[partition] = self._due.get(partition, start), end
            self.wake()

    def wake(self) -> None:
        """End the current wait. Safe in any thread, and in a signal handler."""
        with suppress(IndexError):
            self.wakers.pop()()

    def is_idle(self) -> bool:
        """Return whether `take` would wait. To wait instead of it, set `wakers` first."""
        has_work = self._reader or self._ranges or self._due or self.error
        return not (has_work or self._scan.is_closed or self._handle.is_closed or self._forks != lifecycle.forks)

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`."""
        deadline = clock.Deadline(timeout)
        if not self._backend.is_remote:
            return self._take(decode, deadline)
        return calls.following(deadline, partial(self._take, lambda one: calls.unlimited(decode, one), deadline))

    def _take(self, decode: Callable[[Fetched], T], deadline: clock.Deadline) -> T:
        may_stop = self._backend.is_remote
        while self._forks == lifecycle.forks:
            self._handle.check_open()
            if self._reader:
                try:  # not `suppress`: Ctrl-C in its `__exit__` would drop the records
                    return self._reader.take(decode, None)
                except StopIteration:
                    self._reader, self._ranges = None, []
            elif self.error:
                error, self.error = self.error, None
                raise copy.copy(error) from error  # a shared traceback would keep all followers alive
            elif self._ranges or self._due:
                self._reader = self._read_due()
            elif self._scan.is_closed:
                self._join(self._scan.positions)
            elif not deadline.passed():
                (self._wait or self._sleep)(NO_LOGS, lambda: not self.is_idle(), deadline)
            elif may_stop:
                raise StopIteration
            else:  # the scan may not have seen what was appended before this call
                self._join(self._scan.positions)
                may_stop = True
        raise errors.ForkedError("this iterator belongs to the parent process: read again in the child")

    def _read_due(self) -> Reader:
        with _locks[self._forks]:
            if not self._ranges:
                self._ranges, self._due = [(one, at, self._offsets[one]) for one, at in self._due.items()], {}
        (partition, start, end), *others = self._ranges
        wanted = KeyRange(self._key, lambda _: partition, start, end)
        if self.source.topic.settings["key_index"] and not others:
            with suppress(errors.TopicSettingsError):  # the index was turned off
                return KeyReader(self._backend, self.source, wanted)
        records, recent = [], self._scan.recent.copy()
        for partition, start, end in self._ranges:
            found = [one for _, one in recent if one.partition == partition and one.columns.offsets[-1] >= start]
            has_start = found and start >= max(found[0].columns.offsets[0], self._first_ends[partition])
            if not has_start or found[-1].columns.offsets[-1] + 1 < end:
                source = self.source._replace(ranges=[Range(*one) for one in self._ranges], grows=False)
                return self._backend.reader([source], follow=False, wait=self._wait)
            for one in found:
                part = one.part(bisect_left(one.columns.offsets, start), bisect_left(one.columns.offsets, end))
                if (columns := with_key(part.columns, self._key)).values:
                    records.append(one._replace(source=self.source, columns=columns))
        return KeyReader(self._backend, self.source, wanted, KeyPage(partition, records, 0, 0))

    def _sleep(self, _: object, ready: Callable[[], bool], deadline: clock.Deadline) -> None:
        """Wait on a plain lock. Unlike an event, it is safe with signal handlers, and its release never blocks."""
        (asleep := threading.Lock()).acquire()
        self.wakers = [asleep.release]
        lifecycle.before_waiting(self.wake)
        is_main = threading.get_ident() == lifecycle.main.ident  # on Windows, Ctrl-C does not interrupt the wait
        if not ready():
            asleep.acquire(timeout=min(deadline.left(), MAX_SLEEP if is_main else background.MAX_WAIT_SECONDS))
        if self.may_be_exiting():
            clock.sleep(MAX_SLEEP)

    def may_be_exiting(self) -> bool:
        """If so, pause before raising `ClosedError`: Python may abort if a daemon thread prints while it exits."""
        return self._handle.is_closed and threading.current_thread().daemon
