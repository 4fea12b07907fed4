"""Quotas of a served store: the bytes per second that its clients may send and receive, stored in the catalog.

An entity is a user, a client id, or both. None instead of a name is the default for those without their own quota.
"""

import hashlib
import math
from collections.abc import Mapping
from typing import Final

import msgpack

from kafkalite.backend.operation import Append, Priority
from kafkalite.errors import ConfigError
from kafkalite.storage import catalog
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.snapshot import Snapshot

PRODUCER: Final = "producer_byte_rate"
CONSUMER: Final = "consumer_byte_rate"
USER: Final = "user"
CLIENT_ID: Final = "client-id"
_QUOTAS: Final = index.CATALOG + msgpack.packb(("quota", ""))[:-1]
"""The prefix of the quotas' rows in the index: a packed key without its second item."""

Entity = tuple[tuple[str, str | None], ...]
"""Pairs of USER or CLIENT_ID and a name, sorted."""
Quotas = Mapping[Entity, Mapping[str, float]]
"""By entity, the rates by PRODUCER and CONSUMER."""


def alter_quotas(
    engine: Engine, entity: Entity, changes: Mapping[str, float | None], *, is_trial: bool = False
) -> None:
    """Set quotas of an entity, and remove those that are None. Raises `ConfigError` for invalid values.

    With `is_trial`, only validate the arguments.
    """
    _check_entity(entity)
    _check_rates(changes)

    def decide(snapshot: Snapshot) -> list[Append]:
        old_rates = dict(read_quotas(snapshot).get(entity, {}))
        merged_rates = old_rates | dict(changes)
        new_rates = {name: rate for name, rate in merged_rates.items() if rate is not None}
        if new_rates == old_rates:
            return []

        # A digest gives the record's key a fixed size, however long the names are. The value None deletes the record.
        digest = hashlib.blake2b(msgpack.packb(entity), digest_size=16).digest()
        value = [entity, new_rates] if new_rates else None
        return catalog.appends_of([(("quota", digest), value)])

    if not is_trial:
        # The engine calls `decide` under the write lock, and commits its records. FREEING works even in a full store.
        engine.decide(decide, priority=Priority.FREEING)


def quotas_of(engine: Engine) -> Quotas:
    """Return all quotas."""
    return engine.read(read_quotas)


def read_quotas(snapshot: Snapshot) -> Quotas:
    """Return all quotas."""
    quotas = {}
    for _, row in index.rows(snapshot.lmdb_transaction, _QUOTAS):
        entity, rates = msgpack.unpackb(row, use_list=False)
        quotas[entity] = rates
    return quotas


def _check_entity(entity: Entity) -> None:
    """Raise `ConfigError` unless an entity is a user, a client id, or one of each."""
    names_by_kind = dict(entity)
    repeats_kind = len(names_by_kind) < len(entity)
    has_unknown_kind = any(kind not in (USER, CLIENT_ID) for kind in names_by_kind)
    has_empty_name = "" in names_by_kind.values()
    if not entity or repeats_kind or has_unknown_kind or has_empty_name:
        raise ConfigError(f"a quota cannot be for {names_by_kind!r}: name a {USER}, a {CLIENT_ID}, or one of each")


def _check_rates(changes: Mapping[str, float | None]) -> None:
    """Raise `ConfigError` for an unknown quota, or a rate that is not a positive number."""
    for name, rate in changes.items():
        if name not in (PRODUCER, CONSUMER):
            raise ConfigError(f"there is no quota {name!r} here: use {PRODUCER} or {CONSUMER}, in bytes per second")
        if rate is not None and not (rate > 0 and math.isfinite(rate)):
            raise ConfigError(f"{name}={rate!r} is not valid: pass a positive number of bytes per second")
