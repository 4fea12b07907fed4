"""Access control lists of a served store. Each entry is a fact of the catalog (`storage.catalog`).

Entries are keyed by a digest, because a name may exceed the maximum index key size.
`network.server.security.authorizer` enforces them.

The first entry also restricts the store: anything that no entry allows is denied. The store stays restricted after the
last entry is deleted, so that revoking one permission never grants all permissions to everyone.

`Engine.decide` calls a function under the write lock, and commits the records that it returns. A fact with the value
None is deleted. The priority FREEING lets permissions be changed even in a full store.
"""

import hashlib
from collections.abc import Callable, Iterable
from typing import Final

import msgpack

from kafkalite.backend.acls import check_acl, sorted_acls
from kafkalite.backend.operation import Append, Priority
from kafkalite.model import Acl
from kafkalite.storage import catalog
from kafkalite.storage.catalog import Fact
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk

_ACLS: Final = index.CATALOG + msgpack.packb(("acl", ""))[:-1]
"""The prefix of the entries' rows in the index: a packed key without its second item."""
RESTRICTED: Final = ("restricted",)
"""Key of the fact that the store is restricted. Each change of the entries gives it a new random value, so that servers
read them again only then.
"""


def add_acls(engine: Engine, acls: Iterable[Acl]) -> None:
    """Add entries in one commit; existing ones are kept. Raises `ConfigError` for one that is not valid."""
    unique_acls = dict.fromkeys(acls)
    for acl in unique_acls:
        check_acl(acl)

    def decide(snapshot: Snapshot) -> list[Append]:
        facts = ((_key(acl), acl) for acl in unique_acls)
        return _change_appends([(key, acl) for key, acl in facts if not _exists(snapshot, key)])

    engine.decide(decide, priority=Priority.FREEING)


def delete_acls(engine: Engine, is_chosen: Callable[[Acl], bool]) -> list[Acl]:
    """Delete the matching entries in one commit, and return them."""
    deleted_acls: list[Acl] = []

    def decide(snapshot: Snapshot) -> list[Append]:
        # The engine may call this more than once, and only the last call counts.
        deleted_acls[:] = filter(is_chosen, read_acls(snapshot))
        return _change_appends([(_key(acl), None) for acl in deleted_acls])

    engine.decide(decide, priority=Priority.FREEING)
    return deleted_acls


def delete_listed_acls(engine: Engine, acls: Iterable[Acl]) -> None:
    """Delete these entries in one commit, if they exist."""
    keys = dict.fromkeys(map(_key, acls))

    def decide(snapshot: Snapshot) -> list[Append]:
        return _change_appends([(key, None) for key in keys if _exists(snapshot, key)])

    engine.decide(decide, priority=Priority.FREEING)


def clear_acls(engine: Engine) -> None:
    """Delete all entries, and lift the restriction."""

    def decide(snapshot: Snapshot) -> list[Append]:
        facts: list[Fact] = [(_key(acl), None) for acl in read_acls(snapshot)]
        if not restriction(snapshot):
            return []
        return catalog.appends_of([*facts, (RESTRICTED, None)])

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


def _key(acl: Acl) -> tuple[str, bytes]:
    """Return the key of an entry's fact."""
    return "acl", hashlib.blake2b(msgpack.packb(acl), digest_size=16).digest()


def _exists(snapshot: Snapshot, key: tuple[str, bytes]) -> bool:
    return index.get(snapshot.lmdb_transaction, index.CATALOG + msgpack.packb(key)) is not None


def _change_appends(facts: list[Fact]) -> list[Append]:
    """Return the appends that record changed entries, and renew the `RESTRICTED` fact; none without changes."""
    if not facts:
        return []
    return catalog.appends_of([*facts, (RESTRICTED, disk.random_bytes(8))])
