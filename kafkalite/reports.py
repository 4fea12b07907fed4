"""The reports that `check`, `repair`, `vacuum` and the other maintenance operations return.

Some reports refer to a store's files, which docs/format.md describes: the journal, its numbered segments, and the log
of each partition. Log 0 is the catalog, with topics, users, ACLs and settings.
"""

# `dataclasses` is slow to import, so the modules that `import kafkalite` loads import this one only for types.
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Literal, NamedTuple

from kafkalite.formats.addresses import BYTE_MASK, CATALOG_LOG, NUMBER_SHIFT
from kafkalite.runtime.log import plural

__all__ = [
    "BackupReport",
    "CheckReport",
    "CompactReport",
    "DamagedRange",
    "LogRange",
    "RepairOutcome",
    "RepairReport",
    "ResendReport",
    "RestoreReport",
    "TornCommit",
    "VacuumReport",
]

RepairOutcome = Literal["healthy", "index", "journal"]
"""What a repair has to rebuild: nothing, only the index, or the journal as well."""


class DamagedRange(NamedTuple):
    """A range of damaged bytes in the journal.

    Attributes:
        segment: The number of the segment.
        byte: The byte within the segment at which the damage starts.
        size: The number of damaged bytes, or 0 if it is not known.
        what: A description of the damage.
    """

    segment: int
    byte: int
    size: int
    what: str

    def __str__(self) -> str:
        return f"segment {self.segment}, byte {self.byte}, {self.size} bytes: {self.what}"


class LogRange(NamedTuple):
    """Consecutive offsets of one partition, such as those whose records are lost.

    Attributes:
        log_id: The id of the partition's log in the journal.
        first: The first offset.
        last: The last offset, inclusive.
        topic: The topic's name, or `None` if the log is internal or its topic is not known.
        partition: The partition's number, or `None` if `topic` is `None`.
    """

    log_id: int
    first: int
    last: int
    topic: str | None = None
    partition: int | None = None

    @property
    def where(self) -> str:
        """The topic and partition as text, or the log if it has no topic."""
        if self.topic is not None:
            return f"topic {self.topic!r}, partition {self.partition}"
        if self.log_id == CATALOG_LOG:
            return "the catalog (log 0)"
        return f"log {self.log_id}"

    def __str__(self) -> str:
        return f"{self.where}: offsets {self.first} to {self.last}"


class TornCommit(NamedTuple):
    """An atomic commit of which damage has left only a part.

    Attributes:
        position: The journal position at which the surviving part ends.
        kept: The offsets of the surviving records.
        is_certain: False if the commit may be complete, because the damage before it may belong to another commit.
    """

    position: int
    kept: tuple[LogRange, ...]
    is_certain: bool

    def __str__(self) -> str:
        survivors = "; ".join(f"{offsets.where}, {offsets.first} to {offsets.last}" for offsets in self.kept)
        # A journal position has the segment's number in its upper 32 bits, and the byte within it in the lower ones.
        segment = self.position >> NUMBER_SHIFT
        byte = self.position & BYTE_MASK
        verdict = "is torn" if self.is_certain else "may be torn"
        return f"the commit that ends in segment {segment}, byte {byte} {verdict}: kept {survivors}"


@dataclass(slots=True)
class CheckReport:
    """The result of a check. `ok` is true if no problems were found.

    Attributes:
        problems: One description per problem found.
        segments: The number of journal segments read.
        frames: The number of record batches read.
        records: The number of records in those batches.
        bytes: The size of those batches in bytes.
        rows: The number of index rows.
        topics: The number of topics.
        logs: The number of partitions with records, including internal ones.
        lost: Offset ranges that an earlier repair discarded. They do not count as problems.
        notes: Data that belongs to no topic: prepared segments, deleted topics, unrelated files.
        cannot_open: The reason why the store cannot be opened, or "" if it can.
    """

    segments: int = 0
    frames: int = 0
    records: int = 0
    bytes: int = 0
    rows: int = 0
    topics: int = 0
    logs: int = 0
    problems: list[str] = field(default_factory=list)
    lost: list[LogRange] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    cannot_open: str = ""

    @property
    def ok(self) -> bool:
        """Whether the check found no problems."""
        return not self.problems

    def __str__(self) -> str:
        summary = (
            f"{plural(self.segments, 'segment')}, {plural(self.frames, 'batch', 'batches')}, "
            f"{plural(self.records, 'record')}, {self.bytes} bytes, {plural(self.rows, 'index row')}, "
            f"{plural(self.topics, 'topic')}, {plural(self.logs, 'log')}"
        )
        losses = [f"lost, and discarded by a repair: {offsets}" for offsets in self.lost]
        if self.ok:
            return "\n".join([f"ok: {summary}", *losses])
        return "\n".join([f"{plural(len(self.problems), 'problem')} in {summary}:", *self.problems, *losses])


@dataclass(slots=True)
class RepairReport:
    """What a repair found and did, or would do with `dry_run`.

    Attributes:
        path: The path of the store.
        outcome: "healthy" if nothing was wrong; "index" if the index was rebuilt from an undamaged journal;
            "journal" if the store was rebuilt without the damaged records.
        dry_run: Whether the repair only reported what it would do.
        problems: One description per problem found.
        kept: The path of the damaged original, or `None` if it was not replaced.
        segments: The number of segments read.
        batches: The number of record batches that the store has now.
        records: The number of records in those batches.
        bytes: The size of those batches in bytes.
        damages: The damaged byte ranges of the journal.
        lost: The offset ranges whose records were lost.
        torn: The commits of which only a part was kept.
        recovered: The topics created for logs whose original topic is unknown.
        is_exact: False if the damage left no trace of what it destroyed, so that the last records of any log may be
            lost in addition to `lost`.
        is_migrated: Whether the store was from an earlier release, and was migrated first.
    """

    path: Path
    dry_run: bool = False
    outcome: RepairOutcome = "healthy"
    kept: Path | None = None
    segments: int = 0
    batches: int = 0
    records: int = 0
    bytes: int = 0
    problems: list[str] = field(default_factory=list)
    damages: list[DamagedRange] = field(default_factory=list)
    lost: list[LogRange] = field(default_factory=list)
    torn: list[TornCommit] = field(default_factory=list)
    recovered: list[str] = field(default_factory=list)
    is_exact: bool = True
    is_migrated: bool = False

    @property
    def ok(self) -> bool:
        """Whether nothing was wrong."""
        return self.outcome == "healthy"

    @property
    def damaged_bytes(self) -> int:
        """Damaged bytes of the journal, without missing segments."""
        return sum(damage.size for damage in self.damages)

    def warnings(self) -> list[str]:
        """List what to verify in the repaired store.

        Returns:
            One message per warning.
        """
        lines = []
        for name in self.recovered:
            log_id = name.split("-")[2]  # The name is "recovered-log-ID", perhaps with a further suffix.
            lines.append(f"the topic of log {log_id} is not known, so its records are now in the topic {name!r}")

        has_catalog_losses = any(offsets.log_id == CATALOG_LOG for offsets in self.lost)
        if has_catalog_losses or (self.recovered and not self.is_exact):
            lines.append(
                "topics, users, ACLs and settings may have reverted to an earlier state, and deleted topics may be back"
            )
        if not self.is_exact:
            lines.append("the extent of the damage is unknown: the last records of a partition may be lost undetected")
            lines.append("if delete_key was used, deleted keys may be back")
        return lines

    def __str__(self) -> str:
        totals = (
            f"{plural(self.segments, 'segment')}, {plural(self.batches, 'batch', 'batches')}, "
            f"{plural(self.records, 'record')}, {self.bytes} bytes"
        )
        if self.ok:
            change = "it was migrated to the current format" if self.is_migrated else "nothing was changed"
            return f"{self.path} is healthy: {totals}; {change}"

        if self.outcome == "index":
            action = "would be rebuilt" if self.dry_run else "was rebuilt"
            summary = f"{self.path}: the journal is intact ({totals}); the index {action}"
        else:
            action = "would be rebuilt" if self.dry_run else "rebuilt"
            summary = f"{self.path}: {action} around the damage with {totals}"

        lines = [summary, *self.problems]
        lines += [f"damaged: {damage}" for damage in self.damages]
        lines += [f"lost: {offsets}" for offsets in self.lost]
        lines += [f"torn: {commit}" for commit in self.torn]
        lines += self.warnings()
        if self.kept is not None:
            lines.append(f"the damaged original is kept at {self.kept}")
        return "\n".join(lines)


class VacuumReport(NamedTuple):
    """The result of a vacuum.

    Attributes:
        bytes_before: The length of the store's file before the vacuum, in bytes. For a directory, that of all segments.
        bytes_after: Its length afterward, in bytes.
        problems: A message for each damaged original beside the store, which may still have removed records.
    """

    bytes_before: int
    bytes_after: int
    problems: tuple[str, ...] = ()


class CompactReport(NamedTuple):
    """The result of a cleaning.

    Attributes:
        superseded: The number of records removed by compaction.
        freed_bytes: The total size in bytes of the freed segments. The store's disk space changes by another amount,
            because copies and preallocation change it too. `Admin.disk_usage` measures that.
        problems: What was not cleaned or purged completely, such as a partition with an unreadable batch, or segments
            that a backup or a check still needs. A purge is complete only if there are none.
        expired: The number of records removed by retention or `delete_finished`.
        merged: The number of small batches that were merged into larger ones.
        notes: After a purge, where erased keys may remain on disk, and how `vacuum` removes them. Only those in
            tombstones are counted. A purge erases only values and headers, so these are not `problems`.
            Also the groups that the purge has overtaken, by removing tombstones that they had not read.
    """

    superseded: int = 0
    freed_bytes: int = 0
    problems: Sequence[str] = ()
    expired: int = 0
    merged: int = 0
    notes: Sequence[str] = ()


class BackupReport(NamedTuple):
    """The result of a backup.

    Attributes:
        path: The path of the backup.
        segments: The number of journal segments copied.
        bytes: The number of journal bytes in use.
    """

    path: Path
    segments: int
    bytes: int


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


class ResendReport(NamedTuple):
    """The result of `resend`.

    Attributes:
        sent: The number of letters that this call resent, by destination topic.
        skipped: The number of letters that `where` rejected. A later call can resend them.
        lost: The number of letters that an earlier call skipped, and that can no longer be resent, because the dead
            letter topic has since been truncated, repartitioned or created again. Only one call reports each.
    """

    sent: dict[str, int]
    skipped: int
    lost: int
