"""Offsets that a transaction commits for another consumer: `Transaction.send_offsets`.

That consumer may lose its partitions at any time. So it is identified with its epoch, which must be current when the
offsets are sent, and again at the commit. Kafka checks only when they are sent (KIP-447), and makes the next owner wait
for the end of the transaction.
"""

from kafkalite.backend import GroupOffsets
from kafkalite.errors import FencedMemberError, StaleMemberEpochError
from kafkalite.local.groups.classic_log import refuse_other_type
from kafkalite.local.groups.events import GroupError
from kafkalite.local.groups.group_log import Committed, load, offset_records
from kafkalite.model import GroupMetadata
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import KeyedRecord
from kafkalite.storage.snapshot import Snapshot


def sent_offset_records(engine: Engine, snapshot: Snapshot, sent: GroupOffsets) -> list[KeyedRecord]:
    """Return the records that commit these offsets.

    Raises `FencedMemberError`, `UnknownTopicError`, `UnknownPartitionError`.
    """
    for topic in sent.topics.values():
        snapshot.refresh(topic)
    _refuse_stale(engine, snapshot, sent.group)
    offsets = {key: Committed(offset, sent.metadata.get(key, "")) for key, offset in sent.offsets.items()}
    return offset_records(snapshot, sent.group.group_id, offsets)


def _refuse_stale(engine: Engine, snapshot: Snapshot, group: GroupMetadata) -> None:
    """Raise `FencedMemberError` if a member is named and is not in the group at this epoch."""
    refuse_other_type(engine, snapshot, group.group_id)
    if (group.member_id, group.epoch) == ("", -1):
        return
    try:
        load(snapshot, group.group_id, engine.member_files).group.refuse_stale(group.member_id, group.epoch)
    except GroupError as error:
        kind = StaleMemberEpochError if error.reason == "stale_member_epoch" else FencedMemberError
        raise kind(f"{error}: nothing of the transaction was committed") from error
