"""Why a group is behind, and what depends on a group or a topic, as the command line and the console both say it."""

from typing import Final

from kafkalite import GroupInfo, GroupMember, GroupPartition, Store

MAX_NAMED: Final = 5
"""How many members, partitions or records the hints name."""


def status(group: GroupInfo) -> str:
    """Return "Stalled", or else Kafka's state, in which a group with a hung member is "Stable"."""
    return "Stalled" if group.is_stalled else group.state


def age_seconds(timestamp_ms: int | None, now_ms: float) -> float | None:
    """Return the time since a timestamp. It is never negative, although a producer's clock may be ahead."""
    if timestamp_ms is None:
        return None
    return round(max(0, now_ms - timestamp_ms) / 1000, 3)


def hints(group: GroupInfo) -> list[str]:
    """Return a sentence for each known reason why a group is behind."""
    sentences = []
    if group.lag and not group.members:
        sentences.append("The group has lag, but no members. Start its consumers, or check why they have left.")

    if group.is_stalled:
        listed = _listed([_member_name(member) for member in _stalled_members(group)])
        sentences.append(
            f"Records are waiting, but there is no progress in {listed}. "
            "The code may be hung, busy with a slow record, waiting for a retry, restarting, or not committing."
        )

    unknown = [f"{partition.topic}-{partition.partition}" for partition in group.partitions if _is_unknown(partition)]
    if unknown:
        sentences.append(
            f"Nothing is committed in {_listed(unknown)}, so the lag there is unknown. "
            "If that lasts, a member may be hung on its first record."
        )

    blocked = [f"{partition.topic}-{partition.partition}" for partition in group.partitions if _is_blocked(partition)]
    if blocked and group.epoch >= 0:  # Apache Kafka reports neither epochs nor timestamps.
        sentences.append(
            f"The next record in {_listed(blocked)} cannot be read yet. "
            "If that lasts, look for a producer with an open transaction."
        )

    retried = [partition for partition in group.partitions if partition.failed_attempts]
    sentences += map(_retry_hint, retried[:MAX_NAMED])
    if len(retried) > MAX_NAMED:
        sentences.append(f"Records have failed in {len(retried) - MAX_NAMED} more partitions.")
    return sentences


def _listed(names: list[str]) -> str:
    text = ", ".join(names[:MAX_NAMED])
    if len(names) > MAX_NAMED:
        text += f" and {len(names) - MAX_NAMED} more"
    return text


def _is_unknown(partition: GroupPartition) -> bool:
    """Return whether a member has a partition with records, and nothing shows how far it has read."""
    return partition.owner is not None and partition.committed is None and partition.end > partition.start


def _is_blocked(partition: GroupPartition) -> bool:
    """Return whether a partition has unprocessed offsets, but no record that a member could get."""
    if not partition.lag or partition.end == partition.start:
        return False
    return partition.oldest_timestamp_ms is None


def _stalled_members(group: GroupInfo) -> list[GroupMember]:
    """Return the owners of the stalled partitions, and all readers of those that have no owner."""
    stalled = [partition for partition in group.partitions if partition.stalled_since_ms is not None]
    owners = {partition.owner for partition in stalled}
    shared = {(partition.topic, partition.partition) for partition in stalled if partition.owner is None}
    return [
        member for member in group.members if member.member_id in owners or not shared.isdisjoint(member.partitions)
    ]


def _member_name(member: GroupMember) -> str:
    if member.pid is None:
        return f"member {member.member_id} at {member.host.removeprefix('/')}"
    return f"process {member.pid} on {member.host}"


def _retry_hint(partition: GroupPartition) -> str:
    record = f"Offset {partition.committed} of {partition.topic}-{partition.partition}"
    if partition.error is None:
        return f"{record} failed in attempt {partition.failed_attempts}. For the error, see the members' logs."
    return f"{record} failed in attempt {partition.failed_attempts}: {partition.error}. For details, see the log."


def resend_warning_for_group(store: Store, group: str) -> str | None:
    """Return what a change of this group does to dead letters, if `resend` keeps its progress in it."""
    topic = group.removeprefix("resend-")
    if topic == group or topic not in store.topics():
        return None
    return (
        f"The group {group!r} records which dead letters of {topic.removesuffix('.skipped')!r} were resent. "
        "If it is deleted or reset, letters that were already resent may be offered and resent again. A reset may also "
        "hide letters that are waiting."
    )


def resend_warning_for_topic(store: Store, topic: str) -> str | None:
    """Return what the deletion of this topic's records does to dead letters, if `resend` keeps its state in it."""
    letters = topic.removesuffix(".skipped")
    if letters == topic or letters not in store.topics():
        return None
    return (
        f"The topic {topic!r} lists the dead letters of {letters!r} that were skipped when others were resent. "
        "Without its records, those letters are no longer offered, and cannot be resent."
    )
