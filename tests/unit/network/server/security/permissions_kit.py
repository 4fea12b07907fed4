"""Builds a request of any API, and collects the error codes of its response."""

from typing import Any, Final

import msgpack

from kafkalite.formats.codec.fields import MISSING, NO_UUID, Array, FieldSpec, Fixed, Struct, Text, fields_of
from tests.unit.network.server.kit import sent

VALUES: Final = {
    "name": "t", "topic": "t", "topic_name": "t", "resource_name": "t", "group_id": "g", "groups": "g",
    "groups_names": "g", "transactional_id": "x", "v3_and_below_transactional_id": "x", "transactional_ids": "x",
    "key": "g", "coordinator_keys": "g", "protocol_type": "consumer", "principal": "User:bob", "host": "*",
    "records": sent(b"1"), "acks": -1, "session_timeout_ms": 10_000, "transaction_timeout_ms": 10_000,
    "resource_type": 2, "operation": 3, "permission_type": 3, "resource_type_filter": 2, "config_operation": 1,
    "subscribed_topic_names": "t", "method": "Topics.get", "arguments": msgpack.packb({"name": "t"}),
    "entity_type": "user", "resource_types": 2,
    "count": 2, "num_partitions": 1, "replication_factor": 1, "partition_max_bytes": 1000,
}  # fmt: skip
"""What a request says in the fields of these names."""
LISTS: Final = ("coordinator_keys", "subscribed_topic_names", "resource_types")
"""Fields with a default that say something nevertheless."""


def request_of(kind: type[Struct], version: int, topic_id: bytes) -> Struct:
    """A request about the topic `t`, the group `g` and the transactional id `x`."""
    return kind(
        **{
            field.name: value_of(field, field.type, version, topic_id)
            for field in fields_of(kind)
            if version in field.versions
        }
    )


def value_of(field: FieldSpec, kind: Any, version: int, topic_id: bytes) -> Any:
    if isinstance(kind, Array):
        item = value_of(field, kind.item, version, topic_id)
        return None if item is None else [item]
    if isinstance(kind, type) and issubclass(kind, Struct):
        return None if version in field.nullable and field.default is None else request_of(kind, version, topic_id)
    if field.name == "topic_id":
        return topic_id
    if field.name in VALUES and (field.default in (MISSING, "") or field.name in LISTS):
        return VALUES[field.name]
    if field.default not in (MISSING, ()):
        return field.default
    if kind == Fixed("16s"):
        return NO_UUID
    return "" if isinstance(kind, Text) else 0 if isinstance(kind, Fixed) else b""


def codes(message: Any) -> set[int]:
    """All error codes in a response."""
    if isinstance(message, (list, tuple)):
        return {code for element in message for code in codes(element)}
    if not isinstance(message, Struct):
        return set()
    fields = {field.name: getattr(message, field.name) for field in fields_of(type(message))}
    own = {
        value for name, value in fields.items() if name.endswith("error_code") and not name.startswith("topic_config")
    }
    return own | {code for value in fields.values() for code in codes(value)}
