"""The list of groups, the page of one group, and the reset of its offsets.

A reset has two steps. The preview resolves a position to offsets, as `kafka-consumer-groups.sh --dry-run` does. The
page then sends those offsets back, so that exactly what the user saw is applied.
"""

from collections import defaultdict
from heapq import nlargest
from time import time
from typing import Final, Literal

import msgspec

import kafkalite
from kafkalite.console import diagnosis
from kafkalite.console.listing import FIRST_PAGE, Listing, Row
from kafkalite.console.live import Live
from kafkalite.console.search import open_topic, parse_integer, parse_time

MAX_LAG_SERIES: Final = 8
"""The number of groups in the lag chart."""
MAX_LISTED_TOPICS: Final = 1000


class OffsetChange(msgspec.Struct):
    """A row of the preview."""

    topic: str
    topic_id: str
    partition: int
    committed: int | None
    offset: int


class GroupOperations:
    """The operations on consumer groups and share groups."""

    def __init__(self, store: kafkalite.Store, live: Live) -> None:
        self._store = store
        self._live = live

    def groups(self, listing: Listing = FIRST_PAGE, topic: str | None = None) -> Row:
        """List all groups, or those that read a topic along with their lag in it."""
        snapshot = self._live.snapshot()
        rows = [] if snapshot is None else list(snapshot.groups.values())
        if snapshot is not None and topic is not None:
            rows = [row | {"lag": lag_of(snapshot.sample.groups[row["group"]], topic)} for row in rows]
            rows = [row for row in rows if row["lag"] is not None]

        charted = nlargest(MAX_LAG_SERIES, listing.matching(rows, "group"), key=lambda row: row["lag"])
        history = self._live.lag_history(sorted(row["group"] for row in charted))
        return listing.page_of(rows, "group") | {"status": self._live.status(), "history": history}

    def group(self, group: str) -> Row:
        """Describe a group."""
        (info,) = self._store.admin.groups(group)
        topics = sorted({partition.topic for partition in info.partitions})
        return {
            "state": diagnosis.status(info),
            "hints": diagnosis.hints(info),
            "resend_warning": diagnosis.resend_warning_for_group(self._store, group),
            "type": info.type,
            "assignor": info.assignor,
            "members": len(info.members),
            "lag": info.lag,
            "partitions": len(info.partitions),
            "topics": topics[:MAX_LISTED_TOPICS],
            "history": self._live.lag_history([group]),
        }

    def members(self, group: str, listing: Listing = FIRST_PAGE) -> Row:
        """List a group's members."""
        (info,) = self._store.admin.groups(group)
        return listing.page_of(
            {
                "member": member.member_id,
                "client": member.client_id,
                "host": member.host,
                "pid": member.pid,
                "partitions": len(member.partitions),
            }
            for member in info.members
        )

    def offsets(self, group: str, listing: Listing = FIRST_PAGE) -> Row:
        """List a group's progress in each partition."""
        (info,) = self._store.admin.groups(group)
        now_ms = time() * 1000
        rows = []
        for partition in info.partitions:
            age = diagnosis.age_seconds(partition.oldest_timestamp_ms, now_ms)
            rows.append(partition._asdict() | {"metadata": None, "age_seconds": age})
        return listing.page_of(rows, "topic") | {"type": info.type}

    def preview_reset(
        self,
        group: str,
        to: Literal["earliest", "latest", "time", "offset", "shift"],
        value: str = "",
        topic: str | None = None,
        partition: int | None = None,
    ) -> list[Row]:
        """Return the new offset of each selected partition. One that is out of range becomes the nearest valid one."""
        (info,) = self._store.admin.groups(group)
        by_topic = defaultdict(list)
        for progress in info.partitions:
            if topic in (None, progress.topic) and partition in (None, progress.partition):
                by_topic[progress.topic].append(progress)
        if not by_topic:
            where = ""
            if partition is not None:
                where += f" {partition}"
            if topic is not None:
                where += f" of topic {topic!r}"
            raise ValueError(f"group {group!r} reads no partition{where}: choose one that its page lists")

        rows = []
        for name, partitions in by_topic.items():
            handle = open_topic(self._store, name)
            offsets_at_time = {}
            if to == "time":
                offsets_at_time = handle.offsets_for_time(parse_time(value))
            for progress in partitions:
                current = progress.start if progress.committed is None else progress.committed
                requested = _requested_offset(to, value, progress, current, offsets_at_time)
                offset = max(progress.start, min(requested, progress.end))
                change = OffsetChange(name, handle.topic_id, progress.partition, progress.committed, offset)
                deleted = max(0, progress.start - current)
                effects = {"deleted": deleted, "shift": offset - current - deleted, "lag": progress.end - offset}
                rows.append(msgspec.structs.asdict(change) | effects)
        return rows

    def reset_offsets(self, group: str, changes: list[OffsetChange]) -> None:
        """Apply a preview, unless the group has committed other offsets since."""
        for name, topic_id in {(change.topic, change.topic_id) for change in changes}:
            open_topic(self._store, name, topic_id)

        (info,) = self._store.admin.groups(group)
        committed = {(progress.topic, progress.partition): progress.committed for progress in info.partitions}
        if not info.members and any(
            committed.get((change.topic, change.partition)) != change.committed for change in changes
        ):
            raise ValueError(f"the offsets of group {group!r} have changed since the preview: preview the reset again")

        offsets = {kafkalite.TopicPartition(change.topic, change.partition): change.offset for change in changes}
        self._store.admin.alter_offsets(group, offsets)

    def delete_group(self, group: str, topics: list[str]) -> None:
        """Delete a group that has no members, if it still reads the topics that the user saw."""
        if self.group(group)["topics"] != topics:
            raise ValueError(f"group {group!r} now reads other topics: cancel, and check it before you delete it")
        self._store.admin.delete_group(group)


def _requested_offset(
    to: str, value: str, progress: kafkalite.GroupPartition, current: int, offsets_at_time: dict[int, int]
) -> int:
    """Return the offset that a reset asks for in one partition. It may be out of range."""
    match to:
        case "offset":
            return parse_integer(value)
        case "shift":
            return current + parse_integer(value)
        case "time":
            return offsets_at_time[progress.partition]
        case "earliest":
            return progress.start
        case _:
            return progress.end


def lag_of(group: kafkalite.GroupInfo, topic: str) -> int | None:
    """Return a group's lag in a topic, or None if it does not read the topic."""
    lags = [partition.lag or 0 for partition in group.partitions if partition.topic == topic]
    if lags:
        return sum(lags)
    return None
