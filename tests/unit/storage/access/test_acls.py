"""How ACLs are stored, and for how long."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError
from kafkalite.storage.access.acls import restriction
from kafkalite.storage.catalog import CATALOG_LOG
from tests.unit.storage.kit import flip, frames_of

READ = Acl("User:bob", "READ", "TOPIC", "orders")


def test_acls_outlive_the_index_and_are_in_backups(path: Path, open_store: Callable[..., kafkalite.Store]) -> None:
    long = Acl("User:" + "b" * 249, "ALL", "GROUP", "g" * 1000, "PREFIXED", "10.0.0.7", "DENY")
    with open_store(path) as store:
        store.admin.add_acls(READ, long, READ)
        store.admin.add_acls(READ, READ._replace(operation="WRITE"))
        store.admin.delete_acls(READ._replace(operation="WRITE"), READ._replace(host="10.0.0.7"))
        index = engine_of(store).place.index
        store.backup(path.with_name("copy" + path.suffix))
    index.unlink()
    for place in (path, path.with_name("copy" + path.suffix)):
        store = open_store(place)
        assert store.admin.acls() == [long, READ]
        assert engine_of(store).read(restriction) is not None


def test_deleting_the_last_acl_keeps_the_store_restricted(
    open_store: Callable[..., kafkalite.Store],
) -> None:
    store = open_store(":memory:")
    store.admin.add_acls()
    assert engine_of(store).read(restriction) is None
    store.admin.add_acls(READ)
    store.admin.delete_acls(READ)
    assert store.admin.acls() == []
    assert engine_of(store).read(restriction) is not None
    store.admin.add_acls(READ)
    store.admin.clear_acls()
    assert store.admin.acls() == []
    assert engine_of(store).read(restriction) is None


def test_damage_to_the_first_acl_keeps_the_store_restricted(
    path: Path, open_store: Callable[..., kafkalite.Store]
) -> None:
    with open_store(path) as store:
        store.admin.add_acls(READ._replace(operation="WRITE"))
        first = frames_of(path, CATALOG_LOG)[-1]
        store.admin.add_acls(READ)
    flip(path, first.end - 16)
    assert kafkalite.repair(path).lost
    store = open_store(path)
    assert store.admin.acls() == [READ]
    assert engine_of(store).read(restriction) is not None


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("principal", "bob"),
        ("principal", "User:"),
        ("operation", "read"),
        ("resource_type", "USER"),
        ("resource_name", ""),
        ("pattern_type", "MATCH"),
        ("host", ""),
        ("host", "localhost"),
        ("permission", "ANY"),
        ("resource_type", "CLUSTER"),  # its only name is kafka-cluster
    ],
)
def test_an_acl_that_is_not_valid_is_refused_with_all_others(
    open_store: Callable[..., kafkalite.Store], field: str, value: Any
) -> None:
    store = open_store(":memory:")
    with pytest.raises(ConfigError, match=f"{field}=|no {field}|{value!r}"):
        store.admin.add_acls(READ, READ._replace(**{field: value}))
    assert store.admin.acls() == []
