"""Followers: `read(until=None)`, and key followers in particular: `read(key=..., until=None)`.

The key followers of a topic in one store handle share a `Scan`, a thread that reads the new records. When it meets a
followed key, it marks those offsets as due for that key's followers, and wakes them. A `KeyFollower` reads its due
offsets itself, as a bounded `read(key=...)` does. So a slow follower buffers no records, only ranges of offsets.

A scan starts at the last stable offset; what a follower needs before that is due when it joins. A scan never changes
its partitions. Instead it is closed, and its followers join a new one. That happens when:

- a follower needs another partition. The new scan covers the whole topic.
- partitions are added.
- it meets damaged or removed records. Each follower's own read then shows whether they concern it.

Any other error is passed to all followers. The scan refers to them weakly, and ends after the last one.

A `Source` is a topic with the offsets to read. If it `grows`, partitions that are added later are followed too. A
`Wait` is a function `(logs, is_ready, deadline)` that does a reader's sleeping; asyncio passes its own. Followers wait
for `NO_LOGS`, because it is the scan that wakes them, and not an append.
"""

import copy
import threading
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, repeat
from typing import Final, TypeVar
from weakref import WeakSet, WeakValueDictionary

from kafkalite import errors
from kafkalite.api.handle import Handle
from kafkalite.api.history import KeyReader
from kafkalite.api.writing import write_order
from kafkalite.backend import calls
from kafkalite.backend.protocols import Backend, Fetched, KeyPage, KeyRange, Range, Reader, Source
from kafkalite.formats.records.limits import DECODED_HEADER_BYTES, record_size
from kafkalite.formats.records.native import with_key
from kafkalite.runtime import mutex
from kafkalite.system import background, clock, forking, greenlets, lifecycle, main_thread
from kafkalite.system.wakeup import MAX_SLEEP, NO_LOGS, POLL_SLEEP, Wait

T = TypeVar("T")
_Partitioner = Callable[[bytes], int]
"""Returns the partition of a key."""

REFRESH_SECONDS: Final = 2.0
"""How often a scan checks whether its topic was deleted, or has new partitions."""
RECENT_BATCHES: Final = 256
"""The maximum number of batches in `Scan.recent`."""
RECENT_BYTES: Final = 8 * 1024 * 1024
"""The maximum size of `Scan.recent`, without its oldest batch."""

_scans: Final = WeakValueDictionary[object, "Scan"]()
"""The newest scan, by process, handle and topic."""
_locks: Final = defaultdict[int, mutex.RLock](mutex.RLock)
"""The lock that guards the offsets of all scans and followers. Its holder does no I/O.

The key is `forking.forks`, so that a forked child gets a new lock: a thread of the parent may have held the old one.
"""


class Follower:
    """A `Reader` without an end. Before it waits, it stores the sends of this process to its topics, if it can."""

    def __init__(self, reader: Reader, backend: Backend, topic_names: Sequence[str]) -> None:
        self._reader = reader
        self._backend = backend
        self._topic_names = topic_names

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`. Raises StopIteration if none arrive within `timeout`."""
        if write_order.has_sends(self._backend, self._topic_names):
            # Do not use `suppress` here: Ctrl-C in its `__exit__` would drop the records.
            try:
                return self._reader.take(decode, 0)
            except StopIteration:
                write_order.sends_to(self._backend, self._topic_names).try_store(timeout)
        return self._reader.take(decode, timeout)


class Scan:
    """Reads new records for the followers of a topic, in a thread of its own.

    Create it and add its first follower without releasing the lock, because a scan ends when it finds no followers.
    """

    def __init__(self, handle: Handle, source: Source, positions: dict[int, int], partition_count: int) -> None:
        self._backend = handle.backend
        self._topic = source.topic
        self._partition_count = partition_count
        self.positions = positions
        """By partition, the offset before which the followers have been notified."""
        self.followers = WeakValueDictionary[bytes | None, WeakSet[KeyFollower]]()
        """The followers of each key. Only they keep their set alive, so a key disappears with its last follower."""
        self.recent = deque[tuple[int, Fetched]](maxlen=RECENT_BATCHES)
        """The last batches of a remote topic without a key index, where a follower's own read needs a new consumer.

        Each batch comes with the running total of bytes up to its end.
        """

        self.is_closed = False
        self.has_failed = False
        """Whether new followers must start another scan. This one continues for the followers that it has."""
        self._next_refresh = clock.Deadline(REFRESH_SECONDS)
        self._must_poll = self._backend.is_remote and greenlets.is_active()
        """Whether the reader must not wait, because no other greenlet runs while librdkafka waits."""

        ranges = [Range(partition, position, None) for partition, position in positions.items()]
        source = source._replace(ranges=ranges, grows=False, only_key=None)
        wait = self._between_reads if self._backend.is_remote else None
        reader = self._backend.reader([source], follow=True, wait=wait)

        # Closing the store closes its children, which ends the scan.
        handle.children.add(self)
        thread = background.BackgroundThread("kafkalite-scan", lingers=False)
        thread.after(0, lambda: self._run(reader))

    def _run(self, reader: Reader) -> None:
        """Read new records and notify their followers, in the scan's thread, until the scan is closed."""
        while not self.is_closed:
            try:
                self._between_reads()
                timeout = 0 if self._must_poll else MAX_SLEEP
                reader.take(self._notify_followers, timeout)
            except StopIteration:
                # The topic is idle, or the scan is over.
                self.recent.clear()
            except Exception as error:  # noqa: BLE001  (raised in each follower)
                self._handle_error(error)
        self.close()

    def _between_reads(self, *_: object) -> None:
        """Raise StopIteration if the scan is over. Otherwise let other greenlets run, and keep the topic up to date.

        A remote reader also calls this as its `Wait`, because its `take` may outlast the timeout.
        """
        # Without the lock, a follower could join between the test and the closing.
        with _locks[forking.forks]:
            if self.is_closed or not self.followers or self._topic.partition_count != self._partition_count:
                self.is_closed = True
                raise StopIteration

        if greenlets.is_active():
            pause = POLL_SLEEP if self._must_poll else 0
            clock.sleep(pause)

        if self._next_refresh.passed():
            # A timeout is no error: followers wait for a server, however long it is down.
            with suppress(errors.KafkaTimeoutError):
                # This updates `_topic` in place, and raises `UnknownTopicError` if the topic was deleted.
                self._backend.topics.current(self._topic)
            self._next_refresh = clock.Deadline(REFRESH_SECONDS)

    def _notify_followers(self, fetched: Fetched) -> None:
        """Make a batch due for the followers of its keys, each from the first record with its key."""
        if self._backend.is_remote and not self._topic.settings["key_index"]:
            self._keep_recent(fetched)

        offsets = fetched.columns.offsets
        keys = fetched.columns.keys
        with _locks[forking.forks]:
            if self.is_closed:
                return  # The followers may already have joined another scan.

            # The plain dict inside the `WeakValueDictionary` can intersect its keys in C, without a loop in Python.
            followed_keys = vars(self.followers)["data"].keys() & keys
            end = offsets[-1] + 1
            for key in followed_keys:
                for follower in self.followers.get(key, ()):
                    start = offsets[keys.index(key)]
                    follower.add_due(fetched.partition, start, end)
            self.positions[fetched.partition] = end

    def _keep_recent(self, fetched: Fetched) -> None:
        """Add a batch to `recent`, and drop the oldest ones that exceed `RECENT_BYTES`."""
        columns = fetched.columns
        total_bytes = 0
        if self.recent:
            total_bytes, _ = self.recent[-1]
        total_bytes += sum(
            map(record_size, columns.keys, columns.values, columns.headers, repeat(DECODED_HEADER_BYTES))
        )
        self.recent.append((total_bytes, fetched))

        while True:
            oldest_total_bytes, _ = self.recent[0]
            if total_bytes - oldest_total_bytes <= RECENT_BYTES:
                return
            self.recent.popleft()

    def _handle_error(self, error: Exception) -> None:
        """Close the scan if a new one would avoid the error. Otherwise report the error, and pause before a retry."""
        with suppress(Exception):
            if self._would_new_scan_avoid(error):
                self.close()

        if not self.is_closed:
            self.has_failed = True
            self._wake_all(error)
            clock.sleep(MAX_SLEEP)

    def _would_new_scan_avoid(self, error: Exception) -> bool:
        """Return whether an error is about damaged or removed records, and a new scan would start after them."""
        if not isinstance(error, errors.CorruptRecordError | errors.OffsetOutOfRangeError):
            return False

        bounds = self._backend.topics.stable_bounds(self._topic, list(self.positions))
        if isinstance(error, errors.CorruptRecordError):
            return any(self.positions[partition] < end for partition, (_, end) in bounds.items())
        return any(self.positions[partition] < log_start for partition, (log_start, _) in bounds.items())

    def _wake_all(self, error: Exception | None = None) -> None:
        with _locks[forking.forks]:
            for follower in chain.from_iterable(self.followers.values()):
                if error is not None:
                    follower.error = error
                follower.wake()

    def close(self) -> None:
        """Stop scanning. The followers join another scan, unless the store is closed."""
        self.is_closed = True
        self._wake_all()


class KeyFollower:
    """A `Reader` of `source.only_key` without an end. It first returns the records of `history`.

    `partition_of` is passed for an indexed key, unless the user chose a partition. The follower asks it again for each
    scan, because the key's partition changes if an empty topic gets more partitions.
    """

    def __init__(
        self,
        handle: Handle,
        source: Source,
        wait: Wait | None,
        history: KeyReader | None = None,
        partition_of: _Partitioner | None = None,
    ) -> None:
        self._handle = handle
        self._backend = handle.backend
        self.source = source
        self._key = source.only_key or b""
        self._wait = wait
        self._partition_of = partition_of
        self._forks = forking.forks

        self._due_starts: dict[int, int] = {}
        """By partition, the first offset that is due. A partition in which nothing is due has no entry."""
        self._due_ends: dict[int, int] = {}
        """For each followed partition, the end of the offsets that are due or were already read."""
        for partition, start, _ in source.ranges:
            # `history` returns the records up to the `end` of its page, so only later ones can become due.
            self._due_ends[partition] = start if history is None else history.page.end
        self._initial_ends: dict[int, int] = {}
        """Where each partition ended when following began.

        Earlier records must not be taken from `Scan.recent`, because they may have been deleted by then.
        """

        self._current_ranges: list[tuple[int, int, int]] = []
        """The offsets that were due and are now being read, as (partition, start, end)."""
        self._reader: Reader | None = history
        self.error: Exception | None = None
        """An error of the scan, which `take` has yet to raise."""
        self.wakers: list[Callable[[], object]] = []
        """The function that ends the current wait, if any. Popping it is atomic, so it is called only once."""

        self._join({})

    def _join(self, scanned_positions: dict[int, int]) -> None:
        """Join the topic's scan, or start one.

        Args:
            scanned_positions: The positions of this follower's previous scan. All records after them become due.
        """
        topic = self.source.topic
        partition_count = self._backend.topics.recent(topic).partition_count
        partitions = self._needed_partitions(partition_count)

        # Copy the scan's positions before fetching the bounds. Then they can exceed the ends only if a log has shrunk.
        scan_key = (self._forks, self._handle, topic)
        scan = _scans.get(scan_key)
        needs_whole_topic = False
        earlier_positions = {}
        if scan is not None:
            needs_whole_topic = not scan.is_closed and not partitions <= scan.positions.keys()
            earlier_positions = {partition: scan.positions.get(partition, 0) for partition in partitions}

        # Fetching the bounds is I/O, so it must happen outside the lock.
        partitions_to_scan = range(partition_count) if needs_whole_topic else list(partitions)
        bounds = self._backend.topics.stable_bounds(topic, partitions_to_scan)
        ends = {partition: end for partition, (_, end) in bounds.items()}
        has_log_shrunk = any(earlier_positions.get(partition, 0) > end for partition, end in ends.items())

        with _locks[self._forks]:
            if scan is not None and has_log_shrunk:
                scan.has_failed = True  # After a restore, for example, the scan would miss the next records.

            scan = _scans.get(scan_key)  # Another follower may have started a scan meanwhile.
            if scan is not None and not scan.has_failed and not partitions <= scan.positions.keys():
                scan.close()
            if scan is None or scan.is_closed or scan.has_failed:
                scan = Scan(self._handle, self.source, ends, partition_count)
                _scans[scan_key] = scan

            for partition in partitions:
                self._add_backlog(
                    partition, bounds[partition], scanned_positions.get(partition, 0), scan.positions[partition]
                )

            peers = scan.followers.setdefault(self._key, WeakSet())
            peers.add(self)
            self._scan = scan
            self._peers = peers  # The scan refers to this set only weakly.

    def _needed_partitions(self, partition_count: int) -> set[int]:
        """Return the partitions to follow, now that the topic has this many."""
        partitions = set(self._due_ends)
        if self.source.grows:
            partitions.update(range(partition_count))
        if self._partition_of is not None:
            partitions.add(self._partition_of(self._key))
        return partitions

    def _add_backlog(self, partition: int, bounds: tuple[int, int], old_position: int, new_position: int) -> None:
        """Make the existing records of a partition due, on joining a scan. The caller must hold the lock.

        Args:
            partition: The partition, which may be new to this follower.
            bounds: Its log start offset and its last stable offset.
            old_position: How far the follower's previous scan got, or 0.
            new_position: Where the scan that it joins is.
        """
        log_start, end = bounds
        start = old_position if partition in self._due_ends else log_start
        self._due_ends.setdefault(partition, log_start)
        self._initial_ends.setdefault(partition, end)

        if new_position < log_start:
            # The offsets up to the log start may have had only transaction markers, so leave them to the scan. If
            # records were removed there, the scan will fail.
            self.add_due(partition, start, new_position)
        else:
            self.add_due(partition, start, max(new_position, end))

    def add_due(self, partition: int, start: int, end: int) -> None:
        """Record that these offsets may have the key, and that no others since the last call do.

        The caller must hold the lock. Partitions that are not followed are ignored.
        """
        start = max(start, self._due_ends.get(partition, end))
        if start < end:
            # This is one statement, so that an interrupt changes either both bounds or neither.
            self._due_starts[partition], self._due_ends[partition] = self._due_starts.get(partition, start), end
            self.wake()

    def wake(self) -> None:
        """End the current wait, if there is one. This is safe in any thread, and in a signal handler."""
        with suppress(IndexError):
            waker = self.wakers.pop()
            waker()

    def is_idle(self) -> bool:
        """Return whether `take` would wait. A caller that does its own waiting must set `wakers` before it asks."""
        if self._reader or self._current_ranges or self._due_starts or self.error:
            return False
        return not self._scan.is_closed and not self._handle.is_closed and self._forks == forking.forks

    def take(self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`. Raises StopIteration if none arrive within `timeout`."""
        deadline = clock.Deadline(timeout)
        if not self._backend.is_remote:
            return self._take(decode, deadline)

        # The deadline limits this reader's requests, but not those that a user's serde makes.
        decode_without_deadline: Callable[[Fetched], T] = partial(calls.unlimited, decode)
        # `following` repeats the call while the server is down, and raises StopIteration at the deadline.
        return calls.following(deadline, partial(self._take, decode_without_deadline, deadline))

    def _take(self, decode: Callable[[Fetched], T], deadline: clock.Deadline) -> T:
        """Do the work of `take`. Each pass of the loop does the most urgent thing, until there are records."""
        needs_final_check = not self._backend.is_remote
        while True:
            if self._forks != forking.forks:
                raise errors.ForkedError("this iterator belongs to the parent process: read again in the child")
            self._handle.check_open()

            if self._reader:
                # Do not use `suppress` here: Ctrl-C in its `__exit__` would drop the records.
                try:
                    return self._reader.take(decode, None)
                except StopIteration:
                    # This is one statement, because ranges that are left without their reader would be read again.
                    self._reader, self._current_ranges = None, []
            elif self.error:
                error = self.error
                self.error = None
                # All followers got the same error. Raising it would add their frames to it, and keep them alive.
                raise copy.copy(error) from error
            elif self._current_ranges or self._due_starts:
                self._reader = self._open_due_ranges()
            elif self._scan.is_closed:
                self._join(self._scan.positions)
            elif not deadline.passed():
                wait = self._wait or self._sleep
                wait(NO_LOGS, lambda: not self.is_idle(), deadline)
            elif needs_final_check:
                # The scan may not have reached what was appended before this call. Joining again makes that due.
                self._join(self._scan.positions)
                needs_final_check = False
            else:
                raise StopIteration

    def _open_due_ranges(self) -> Reader:
        """Return a reader of the due offsets. If this raises, the next call tries the same ranges again."""
        with _locks[self._forks]:
            if not self._current_ranges:
                ranges = [
                    (partition, start, self._due_ends[partition]) for partition, start in self._due_starts.items()
                ]
                # This is one statement, so that an interrupt neither loses nor repeats the offsets.
                self._current_ranges, self._due_starts = ranges, {}

        # The cheapest source is the key index. `TopicSettingsError` means that it was turned off meanwhile.
        partition, start, end = self._current_ranges[-1]
        key_range = KeyRange(self._key, partition_of=lambda _: partition, start=start, end=end)
        if self.source.topic.settings["key_index"] and len(self._current_ranges) == 1:
            with suppress(errors.TopicSettingsError):
                return KeyReader(self._backend, self.source, key_range)

        records = self._records_from_scan()
        if records is not None:
            only_page = KeyPage(partition, records, start=0, end=0)  # No offsets remain after this page.
            return KeyReader(self._backend, self.source, key_range, only_page)

        source = self.source._replace(ranges=[Range(*offsets) for offsets in self._current_ranges], grows=False)
        return self._backend.reader([source], follow=False, wait=self._wait)

    def _records_from_scan(self) -> list[Fetched] | None:
        """Return the key's records in the current ranges from `Scan.recent`, or None unless that covers them all."""
        recent = self._scan.recent.copy()  # The scan's thread changes the original without the lock.
        records = []
        for partition, start, end in self._current_ranges:
            batches = [
                batch for _, batch in recent if batch.partition == partition and batch.columns.offsets[-1] >= start
            ]
            if not batches:
                return None
            usable_start = max(batches[0].columns.offsets[0], self._initial_ends[partition])
            usable_end = batches[-1].columns.offsets[-1] + 1
            if start < usable_start or end > usable_end:
                return None

            for batch in batches:
                offsets = batch.columns.offsets
                part = batch.part(bisect_left(offsets, start), bisect_left(offsets, end))
                columns = with_key(part.columns, self._key)
                if columns.values:
                    records.append(batch._replace(source=self.source, columns=columns))
        return records

    def _sleep(self, _logs: object, is_ready: Callable[[], bool], deadline: clock.Deadline) -> None:
        """Sleep until `wake` is called, or at most until the deadline. This is the default `Wait`."""
        # Unlike an event, a plain lock is safe with signal handlers, and its release never blocks.
        sleep_lock = mutex.Lock()
        sleep_lock.acquire()
        self.wakers = [sleep_lock.release]
        # If a signal handler calls `close()`, this lets it end the sleep.
        lifecycle.before_waiting(self.wake)

        # The main thread sleeps only briefly, because on Windows, Ctrl-C does not interrupt the wait for a lock.
        is_main_thread = threading.get_ident() == main_thread.main.ident
        max_sleep = MAX_SLEEP if is_main_thread else background.MAX_WAIT_SECONDS
        # Test only after setting `wakers`, so that no wake-up is lost.
        if not is_ready():
            sleep_lock.acquire(timeout=min(deadline.left(), max_sleep))

        if self.may_be_exiting():
            clock.sleep(MAX_SLEEP)

    def may_be_exiting(self) -> bool:
        """Return whether this is a daemon thread whose store was closed, as happens when the interpreter exits.

        The caller then pauses before raising `ClosedError`: Python may abort if a daemon thread prints at exit.
        """
        return self._handle.is_closed and threading.current_thread().daemon
