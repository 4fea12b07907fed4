"""The authorizer: applies the store's ACLs to Kafka clients, as Kafka's StandardAuthorizer does.

Initially every client may do everything. Once there is an ACL, a client may do only what an ACL allows (see
`storage.access.acls`). DENY takes precedence over ALLOW. The users in `super_users` may always do everything.

Persistent queries run with the permissions of their runner, so whoever can write their definitions can read and write
every topic. WRITE on that topic therefore also needs ALTER on the cluster, with which a user could grant that anyway.

An ACL or a quota takes effect when it is committed, by any process. Each change of the catalog increments its version,
which the server compares with that of its cached rules. It reloads the ACLs only if they changed.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from functools import lru_cache
from itertools import chain
from typing import Final, NamedTuple

from kafkalite.backend.acls import ANY, CLUSTER, address_of, has_name
from kafkalite.errors import ConfigError, InvalidRequestError
from kafkalite.model import Acl, AclOperation, ResourceType
from kafkalite.storage.access.acls import read_acls, restriction
from kafkalite.storage.access.quotas import Quotas, read_quotas
from kafkalite.storage.access.users import first_credentials
from kafkalite.storage.engine import Engine
from kafkalite.storage.snapshot import Snapshot

IMPLIED_BY: Final[Mapping[AclOperation, Sequence[AclOperation]]] = {
    "DESCRIBE": ("READ", "WRITE", "DELETE", "ALTER"),
    "DESCRIBE_CONFIGS": ("ALTER_CONFIGS",),
}
"""The operations whose permission implies another one. ALL implies every operation."""
QUERIES_TOPIC: Final = "_sql"
EVERYONE: Final = "User:*"
MAX_CACHED_DECISIONS: Final = 10_000
"""The number of decisions that are cached until the next change."""
MAX_CACHED_NAME_LENGTH: Final = 249
"""The maximum topic name length. Decisions about longer names are not cached, because a client could exhaust memory."""


class ClientIdentity(NamedTuple):
    """A client's identity: its principal (`User:` and a name) and its IP address."""

    principal: str
    host: str

    @property
    def user(self) -> str:
        """The user's name."""
        return self.principal.removeprefix("User:")


class Rules:
    """The ACLs and quotas of one catalog version. If `acls` is None, everything is allowed."""

    def __init__(
        self,
        catalog_version: int,
        acls: Iterable[Acl] | None,
        super_users: Iterable[str] = (),
        restriction: bytes | None = b"",
    ) -> None:
        self.catalog_version = catalog_version
        self.quotas: Quotas = {}
        self.is_open = acls is None
        self.restriction = restriction
        """A value that changes with the store's ACLs, as of when they were read; see `storage.access.acls`."""
        self._acls: defaultdict[str, dict[str, list[Acl]]] = defaultdict(dict)
        """By principal and resource name: a store may have very many."""
        self._prefix_lengths: set[int] = set()
        for acl in acls or ():
            canonical = acl._replace(host=address_of(acl.host) or acl.host)
            self._acls[acl.principal].setdefault(acl.resource_name, []).append(canonical)
            if acl.pattern_type == "PREFIXED":
                self._prefix_lengths.add(len(acl.resource_name))
        self.allows_some = lru_cache(MAX_CACHED_DECISIONS)(self._allows_some)
        self._super_users = frozenset(super_users)
        self._cached_allows = lru_cache(MAX_CACHED_DECISIONS)(self._allows)

    def at(self, catalog_version: int, quotas: Quotas) -> "Rules":
        """Return the same ACLs at a later catalog version."""
        rules = copy(self)
        rules.catalog_version = catalog_version
        rules.quotas = quotas
        return rules

    def allows(self, client: ClientIdentity, operation: AclOperation, kind: ResourceType, name: str) -> bool:
        """Return whether a client may perform an operation on a resource."""
        if len(name) > MAX_CACHED_NAME_LENGTH:
            return self._allows(client, operation, kind, name)
        return self._cached_allows(client, operation, kind, name)

    def _allows_some(self, client: ClientIdentity, operation: AclOperation, kind: ResourceType) -> bool:
        """Return whether the client may be allowed this operation on some resource of this type."""
        if self.is_open or client.principal in self._super_users:
            return True
        acls = self._applicable(client, operation, kind)
        denials = [acl for acl in acls if acl.permission == "DENY"]
        grants = (acl for acl in acls if acl.permission == "ALLOW")
        return any(not any(_covers(denial, grant) for denial in denials) for grant in grants)

    def _allows(self, client: ClientIdentity, operation: AclOperation, kind: ResourceType, name: str) -> bool:
        if self.is_open or client.principal in self._super_users:
            return True
        if needs_administrator(operation, kind, name) and not self._allows(client, "ALTER", "CLUSTER", CLUSTER):
            return False
        names = {name, ANY, *(name[:length] for length in self._prefix_lengths)}
        acls = self._applicable(client, operation, kind, names)
        return {acl.permission for acl in acls if has_name(acl, name)} == {"ALLOW"}

    def _applicable(
        self, client: ClientIdentity, operation: AclOperation, kind: ResourceType, names: Iterable[str] = ()
    ) -> list[Acl]:
        """Return the ACLs that apply to this client, operation and resource type: with these names, or with any."""
        acls: list[Acl] = []
        for principal in (client.principal, EVERYONE):
            by_name = self._acls.get(principal, {})
            for name in names or by_name:
                acls += by_name.get(name, ())
        return [acl for acl in acls if acl.resource_type == kind and _applies_to(acl, client, operation)]


class Authorizer:
    """A server's cached rules. Thread-safe."""

    def __init__(self, engine: Engine, super_users: str) -> None:
        self._engine = engine
        self._super_users = parse_super_users(super_users)
        self.had_users = False
        """Whether the store had a user at any call of `rules`. Deleting the last one does not open a running server."""
        self.known = Rules(-1, None)
        """The most recently loaded rules."""
        self.rules()  # load them before any client is waiting

    def rules(self, catalog_version: int | None = None) -> Rules:
        """Return the current rules. Pass the catalog's version if it was just read, which saves a lookup."""
        if catalog_version is None:
            catalog_version = self._engine.positions().catalog
        known = self.known  # another thread may replace it, even with an older one
        if catalog_version != known.catalog_version:
            known = self.known = self._engine.read(lambda snapshot: self._reload(snapshot, known))
        return known

    def _reload(self, snapshot: Snapshot, known: Rules) -> Rules:
        """Return the rules as of a snapshot. The ACLs of `known` are reused unless they have changed."""
        catalog_version = snapshot.positions.catalog
        current_restriction = restriction(snapshot)
        if first_credentials(snapshot, 1):
            self.had_users = True
        if current_restriction != known.restriction:
            acls = None if current_restriction is None else read_acls(snapshot)
            known = Rules(catalog_version, acls, self._super_users, current_restriction)
        return known.at(catalog_version, read_quotas(snapshot))

    def requires_login(self) -> bool:
        """Return whether peers must log in. That is true once any process has committed the first user."""
        if not self.had_users:
            self.rules()
        return self.had_users

    def refuse_lock_out(
        self, client: ClientIdentity, added: Sequence[Acl] = (), is_deleted: Callable[[Acl], bool] | None = None
    ) -> None:
        """Raise `InvalidRequestError` if the client could not undo a change of the ACLs."""
        rules = self.rules()
        if rules.is_open:
            may_restrict = bool(added)
        else:
            may_restrict = is_deleted is not None or any(acl.permission == "DENY" for acl in added)
        if not may_restrict or client.principal in self._super_users:
            return

        kept = (acl for acl in self._engine.read(read_acls) if not (is_deleted and is_deleted(acl)))
        after = Rules(-1, (acl for acl in chain(kept, added) if acl.resource_type == "CLUSTER"))
        if not after.allows(client, "ALTER", "CLUSTER", CLUSTER):
            situation = "these would be the first ACLs, and " if rules.is_open else "after this change, "
            raise InvalidRequestError(
                f"{situation}{client.principal} could not change the ACLs again: allow it ALTER on the cluster, make "
                "the change as another user or directly on the store's file, or start the server with "
                f"super.users={client.principal}"
            )


def needs_administrator(operation: AclOperation, kind: ResourceType, name: str) -> bool:
    """Return whether an operation needs ALTER on the cluster in addition to its own ACL."""
    return name == QUERIES_TOPIC and (operation, kind) == ("WRITE", "TOPIC")


def parse_super_users(super_users: str) -> list[str]:
    """Return the principals in Kafka's `super.users`. Raises `ConfigError`."""
    names = [name.strip() for name in super_users.split(";") if name.strip()]
    for name in names:
        if not name.startswith("User:"):
            raise ConfigError(f"super_users={super_users!r} is not valid: write {f'User:{name}'!r} for {name!r}")
    return names


def _applies_to(acl: Acl, client: ClientIdentity, operation: AclOperation) -> bool:
    implied_by = IMPLIED_BY.get(operation, ()) if acl.permission == "ALLOW" else ()
    return acl.host in (client.host, ANY) and (acl.operation in (operation, "ALL") or acl.operation in implied_by)


def _covers(denial: Acl, acl: Acl) -> bool:
    """Return whether a DENY entry covers every name that another ACL matches."""
    if denial.pattern_type == "LITERAL":
        return denial.resource_name == ANY or (denial.resource_name, "LITERAL") == (acl.resource_name, acl.pattern_type)
    return acl.resource_name != ANY and acl.resource_name.startswith(denial.resource_name)
