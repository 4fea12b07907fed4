"""The users and ACLs that an HTTP port applies: those of a local store, or those of a kafkalite server."""

from typing import Protocol

from kafkalite.api.store import Store, engine_of, remote_access_of
from kafkalite.backend.protocols import RemoteAccess
from kafkalite.errors import UnsupportedError
from kafkalite.network.server.security.authentication import is_password
from kafkalite.network.server.security.authorizer import Authorizer, Rules, parse_super_users
from kafkalite.storage.engine import Engine


class Gate(Protocol):
    """Decides who may use a port. Threads may share it. If it cannot decide, it raises a `KafkaliteError`."""

    def requires_login(self) -> bool:
        """Return whether clients must log in. Once that is true, it stays true."""

    def rules(self) -> Rules:
        """Return the current ACLs."""

    def is_password(self, name: str, password: str) -> bool:
        """Return whether a user has this password."""


def gate_of(store: Store, super_users: str = "") -> Gate | None:
    """Return a store's gate. Apache Kafka has none: its users and ACLs may come from any plugin."""
    try:
        access = remote_access_of(store)
    except UnsupportedError:
        return None
    if access is None:
        return _LocalGate(engine_of(store), super_users)
    return _RemoteGate(access, super_users)


class _LocalGate:
    def __init__(self, engine: Engine, super_users: str) -> None:
        self._engine = engine
        self._authorizer = Authorizer(engine, super_users)

    def requires_login(self) -> bool:
        return self._authorizer.requires_login()

    def rules(self) -> Rules:
        return self._authorizer.rules()

    def is_password(self, name: str, password: str) -> bool:
        return is_password(self._engine, name, password)


class _RemoteGate:
    """Consults the leader for every decision, so a change applies as soon as it is committed."""

    def __init__(self, access: RemoteAccess, super_users: str) -> None:
        self._access = access
        self._super_users = parse_super_users(super_users)
        policy = access.policy()
        self._had_users = policy.requires_login
        self._known = policy, Rules(policy.catalog_version, policy.acls, self._super_users)
        """The last policy that had the ACLs, and its rules. One attribute, so that threads replace both at once."""

    def requires_login(self) -> bool:
        if not self._had_users:
            self.rules()
        return self._had_users

    def rules(self) -> Rules:
        known_policy, rules = self._known
        # The leader omits the ACLs if its catalog version, which changes with users and ACLs, is still this one.
        policy = self._access.policy(known_policy.catalog_version)
        if policy.requires_login:
            self._had_users = True
        if policy.catalog_version != known_policy.catalog_version:
            rules = Rules(policy.catalog_version, policy.acls, self._super_users)
            self._known = policy, rules
        return rules

    def is_password(self, name: str, password: str) -> bool:
        return self._access.is_password(name, password)
