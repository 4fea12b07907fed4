"""Quotas of a served store: the bytes per second that its clients may send and receive, stored as catalog facts.

An entity is a user, a client id, or both. None instead of a name is the default for those without their own quota.
"""

import hashlib
import math
from collections.abc import Mapping
from typing import Final

import msgpack

from kafkalite.common.operation import Append, Priority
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
"""Prefix of their rows."""

Entity = tuple[tuple[str, str | None], ...]
"""Pairs of USER or CLIENT_ID and a name, sorted."""
Quotas = Mapping[Entity, Mapping[str, float]]
"""By entity, the rates by PRODUCER and CONSUMER."""


def alter_quotas(
    engine: Engine, entity: Entity, changes: Mapping[str, float | None], *, is_trial: bool = False
) -> None:
    """Set quotas of an entity, and remove those that are None. Raises `ConfigError` for invalid values."""
    _check(entity, changes)

    def decide(snapshot: Snapshot) -> list[Append]:
        found = dict(read_quotas(snapshot).get(entity, {}))
        wanted = {name: rate for name, rate in (found | dict(changes)).items() if rate is not None}
        if wanted == found:
            return []
        key = "quota", hashlib.blake2b(msgpack.packb(entity), digest_size=16).digest()
        return catalog.appends_of([(key, [entity, wanted] if wanted else None)])

    if not is_trial:
        engine.decide(decide, priority=Priority.FREEING)


def quotas_of(engine: Engine) -> Quotas:
    """Return all quotas."""
    return engine.read(read_quotas)


def read_quotas(snapshot: Snapshot) -> Quotas:
    """Return all quotas."""
    found = (msgpack.unpackb(row, use_list=False) for _, row in index.rows(snapshot.lmdb_transaction, _QUOTAS))
    return dict(found)


def _check(entity: Entity, changes: Mapping[str, float | None]) -> None:
    kinds = [kind for kind, _ in entity]
    if not kinds or len(set(kinds)) < len(kinds) or not {*kinds} <= {USER, CLIENT_ID} or "" in dict(entity).values():
        raise ConfigError(f"a quota cannot be for {dict(entity)!r}: name a {USER}, a {CLIENT_ID}, or one of each")
    for name, rate in changes.items():
        if name not in (PRODUCER, CONSUMER):
            raise ConfigError(f"there is no quota {name!r} here: use {PRODUCER} or {CONSUMER}, in bytes per second")
        if rate is not None and not (rate > 0 and math.isfinite(rate)):
            raise ConfigError(f"{name}={rate!r} is not valid: pass a positive number of bytes per second")
