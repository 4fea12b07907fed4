"""Continues an INSERT INTO that a release of store format 1 ran before queries had names and definitions.

Such a statement left only a group, `sql-TARGET-DIGEST`, and a topic of the same name if it had aggregates. DIGEST is a
hash of its SELECT and parameters. The group's offsets have the metadata `{"now": "2013-01-01 12:00:00+00", …}`.

When the statement is run again, it becomes a persistent query that starts at those offsets. Its old aggregates lack
counts that today's state needs, so a query with state computes them again, from a source that must be complete.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from hashlib import blake2b
from typing import Final

import msgspec

from kafkalite import Store
from kafkalite.errors import GroupNotFoundError, QueryError, StorePermissionError
from kafkalite.sql.catalog import MAX_NAME_CHARACTERS, Definition
from kafkalite.sql.plan import Plan
from kafkalite.sql.statement import Parameters, tokenize

DIGEST_BYTES: Final = 6


def find_group(store: Store, definition: Definition, parameters: Parameters) -> str | None:
    """Return the id of the group that this statement has left, if there is one."""
    words = [token.text for token in tokenize(definition.sql) if token.text != ";"]
    first = next((index for index, word in enumerate(words) if word.upper() in ("SELECT", "FROM")), 0)
    select = words[first:-2]  # The last two words are EMIT CHANGES.
    values = sorted(parameters.items()) if isinstance(parameters, Mapping) else tuple(parameters)
    digest = blake2b(repr((definition.target, select, values)).encode(), digest_size=DIGEST_BYTES).hexdigest()

    group_id = f"sql-{definition.target[:MAX_NAME_CHARACTERS]}-{digest}"
    with suppress(GroupNotFoundError, StorePermissionError):
        store.admin.groups(group_id)
        return group_id
    return None


def continued(store: Store, definition: Definition, plan: Plan, group_id: str) -> Definition:
    """Return a new query's definition, changed to continue the work of that group. Raises `QueryError`."""
    (group,) = store.admin.groups(group_id)
    rows = [row for row in group.partitions if row.topic == plan.source.name and row.committed is not None]
    if not rows:
        return definition
    if rows[0].metadata:
        definition = msgspec.structs.replace(definition, now=json.loads(rows[0].metadata)["now"])

    if not plan.is_stateful:
        return msgspec.structs.replace(definition, start_offsets={row.partition: row.committed for row in rows})

    if not plan.source.is_compacted and any(plan.source.raw.beginning_offsets().values()):
        raise QueryError(
            f"an earlier release has run this statement, and its aggregates cannot be computed again, because the "
            f"topic {plan.source.name!r} no longer has its first records. To aggregate only those that it has, delete "
            f"the group {group_id!r}"
        )
    return definition
