"""The current records of the internal logs, decoded. Records of an unknown version are skipped."""

from collections.abc import Iterator

from kafkalite.formats.codec.internal_records import decode, group_prefix
from kafkalite.formats.codec.record import InternalRecord
from kafkalite.storage.snapshot import Snapshot


def find_record[R: InternalRecord](snapshot: Snapshot, kind: type[R], **key_fields: object) -> R | None:
    """Return the record of this kind and key, if there is one."""
    key = kind.key_of(**key_fields)
    value = snapshot.state(kind.LOG_ID, key)
    if value is None:
        return None
    record = decode(kind.LOG_ID, key, value)
    return record if isinstance(record, kind) else None


def records_of_kind[R: InternalRecord](snapshot: Snapshot, kind: type[R], group_id: str | None = None) -> Iterator[R]:
    """Return the current records of one kind, of a group or of all groups. Those of unknown versions are skipped."""
    # Every key begins with two bytes for its kind.
    prefix = kind.KIND.to_bytes(2) if group_id is None else group_prefix(kind, group_id)
    records = (decode(kind.LOG_ID, key, value) for key, value in snapshot.states(kind.LOG_ID, prefix))
    return (record for record in records if isinstance(record, kind))


def groups_with_kind(snapshot: Snapshot, kind: type[InternalRecord]) -> Iterator[str]:
    """Yield the ids of the groups that have a record of this kind. This decodes only one record of each."""
    last_key = b""
    while row := next(snapshot.states(kind.LOG_ID, kind.KIND.to_bytes(2), last_key), None):
        last_key, value = row
        record = decode(kind.LOG_ID, last_key, value)
        if isinstance(record, kind):
            group_id = record.group_id  # type: ignore[attr-defined]  # The caller's kinds have it.
            yield group_id
            # In a key, the group id is last, or the length of a string follows it, which never begins with this byte.
            last_key = group_prefix(kind, group_id) + b"\xff"
