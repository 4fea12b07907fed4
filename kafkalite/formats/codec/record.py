"""The layout of all internal log records: a key with its kind, and a value with its version.

    key      int16 kind     the key's fields, in the fixed form
    value    int16 version  the value's fields, in the form of that version

A kind of record is a class with the fields of its value. It inherits those of its key.
"""

from struct import Struct as Layout
from typing import Any, ClassVar, Final

from kafkalite.formats.codec.fields import Int32, String, Struct, Uuid
from kafkalite.formats.codec.message import encode
from kafkalite.model import INTERNAL_TOPICS

CONSUMER_OFFSETS: Final = INTERNAL_TOPICS.index("__consumer_offsets")
TRANSACTION_STATE: Final = INTERNAL_TOPICS.index("__transaction_state")
SHARE_GROUP_STATE: Final = INTERNAL_TOPICS.index("__share_group_state")
NUMBER: Final = Layout(">h")
"""The kind before a key, the version before a value."""


class InternalRecord(Struct):
    """One record of an internal log."""

    LOG_ID: ClassVar[int] = CONSUMER_OFFSETS
    KIND: ClassVar[int]
    NEWEST: ClassVar[int] = 0
    """The version that is written."""
    FLEXIBLE: ClassVar[int] = 0
    """The first flexible version."""

    @classmethod
    def key_of(cls, **fields: Any) -> bytes:
        """Return the key of a record of this kind with these fields."""
        return NUMBER.pack(cls.KIND) + b"".join(encode(cls.key_table()(**fields), 0, is_flexible=False))

    @classmethod
    def key_table(cls) -> type[Struct]:
        """Return the class that has the fields of the key."""
        table = cls.__mro__[1]
        assert issubclass(table, Struct)
        return table

    def key(self) -> bytes:
        """Return the record's key; raises `ConfigError` for a text that no key can hold."""
        return NUMBER.pack(self.KIND) + b"".join(encode(self, 0, is_flexible=False, table=self.key_table()))

    def value(self, version: int | None = None) -> bytes:
        """Return the record's value, without what this version does not have; raises `ConfigError` as `key` does."""
        version = self.NEWEST if version is None else version
        return NUMBER.pack(version) + b"".join(encode(self, version, is_flexible=version >= self.FLEXIBLE))


class GroupKey(InternalRecord):
    """The key of a per-group record."""

    group_id: String


class MemberKey(InternalRecord):
    """The key of a per-member record."""

    group_id: String
    member_id: String


class ShareStateKey(InternalRecord):
    """The key of a share group's per-partition record."""

    group_id: String
    topic_id: Uuid
    partition: Int32
