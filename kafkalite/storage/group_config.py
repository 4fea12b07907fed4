"""The configuration of groups. As in Kafka, it exists independently of its group.

Each is a fact of the catalog (`storage.catalog`), whose value is the group id and the settings.
"""

import hashlib
import re
from collections.abc import Mapping
from typing import Any, Final

import msgpack

from kafkalite import config
from kafkalite.backend.operation import Append
from kafkalite.errors import ConfigError
from kafkalite.storage import catalog
from kafkalite.storage.index import index, secondary
from kafkalite.storage.snapshot import Snapshot

MAX_GROUPS: Final = 10_000
"""The maximum number of groups that have a configuration."""


def overrides(snapshot: Snapshot, group_id: str) -> dict[str, Any]:
    """Return the settings that were set on a group."""
    row = index.get(snapshot.lmdb_transaction, index.CATALOG + msgpack.packb(_key(group_id)))
    if row is None:
        return {}
    _, settings = msgpack.unpackb(row)
    return dict(settings)


def group_ids(snapshot: Snapshot) -> list[str]:
    """Return the groups that have a configuration."""
    rows = index.rows(snapshot.lmdb_transaction, secondary.GROUP_SETTINGS)
    facts = (msgpack.unpackb(row) for _, row in rows)
    return sorted(group_id for group_id, _ in facts)


def alter(snapshot: Snapshot, group_id: str, changes: Mapping[str, Any]) -> list[Append]:
    """Return the record that changes a group's settings. None returns a setting to its default."""
    old_settings = overrides(snapshot, group_id)
    new_settings = config.changed(old_settings, changes)
    if new_settings == old_settings:
        return []

    if not old_settings and secondary.total(snapshot.lmdb_transaction, secondary.CONFIGURED_GROUPS) >= MAX_GROUPS:
        raise ConfigError(
            f"{MAX_GROUPS} groups have settings, which is the limit: delete the settings of unused groups"
        )

    value = [group_id, new_settings] if new_settings else None
    return catalog.appends_of([(_key(group_id), value)])


def duration_ms(policy: str) -> int:
    """Return the duration in a value of `share_auto_offset_reset` such as `by_duration:PT1H`."""
    match = re.fullmatch(config.DURATION, policy)
    assert match is not None

    # A number with hundreds of digits would be an infinite float, which cannot be rounded.
    days, hours, minutes, seconds = (min(float(digits or 0), config.INT64_MAX) for digits in match.groups())
    hours += days * 24
    minutes += hours * 60
    seconds += minutes * 60
    return round(seconds * 1000)


def _key(group_id: str) -> tuple[str, bytes]:
    """Return the key of a group's fact, which has the same size however long the group id is."""
    return "group", hashlib.blake2b(group_id.encode(), digest_size=16).digest()
