"""The configuration of groups, stored as catalog facts. As in Kafka, it exists independently of its group."""

import hashlib
import re
from collections.abc import Mapping
from typing import Any, Final

import msgpack

from kafkalite import config
from kafkalite.common.operation import Append
from kafkalite.errors import ConfigError
from kafkalite.storage import catalog
from kafkalite.storage.index import index, secondary
from kafkalite.storage.snapshot import Snapshot

MAX_GROUPS: Final = 10_000
"""The maximum number of groups that have a configuration."""


def overrides(snapshot: Snapshot, group_id: str) -> dict[str, Any]:
    """Return the settings that were set on a group."""
    row = index.get(snapshot.lmdb_transaction, index.CATALOG + msgpack.packb(_key(group_id)))
    return {} if row is None else dict(msgpack.unpackb(row)[1])


def group_ids(snapshot: Snapshot) -> list[str]:
    """Return the groups that have a configuration."""
    rows = index.rows(snapshot.lmdb_transaction, secondary.GROUP_SETTINGS)
    return sorted(msgpack.unpackb(row)[0] for _, row in rows)


def alter(snapshot: Snapshot, group_id: str, changes: Mapping[str, Any]) -> list[Append]:
    """Return the record that changes a group's settings. None returns a setting to its default."""
    current = overrides(snapshot, group_id)
    wanted = config.changed(current, changes)
    if wanted == current:
        return []
    if not current and secondary.total(snapshot.lmdb_transaction, secondary.CONFIGURED_GROUPS) >= MAX_GROUPS:
        raise ConfigError(f"{MAX_GROUPS} groups have settings, which is the limit: delete those of unused groups")
    return catalog.appends_of([(_key(group_id), [group_id, wanted] if wanted else None)])


def duration_ms(policy: str) -> int:
    """Return the duration in a value of `share_auto_offset_reset` such as `by_duration:PT1H`."""
    match = re.fullmatch(config.DURATION, policy)
    assert match is not None
    days, hours, minutes, seconds = (min(float(one or 0), config.INT64_MAX) for one in match.groups())
    return round((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000)


def _key(group_id: str) -> tuple[str, bytes]:
    return "group", hashlib.blake2b(group_id.encode(), digest_size=16).digest()
