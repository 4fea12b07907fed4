"""Users of a served store: facts of the catalog, so that backups and recovery keep them.

The store keeps no password. As in Kafka, each SCRAM mechanism (RFC 5802) has a random salt, a number of iterations, and
two keys that are derived from the password. With them a server can check a password, but a client cannot log in with
them. Kafka and its clients do not normalize passwords (SASLprep), so this module does not.

A user also has an id, which is the catalog's epoch when it was added. A new password keeps the id, but a user that is
deleted and added again gets another one. So a server can tell whether the user of a connection still exists.
"""

import hashlib
import hmac
from collections.abc import Mapping
from itertools import islice
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.common.credentials import ITERATIONS, MECHANISMS, USER_NAME, check_password, check_user_name
from kafkalite.common.operation import Append, Priority
from kafkalite.errors import AuthenticationError, ConfigError
from kafkalite.storage import catalog
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk

SALT_SIZE: Final = 24
NO_USER_ID: Final = -1
"""The id of a user that was stored without one."""
_USERS: Final = index.CATALOG + msgpack.packb(("user", ""))[:-1]
"""Prefix of the rows of users."""


class Credential(NamedTuple):
    """The stored form of a password, for one mechanism. The field order matches `scramp`."""

    salt: bytes
    stored_key: bytes
    server_key: bytes
    iterations: int

    def __repr__(self) -> str:
        return "<Credential>"

    def matches(self, password: bytes, mechanism: str) -> bool:
        """Return whether this is the right password. The check takes milliseconds, and runs in constant time."""
        found = derive_credential(password, mechanism, self.salt, self.iterations)
        return hmac.compare_digest(found.stored_key, self.stored_key)


class Login(NamedTuple):
    """The user that a client logs in as. `user_id` is None if there was no user of that name."""

    name: str
    user_id: int | None


def login_of(snapshot: Snapshot, name: str) -> Login:
    """Return the user that has this name now."""
    if not _read(snapshot.lmdb_transaction, name):
        return Login(name, None)
    row = index.get(snapshot.lmdb_transaction, index.CATALOG + msgpack.packb(("user_id", name)))
    return Login(name, msgpack.unpackb(row) if row else NO_USER_ID)


def check_login(snapshot: Snapshot, login: Login) -> None:
    """Raise `AuthenticationError` if the user of a login has been deleted, even if its name is in use again."""
    if login.user_id is None or login_of(snapshot, login.name) != login:
        raise AuthenticationError(f"user {login.name!r} was deleted: log in as an existing user")


def derive_credential(password: bytes, mechanism: str, salt: bytes, iterations: int = ITERATIONS) -> Credential:
    """Return the credential of a password."""
    salted = hashlib.pbkdf2_hmac(MECHANISMS[mechanism], password, salt, iterations)
    return credential_from_salted(salted, mechanism, salt, iterations)


def credential_from_salted(salted: bytes, mechanism: str, salt: bytes, iterations: int) -> Credential:
    """Return the credential of a password that was already salted, as Kafka's administrators send it."""
    function = MECHANISMS[mechanism]
    stored_key = hashlib.new(function, hmac.digest(salted, b"Client Key", function)).digest()
    return Credential(salt, stored_key, hmac.digest(salted, b"Server Key", function), iterations)


def add_user(engine: Engine, name: str, password: str) -> None:
    """Add a user, or change the password of an existing one. Raises `ConfigError` for invalid values."""
    check_user_name(name)
    check_password(name, password)
    raw = password.encode()
    derived = {mechanism: derive_credential(raw, mechanism, disk.random_bytes(SALT_SIZE)) for mechanism in MECHANISMS}
    change_user(engine, name, derived)


def delete_user(engine: Engine, name: str) -> None:
    """Delete a user; raises `ConfigError` if there is none of this name."""
    change_user(engine, name, None)


def change_user(
    engine: Engine, name: str, changes: Mapping[str, Credential | None] | None, requester: Login | None = None
) -> None:
    """Set credentials of a user by mechanism, and delete those that are None. A user without credentials is deleted.

    With `changes=None`, delete them all. Raises `ConfigError` for a missing credential that is to be deleted, and
    `AuthenticationError` if the `requester` no longer exists: a request that was in flight must not add it again.
    """

    def decide(snapshot: Snapshot) -> list[Append]:
        if requester is not None:
            check_login(snapshot, requester)

        found = _read(snapshot.lmdb_transaction, name)
        wanted = dict.fromkeys(found) if changes is None else dict(changes)
        if not wanted or any(each is None and mechanism not in found for mechanism, each in wanted.items()):
            raise ConfigError(f"there is no user {name!r} in {engine.place.path}: store.admin.users() lists the names")
        kept = {mechanism: each for mechanism, each in (found | wanted).items() if each is not None}

        facts: list[catalog.Fact] = [(("user", name), kept or None)]
        if not kept:
            facts.append((("user_id", name), None))
        elif not found:
            facts.append((("user_id", name), snapshot.positions.catalog))
        return catalog.appends_of(facts)

    engine.decide(decide, priority=Priority.FREEING)


def user_names(engine: Engine) -> list[str]:
    """Return the names of all users, sorted."""
    with engine.reading, engine.snapshot() as transaction:
        return sorted(msgpack.unpackb(row[1:])[1] for row, _ in index.rows(transaction, _USERS))


def first_credentials(snapshot: Snapshot, count: int) -> list[dict[str, Credential]]:
    """Return the credentials of up to `count` users, by mechanism; empty if the store has no user."""
    return [_decoded(row) for _, row in islice(index.rows(snapshot.lmdb_transaction, _USERS), count)]


def credentials(engine: Engine, name: str) -> dict[str, Credential]:
    """Return a user's credentials by mechanism; empty if the user does not exist."""
    return engine.read_index(_read, name)


def _read(transaction: lmdb.Transaction, name: str) -> dict[str, Credential]:
    if not USER_NAME.fullmatch(name):  # the name may have any size
        return {}
    row = index.get(transaction, index.CATALOG + msgpack.packb(("user", name)))
    return _decoded(row) if row else {}


def _decoded(row: bytes) -> dict[str, Credential]:
    return {mechanism: Credential(*each) for mechanism, each in msgpack.unpackb(row).items()}


def is_secret(key: bytes | None) -> bool:
    """Return whether a record of log 0 with this key holds credentials: they could be used to guess passwords."""
    return (key or b"").startswith(_USERS[1:])
