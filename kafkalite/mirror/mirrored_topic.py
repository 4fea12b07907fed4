"""MirroredTopic: a topic, its copy, and the progress of each partition.

`MirroredTopic.open_copy` creates the copy, or checks whether an existing one can be resumed:

    the copy                                     what happens
    is missing or empty                          it restarts at the source's log start offset
    has progress of this source                  it resumes, if the source still has the last copied record
    has records, and no progress of this source  `TopicSettingsError`: it could get duplicates

An offset is valid only in the log that it came from. Each read of the source checks that the log is still the same,
and raises `OffsetConflictError` if not:

    the topic was            detected by
    created again            its id
    restored from a backup   it ends too early, or has another record at the offset that was copied last
"""

import logging
from base64 import urlsafe_b64decode
from bisect import bisect_left
from collections.abc import Iterator, Mapping
from typing import Any, Final, Self

from kafkalite import OffsetConflictError, RecordBatch, Store, TopicPartition
from kafkalite.config import SETTINGS, TOPIC_EXTENSIONS
from kafkalite.errors import OffsetOutOfRangeError, TopicSettingsError, UnknownTopicError
from kafkalite.mirror.destination import Destination, is_cluster
from kafkalite.mirror.progress import PartitionProgress, RawTopic, checksum

log: Final = logging.getLogger("kafkalite.mirror")

RawBatch = RecordBatch[bytes, bytes | None]

RESTORED: Final = "it was created again, restored from an older backup, or lost records"


class MirroredTopic:
    """A topic that is being copied. `partitions` has the progress of each partition."""

    def __init__(self, source: Store, origin: RawTopic, destination: Destination) -> None:
        self.name = origin.name
        self.source = origin
        self.target = destination.topic
        self.destination = destination
        self.partitions: list[PartitionProgress] = []
        self._source_id = source.admin.cluster_id
        self._topic_ids = [urlsafe_b64decode(one.topic_id + "==").hex() for one in (self.source, self.target)]
        self._has_cluster = destination.is_cluster or is_cluster(source)
        self._high_watermarks: Mapping[int, int] = {}
        """The source's high watermarks when it was last read."""
        self._read_ends: dict[int, int] = {}
        """The offsets up to which everything visible was read. Transaction markers may follow the last record."""

    @classmethod
    def open_copy(
        cls, source: Store, target: Store, name: str, known: Mapping[TopicPartition, PartitionProgress]
    ) -> Self:
        """Start or resume the copy of a topic. Raises `TopicSettingsError`, `OffsetConflictError`."""
        origin = source.topic(name, create=False)
        try:
            copy = target.topic(name, create=False)
        except UnknownTopicError:
            copy = target.topic(name, partitions=origin.partition_count)
        mirrored = cls(source, origin, Destination(target, copy))
        if any(copy.end_offsets(isolation_level="read_uncommitted").values()):  # otherwise it is new, or was re-created
            mirrored._resume(
                {
                    topic_partition.partition: progress
                    for topic_partition, progress in known.items()
                    if topic_partition.topic == name
                }
            )
        mirrored.sync_settings()
        return mirrored

    def _resume(self, known: Mapping[int, PartitionProgress]) -> None:
        """Load the progress of an earlier run. Raise unless the copy can be resumed from it."""
        while (one := known.get(len(self.partitions))) and one.topic_ids[1:] == self._topic_ids[1:]:
            self.partitions.append(one)
        if (
            not self.partitions
            and self.target.end_offsets(isolation_level="read_uncommitted") != self.target.beginning_offsets()
        ):
            raise TopicSettingsError(
                f"topic {self.name!r} of the target has records that no mirror copied there, or was repartitioned: "
                "exclude the topic, mirror into another target, or delete the topic there"
            )
        for number, progress in enumerate(self.partitions):
            if progress.source_id != self._source_id:
                raise TopicSettingsError(
                    f"topic {self.name!r} of the target is mirrored from another source: exclude the topic, or "
                    "mirror it into another target"
                )
            if progress.topic_ids != self._topic_ids:
                raise self._conflict(number, "it was repartitioned, or deleted and created again")
        self._check_bounds(self.source.end_offsets(isolation_level="read_uncommitted"))
        lasts = {number: one.last[0] for number, one in enumerate(self.partitions) if one.last is not None}
        self._check_last_records(lasts)

    # Validating positions

    def _conflict(self, partition: int, reason: str, end: int = -1) -> OffsetConflictError:
        offset = self.partitions[partition].next_offset
        return OffsetConflictError(
            f"the copy of topic {self.name!r} cannot be continued at offset {offset} of partition {partition}: "
            f"{reason}. Delete the topic in the target to copy it again, or exclude it",
            offset,
            end,
        )

    def _check_bounds(self, high_watermarks: Mapping[int, int]) -> dict[int, int]:
        """Return the source's log start offsets. Raise `OffsetConflictError` if they belong to another log."""
        log_starts, stable_ends = self.source.beginning_offsets(), self.source.end_offsets()
        for number, progress in enumerate(self.partitions):
            end = high_watermarks.get(number, -1)
            if number in log_starts:  # in a backup, a transaction whose records were copied may still be open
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
            except OffsetOutOfRangeError:  # removed just now, unless this raises
                self._check_bounds(self.source.end_offsets(isolation_level="read_uncommitted"))
            else:
                return

    def _check_last_record(self, partition: int, batch: RawBatch | None) -> None:
        """Check one partition's last copied record against the first batch of a read from its offset."""
        last = self.partitions[partition].last
        assert last is not None
        if batch is not None and batch.offsets[0] == last[0]:
            is_same = checksum(batch.timestamps_ms[0], batch.keys[0], batch.values[0]) == last[1]
        else:  # compaction or `delete_key` may have removed it
            settings = self.source.settings
            is_same = "compact" in settings["cleanup_policy"] or settings["key_index"]
        if not is_same:
            raise self._conflict(partition, RESTORED)

    # Settings

    def sync_settings(self) -> None:
        """Apply the source's settings and partition count to the copy. Raises `OffsetConflictError`."""
        high_watermarks = self.source.end_offsets(isolation_level="read_uncommitted")
        count, log_starts = len(high_watermarks), self._check_bounds(high_watermarks)
        starts = self.target.beginning_offsets()
        self.destination.refresh()
        if len(starts) < count:
            if self.destination.settings.get("key_index"):  # it forbids new partitions; it is enabled again below
                self.destination.alter(key_index=False)
            self.target.alter(partitions=count)
        changed = _changed(self.source.settings, self.destination.settings)
        if self._has_cluster:
            changed = {name: value for name, value in changed.items() if name not in TOPIC_EXTENSIONS}
        if changed:
            self.destination.alter(**changed)
        new = range(len(self.partitions), count)
        ends = self.target.end_offsets(isolation_level="read_uncommitted") if new else {}
        for number in new:
            self.partitions.append(PartitionProgress.initial(self._source_id, log_starts[number], ends[number]))
            self.partitions[-1].topic_ids = self._topic_ids

    # Records

    def lag(self) -> int:
        """Return the number of uncopied offsets as of the last read, including those after open transactions."""
        ends = self._high_watermarks
        return sum(max(0, ends.get(number, 0) - self._reached(number)) for number in range(len(self.partitions)))

    def _reached(self, number: int) -> int:
        return max(self.partitions[number].next_offset, self._read_ends.get(number, 0))

    def new_batches(self) -> Iterator[tuple[RawBatch, int]]:
        """Yield the visible batches that have uncopied records, each with the number of records already copied.

        The caller advances the progress. Raises `OffsetConflictError`, and `UnknownTopicError` for a deleted topic.
        """
        high_watermarks = self.source.end_offsets(isolation_level="read_uncommitted")
        if len(high_watermarks) > len(self.partitions):
            self.sync_settings()
        self._high_watermarks = high_watermarks
        if high_watermarks == self._read_ends:
            return
        ends = self.source.end_offsets()
        while True:
            starts = self._starts(self._check_bounds(self.source.end_offsets(isolation_level="read_uncommitted")), ends)
            try:
                yield from self._read(starts, {number: ends[number] for number in starts})
            except OffsetOutOfRangeError:
                continue  # removed while they were read, unless the next check raises
            self._read_ends = {number: ends[number] for number in range(len(self.partitions))}
            return

    def _starts(self, log_starts: Mapping[int, int], ends: Mapping[int, int]) -> dict[int, int]:
        """Return the start offset of each changed partition: its last copied record, if the source still has it."""
        starts = {}
        for number, progress in enumerate(self.partitions):
            if progress.next_offset < log_starts[number]:
                if self._reached(number) < log_starts[number]:
                    log.warning(
                        "topic %r, partition %d: offsets %d to %d were removed from the source before they were copied",
                        self.name, number, self._reached(number), log_starts[number] - 1,
                    )  # fmt: skip
                progress.next_offset = log_starts[number]
            if progress.next_offset < ends.get(number, 0) != self._read_ends.get(number):
                has_last = progress.last is not None and progress.last[0] >= log_starts[number]
                starts[number] = progress.last[0] if progress.last and has_last else progress.next_offset
        return starts

    def _read(self, starts: Mapping[int, int], ends: Mapping[int, int]) -> Iterator[tuple[RawBatch, int]]:
        """As `new_batches`, between these offsets. A read that starts at a copied record verifies that record."""
        unchecked = {number for number, offset in starts.items() if offset < self.partitions[number].next_offset}
        for batch in self.source.batches(start=starts, until=ends) if starts else ():
            if batch.partition in unchecked:
                self._check_last_record(batch.partition, batch)
                unchecked.remove(batch.partition)
            yield batch, bisect_left(batch.offsets, self.partitions[batch.partition].next_offset)
        for number in unchecked:
            self._check_last_record(number, None)

    def offset_in_copy(self, partition: int, offset: int) -> tuple[int, bool]:
        """Translate a source offset. Also return whether the result is final: an open transaction can delay that.

        If the map does not have the offset, this counts the records after the nearest one that it has. In a compacted
        topic they cannot be counted, so the reader receives some records again.
        """
        known, translated = self.partitions[partition].offsets.find(offset)
        log_start, is_final = self.target.beginning_offsets()[partition], offset <= self._reached(partition)
        if known < offset and translated >= log_start and "compact" not in self.source.settings["cleanup_policy"]:
            start = max(known, self.source.beginning_offsets()[partition])
            until = max(start, min(offset, self.partitions[partition].next_offset))
            skipped = sum(map(len, self.source.batches(partition, start=start, until=until)))
            if skipped and translated > self.target.end_offsets()[partition]:
                return translated, False
            for batch in self.target.batches(partition, start=translated) if skipped else ():
                if skipped < len(batch):
                    return batch.offsets[skipped], is_final
                skipped -= len(batch)
                translated = batch.offsets[-1] + 1
            is_final = is_final and not skipped
        return max(translated, log_start), is_final


def _changed(source: Mapping[str, Any], target: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings to change in a copy.

    A copy keeps the records' timestamps, including those of LogAppendTime, and may allow larger records.
    """
    settings = {name: value for name, value in source.items() if name in target and SETTINGS["topic"][name].is_mirrored}
    settings["message_timestamp_type"] = "CreateTime"
    settings["max_message_bytes"] = max(source["max_message_bytes"], target["max_message_bytes"])
    return {name: value for name, value in settings.items() if target[name] != value}
