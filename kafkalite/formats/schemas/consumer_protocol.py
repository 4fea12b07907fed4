"""The consumer protocol's subscription and assignment in classic groups, which the coordinator passes on as bytes.

An int16 version, then the fields in the fixed form. Later versions add fields at the end, which are skipped.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Self

from kafkalite.formats.schemas.fields import Bytes, Int32, String, Struct
from kafkalite.formats.schemas.message import decode, encode
from kafkalite.formats.schemas.record import NUMBER

NO_USER_DATA: Final = b"\xff" * 4


class ConsumerProtocolAssignment(Struct):
    """The partitions that a consumer is assigned, by topic."""

    partitions: Mapping[String, Sequence[Int32]]

    @classmethod
    def read(cls, raw: bytes) -> Self:
        """Return an assignment of any version; `ValueError` for other bytes."""
        return decode(cls, raw, NUMBER.size, 0, is_flexible=False)[0]

    def write(self) -> bytes:
        """Return the assignment in version 0, without the user data (null) that an assignor may add."""
        return b"".join([NUMBER.pack(0), *encode(self, 0, is_flexible=False), NO_USER_DATA])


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


def has_to_revoke(subscription: bytes, assignment: bytes) -> bool:
    """Return whether a consumer joined with a partition that its assignment lacks. Other bytes give False."""
    try:
        owned = decode(ConsumerProtocolSubscription, subscription, NUMBER.size, 0, is_flexible=False)[
            0
        ].owned_partitions
        kept = ConsumerProtocolAssignment.read(assignment).partitions if assignment else {}
    except ValueError:  # version 0, or another protocol
        return False
    return any(not set(partitions) <= set(kept.get(topic, ())) for topic, partitions in owned.items())
