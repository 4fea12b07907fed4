"""Copying: copy topics to another store of any layout. Records stay unchanged; offsets and settings are kept.

Batches are copied without decoding, a few MiB in each commit. A new topic is written under the temporary name
`unfinished-copy.ID` (ID is the source topic's id). One last commit gives all copied topics their final names, so a copy
is atomic. An interrupted copy can be resumed: the next one finds the unfinished topics. If their last batches match the
source's, it continues after them; if not, it deletes them and starts over.

Each batch is appended only if it gets its old offset. So if two processes copy the same topic at the same time, one of
them fails. `append=True` onto an existing topic keeps neither offsets nor atomicity: an interrupted copy leaves what it
appended, and a repeated one appends it twice.

If the first records of a partition were removed, its copy begins at the same offset: empty batches fill the earlier
offsets.

Not copied are the store's internal logs and the ids of producers (see `transfer`). Topics and their settings are
recreated. Consumer offsets are not copied; a backup includes them.
"""

import fnmatch
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from kafkalite.config import MIB
from kafkalite.errors import (
    ConfigError,
    OffsetConflictError,
    TopicSettingsError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.formats.records.envelope import SealedBatch
from kafkalite.storage.catalog import UNFINISHED, TopicState
from kafkalite.storage.commit import Append
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.maintenance import transfer
from kafkalite.storage.maintenance.log_start import remove_before
from kafkalite.system.locks import CleanerLock

COMMIT_BYTES: Final = 4 * MIB

Progress = Callable[[int, int], object]
"""Called as `progress(copied, total)`, counted in records."""


class CopiedTopic(NamedTuple):
    """The result of copying one topic.

    Attributes:
        name: The topic name.
        partitions: The number of partitions.
        records: The number of records that this call copied.
        bytes: The compressed size in bytes of the copied batches.
    """

    name: str
    partitions: int
    records: int
    bytes: int


class _Job(NamedTuple):
    """One topic to copy: its source and its end there, its target, and the next offset of each target partition."""

    source: TopicState
    bounds: Sequence[tuple[int, int]]
    target: TopicState
    starts: Sequence[int]
    is_new: bool


# Which topics


def compiled(patterns: Iterable[str], *, regex: bool) -> dict[str, re.Pattern[str]]:
    """Compile each pattern; raises `ConfigError`."""
    if isinstance(patterns, str):
        raise ConfigError(f"{patterns!r} is one pattern, but a list is required: pass [{patterns!r}]")
    try:
        return {pattern: re.compile(pattern if regex else fnmatch.translate(pattern)) for pattern in patterns}
    except re.error as error:
        raise ConfigError(f"{error.pattern!r} is not a regular expression: {error}") from error


def matching(source: Engine, patterns: dict[str, re.Pattern[str]], left_out: dict[str, re.Pattern[str]]) -> list[str]:
    """Return the topics that match a pattern, except excluded ones; raises `UnknownTopicError` if a pattern matches
    none.
    """
    names = [name for name in source.topic_names() if not name.startswith(UNFINISHED)]
    for text, pattern in patterns.items():
        if not any(map(pattern.fullmatch, names)):
            there = ", ".join(names[:10]) + (", …" if len(names) > 10 else "")
            raise UnknownTopicError(f"no topic of {source.place.path} matches {text!r}: there are {there or 'none'}")
    return [
        name
        for name in names
        if any(pattern.fullmatch(name) for pattern in patterns.values())
        and not any(pattern.fullmatch(name) for pattern in left_out.values())
    ]


# The copy


def copy(
    source: Engine,
    target: Engine,
    names: Sequence[str],
    *,
    append: bool,
    progress: Progress | None,
    abort_abandoned: transfer.AbortAbandoned,
) -> list[CopiedTopic]:
    """Copy these topics; see `kafkalite.copy_topics`."""
    if source is target:
        raise ConfigError(f"{source.place.path} cannot be copied into itself: pass another target")
    with CleanerLock(source.here().file, shared=True, timeout=DEFAULT_TIMEOUT):  # so that batches are not moved
        return _copy(source, target, names, append=append, progress=progress, abort_abandoned=abort_abandoned)


def _copy(
    source: Engine,
    target: Engine,
    names: Sequence[str],
    *,
    append: bool,
    progress: Progress | None,
    abort_abandoned: transfer.AbortAbandoned,
) -> list[CopiedTopic]:
    origins = [source.topic(name) for name in names]
    existing = set(target.topic_names()).intersection(names)
    if existing and not append:
        raise transfer.exists(target, sorted(existing))
    moment = transfer.ends(source, origins)
    _refuse_trimmed([job for job in zip(origins, moment, strict=True) if job[0].name in existing])
    target.flush()  # makes an earlier copy's records visible
    jobs = [
        _job_onto(target, origin, bounds) if origin.name in existing else _new_job(source, target, origin, bounds)
        for origin, bounds in zip(origins, moment, strict=True)
    ]
    callback = _Progress(jobs, progress)
    copied = [_copy_topic(source, target, job, callback, abort_abandoned) for job in jobs]
    for job in jobs:
        if job.is_new:
            starts = {log_id: first for log_id, (first, _) in zip(job.target.log_ids, job.bounds, strict=True)}
            remove_before(target, starts, job.target)
    transfer.rename(target, [(job.target, job.source.name, job.source.overrides) for job in jobs if job.is_new])
    return copied


def _refuse_trimmed(appended: Iterable[tuple[TopicState, Sequence[tuple[int, int]]]]) -> None:
    """Refuse to append a topic whose first records were removed: some may be in the same batch as its first record."""
    for origin, bounds in appended:
        if any(first for first, _ in bounds):
            raise UnsupportedError(
                f"the first records of topic {origin.name!r} were removed, so it cannot be appended to another topic: "
                "copy it into a store without this topic, or use `kafkalite mirror`"
            )


def _job_onto(target: Engine, origin: TopicState, bounds: Sequence[tuple[int, int]]) -> _Job:
    """Copy after the topic's existing records."""
    onto = target.topic(origin.name)
    if not origin.is_unchosen:
        target.choose_partitions(onto, len(bounds))
    if onto.partition_count != len(bounds):
        raise TopicSettingsError(
            f"topic {origin.name!r} has {len(bounds)} partitions, and {onto.partition_count} in {target.place.path}: "
            "append to one that has as many (topic.alter(partitions=…) adds some), or exclude it"
        )
    return _Job(origin, bounds, onto, [first for first, _ in bounds], is_new=False)


def _new_job(source: Engine, target: Engine, origin: TopicState, bounds: Sequence[tuple[int, int]]) -> _Job:
    """Copy into a new topic, or continue the one that an earlier copy did not finish."""
    name = UNFINISHED + origin.topic_id.hex()
    if name in target.topic_names():
        job = _Job(origin, bounds, target.topic(name), (), is_new=True)
        starts = _resumed(source, target, job)
        if starts is not None:
            return job._replace(starts=starts)
        target.delete_topic(name)
    staged = target.create_topic(name, None if origin.is_unchosen else len(bounds), origin.overrides)
    return _Job(origin, bounds, staged, [0] * len(bounds), is_new=True)


def _resumed(source: Engine, target: Engine, job: _Job) -> list[int] | None:
    """Return where each partition continues, if the unfinished copy still matches the beginning of the source; else
    None.

    The copy of a compacted topic never does: it may have a key whose deletion was compacted away since.
    """
    if job.source.is_compacted or job.target.partition_count != len(job.bounds):
        return None
    (reached,) = transfer.ends(target, [job.target])
    if any(first for first, _ in reached):  # the topic's retention applies to its copy as well
        return None
    starts = [end for _, end in reached]
    for partition, (start, (first, end)) in enumerate(zip(starts, job.bounds, strict=True)):
        if start > end:
            return None
        if not start:
            continue
        if start <= first:  # the batch to compare was removed
            return None
        last = [
            [taken[1:] for taken in transfer.batches(engine, topic, partition, start - 1, start)]
            for engine, topic in ((source, job.source), (target, job.target))
        ]
        if last[0] != last[1]:  # the source was restored or created again since
            return None
    return starts


class _Progress:
    """Counts records, and calls the progress callback."""

    def __init__(self, jobs: Sequence[_Job], callback: Progress | None) -> None:
        self._callback = callback
        self._total = sum(end - first for job in jobs for first, end in job.bounds)
        self._done = 0
        self.add(sum(start - first for job in jobs for start, (first, _) in zip(job.starts, job.bounds, strict=True)))

    def add(self, records: int) -> None:
        """Add to the number of copied records."""
        self._done += records
        if self._callback is not None:
            self._callback(max(self._done, 0), self._total)  # negative while filling the offsets of removed records


def _copy_topic(
    source: Engine, target: Engine, job: _Job, callback: _Progress, abort_abandoned: transfer.AbortAbandoned
) -> CopiedTopic:
    records = size = 0
    for partition, (first, _) in enumerate(job.bounds):
        group = _Group(target, job, partition)
        for offset, batch in _batches(source, job, partition, abort_abandoned):
            records += max(0, min(batch.count, offset + batch.last_offset_delta + 1 - first))
            size += batch.size
            callback.add(group.add(offset, batch))
        callback.add(group.commit())
    return CopiedTopic(job.source.name, len(job.bounds), records, size)


def _batches(
    source: Engine, job: _Job, partition: int, abort_abandoned: transfer.AbortAbandoned
) -> Iterator[tuple[int, SealedBatch]]:
    """Yield the batches to copy with their base offsets. In a new topic, empty ones stand in for removed records."""
    reached, (first, end) = job.starts[partition], job.bounds[partition]
    for _, offset, batch in transfer.batches(
        source, job.source, partition, max(reached, first), end, abort_abandoned=abort_abandoned
    ):
        if job.is_new:
            yield from transfer.without_records(reached, offset)
        yield offset, batch
        reached = offset + batch.last_offset_delta + 1
    if job.is_new:
        yield from transfer.without_records(reached, end)


def commit_size(target: Engine) -> int:
    """Return the bytes of batches in one commit of a copy."""
    settings = target.settings()
    return int(min(COMMIT_BYTES, settings["segment_bytes"] // 2, settings["max_commit_bytes"] // 2))


class _Group:
    """Batches of a partition that are committed together. `add` and `commit` return how many offsets they committed."""

    def __init__(self, target: Engine, job: _Job, partition: int) -> None:
        self._target = target
        self._job = job
        self._log_id = job.target.log_id(partition)
        self._most = commit_size(target)
        self._appends: list[Append] = []
        self._size = self._offsets = 0

    def add(self, offset: int, batch: SealedBatch) -> int:
        done = self.commit() if self._appends and self._size + batch.size > self._most else 0
        expected = offset if self._job.is_new else None
        self._appends.append(Append(self._log_id, batch, self._job.target, expected))
        self._size += batch.size
        self._offsets += batch.last_offset_delta + 1
        return done

    def commit(self) -> int:
        if self._appends:
            try:
                self._target.append(self._appends)
            except OffsetConflictError as error:
                raise OffsetConflictError(
                    f"another process is writing the copy of topic {self._job.source.name!r} into "
                    f"{self._target.place.path}: wait for the other copy, then retry ({error})",
                    error.expected,
                    error.actual,
                ) from error
        done = self._offsets
        self._appends, self._size, self._offsets = [], 0, 0
        return done
