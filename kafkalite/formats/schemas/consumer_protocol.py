"""What members of classic groups assign when they are consumers: opaque to the group, shown by its administration.

int16 version, then the fields in the fixed form. Later versions add fields at the end, which are passed over.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Self

from kafkalite.formats.schemas.fields import Int32, String, Struct
from kafkalite.formats.schemas.message import decode, encode
from kafkalite.formats.schemas.record import NUMBER

NO_USER_DATA: Final = b"\xff" * 4


class ConsumerProtocolAssignment(Struct):
    """The partitions that a consumer is to read, by topic."""

    partitions: Mapping[String, Sequence[Int32]]

    @classmethod
    def read(cls, raw: bytes) -> Self:
        """An assignment of any version; `ValueError` for other bytes."""
        return decode(cls, raw, NUMBER.size, 0, is_flexible=False)[0]

    def write(self) -> bytes:
        """The assignment in version 0, without the user data (null) that an assignor may add."""
        return b"".join([NUMBER.pack(0), *encode(self, 0, is_flexible=False), NO_USER_DATA])
