"""Restore: build a store from the newest snapshot that is old enough, and the log after it."""

import contextlib
import os
from collections import deque
from collections.abc import Generator, Iterable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.backup import archive
from kafkalite.backup.archive import GENERATIONS, LOG, RESTORE_ERAS, Entry
from kafkalite.backup.bucket import Bucket, name_of
from kafkalite.errors import ConfigError, CorruptRecordError, StoreNotFoundError
from kafkalite.log import log
from kafkalite.model import EPOCH
from kafkalite.storage.maintenance import shipping
from kafkalite.storage.maintenance.backup import Progress

DOWNLOADS: Final = 8
"""Objects that are downloaded at the same time, and held in memory."""
MILLISECOND: Final = timedelta(milliseconds=1)


class RestoreReport(NamedTuple):
    """The result of a restore.

    Attributes:
        path: The path of the restored store.
        generation: The number of the generation whose snapshot was used.
        uploaded_at: When the last restored object was uploaded.
        records: The number of records that the check has verified, including internal ones.
    """

    path: Path
    generation: int
    uploaded_at: datetime
    records: int


class _DamagedSnapshotError(CorruptRecordError):
    """An older snapshot and the log may still have everything."""


def restore(
    url: str,
    path: str | os.PathLike[str],
    *,
    until: datetime | None = None,
    progress: Progress | None = None,
    check_progress: Progress | None = None,
) -> RestoreReport:
    """Create a store from a continuous backup, and check it.

    The store ends at a commit boundary, and has the topics, group offsets, scheduled records and users of that moment.
    It is not replicated, and only this user can access it. It appears at `path` only when it is complete.

    Args:
        url: The URL that was passed to the `Uploader`.
        path: A path that does not exist. Without a suffix, or with a trailing separator, the store is a directory.
        until: Restore only what was uploaded by this time, which needs a time zone. `None` restores everything.
        progress: Called in this thread as `progress(downloaded, total)`, counted in bytes.
        check_progress: Called in this thread as `check_progress(checked, total)` afterward, counted in bytes.

    Returns:
        The store's path, and the time to which it was restored.

    Raises:
        StoreExistsError: `path` exists.
        StoreNotFoundError: The URL has no complete snapshot, or none from before `until`.
        CorruptRecordError: An object is missing or damaged. The message has the latest `until` that avoids it.
        BackupError: The object storage failed or did not answer.
        AuthenticationError: The object storage refused the credentials.
        StoreFullError: The disk is full.
        ConfigError: The URL or `until` is not valid.
    """
    if until is not None and (not isinstance(until, datetime) or until.utcoffset() is None):
        raise ConfigError(f"until={until!r} is not valid: pass a datetime with a time zone, or None")
    bucket = Bucket(url)
    job = _Restore(bucket, 2**63 if until is None else (until - EPOCH) // MILLISECOND, progress)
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
        raise StoreNotFoundError(f"{bucket.url} begins at {_shown(job.oldest_ms)}: restore to that time or a later one")
    raise StoreNotFoundError(f"{bucket.url} has no complete snapshot: check the URL, and the log of the uploader")


def _shown(time_ms: int) -> str:
    return (EPOCH + time_ms * MILLISECOND).isoformat(timespec="milliseconds").replace("+00:00", "Z")


class _Restore:
    """The attempts of one restore, each with another generation."""

    def __init__(self, bucket: Bucket, until_ms: int, progress: Progress | None) -> None:
        self._bucket = bucket
        self._until_ms = until_ms
        self._progress = progress or (lambda *_: None)
        self._done = self._total = 0
        self.oldest_ms = 0
        self.damage = ""
        """Why the newest suitable snapshot cannot be used."""

    def run(self, number: int, path: str, check_progress: Progress | None) -> RestoreReport | None:
        """Restore from one generation; None if it is too new."""
        bucket, directory = self._bucket, archive.snapshot_of(number)
        try:
            generation = archive.read(bucket, name_of(GENERATIONS, number))
        except CorruptRecordError as error:
            raise _DamagedSnapshotError(str(error)) from None
        self.oldest_ms = generation.began_ms
        if generation.began_ms > self._until_ms:
            return None
        parts, entries = bucket.sizes(directory), bucket.sizes(LOG, number + 1)
        self._done, self._total = 0, sum(parts.values()) + sum(entries.values())
        with shipping.building(path) as builder:
            self._progress(0, self._total)
            try:
                with contextlib.closing(self._download(directory, range(generation.parts), parts)) as snapshot:
                    for part in snapshot:
                        builder.add(part.pieces)
            except CorruptRecordError as error:
                raise _DamagedSnapshotError(str(error)) from None
            last = self._add_log(builder, generation._replace(time_ms=generation.began_ms), entries)
            self._progress(self._total, self._total)
            newest = archive.read_intact(bucket, LOG, max(entries, default=number)) or last
            era = (max(last.era, newest.era) // RESTORE_ERAS + 1) * RESTORE_ERAS
            records = builder.finish(last.end, era - 1, check_progress)
        return RestoreReport(Path(os.path.realpath(path)), number, EPOCH + last.time_ms * MILLISECOND, records)

    def _add_log(self, builder: shipping.Builder, last: Entry, sizes: Mapping[int, int]) -> Entry:
        """Add the log after a generation's beginning; return the last object that was added."""
        numbers, restart = range(last.number + 1, max(sizes, default=0) + 1), None
        try:
            with contextlib.closing(self._download(LOG, numbers, sizes)) as entries:
                while last.time_ms < self._until_ms and (entry := next(entries, None)):
                    if entry.time_ms > self._until_ms:
                        break
                    if entry.start == last.end and restart is None:
                        builder.add(entry.pieces)
                        last = entry
                    elif entry.pieces or self.damage:
                        raise CorruptRecordError(self.damage or f"{entry.name} follows a snapshot that is missing")
                    else:
                        restart = restart or entry
        except CorruptRecordError as error:
            raise CorruptRecordError(
                f"{error}, so nothing was restored. To restore everything before that object, pass "
                f"--until {_shown(last.time_ms)}"
            ) from None
        if restart is not None:
            log().warning(
                "%s began a new generation at %s, and its snapshot is unfinished: the store is restored to %s",
                self._bucket.url, _shown(restart.time_ms), _shown(last.time_ms),
            )  # fmt: skip
        return last

    def _download(
        self, directory: str, numbers: Iterable[int], sizes: Mapping[int, int]
    ) -> Generator[Entry, None, None]:
        """Yield objects in order, while the next ones are downloaded."""
        pool, ahead = ThreadPoolExecutor(DOWNLOADS, "kafkalite-restore"), deque[Future[Entry]]()
        started = (pool.submit(archive.read, self._bucket, name_of(directory, number)) for number in numbers)
        try:
            ahead += islice(started, DOWNLOADS)
            while ahead:
                entry = ahead.popleft().result()
                ahead += islice(started, 1)
                yield entry
                self._done += sizes.get(entry.number, 0)
                self._progress(self._done, self._total)
        finally:
            pool.shutdown(wait=False, cancel_futures=True)
