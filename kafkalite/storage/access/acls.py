"""Access control lists of a served store. Like users, they are stored as catalog facts.

Entries are keyed by a digest, because a name may exceed the maximum index key size. `server.security.authorizer`
enforces them.

The first entry also restricts the store: anything that no entry allows is denied. The store stays restricted after the
last entry is deleted, so that revoking one permission never grants all permissions to everyone.
"""

import hashlib
from collections.abc import Callable, Iterable
from typing import Final

import msgpack

from kafkalite.common.acls import check_acl, sorted_acls
from kafkalite.common.operation import Append, Priority
from kafkalite.model import Acl
from kafkalite.storage import catalog
from kafkalite.storage.catalog import Fact
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk

_ACLS: Final = index.CATALOG + msgpack.packb(("acl", ""))[:-1]
"""Prefix of their rows."""
RESTRICTED: Final = ("restricted",)
"""Key of the fact that the store is restricted. Each change of the entries gives it a new random value, so that servers
read them again only then.
"""


def add_acls(engine: Engine, acls: Iterable[Acl]) -> None:
    """Add entries in one commit; existing ones are kept. Raises `ConfigError` for one that is not valid."""
    wanted = dict.fromkeys(acls)
    for acl in wanted:
        check_acl(acl)

    def decide(snapshot: Snapshot) -> list[Append]:
        facts = ((_key(acl), acl) for acl in wanted)
        return _changed([fact for fact in facts if not _exists(snapshot, fact[0])])

    engine.decide(decide, priority=Priority.FREEING)


def delete_acls(engine: Engine, is_chosen: Callable[[Acl], bool]) -> list[Acl]:
    """Delete the matching entries in one commit, and return them."""
    chosen: list[Acl] = []

    def decide(snapshot: Snapshot) -> list[Append]:
        chosen[:] = filter(is_chosen, read_acls(snapshot))
        return _changed([(_key(acl), None) for acl in chosen])

    engine.decide(decide, priority=Priority.FREEING)
    return chosen


def delete_listed_acls(engine: Engine, acls: Iterable[Acl]) -> None:
    """Delete these entries in one commit, if they exist."""
    keys = dict.fromkeys(map(_key, acls))
    engine.decide(
        lambda snapshot: _changed([(key, None) for key in keys if _exists(snapshot, key)]), priority=Priority.FREEING
    )


def clear_acls(engine: Engine) -> None:
    """Delete all entries, and lift the restriction."""

    def decide(snapshot: Snapshot) -> list[Append]:
        facts: list[Fact] = [(_key(acl), None) for acl in read_acls(snapshot)]
        return catalog.appends_of([*facts, (RESTRICTED, None)]) if restriction(snapshot) else []

    engine.decide(decide, priority=Priority.FREEING)


def acls_of(engine: Engine) -> list[Acl]:
    """Return all entries, sorted by resource."""
    return sorted_acls(engine.read(read_acls))


def read_acls(snapshot: Snapshot) -> list[Acl]:
    """Return all entries."""
    return [Acl(*msgpack.unpackb(row)) for _, row in index.rows(snapshot.lmdb_transaction, _ACLS)]


def restriction(snapshot: Snapshot) -> bytes | None:
    """Return a value that changes whenever the entries do; None if the store is unrestricted."""
    return index.get(snapshot.lmdb_transaction, index.CATALOG + msgpack.packb(RESTRICTED))


def is_restricted(engine: Engine) -> bool:
    """Return whether clients may do only what entries allow."""
    return engine.read(restriction) is not None


def _key(acl: Acl) -> tuple[str, bytes]:
    return "acl", hashlib.blake2b(msgpack.packb(acl), digest_size=16).digest()


def _exists(snapshot: Snapshot, key: tuple[str, bytes]) -> bool:
    return index.get(snapshot.lmdb_transaction, index.CATALOG + msgpack.packb(key)) is not None


def _changed(facts: list[Fact]) -> list[Append]:
    return catalog.appends_of([*facts, (RESTRICTED, disk.random_bytes(8))]) if facts else []
