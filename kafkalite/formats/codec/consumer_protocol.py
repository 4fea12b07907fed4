"""The consumer protocol's subscription and assignment in classic groups, which requests carry as bytes.

An int16 version, then the fields in the fixed form. Later versions add fields at the end, which are skipped.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Self

from kafkalite.formats.codec.fields import Bytes, Int32, String, Struct
from kafkalite.formats.codec.message import decode, encode
from kafkalite.formats.codec.record import NUMBER

NO_USER_DATA: Final = b"\xff" * 4
LAST_VERSION: Final = 3


class ConsumerProtocolAssignment(Struct):
    """The partitions that a consumer is assigned, by topic."""

    partitions: Mapping[String, Sequence[Int32]]

    @classmethod
    def read(cls, raw: bytes) -> Self:
        """Return an assignment of any version; `ValueError` for other bytes."""
        return decode(cls, raw, NUMBER.size, 0, is_flexible=False)[0]

    def write(self, subscription: bytes = b"") -> bytes:
        """Return the assignment in the version of a subscription, or in version 0. Its user data is null."""
        version = min(int.from_bytes(subscription[: NUMBER.size]), LAST_VERSION)
        return b"".join([NUMBER.pack(version), *encode(self, 0, is_flexible=False), NO_USER_DATA])


class AssignmentWithUserData(Struct):
    """An assignment, and what the leader's assignor sends with it."""

    partitions: Mapping[String, Sequence[Int32]]
    user_data: Bytes | None


def has_user_data(assignment: bytes) -> bool:
    """Return whether an assignor has added data to an assignment; `ValueError` for other bytes."""
    return bool(decode(AssignmentWithUserData, assignment, NUMBER.size, 0, is_flexible=False)[0].user_data)


class ConsumerProtocolSubscription(Struct):
    """What a consumer sends when it joins, from version 1 on (KIP-429)."""

    topics: Sequence[String]
    user_data: Bytes | None
    owned_partitions: Mapping[String, Sequence[Int32]]


class SubscribedTopics(Struct):
    """The beginning of a subscription, which all versions have."""

    topics: Sequence[String]

    @classmethod
    def read(cls, raw: bytes) -> Self:
        """Return the topics of a subscription; `ValueError` for other bytes."""
        return decode(cls, raw, NUMBER.size, 0, is_flexible=False)[0]


def owned_partitions(subscription: bytes) -> Mapping[str, Sequence[int]]:
    """Return the partitions that a consumer keeps while it joins. In version 0, and for other bytes, there are none."""
    try:
        return decode(ConsumerProtocolSubscription, subscription, NUMBER.size, 0, is_flexible=False)[0].owned_partitions
    except ValueError:
        return {}


def has_to_revoke(subscription: bytes, assignment: bytes) -> bool:
    """Return whether a consumer joined with a partition that its assignment lacks. Other bytes give False."""
    try:
        kept = ConsumerProtocolAssignment.read(assignment).partitions if assignment else {}
    except ValueError:  # another protocol
        return False
    owned = owned_partitions(subscription)
    return any(not set(partitions) <= set(kept.get(topic, ())) for topic, partitions in owned.items())
