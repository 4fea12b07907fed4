"""Access control lists of a served store. Like users, they are stored as catalog facts.

Entries are keyed by a digest, because a name may exceed the maximum index key size. `server.authorizer` enforces them.

The first entry also restricts the store: anything that no entry allows is denied. The store stays restricted after the
last entry is deleted, so that revoking one permission never grants all permissions to everyone.
"""

import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import ip_address
from typing import Final, get_args

import msgpack

from kafkalite.errors import ConfigError
from kafkalite.model import Acl, AclOperation, PatternType, Permission, ResourceType
from kafkalite.storage import catalog, index
from kafkalite.storage.catalog import CATALOG_LOG, Fact
from kafkalite.storage.commit import Append
from kafkalite.storage.engine import Engine
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk

CLUSTER: Final = "kafka-cluster"
"""The name of the only resource of type CLUSTER."""
ANY: Final = "*"
POSSIBLE: Final[Mapping[ResourceType, Sequence[AclOperation]]] = {
    "TOPIC": ("READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"),
    "GROUP": ("READ", "DELETE", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"),
    "CLUSTER": (
        "CREATE", "ALTER", "DESCRIBE", "CLUSTER_ACTION", "DESCRIBE_CONFIGS", "ALTER_CONFIGS", "IDEMPOTENT_WRITE",
    ),
    "TRANSACTIONAL_ID": ("WRITE", "DESCRIBE", "TWO_PHASE_COMMIT"),
}  # fmt: skip
"""The operations that apply to each resource type, besides ALL."""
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
        known = set(read_acls(snapshot))
        return _changed([(_key(acl), acl) for acl in wanted if acl not in known])

    engine.decide(decide)


def delete_acls(engine: Engine, is_chosen: Callable[[Acl], bool]) -> list[Acl]:
    """Delete the matching entries in one commit, and return them."""
    chosen: list[Acl] = []

    def decide(snapshot: Snapshot) -> list[Append]:
        chosen[:] = filter(is_chosen, read_acls(snapshot))
        return _changed([(_key(acl), None) for acl in chosen])

    engine.decide(decide)
    return chosen


def clear_acls(engine: Engine) -> None:
    """Delete all entries, and lift the restriction."""

    def decide(snapshot: Snapshot) -> list[Append]:
        facts: list[Fact] = [(_key(acl), None) for acl in read_acls(snapshot)]
        return _appended([*facts, (RESTRICTED, None)]) if restriction(snapshot) else []

    engine.decide(decide)


def acls_of(engine: Engine) -> list[Acl]:
    """Return all entries, sorted by resource."""
    return sorted_acls(engine.read(read_acls))


def sorted_acls(acls: Iterable[Acl]) -> list[Acl]:
    """Sort entries by resource."""
    return sorted(acls, key=lambda acl: (acl.resource_type, acl.resource_name, acl))


def read_acls(snapshot: Snapshot) -> list[Acl]:
    """Return all entries."""
    return [Acl(*msgpack.unpackb(row)) for _, row in index.rows(snapshot.lmdb_transaction, _ACLS)]


def restriction(snapshot: Snapshot) -> bytes | None:
    """Return a value that changes whenever the entries do; None if the store is unrestricted."""
    return index.get(snapshot.lmdb_transaction, index.CATALOG + msgpack.packb(RESTRICTED))


def is_restricted(engine: Engine) -> bool:
    """Return whether clients may do only what entries allow."""
    return engine.read(restriction) is not None


def has_name(acl: Acl, name: str) -> bool:
    """Return whether an entry applies to the resource with this name."""
    if acl.pattern_type == "PREFIXED":
        return name.startswith(acl.resource_name)
    return acl.resource_name in (name, ANY)


def address_of(host: str) -> str | None:
    """Return an entry's host in canonical form; None if it is neither an IP address nor ANY."""
    try:
        return host if host == ANY else str(ip_address(host))
    except ValueError:
        return None


def check_acl(acl: Acl) -> None:
    """Raise `ConfigError` for an entry that is not valid."""
    kind, name, principal = acl.resource_type, acl.resource_name, acl.principal
    choices = {
        "operation": (acl.operation, get_args(AclOperation)),
        "resource_type": (kind, get_args(ResourceType)),
        "pattern_type": (acl.pattern_type, get_args(PatternType)),
        "permission": (acl.permission, get_args(Permission)),
    }
    for field, (value, allowed) in choices.items():
        if value not in allowed:
            raise ConfigError(f"{field}={value!r} of an ACL is not valid: use one of {', '.join(allowed)}")
    if not principal.startswith("User:") or principal == "User:":
        raise ConfigError(f"principal={principal!r} of an ACL is not valid: use 'User:' and a name, or 'User:*'")
    if not name or not acl.host:
        raise ConfigError(f"an ACL of {principal} has no {'host' if name else 'resource_name'}: '*' means any")
    if address_of(acl.host) is None:
        raise ConfigError(f"host={acl.host!r} of an ACL is not valid: use an IP address, or '*' for any")
    if kind == "CLUSTER" and (name, acl.pattern_type) != (CLUSTER, "LITERAL"):
        raise ConfigError(f"resource_name={name!r} of an ACL is not valid: the only 'CLUSTER' is {CLUSTER!r}")


def _key(acl: Acl) -> tuple[str, bytes]:
    return "acl", hashlib.blake2b(msgpack.packb(acl), digest_size=16).digest()


def _changed(facts: list[Fact]) -> list[Append]:
    return _appended([*facts, (RESTRICTED, disk.random_bytes(8))]) if facts else []


def _appended(facts: list[Fact]) -> list[Append]:
    return [Append(CATALOG_LOG, catalog.batch_of(facts))]
