"""Users of a served store. They are facts of the catalog, so that backups and recovery keep them.

The store keeps no password. As in Kafka, each SCRAM mechanism (RFC 5802) has a random salt, a number of iterations, and
two keys that are derived from the password. With them a server can check a password, but a client cannot log in with
them. Kafka and its clients do not normalize passwords (SASLprep), so this module does not.

The keys still allow guessing passwords offline, so the first user makes the store's files unreadable to others.

A user also has an id, which is the catalog version when it was added. A new password keeps the id, but a user that is
deleted and added again gets another one. So a server can tell whether the user of a connection still exists.
"""

import hashlib
import hmac
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.backend.credentials import ITERATIONS, MECHANISMS, USER_NAME, check_password, check_user_name
from kafkalite.backend.operation import Append, Priority
from kafkalite.errors import AuthenticationError, ConfigError, StorePermissionError
from kafkalite.storage import catalog
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk, permissions

SALT_SIZE: Final = 24
NO_USER_ID: Final = -1
"""The id of a user whose record `user_id` was lost to damage."""
_USERS: Final = index.CATALOG + msgpack.packb(("user", ""))[:-1]
"""The prefix of the users' rows in the index: the table's byte, and a packed key without the name."""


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
        candidate = derive_credential(password, mechanism, self.salt, self.iterations)
        return hmac.compare_digest(candidate.stored_key, self.stored_key)


class Login(NamedTuple):
    """The user that a client logs in as. `user_id` is None if there was no user of that name."""

    name: str
    user_id: int | None


def login_of(snapshot: Snapshot, name: str) -> Login:
    """Return the user that has this name now."""
    if not _read_credentials(snapshot.lmdb_transaction, name):
        return Login(name, None)
    row = index.get(snapshot.lmdb_transaction, index.CATALOG + msgpack.packb(("user_id", name)))
    user_id = msgpack.unpackb(row) if row else NO_USER_ID
    return Login(name, user_id)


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
    hash_name = MECHANISMS[mechanism]
    client_key = hmac.digest(salted, b"Client Key", hash_name)
    stored_key = hashlib.new(hash_name, client_key).digest()
    server_key = hmac.digest(salted, b"Server Key", hash_name)
    return Credential(salt, stored_key, server_key, iterations)


def add_user(engine: Engine, name: str, password: str) -> None:
    """Add a user, or change the password of an existing one. Raises `ConfigError` for invalid values."""
    check_user_name(name)
    check_password(name, password)

    password_bytes = password.encode()
    new_credentials = {}
    for mechanism in MECHANISMS:
        salt = disk.random_bytes(SALT_SIZE)
        new_credentials[mechanism] = derive_credential(password_bytes, mechanism, salt)
    change_user(engine, name, new_credentials)


def delete_user(engine: Engine, name: str) -> None:
    """Delete a user; raises `ConfigError` if there is none of this name."""
    change_user(engine, name, None)


def change_user(
    engine: Engine, name: str, changes: Mapping[str, Credential | None] | None, requester: Login | None = None
) -> None:
    """Set credentials of a user by mechanism, and delete those that are None. A user without credentials is deleted.

    With `changes=None`, delete them all. Raises `ConfigError` for a missing credential that is to be deleted, and
    `AuthenticationError` if the `requester` no longer exists: a request that was in flight must not add it again.
    Raises `StorePermissionError` for the first user of a store that this process cannot make private.
    """

    def decide(snapshot: Snapshot) -> list[Append]:
        if requester is not None:
            check_login(snapshot, requester)

        old_credentials = _read_credentials(snapshot.lmdb_transaction, name)
        updates = dict.fromkeys(old_credentials) if changes is None else dict(changes)
        deleted_mechanisms = {mechanism for mechanism, credential in updates.items() if credential is None}
        if not updates or not deleted_mechanisms.issubset(old_credentials):
            raise ConfigError(f"there is no user {name!r} in {engine.place.path}: store.admin.users() lists the names")

        new_credentials = old_credentials | updates
        for mechanism in deleted_mechanisms:
            del new_credentials[mechanism]
        if not new_credentials:
            return catalog.appends_of([(("user", name), None), (("user_id", name), None)])

        if not first_credentials(snapshot, 1):
            _make_private(engine)

        facts: list[catalog.Fact] = [(("user", name), new_credentials)]
        if not old_credentials:
            # The catalog version grows with each change, so no deleted user of this name had the same id.
            facts.append((("user_id", name), snapshot.positions.catalog))
        return catalog.appends_of(facts)

    # The engine calls `decide` under the write lock, and commits its records. FREEING works even in a full store.
    engine.decide(decide, priority=Priority.FREEING)


def _make_private(engine: Engine) -> None:
    """Keep others from reading the store, before it gets credentials. Raises `StorePermissionError`."""
    place = engine.current_location()
    if permissions.cannot_deny_others(place.access()):
        raise StorePermissionError(
            f"everyone on this machine could read the credentials in {place.path}, and only its owner can change that: "
            f"add the first user as that owner, or have them run `chmod -R o= {place.path}`"
        )
    place.deny_others()


def adds_first_user(transaction: lmdb.Transaction, rows: Iterable[tuple[bytes, bytes | None]]) -> bool:
    """Return whether these rows of the catalog, which the index does not have yet, add the store's first user."""
    sets_user = any(key.startswith(_USERS) and value is not None for key, value in rows)
    return sets_user and next(index.rows(transaction, _USERS), None) is None


def user_names(engine: Engine) -> list[str]:
    """Return the names of all users, sorted."""
    names = []
    with engine.reading, engine.snapshot() as transaction:
        for key, _ in index.rows(transaction, _USERS):
            _, name = msgpack.unpackb(key[len(index.CATALOG) :])
            names.append(name)
    return sorted(names)


def first_credentials(snapshot: Snapshot, count: int) -> list[dict[str, Credential]]:
    """Return the credentials of up to `count` users, by mechanism; empty if the store has no user."""
    return [_decode_credentials(row) for _, row in islice(index.rows(snapshot.lmdb_transaction, _USERS), count)]


def credentials(engine: Engine, name: str) -> dict[str, Credential]:
    """Return a user's credentials by mechanism; empty if the user does not exist."""
    return engine.read_index(_read_credentials, name)


def _read_credentials(transaction: lmdb.Transaction, name: str) -> dict[str, Credential]:
    """Return a user's credentials by mechanism; empty if the user does not exist."""
    # A client can send any name, even one that is too long for a key of the index.
    if not USER_NAME.fullmatch(name):
        return {}
    row = index.get(transaction, index.CATALOG + msgpack.packb(("user", name)))
    return _decode_credentials(row) if row else {}


def _decode_credentials(row: bytes) -> dict[str, Credential]:
    return {mechanism: Credential(*fields) for mechanism, fields in msgpack.unpackb(row).items()}


def is_secret(key: bytes | None) -> bool:
    """Return whether a catalog record with this key holds credentials: they could be used to guess passwords."""
    key_prefix = _USERS.removeprefix(index.CATALOG)
    return key is not None and key.startswith(key_prefix)
