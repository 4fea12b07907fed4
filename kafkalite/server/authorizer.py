"""The authorizer: what the store says about Kafka's clients. It applies ACLs as Kafka's StandardAuthorizer does.

At first every client may do everything. From the first ACL on, a client may do only what an ACL allows; see
`storage.acls`. A ban counts more than a permission. The users of the setting `super_users` may always do everything.

An ACL or a quota counts from its commit on, whichever process made it: each change of the catalogue has a new epoch,
and the server compares that with the one of the rules that it knows. It reads the ACLs again only if they changed.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from functools import lru_cache
from itertools import chain
from typing import Final, NamedTuple

from kafkalite.errors import ConfigError
from kafkalite.model import Acl, AclOperation, ResourceType
from kafkalite.storage.acls import ANY, CLUSTER, address_of, has_name, read_acls, restriction
from kafkalite.storage.engine import Engine
from kafkalite.storage.quotas import Quotas, read_quotas
from kafkalite.storage.snapshot import Snapshot
from kafkalite.storage.users import first_credentials

IMPLIED_BY: Final[Mapping[AclOperation, Sequence[AclOperation]]] = {
    "DESCRIBE": ("READ", "WRITE", "DELETE", "ALTER"),
    "DESCRIBE_CONFIGS": ("ALTER_CONFIGS",),
}
"""The operations that imply another one, if they are allowed. ALL implies each."""
EVERYONE: Final = "User:*"
MOST_ANSWERS: Final = 10_000
"""How many answers are remembered until the next change."""
LONGEST_NAME: Final = 249
"""That of a topic. Answers about longer names are not remembered: a client chooses them, and may fill the memory."""


class Client(NamedTuple):
    """Who asks: `User:` with a name, and an IP address."""

    principal: str
    host: str

    @property
    def user(self) -> str:
        """The user's name."""
        return self.principal.removeprefix("User:")


class Rules:
    """The ACLs and quotas of one epoch; with None as ACLs everything is allowed."""

    def __init__(
        self, epoch: int, acls: Iterable[Acl] | None, super_users: Iterable[str] = (), restriction: bytes | None = b""
    ) -> None:
        self.epoch = epoch
        self.quotas: Quotas = {}
        self.is_open = acls is None
        self.restriction = restriction
        """The store's when its ACLs were read; see `storage.acls`."""
        self._acls: defaultdict[str, list[Acl]] = defaultdict(list)  # by principal: a store may have very many
        for acl in acls or ():
            self._acls[acl.principal].append(acl._replace(host=address_of(acl.host) or acl.host))
        self._super_users = frozenset(super_users)
        self._remembered = lru_cache(MOST_ANSWERS)(self._allows)

    @property
    def remembered(self) -> int:
        """How many answers are remembered."""
        return self._remembered.cache_info().currsize

    def at(self, epoch: int, quotas: Quotas) -> "Rules":
        """The same ACLs at a later epoch."""
        found = copy(self)
        found.epoch, found.quotas = epoch, quotas
        return found

    def allows(self, client: Client, operation: AclOperation, kind: ResourceType, name: str) -> bool:
        """Whether a client may do something with a resource."""
        found = self._remembered if len(name) <= LONGEST_NAME else self._allows
        return found(client, operation, kind, name)

    def allows_some(self, client: Client, operation: AclOperation, kind: ResourceType) -> bool:
        """Whether there may be a resource of this type with which the client may do this."""
        if self.is_open or client.principal in self._super_users:
            return True
        found = self._about(client, operation, kind)
        bans = [acl for acl in found if acl.permission == "DENY"]
        return any(acl.permission == "ALLOW" and not any(_covers(ban, acl) for ban in bans) for acl in found)

    def _allows(self, client: Client, operation: AclOperation, kind: ResourceType, name: str) -> bool:
        if self.is_open or client.principal in self._super_users:
            return True
        return {acl.permission for acl in self._about(client, operation, kind) if has_name(acl, name)} == {"ALLOW"}

    def _about(self, client: Client, operation: AclOperation, kind: ResourceType) -> list[Acl]:
        """The ACLs that say something about this, for resources of some name."""
        acls = chain.from_iterable(self._acls.get(principal, ()) for principal in (client.principal, EVERYONE))
        return [acl for acl in acls if acl.resource_type == kind and _is_about(acl, client, operation)]


class Authorizer:
    """The rules that a server knows. For any number of threads."""

    def __init__(self, engine: Engine, super_users: str) -> None:
        self._engine = engine
        self._super_users = parse_super_users(super_users)
        self.had_users = False
        """Whether the store had a user at any call of `rules`. Deleting the last one does not open a running server."""
        self.known = Rules(-1, None)
        """The rules at the last look."""
        self.rules()  # now, and not while clients wait

    def rules(self, epoch: int | None = None) -> Rules:
        """The rules now. A caller that has just read the catalogue's epoch passes it on, which saves a look-up."""
        if epoch is None:
            epoch = self._engine.positions().catalogue
        known = self.known  # another thread may replace it meanwhile, even by an older one
        if epoch != known.epoch:
            known = self.known = self._engine.read(lambda snapshot: self._reload(snapshot, known))
        return known

    def _reload(self, snapshot: Snapshot, known: Rules) -> Rules:
        epoch, now = snapshot.positions.catalogue, restriction(snapshot)
        if first_credentials(snapshot, 1):
            self.had_users = True
        if now != known.restriction:
            known = Rules(epoch, None if now is None else read_acls(snapshot), self._super_users, now)
        return known.at(epoch, read_quotas(snapshot))

    def requires_login(self) -> bool:
        """Whether peers must log in now: from the commit of the first user on, whichever process added it."""
        if not self.had_users:
            self.rules()
        return self.had_users

    def locks_out(self, client: Client, acls: Iterable[Acl]) -> bool:
        """Whether these would be the first ACLs, and keep the client from changing them again."""
        if not self.rules().is_open:
            return False
        return not Rules(-1, acls, self._super_users).allows(client, "ALTER", "CLUSTER", CLUSTER)


def parse_super_users(super_users: str) -> list[str]:
    """Return the principals in Kafka's `super.users`. Raises `ConfigError`."""
    names = [name.strip() for name in super_users.split(";") if name.strip()]
    for name in names:
        if not name.startswith("User:"):
            raise ConfigError(f"super_users={super_users!r} is not valid: write {f'User:{name}'!r} for {name!r}")
    return names


def _is_about(acl: Acl, client: Client, operation: AclOperation) -> bool:
    implied_by = IMPLIED_BY.get(operation, ()) if acl.permission == "ALLOW" else ()
    return acl.host in (client.host, ANY) and (acl.operation in (operation, "ALL") or acl.operation in implied_by)


def _covers(ban: Acl, acl: Acl) -> bool:
    """Whether a ban has every name that another ACL has."""
    if ban.pattern_type == "LITERAL":
        return ban.resource_name == ANY or (ban.resource_name, "LITERAL") == (acl.resource_name, acl.pattern_type)
    return acl.resource_name != ANY and acl.resource_name.startswith(ban.resource_name)
