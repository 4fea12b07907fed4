"""MirroredTopic: a topic, its target topic, and the progress of each partition.

`MirroredTopic` creates the target topic, and `resume` checks whether an existing one can be continued:

    the target topic                    what happens
    is missing or empty                 it restarts at the source's log start offset
    has progress of this route          it resumes, if the source still has the last copied record
    has progress of other routes only   this source joins them, unless it is one of them under another name
    has records, and no progress        `TopicSettingsError`: it could get duplicates

No offset in a combined topic corresponds to a
group's offset in one source, and compaction would let one source delete the records of another.

An offset is valid only in the log that it came from. Each read of the source checks that the log is still the same,
and raises `OffsetConflictError` if not:

    the topic was            detected by
    created again            its id
    restored from a backup   it ends too early, or has another record at the offset that was copied last. If it has
                             none there, the one before was not copied
"""

from base64 import urlsafe_b64decode
from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from kafkalite import OffsetConflictError, Store, Topic
from kafkalite.api.topic import use_for_follower
from kafkalite.config import SETTINGS, TOPIC_EXTENSIONS
from kafkalite.errors import OffsetOutOfRangeError, StorePermissionError, TopicSettingsError, UnknownTopicError
from kafkalite.formats.records.dead_letter import is_automatic
from kafkalite.mirror.destination import Destination, settings_text
from kafkalite.mirror.offset_map import OffsetTranslator, Stretch
from kafkalite.mirror.progress import (
    MirroredOffsets,
    PartitionProgress,
    RawBatch,
    RawTopic,
    Route,
    StoredProgress,
    checksum,
    rarely,
)
from kafkalite.runtime.log import log

MIRRORED_SETTINGS: Final = (
    "retention_ms",
    "retention_bytes",
    "cleanup_policy",
    "min_cleanable_dirty_ratio",
    "min_compaction_lag_ms",
    "max_compaction_lag_ms",
    "delete_retention_ms",
    "key_index",
)
"""The settings that a target topic inherits. They decide which records it keeps, and cannot refuse old records."""
RESTORED: Final = "it was created again, restored from an older backup, or lost records"


class MirroredTopic:
    """A topic that is being copied. `partitions` has the progress of each partition."""

    def __init__(
        self, source: Store, target: Store, route: Route, *, syncs_settings: bool, has_apache_kafka: bool
    ) -> None:
        self.name = route.topic
        self.route = route
        self.source = source.topic(route.topic, create=False)
        use_for_follower(self.source)
        self._has_apache_kafka = has_apache_kafka
        """Whether either side lacks kafkalite's own settings."""
        self._syncs_settings = syncs_settings
        self._is_new = False
        """Whether this session has created the target topic, and has not caught up yet."""

        self.target = self._open_target(target)
        self.destination = Destination(target, self.target)
        self.partitions: list[PartitionProgress] = []
        self.has_other_sources = False
        self.unsaved: set[int] = set()
        """The partitions whose progress must be committed even without records: it is new, or has skipped some."""
        self.unsaved_stretches: set[int] = set()
        """The partitions whose stored progress lacks their last stretches, which are known only after the commit."""
        self.stored_partition_count = 0
        """How many partitions had progress at `resume`. If the copy has started over, the source may have fewer."""
        self._reported_ends: dict[int, int] = {}
        """The offsets up to which earlier runs have reported removed records, if they have copied none."""
        self._earlier_groups: dict[int, MirroredOffsets] = {}
        """The offsets that earlier runs have given to groups. They outlast the progress if the copy starts over."""

        self._topic_ids = [urlsafe_b64decode(topic.topic_id + "==").hex() for topic in (self.source, self.target)]
        """The ids of the source's topic and of the target topic, in hexadecimal."""
        self._target_ends = self.target.end_offsets(isolation_level="read_uncommitted")
        """Read before the progress: a mirror commits its progress before its first record."""
        self._high_watermarks: Mapping[int, int] = {}
        """The source's high watermarks when it was last read."""
        self._read_ends: dict[int, int] = {}
        """The offsets up to which everything visible was read. Transaction markers may follow the last record."""

    def _open_target(self, target: Store) -> RawTopic:
        """Open the target topic. If it is missing, create it with the source's partition count and settings."""
        name = self.route.target_topic
        count = self.source.partition_count

        # `TopicSettingsError` means that it has its own partition count, or another mirror has just created it.
        with suppress(TopicSettingsError):
            try:
                # An empty topic that was created without a partition count adopts this one.
                return target.topic(name, create=False, partitions=count)
            except StorePermissionError:  # Adopting a count needs the permission CREATE.
                return target.topic(name, create=False)
            except UnknownTopicError:
                settings = self._source_settings()

            if "compact" in settings["cleanup_policy"]:
                # The copy must follow its source's partitions, so it does not become "strict".
                settings["key_partitioning"] = "auto"
            target_topic = target.topic(name, partitions=count, **settings)
            self._is_new = True
            _log_creation(name, count, settings)
            return target_topic
        return target.topic(name, create=False)

    def resume(self, known: StoredProgress) -> None:
        """Load the progress of an earlier run. Raises `TopicSettingsError`, `OffsetConflictError`."""
        routes = self._routes(known)
        self.find_other_sources(known)
        if not routes and self._target_ends != self.target.beginning_offsets() and any(self._target_ends.values()):
            raise TopicSettingsError(
                f"topic {self.route.target_topic!r} of the target has records that no mirror copied there, or was "
                "repartitioned: exclude or rename the topic, mirror into another target, or delete the topic there"
            )

        own = routes.get(self.route, [])
        for route, partitions in routes.items():
            if route.mirror != self.route.mirror and self._has_copied_more(partitions, own):
                raise TopicSettingsError(
                    f"the records of topic {self.name!r} were already copied to {route.target_topic!r} by a mirror "
                    f"with name={route.mirror!r}: keep that name (--name). If the source is a clone, delete the "
                    "records that it was cloned with"
                )
        self.verify(known)
        self.stored_partition_count = len(own)
        self._earlier_groups = {number: progress.groups for number, progress in enumerate(own)}
        self._reported_ends = {
            number: progress.next_offset
            for number, progress in enumerate(own)
            if progress.last is None and progress.topic_ids == self._topic_ids
        }

    def verify(self, known: StoredProgress) -> None:
        """Load this route's progress. Raise `OffsetConflictError` unless it is that of the source's log."""
        partitions: list[PartitionProgress] = []
        if any(self._target_ends.values()):  # An empty target topic starts over, whatever its progress says.
            partitions = self._routes(known).get(self.route, [])
        self._load(partitions)

    def _routes(self, known: StoredProgress) -> dict[Route, list[PartitionProgress]]:
        """Return the progress of all routes into the target topic, without that of a deleted topic of the same name."""
        routes: dict[Route, list[PartitionProgress]] = {}
        for route, partitions in known.progress.items():
            if route.target_topic != self.route.target_topic:
                continue
            # Only the partitions from 0 up to the first one without valid progress count.
            for number in range(len(partitions)):
                progress = partitions.get(number)
                if progress is None or not self._is_of_this_target(progress):
                    break
                routes.setdefault(route, []).append(progress)
        return routes

    def _is_of_this_target(self, progress: PartitionProgress) -> bool:
        """Return whether progress has the id of the target topic, and not that of a deleted topic of the same name."""
        return not progress.topic_ids or progress.topic_ids[1] == self._topic_ids[1]

    def _load(self, partitions: list[PartitionProgress]) -> None:
        """Adopt this progress. Raise `OffsetConflictError` unless it is that of the source's log."""
        self.partitions = partitions
        for number, progress in enumerate(partitions):
            if not progress.topic_ids:
                progress.topic_ids = self._topic_ids  # Only the checks of the offsets and the last record are possible.
            if progress.topic_ids != self._topic_ids:
                raise self._conflict(number, "it was repartitioned, or deleted and created again")

        self._checked_log_starts()
        self._check_last_records(
            {number: progress.last[0] for number, progress in enumerate(partitions) if progress.last is not None}
        )

    def _has_copied_more(self, other: list[PartitionProgress], own: list[PartitionProgress]) -> bool:
        """Return whether another route has copied records of this very log that this route would copy too."""
        try:
            self._load(other)
        except OffsetConflictError:
            return False

        starts = dict(self.source.beginning_offsets())
        starts |= {number: max(progress.next_offset, starts.get(number, 0)) for number, progress in enumerate(own)}
        return any(
            progress.last is not None and progress.last[0] >= starts[number] for number, progress in enumerate(other)
        )

    def find_other_sources(self, known: StoredProgress) -> None:
        """Update `has_other_sources`. The progress may be that of only some partitions."""
        self.has_other_sources |= any(
            route != self.route and self._is_of_this_target(progress)
            for route, partitions in known.progress.items()
            for progress in partitions.values()
        )

    @property
    def is_combined(self) -> bool:
        """Whether a partition of the target topic may receive the records of several partitions."""
        return self.has_other_sources or any(
            progress.target_partition != number for number, progress in enumerate(self.partitions)
        )

    # Validating positions

    def _conflict(self, partition: int, reason: str, end: int = -1) -> OffsetConflictError:
        """Return the error for a route that cannot be continued. `end` is the source's end offset, or -1 if unknown."""
        offset = self.partitions[partition].next_offset
        return OffsetConflictError(
            f"the copy of topic {self.name!r} cannot be continued at offset {offset} of partition {partition}: "
            f"{reason}. If the source is a clone of another store, give the mirror a new name= (--name). If the copy "
            "has other sources, move the topic to a second mirror with a new name. Otherwise delete the topic in the "
            "target to copy it again, or exclude it",
            offset,
            end,
        )

    def _checked_log_starts(self) -> dict[int, int]:
        """As `_check_bounds`, with the source's current high watermarks."""
        return self._check_bounds(self.source.end_offsets(isolation_level="read_uncommitted"))

    def _check_bounds(self, high_watermarks: Mapping[int, int]) -> dict[int, int]:
        """Return the source's log start offsets. Raise `OffsetConflictError` if they belong to another log."""
        log_starts = self.source.beginning_offsets()
        stable_ends = self.source.end_offsets()
        for number, progress in enumerate(self.partitions):
            end = high_watermarks.get(number, -1)
            if number in log_starts:
                # In a restored backup, a transaction whose records were copied may still be open.
                end = min(end, max(log_starts[number], stable_ends.get(number, -1)))
            if progress.next_offset > end or number not in log_starts:
                raise self._conflict(number, RESTORED, end)
        return log_starts

    def _check_last_records(self, lasts: Mapping[int, int]) -> None:
        """Raise `OffsetConflictError` unless the source has the records that were copied last, at these offsets."""
        while True:
            log_starts = self.source.beginning_offsets()
            starts = {number: offset for number, offset in lasts.items() if offset >= log_starts[number]}
            try:
                for _ in self._read(starts, {number: offset + 1 for number, offset in starts.items()}):
                    pass
            except OffsetOutOfRangeError:
                # Retention has just removed a record, unless the following check finds another log.
                self._checked_log_starts()
            else:
                return

    def _check_last_record(self, partition: int, batch: RawBatch | None) -> None:
        """Check one partition's last copied record against the first batch of a read from its offset."""
        last = self.partitions[partition].last
        assert last is not None
        if batch is not None and batch.offsets[0] == last[0]:
            is_same = checksum(batch, 0) == last[1]
        else:
            # Compaction or `delete_key` may have removed the record, even if the settings no longer allow that.
            may_be_removed = _may_remove_keys(self.source)
            is_same = may_be_removed or not self._has_uncopied_before(partition, last[0])
        if not is_same:
            raise self._conflict(partition, RESTORED)

    def _has_uncopied_before(self, partition: int, end: int) -> bool:
        """Return whether the nearest record before the last copied one is known not to have been copied.

        That tells a deleted record from a transaction's marker that a restored source has at its offset.
        """
        progress = self.partitions[partition]
        span = 1  # The search goes backward, over ranges of offsets that grow until one has a record.
        while end > (log_start := self.source.beginning_offsets()[partition]):
            start = max(log_start, end - span)
            last_batches = deque(self.source.batches(partition, start=start, until=end), maxlen=1)
            if last_batches:
                return _ends_with_uncopied(last_batches[0], progress)
            end = start
            span *= 8
        return False

    # Settings

    def sync(self) -> None:
        """Add the source's new partitions, and on request its settings. Raises as `resume`."""
        high_watermarks = self.source.end_offsets(isolation_level="read_uncommitted")
        count = len(high_watermarks)
        log_starts = self._check_bounds(high_watermarks)
        target_count = len(self.target.beginning_offsets())
        self.destination.refresh()
        if self._syncs_settings:
            self._apply_settings(count if target_count < count else None)

        new_partitions = range(len(self.partitions), count)
        ends = self.target.end_offsets(isolation_level="read_uncommitted") if new_partitions else {}
        for number in new_partitions:
            start = log_starts[number]
            target_partition = number % len(ends)
            offsets = OffsetTranslator([Stretch(start, ends[target_partition], 0)])
            groups = self._earlier_groups.get(number, {})
            self.partitions.append(
                PartitionProgress(
                    self.route.source_id, self._topic_ids, target_partition, start, offsets, groups=groups
                )
            )
            reported_end = self._reported_ends.get(number, 0)
            if reported_end < start:
                self._report_removed(number, reported_end, start)
            self.unsaved.add(number)

        self.check_combination()
        if new_partitions and len(ends) < count:
            rarely.warning(
                "topic %r has %d partitions, and its copy %r has %d: partition N is copied to partition N %% %d",
                self.name,
                count,
                self.route.target_topic,
                len(ends),
                len(ends),
            )

    def check_combination(self) -> None:
        """Raise `TopicSettingsError` if the target topic is both combined and compacted."""
        if self.is_combined and "compact" in self.destination.settings["cleanup_policy"]:
            raise TopicSettingsError(
                f"topic {self.route.target_topic!r} of the target is compacted, and has another source or fewer "
                f"partitions than {self.name!r}, so compaction would let unrelated records with the same key replace "
                "each other: give this source its own topic (--prefix, --rename) with enough partitions, exclude the "
                "topic, or set cleanup_policy=delete there"
            )

    def _source_settings(self) -> dict[str, Any]:
        """Return the target topic's settings. It keeps the records' timestamps, including those of LogAppendTime."""
        settings = {}
        for name, value in self.source.settings.items():
            setting = SETTINGS["topic"][name]
            is_raised_limit = name == "max_message_bytes" and value > setting.default
            is_unknown_to_kafka = self._has_apache_kafka and name in TOPIC_EXTENSIONS
            if is_raised_limit or (name in MIRRORED_SETTINGS and not is_unknown_to_kafka):
                settings[name] = value
        return settings | {"message_timestamp_type": "CreateTime"}

    def _apply_settings(self, partitions: int | None) -> None:
        """Give the target topic the source's settings, and this number of `partitions` unless it is None."""
        desired = self._source_settings()
        current = self.destination.settings
        desired["max_message_bytes"] = max(self.source.settings["max_message_bytes"], current["max_message_bytes"])
        changed = {name: value for name, value in desired.items() if current[name] != value}
        if changed and self.has_other_sources:
            raise TopicSettingsError(
                f"topic {self.route.target_topic!r} of the target has other sources, so it cannot follow the settings "
                f"of this one ({settings_text(changed)}): omit sync_settings (--sync-settings)"
            )

        if partitions:
            if current.get("key_index"):
                # A topic with a key index cannot get new partitions, so the index is turned off meanwhile.
                self.destination.alter(key_index=False)
                changed = {"key_index": True} | changed
            self.destination.alter(partitions=partitions)
        if changed:
            self.destination.alter(**changed)

    @property
    def may_alter(self) -> bool:
        """Whether the target topic's settings may be changed so that it accepts the source's records."""
        return self._syncs_settings or self._is_new

    def finish_creation(self) -> None:
        """Record that everything which the source had at first is copied."""
        self._is_new = False

    # Records

    def lag(self) -> int:
        """Return the number of uncopied offsets as of the last read, including those after open transactions."""
        ends = self._high_watermarks
        return sum(max(0, ends.get(number, 0) - self._reached(number)) for number in range(len(self.partitions)))

    def _reached(self, number: int) -> int:
        """Return the offset up to which a partition has nothing left to copy."""
        return max(self.partitions[number].next_offset, self._read_ends.get(number, 0))

    def new_batches(self, *, is_final: bool) -> Iterator[tuple[RawBatch, int]]:
        """Yield the visible batches that have uncopied records, each with the number of records already copied.

        The caller advances the progress. Raises `OffsetConflictError`, and `UnknownTopicError` for a deleted topic.

        Compaction may remove a record during the read, in favor of a newer one beyond the read's end. Normally the next
        read copies that one. A read that `is_final` has no next one, so it moves its end to include the newer record,
        and raises `OffsetOutOfRangeError` if it cannot catch up.
        """
        high_watermarks = self.source.end_offsets(isolation_level="read_uncommitted")
        if len(high_watermarks) > len(self.partitions):
            self.sync()
        self._high_watermarks = high_watermarks
        if high_watermarks == self._read_ends:
            return

        ends = self.source.end_offsets()
        yield from self._read_retained(ends, is_final=is_final)
        self._read_ends = {number: ends[number] for number in range(len(self.partitions))}

    def _read_retained(self, ends: Mapping[int, int], *, is_final: bool) -> Iterator[tuple[RawBatch, int]]:
        """Read from the progress to `ends`. If retention overtakes the read, resume at the new log start offsets."""
        while True:
            log_starts = self._checked_log_starts()
            starts = self._starts(log_starts, ends)
            try:
                yield from self._read(starts, ends, is_final=is_final)
            except OffsetOutOfRangeError:
                if is_final:
                    has_removed_records = self._checked_log_starts() != log_starts
                    if not has_removed_records:
                        raise  # The cause is not retention: the read could not catch up with compaction.
            else:
                return

    def _starts(self, log_starts: Mapping[int, int], ends: Mapping[int, int]) -> dict[int, int]:
        """Return the start offset of each changed partition: its last copied record, if the source still has it."""
        starts = {}
        for number, progress in enumerate(self.partitions):
            if progress.next_offset < log_starts[number]:
                if self._reached(number) < log_starts[number]:
                    self._report_removed(number, self._reached(number), log_starts[number])
                progress.next_offset = log_starts[number]
                self.unsaved.add(number)

            end = ends.get(number, 0)
            if progress.next_offset >= end or end == self._read_ends.get(number):
                continue
            if progress.last is not None and progress.last[0] >= log_starts[number]:
                starts[number] = progress.last[0]
            else:
                starts[number] = progress.next_offset
        return starts

    def _report_removed(self, partition: int, start: int, end: int) -> None:
        log("kafkalite.mirror").warning(
            f"topic {self.name!r}, partition {partition}: offsets {start} to {end - 1} were removed from the source "
            "before the mirror copied them"
        )

    def _read(
        self, starts: Mapping[int, int], ends: Mapping[int, int], *, is_final: bool = False
    ) -> Iterator[tuple[RawBatch, int]]:
        """As `new_batches`, between these offsets. A read that starts at a copied record verifies that record."""
        if not starts:
            return

        if is_final:
            # Only "end" moves, and it reads all partitions. So the unchanged ones start at their ends, and are ignored.
            all_batches = self.source.batches(start={**self.source.end_offsets(), **starts}, until="end")
            batches: Iterator[RawBatch] = (batch for batch in all_batches if batch.partition in starts)
        else:
            batches = self.source.batches(start=starts, until={number: ends[number] for number in starts})

        unchecked = {number for number, offset in starts.items() if offset < self.partitions[number].next_offset}
        for batch in batches:
            if batch.partition in unchecked:
                self._check_last_record(batch.partition, batch)
                unchecked.remove(batch.partition)
            yield batch, bisect_left(batch.offsets, self.partitions[batch.partition].next_offset)
        for number in unchecked:
            self._check_last_record(number, None)

    def offset_in_target(self, partition: int, offset: int) -> tuple[int, bool]:
        """Translate a source offset. Also return whether the result is final: an open transaction can delay that.

        If the map does not have the offset, this counts the records after the nearest one that it has. If either topic
        may have removed some of those, the result is a lower bound, and the reader may receive some records again.
        """
        mapped, translated = self.partitions[partition].offsets.find(offset)
        log_start = self.target.beginning_offsets()[partition]
        is_final = offset <= self._reached(partition)

        count, last_checksum = self._count_copied(partition, mapped, offset)
        # Each of these records took an offset in the target topic, even if it was removed there later.
        lower_bound = max(translated + count, log_start)
        if not count or translated < log_start or _may_remove_keys(self.target):
            return lower_bound, is_final
        if lower_bound > self.target.end_offsets()[partition]:
            return lower_bound, False

        # Markers and aborted records take offsets too, so count as many records in the target topic.
        for batch in self.target.batches(partition, start=translated):
            if count > len(batch):
                count -= len(batch)
                continue
            # If the count ends at another record, some were removed under earlier settings, or written by others.
            if checksum(batch, count - 1) != last_checksum:
                return lower_bound, is_final
            return batch.offsets[count - 1] + 1, is_final
        return lower_bound, False

    def _count_copied(self, partition: int, start: int, end: int) -> tuple[int, int | None]:
        """Return how many copied records the source still has between two offsets, and the checksum of the last one."""
        end = min(end, self.partitions[partition].next_offset)
        if start >= end:
            return 0, None
        start = max(start, self.source.beginning_offsets()[partition])

        count = 0
        last_checksum = None
        for batch in self.source.batches(partition, start=start, until=max(start, end)):
            count += len(batch)
            last_checksum = checksum(batch, -1)
        return count, last_checksum


def _may_remove_keys(topic: Topic[Any, Any]) -> bool:
    """Return whether compaction or `delete_key` can remove records from the middle of a topic."""
    settings = topic.settings
    return "compact" in settings["cleanup_policy"] or settings["key_index"] or is_automatic(topic.name)


def _log_creation(name: str, partition_count: int, settings: Mapping[str, Any]) -> None:
    """Log a new target topic. It is a warning if the target topic has inherited a limited retention."""
    changed = {key: value for key, value in settings.items() if value != SETTINGS["topic"][key].default}
    text = settings_text({"partitions": partition_count, **changed})
    if max(settings["retention_ms"], settings["retention_bytes"]) < 0:
        rarely.info("created topic %r in the target, with %s", name, text)
    else:
        rarely.warning(
            "created topic %r in the target, with the source's %s: alter it to keep records longer", name, text
        )


def _ends_with_uncopied(batch: RawBatch, progress: PartitionProgress) -> bool:
    """Return whether the last record of a batch, which precedes the last copied offset, is known not to be copied."""
    if progress.previous and batch.offsets[-1] >= progress.previous[0]:
        return (batch.offsets[-1], checksum(batch, -1)) != progress.previous

    # There is no checksum of this record. It was not copied if it is newer than all records that were.
    epoch, timestamp_ms = progress.newest
    return batch.leader_epoch > epoch or batch.timestamps_ms[-1] > timestamp_ms
