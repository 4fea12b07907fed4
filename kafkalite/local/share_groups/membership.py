"""The members of share groups: volatile rows of the index, which are valid only while their processes run.

    key      the key of Kafka's ShareGroupMemberMetadata
    value    its value: the topics to which the member subscribes

A member adds its row when it joins, and removes it when it leaves. The rows of a killed process are ignored, and the
next member that joins removes them.

A member's id ends with the name of its file (`member_file`), whose lock shows whether the member is alive.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from kafkalite.formats.schemas.group_records import ShareGroupMemberMetadata, ShareGroupMetadata
from kafkalite.formats.schemas.internal_records import decode, group_prefix
from kafkalite.storage.internal import OFFSETS_LOG
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.system.member_file import MemberFiles


def is_share_group(snapshot: Snapshot, group_id: str) -> bool:
    """Return whether a share group with this name exists."""
    return snapshot.state(OFFSETS_LOG, ShareGroupMetadata.key_of(group_id=group_id)) is not None


class Client(NamedTuple):
    """A member's client. Only Kafka's share consumers have a host; kafkalite's own members do not."""

    client_id: str = ""
    host: str = ""


EMBEDDED: Final = Client()


def enter(
    snapshot: WritableSnapshot,
    files: MemberFiles,
    group_id: str,
    member_id: str,
    topics: Sequence[str],
    client: Client = EMBEDDED,
) -> None:
    """Add a member of this process, and remove those that are dead."""
    for former in list(_members(snapshot, group_id)):
        if not files.is_alive(former.member_id):
            leave(snapshot, group_id, former.member_id)
    member = ShareGroupMemberMetadata(
        group_id=group_id, member_id=member_id, client_id=client.client_id, client_host=client.host,
        subscribed_topic_names=topics,
    )  # fmt: skip
    snapshot.set_share_member(member.key(), member.value())


def leave(snapshot: WritableSnapshot, group_id: str, member_id: str) -> None:
    """Remove a member."""
    snapshot.set_share_member(ShareGroupMemberMetadata.key_of(group_id=group_id, member_id=member_id), None)


def living(snapshot: Snapshot, files: MemberFiles, group_id: str) -> list[ShareGroupMemberMetadata]:
    """Return the members of a group whose processes are running."""
    return [member for member in _members(snapshot, group_id) if files.is_alive(member.member_id)]


def has_embedded(snapshot: Snapshot, files: MemberFiles, group_id: str) -> bool:
    """Return whether a group has a live member that is kafkalite's own, not a Kafka share consumer."""
    return any(not member.client_host for member in living(snapshot, files, group_id))


def _members(snapshot: Snapshot, group_id: str) -> Iterator[ShareGroupMemberMetadata]:
    for key, value in snapshot.share_members(group_prefix(ShareGroupMemberMetadata, group_id)):
        record = decode(OFFSETS_LOG, key, value)
        if isinstance(record, ShareGroupMemberMetadata):
            yield record
