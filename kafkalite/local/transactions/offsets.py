"""Offsets that a transaction commits for another consumer: `Transaction.send_offsets`.

That consumer may lose its partitions at any time. So it is identified with its epoch, which must be current when the
offsets are sent, and again at the commit. Kafka checks only when they are sent (KIP-447), and makes the next owner wait
for the end of the transaction.
"""

from kafkalite.backend.protocols import GroupOffsets
from kafkalite.errors import FencedMemberError, StaleMemberEpochError
from kafkalite.local.groups.classic_log import refuse_other_type
from kafkalite.local.groups.events import GroupError
from kafkalite.local.groups.group_log import Committed, load, offset_records
from kafkalite.model import GroupMetadata
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import KeyedRecord
from kafkalite.storage.snapshot import Snapshot


def sent_offset_records(engine: Engine, snapshot: Snapshot, group_offsets: GroupOffsets) -> list[KeyedRecord]:
    """Return the records that commit these offsets.

    Raises `FencedMemberError`, `UnknownTopicError`, `UnknownPartitionError`.
    """
    for topic in group_offsets.topics.values():
        # This raises if the topic was deleted, even if a new one has the same name.
        snapshot.refresh(topic)
    _refuse_stale(engine, snapshot, group_offsets.group)

    offsets = {
        partition: Committed(offset, group_offsets.metadata.get(partition, ""))
        for partition, offset in group_offsets.offsets.items()
    }
    return offset_records(snapshot, group_offsets.group.group_id, offsets)


def _refuse_stale(engine: Engine, snapshot: Snapshot, group: GroupMetadata) -> None:
    """Raise `FencedMemberError` if a member is named and is not in the group at this epoch."""
    # This raises `ConfigError` for a share group, or a group whose members use Kafka's classic protocol.
    refuse_other_type(engine, snapshot, group.group_id)
    if group.member_id == "" and group.epoch == -1:
        # As in Kafka, these values stand for a consumer that is not a member of the group.
        return

    try:
        group_state = load(snapshot, group.group_id, engine.member_files).group
        group_state.refuse_stale(group.member_id, group.epoch)
    except GroupError as error:
        error_type = StaleMemberEpochError if error.reason == "stale_member_epoch" else FencedMemberError
        raise error_type(f"{error}: nothing of the transaction was committed") from error
