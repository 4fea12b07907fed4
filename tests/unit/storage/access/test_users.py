"""How the credentials of users are stored, and for how long."""

import hmac
from base64 import b64decode, b64encode
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.credentials import MECHANISMS
from kafkalite.errors import ConfigError
from kafkalite.storage.access import users


def proof_is(store: kafkalite.Store, name: str, password: str) -> bool:
    credentials = users.credentials(engine_of(store), name)
    return set(credentials) == set(MECHANISMS) and all(
        credential.matches(password.encode(), mechanism) for mechanism, credential in credentials.items()
    )


def test_keys_are_derived_as_in_the_scram_rfc() -> None:
    """The example of RFC 7677."""
    credential = users.derive_credential(b"pencil", "SCRAM-SHA-256", b64decode("W22ZaJ0SNY7soEsUEjb6gQ=="), 4096)
    nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
    messages = f"n=user,r={nonce[:20]},r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r={nonce}"
    signature = hmac.digest(credential.server_key, messages.encode(), "sha256")
    assert b64encode(signature) == b"6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="


def test_users_outlive_the_index_and_are_in_backups(path: Path, open_store: Callable[..., kafkalite.Store]) -> None:
    with open_store(path) as store:
        store.admin.add_user("bob", "old")
        store.admin.add_user("alice", "wonder land é")
        store.admin.add_user("gone", "x")
        store.admin.add_user("bob", "builder")
        store.admin.delete_user("gone")
        index = engine_of(store).place.index
        store.backup(path.with_name("copy" + path.suffix))
    index.unlink()
    for place in (path, path.with_name("copy" + path.suffix)):
        store = open_store(place)
        assert store.admin.users() == ["alice", "bob"]
        assert proof_is(store, "alice", "wonder land é")
        assert proof_is(store, "bob", "builder")
        assert not proof_is(store, "bob", "old")
        assert users.credentials(engine_of(store), "gone") == {}


def test_password_is_not_stored(path: Path, open_store: Callable[..., kafkalite.Store]) -> None:
    with open_store(path) as store:
        store.admin.add_user("alice", "correct horse")
        assert "correct" not in repr(users.credentials(engine_of(store), "alice"))
        files = [path, *path.parent.rglob("*")]
        contents = b"".join(file.read_bytes() for file in files if file.is_file())
    assert b"alice" in contents
    assert b"correct" not in contents


@pytest.mark.parametrize("name", ["", "two words", "é", "a" * 250, "a\0b", None])
def test_a_name_that_is_not_valid_is_refused(open_store: Callable[..., kafkalite.Store], name: str) -> None:
    with pytest.raises(ConfigError, match="user name"):
        open_store(":memory:").admin.add_user(name, "secret")


@pytest.mark.parametrize("password", ["", "a\0secret", "secret\n", "secret\udcff", b"secret"])
def test_invalid_password_is_rejected_and_not_shown(open_store: Callable[..., kafkalite.Store], password: str) -> None:
    with pytest.raises(ConfigError, match="password of user 'alice'") as caught:
        open_store(":memory:").admin.add_user("alice", password)
    assert "secret" not in str(caught.value)


def test_deleting_an_unknown_user_is_an_error(open_store: Callable[..., kafkalite.Store]) -> None:
    store = open_store(":memory:")
    for name in ("alice", "a" * 10_000):
        with pytest.raises(ConfigError, match=r"no user .a|is not valid"):
            store.admin.delete_user(name)
