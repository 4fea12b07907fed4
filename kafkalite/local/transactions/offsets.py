"""A group's part in a transaction: its offsets are committed with the records, or its records are handed out again.

While the transaction is open, the member keeps its partitions: it ignores the group's new decisions (`is_held`). So at
the commit it still owns what it handed out. If it was fenced meanwhile, the commit is refused.

A transaction may also commit offsets of another consumer (`SentOffsets`). Nothing makes that one keep its partitions.
So it is named with its epoch, which must be current when the offsets are sent, and again at the commit. Kafka checks
only when they are sent (KIP-447), and makes the next owner wait for the end of the transaction.
"""

import contextlib
from collections.abc import Mapping
from typing import Any

from kafkalite.api.consumer_group import ConsumerGroup
from kafkalite.errors import (
    ClosedError,
    ConcurrentUseError,
    ConfigError,
    FencedMemberError,
    StaleMemberEpochError,
    TransactionStateError,
)
from kafkalite.formats.schemas.internal_records import check_group_id
from kafkalite.local.groups.classic_log import refuse_other_type
from kafkalite.local.groups.group_log import Committed, load, offset_records
from kafkalite.local.groups.member import Membership, check_offsets
from kafkalite.local.groups.state_machine import GroupError
from kafkalite.model import GroupMetadata, TopicPartition
from kafkalite.storage.catalogue import TopicState
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal import KeyedRecord
from kafkalite.storage.snapshot import Snapshot

Group = ConsumerGroup[Any, Any]


def begin(group: Group) -> Membership:
    """Let a transaction commit this member's offsets from now on. Raises `ConfigError`, `TransactionStateError`,
    `ClosedError`.
    """
    if group.settings["enable_auto_commit"]:
        raise ConfigError(
            f"group {group.group_id!r} commits its offsets itself: give consumer_group(…, enable_auto_commit=False), "
            "so that the transaction can commit them"
        )
    with group._use() as member:
        if group._in_transaction:
            raise TransactionStateError(f"group {group.group_id!r} is already in a transaction: end that one first")
        if not _uncommitted(group, member):  # or else this might release a partition with a record in hand, unnoticed
            group._reconcile()
        now = group._entered()
        group._in_transaction = now.is_held = True
    return now


def handed_out(group: Group, member: Membership) -> dict[int, int]:
    """The next offsets, by log id, of records handed out and not committed; the record in hand counts.

    Raises `ClosedError` when the member left the group, `FencedMemberError` when it has joined again since `begin`.
    """
    with group._use() as now:
        if now is not member:
            raise FencedMemberError(
                f"{member.member_id} was removed from group {group.group_id!r} during the transaction, and other "
                "members get its records: iterate again"
            )
        if group._given_up:
            raise FencedMemberError(
                f"partitions of group {group.group_id!r} were released after their records were handed out, and "
                "before the transaction began: begin the transaction before you take records"
            )
        return _uncommitted(group, member)


def _uncommitted(group: Group, member: Membership) -> dict[int, int]:
    found = group._handed_out()
    return {log_id: offset for log_id, offset in found.items() if not member.has_committed(log_id, offset)}


def committed(group: Group, member: Membership, offsets: Mapping[int, int]) -> None:
    """Note that the transaction committed these offsets."""
    group._in_transaction = member.is_held = False
    with contextlib.suppress(ClosedError, ConcurrentUseError), group._use():  # closed meanwhile, but the commit stands
        member.noted(offsets)
        if group._in_flight is not None:
            group._in_flight.commit()


def rewind(group: Group, member: Membership) -> None:
    """Hand out again what the transaction did not commit: from the committed offsets, or from where a seek led."""
    group._in_transaction = member.is_held = False
    group._given_up.clear()
    run = group._in_flight
    if group._member is not member or not group._engine.is_open:
        return  # it left or was removed: the partitions' new owner begins there
    with group._use():
        group._in_flight = None
        if run is not None:
            run.cut()
        member.file.end()
        for log_id in list(group._assignment.positions):
            offset = member.sought.get(log_id)
            if offset is None:
                offset = member.committed(*member.owned[log_id])
            if offset is not None:
                group._assignment.go_to(log_id, offset)


class SentOffsets:
    """Offsets that a transaction commits for other consumers."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._members: set[GroupMetadata] = set()
        self._offsets: dict[str, dict[TopicPartition, Committed]] = {}
        self._topics: dict[str, TopicState] = {}
        """The topics that the offsets belong to: a new topic may get the name of one before the commit."""

    def __bool__(self) -> bool:
        return bool(self._offsets)

    def add(self, group: GroupMetadata, offsets: Mapping[TopicPartition, Committed]) -> None:
        """Add offsets to commit; later ones replace earlier ones. Raises what the commit would raise now."""
        check_group_id(group.group_id)
        check_offsets(one.offset for one in offsets.values())

        def validate(snapshot: Snapshot) -> None:
            self._refuse_stale(snapshot, group)
            offset_records(snapshot, group.group_id, offsets)
            for name in {place.topic for place in offsets} - self._topics.keys():
                if (topic := snapshot.topic(name)) is not None:
                    self._topics[name] = topic

        self._engine.read(validate)
        if offsets:
            self._members.add(group)
            self._offsets[group.group_id] = self._offsets.get(group.group_id, {}) | dict(offsets)

    def records(self, snapshot: Snapshot) -> list[KeyedRecord]:
        """The records that commit the offsets; under WRITE.

        Raises `FencedMemberError`, `UnknownTopicError`, `OffsetOutOfRangeError`.
        """
        for topic in self._topics.values():
            snapshot.refresh(topic)
        for group in self._members:
            self._refuse_stale(snapshot, group)
        return [
            record
            for group_id, offsets in self._offsets.items()
            for record in offset_records(snapshot, group_id, offsets)
        ]

    def _refuse_stale(self, snapshot: Snapshot, group: GroupMetadata) -> None:
        """Raise `FencedMemberError` if a member is named and is not in the group at this epoch."""
        refuse_other_type(self._engine, snapshot, group.group_id)
        if (group.member_id, group.epoch) == ("", -1):
            return
        files = self._engine.member_files
        try:
            load(snapshot, group.group_id, files).group.refuse_stale(group.member_id, group.epoch)
        except GroupError as error:
            kind = StaleMemberEpochError if error.reason == "stale_member_epoch" else FencedMemberError
            raise kind(f"{error}: nothing of the transaction was committed") from error
