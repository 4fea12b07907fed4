"""Restore: build a store from the newest snapshot that is old enough, and the log after it.

A restore takes a new fencing token, and starts the store in an era that is derived from it. `archive` has the layout of
the objects.
"""

import contextlib
import os
from collections import deque
from collections.abc import Generator, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import Final, Literal, NamedTuple

from kafkalite.backup import archive
from kafkalite.backup.archive import CLOCK, CLOCK_TOLERANCE_MS, GENERATIONS, LOG, RESTORE_ERAS, RESTORES, Entry
from kafkalite.backup.bucket import Bucket, name_of
from kafkalite.errors import (
    AuthenticationError,
    BackupError,
    ConfigError,
    CorruptRecordError,
    StoreNotFoundError,
    StorePermissionError,
)
from kafkalite.model import EPOCH, Progress
from kafkalite.reports import RestoreReport
from kafkalite.runtime.log import log
from kafkalite.storage.copy import shipping
from kafkalite.system import disk
from kafkalite.system.clock import now_ms

DOWNLOADS: Final = 8
"""Objects that are downloaded at the same time, and held in memory. They are decompressed one at a time."""
RETRY_SECONDS: Final = 120
"""How long a request is repeated without progress, if the bucket is busy or the connection fails."""
UNCLAIMED_TOKENS: Final = 4096
"""A restore takes one of this many tokens at random if it cannot write to the bucket, or is the first to claim one."""
NEVER: Final = 2**63
MILLISECOND: Final = timedelta(milliseconds=1)


class _DamagedSnapshotError(CorruptRecordError):
    """An older snapshot and the log may still have everything."""


def restore(
    url: str,
    path: str | os.PathLike[str],
    *,
    until: datetime | None = None,
    clock: Literal["ahead", "behind"] | None = None,
    progress: Progress | None = None,
    check_progress: Progress | None = None,
) -> RestoreReport:
    """Create a store from a continuous backup, and check it.

    The store ends at a commit boundary, and has the topics, group offsets, scheduled records and users of that moment.
    It is not replicated, and only this user can access it. It appears at `path` only when it is complete. The restore
    adds a small object to the bucket, with which the new store can continue the backup, if you pass `take_over`.

    Args:
        url: The URL that was passed to the `Uploader`.
        path: A path that does not exist. Without a suffix, or with a trailing separator, the store is a directory.
        until: Restore only what was uploaded by this time, which needs a time zone. `None` restores everything.
        clock: If the uploader's clock went back near `until`: whether it was "ahead" before that, or "behind" after.
        progress: Called in this thread as `progress(downloaded, total)`, counted in bytes.
        check_progress: Called in this thread as `check_progress(checked, total)` afterward, counted in bytes.

    Returns:
        The store's path, and the time to which it was restored.

    Raises:
        StoreExistsError: `path` exists.
        StoreNotFoundError: The URL has no complete snapshot, or none from before `until`.
        CorruptRecordError: An object is missing or damaged. The message has the latest `until` that avoids it.
        BackupError: The bucket does not exist or is unreachable, or a request has kept failing for two minutes.
        ForkedError: This process was forked after its parent had used a continuous backup or obstore.
        AuthenticationError: The object storage refused the credentials.
        StoreFullError: The disk is full.
        ConfigError: The URL or `until` is not valid, or the uploader's clock was wrong near `until`.
    """
    if until is not None and (not isinstance(until, datetime) or until.utcoffset() is None):
        raise ConfigError(f"until={until!r} is not valid: pass a datetime with a time zone, or None")
    if clock not in (None, "ahead", "behind"):
        raise ConfigError(f'clock={clock!r} is not valid: pass "ahead", "behind" or None')

    until_ms = NEVER if until is None else (until - EPOCH) // MILLISECOND
    with contextlib.closing(Bucket(url, retry_seconds=RETRY_SECONDS)) as bucket:
        job = _Restore(bucket, _Cutoff(bucket, until_ms, clock), progress)
        numbers = list(bucket.sizes(GENERATIONS))
        for number in reversed(numbers):
            try:
                if report := job.run(number, os.fspath(path), check_progress):
                    return report
            except _DamagedSnapshotError as error:
                log().warning("%s: trying an older snapshot", str(error))
                job.damage = job.damage or str(error)

    if job.damage:
        raise CorruptRecordError(f"{job.damage}, and there is no older snapshot: nothing was restored")
    if numbers:
        raise StoreNotFoundError(
            f"{bucket.url} begins at {_iso8601(job.oldest_ms)}: restore to that time or a later one"
        )
    raise StoreNotFoundError(f"{bucket.url} has no complete snapshot: check the URL, and the log of the uploader")


def _iso8601(time_ms: int) -> str:
    return (EPOCH + time_ms * MILLISECOND).isoformat(timespec="milliseconds").replace("+00:00", "Z")


class _ClockJump(NamedTuple):
    """The uploader's clock went back from `from_ms` to `to_ms`, so it showed the times between those twice."""

    number: int
    """The first object of the log after the jump."""
    from_ms: int
    to_ms: int

    def casts_doubt_on(self, entry: Entry) -> bool:
        """Return whether an object's time contradicts its place in the log, judged by the clock across the jump."""
        if entry.number < self.number:
            return entry.time_ms > self.to_ms  # It was uploaded before the jump, but has a later time.
        return entry.time_ms < self.from_ms  # It was uploaded after the jump, but has an earlier time.


class _Cutoff:
    """Which objects of the log were uploaded by a time.

    Where the uploader's clock went back, the times before that or those after it are wrong. Only the user knows which.
    """

    def __init__(self, bucket: Bucket, until_ms: int, clock: str | None) -> None:
        self._url = bucket.url
        self.until_ms = until_ms

        numbers = () if until_ms == NEVER else bucket.sizes(CLOCK)
        entries = [archive.read_intact(bucket, CLOCK, number) for number in numbers]
        jumps = [
            _ClockJump(entry.number, from_ms=entry.began_ms, to_ms=entry.time_ms)
            for entry in entries
            if entry is not None
        ]
        if len(jumps) < len(numbers) and not clock:
            raise CorruptRecordError(f"{bucket.url}/{CLOCK} has a damaged object: pass --clock behind to ignore it")

        self._clock_jumps = [] if clock else jumps
        """The jumps that the user has not explained."""
        self._refuses_future_times = not clock and until_ms != NEVER
        """Times matter only with `until`, and by passing `clock` the user has decided which of them to believe."""
        self._first = 0
        """Objects before this number are included, whatever their time."""
        self._end = NEVER
        """Objects from this number on are excluded, whatever their time."""
        if clock == "ahead":
            self._first = max((jump.number for jump in jumps if jump.to_ms <= until_ms), default=0)
        elif clock == "behind":
            self._end = min((jump.number for jump in jumps if jump.from_ms >= until_ms), default=NEVER)

        for jump in self._clock_jumps:
            if jump.to_ms <= until_ms < jump.from_ms:
                raise self._clock_jump_error(jump)

    def includes(self, entry: Entry) -> bool:
        if entry.number < self._first:
            return True
        return entry.number < self._end and entry.time_ms <= self.until_ms

    def may_follow(self, entry: Entry) -> bool:
        """Return whether the next object has to be read. It may be the damaged one that `until` avoids."""
        return entry.number < self._first or entry.time_ms < self.until_ms

    def verify(self, entry: Entry) -> None:
        """Raise `ConfigError` if the last included or the first excluded object may belong on the other side."""
        for jump in self._clock_jumps:
            if jump.casts_doubt_on(entry):
                raise self._clock_jump_error(jump)

        # A clock that is still ahead has not gone back yet, so no jump reveals it.
        if self._refuses_future_times and entry.time_ms > max(self.until_ms, now_ms()) + CLOCK_TOLERANCE_MS:
            raise ConfigError(
                f"{self._url}/{entry.name} has a time in the future, {_iso8601(entry.time_ms)}, so it may be from "
                f"before {_iso8601(self.until_ms)}: pass --clock ahead to restore what precedes it, or a later --until"
            )

    def _clock_jump_error(self, jump: _ClockJump) -> ConfigError:
        return ConfigError(
            f"the clock of the uploader of {self._url} went back from {_iso8601(jump.from_ms)} to "
            f"{_iso8601(jump.to_ms)}, so it is unknown what was uploaded by {_iso8601(self.until_ms)}: pass --clock "
            "ahead if the first of these times is wrong, or --clock behind if the second one is"
        )


class _Restore:
    """The attempts of one restore, each with another generation."""

    def __init__(self, bucket: Bucket, cut: _Cutoff, progress: Progress | None) -> None:
        self._bucket = bucket
        self._cut = cut
        self._progress = progress or (lambda *_: None)
        self._done = self._total = 0
        self.oldest_ms = 0
        self.damage = ""
        """Why the newest suitable snapshot cannot be used."""

    def run(self, number: int, path: str, check_progress: Progress | None) -> RestoreReport | None:
        """Restore from one generation; None if it is too new."""
        bucket = self._bucket
        directory = archive.snapshot_of(number)
        try:
            generation = archive.read(bucket, name_of(GENERATIONS, number))
        except CorruptRecordError as error:
            raise _DamagedSnapshotError(str(error)) from None

        # The snapshot has the state at the generation's beginning, so that is the time that counts.
        self.oldest_ms = generation.began_ms
        generation = generation._replace(time_ms=generation.began_ms)
        if not self._cut.includes(generation):
            return None

        part_sizes = bucket.sizes(directory)
        log_sizes = bucket.sizes(LOG, number + 1)
        self._done = 0
        self._total = sum(part_sizes.values()) + sum(log_sizes.values())
        with shipping.building(path) as builder:
            self._progress(0, self._total)
            try:
                with contextlib.closing(self._download(directory, range(generation.parts), part_sizes)) as snapshot:
                    for part in snapshot:
                        builder.add(part.pieces)
            except CorruptRecordError as error:
                raise _DamagedSnapshotError(str(error)) from None

            last = self._add_log(builder, generation, log_sizes)
            self._cut.verify(last)
            self._progress(self._total, self._total)

            newest = archive.first_intact(bucket, LOG, reversed(log_sizes)) or last
            era = self._claim(newest, last) * RESTORE_ERAS
            records = builder.finish(last.end, era - 1, check_progress)
        return RestoreReport(disk.real_path(Path(path)), number, EPOCH + last.time_ms * MILLISECOND, records)

    def _claim(self, newest: Entry, last: Entry) -> int:
        """Return a fencing token that is higher than the log's, and that no other restore from this URL has."""
        bucket = self._bucket
        restore_id = disk.random_bytes(8)
        taken = [number for number in bucket.sizes(RESTORES) if number < archive.MAX_ERA // RESTORE_ERAS // 2]
        token = max([newest.era // RESTORE_ERAS, *taken])
        if token not in taken:
            # Restores from other URLs of this store count from the same token. A random step keeps them apart.
            token += int.from_bytes(restore_id[:4]) % UNCLAIMED_TOKENS

        try:
            while True:
                token += 1
                name = name_of(RESTORES, token)
                claim = Entry(name, newest.store_id, restore_id, now_ms(), newest.era, start=newest.end, end=last.end)
                stored = archive.write(bucket, claim)
                if stored is not None and stored.uploader == restore_id:
                    return token
        except (AuthenticationError, BackupError, StorePermissionError) as error:
            log().warning(
                "the restore could not be recorded in the bucket, so the restored store may need another URL for its "
                "own backup: %s",
                str(error),
            )
            return token + 1 + int.from_bytes(restore_id) % UNCLAIMED_TOKENS

    def _add_log(self, builder: shipping.StoreBuilder, last: Entry, sizes: Mapping[int, int]) -> Entry:
        """Add the log after a generation's beginning; return the last object that was added."""
        numbers = range(last.number + 1, max(sizes, default=0) + 1)
        restart = None  # The first beginning of a generation that does not continue the journal.
        try:
            with contextlib.closing(self._download(LOG, numbers, sizes)) as entries:
                while self._cut.may_follow(last) and (entry := next(entries, None)):
                    if not self._cut.includes(entry):
                        self._cut.verify(entry)
                        break
                    if entry.start == last.end and restart is None:
                        builder.add(entry.pieces)
                        last = entry
                    elif entry.pieces or self.damage:
                        raise CorruptRecordError(self.damage or f"{entry.name} follows a snapshot that is missing")
                    elif restart is None:
                        restart = entry
        except CorruptRecordError as error:
            raise CorruptRecordError(
                f"{error}, so nothing was restored. To restore everything before that object, pass "
                f"--until {_iso8601(last.time_ms)}"
            ) from None

        if restart is not None:
            log().warning(
                "%s began a new generation at %s, and its snapshot is unfinished: the store is restored to %s",
                self._bucket.url,
                _iso8601(restart.time_ms),
                _iso8601(last.time_ms),
            )
        return last

    def _download(self, directory: str, numbers: Iterable[int], sizes: Mapping[int, int]) -> Generator[Entry]:
        """Yield objects in order, while the next ones are downloaded."""
        pool = ThreadPoolExecutor(DOWNLOADS, "kafkalite-restore")
        names = (name_of(directory, number) for number in numbers)
        # Taking an item from this generator starts its download.
        started = ((name, pool.submit(self._bucket.get, name)) for name in names)
        try:
            ahead = deque(islice(started, DOWNLOADS))
            while ahead:
                name, download = ahead.popleft()
                entry = archive.decode(self._bucket, name, download.result(), with_pieces=True)
                ahead += islice(started, 1)
                yield entry
                self._done += sizes.get(entry.number, 0)
                self._progress(self._done, self._total)
        finally:
            pool.shutdown(wait=False, cancel_futures=True)
