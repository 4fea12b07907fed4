"""The rules of Kafka's StandardAuthorizer, one by one."""

from typing import Any

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.api.store import engine_of
from kafkalite.backend.acls import CLUSTER
from kafkalite.errors import ConfigError
from kafkalite.network.server.security import authorizer
from kafkalite.network.server.security.authorizer import MAX_CACHED_NAME_LENGTH, Authorizer, ClientIdentity, Rules
from kafkalite.storage.access.quotas import alter_quotas

BOB = ClientIdentity("User:bob", "10.0.0.7")


def acl(operation: Any = "READ", name: str = "orders", **fields: Any) -> Acl:
    return Acl(
        **{"principal": "User:bob", "operation": operation, "resource_type": "TOPIC", "resource_name": name} | fields
    )


def allows(acls: list[Acl], operation: Any = "READ", name: str = "orders", kind: Any = "TOPIC") -> bool:
    return Rules(0, acls).allows(BOB, operation, kind, name)


def test_without_rules_all_is_allowed_and_with_rules_nothing_else() -> None:
    assert Rules(0, None).allows(BOB, "ALTER", "CLUSTER", CLUSTER)
    assert not allows([])
    assert not allows([acl(principal="User:alice")])


@pytest.mark.parametrize(
    ("operation", "implied"),
    [
        ("ALL", {"READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"}),
        ("READ", {"READ", "DESCRIBE"}),
        ("WRITE", {"WRITE", "DESCRIBE"}),
        ("DELETE", {"DELETE", "DESCRIBE"}),
        ("ALTER", {"ALTER", "DESCRIBE"}),
        ("ALTER_CONFIGS", {"ALTER_CONFIGS", "DESCRIBE_CONFIGS"}),
        ("DESCRIBE", {"DESCRIBE"}),
        ("CREATE", {"CREATE"}),
    ],
)
def test_some_operations_imply_others_when_they_are_allowed_not_when_denied(operation: str, implied: set[str]) -> None:
    every = {"READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"}
    assert {requested for requested in every if allows([acl(operation)], requested)} == implied
    denied = {
        requested for requested in every if not allows([acl("ALL"), acl(operation, permission="DENY")], requested)
    }
    assert denied == (every if operation == "ALL" else {operation})


@pytest.mark.parametrize(
    ("name", "fields", "expected"),
    [
        ("orders", {}, {"orders"}),
        ("*", {}, {"orders", "orders-eu", "users"}),
        ("orders", {"pattern_type": "PREFIXED"}, {"orders", "orders-eu"}),
        ("orders", {"principal": "User:*"}, {"orders"}),
        ("orders", {"principal": "User:*", "host": "10.0.0.7"}, {"orders"}),
        ("orders", {"host": "10.0.0.8"}, set()),
        ("orders", {"resource_type": "GROUP"}, set()),
    ],
)
def test_names_patterns_principals_and_hosts(name: str, fields: dict[str, Any], expected: set[str]) -> None:
    assert {
        topic for topic in ("orders", "orders-eu", "users") if allows([acl(name=name, **fields)], name=topic)
    } == expected


def test_deny_takes_precedence_in_any_order() -> None:
    ban = acl(name="ord", pattern_type="PREFIXED", permission="DENY")
    permission = acl(name="*")
    assert allows([permission, ban], name="users")
    for acls in ([permission, ban], [ban, permission]):
        assert not allows(acls)


def test_deny_does_not_apply_to_a_super_user() -> None:
    rules = Rules(0, [acl("ALL", "*", permission="DENY")], ["User:bob"])
    assert rules.allows(BOB, "READ", "TOPIC", "orders")
    assert rules.allows_some(BOB, "WRITE", "TOPIC")


@pytest.mark.parametrize(
    ("acls", "expected"),
    [
        ([], False),
        ([acl("READ")], False),
        ([acl("WRITE")], True),
        ([acl("WRITE", "*"), acl("WRITE", permission="DENY")], True),
        ([acl("WRITE"), acl("WRITE", permission="DENY")], False),
        ([acl("WRITE", pattern_type="PREFIXED"), acl("WRITE", permission="DENY")], True),
        ([acl("WRITE"), acl("ALL", "*", permission="DENY")], False),
        ([acl("WRITE"), acl("ALL", "ord", pattern_type="PREFIXED", permission="DENY")], False),
        ([acl("WRITE", "*"), acl("ALL", "ord", pattern_type="PREFIXED", permission="DENY")], True),
    ],
)
def test_an_idempotent_producer_needs_some_topic(acls: list[Acl], expected: bool) -> None:
    assert Rules(0, acls).allows_some(BOB, "WRITE", "TOPIC") == expected


def test_decisions_about_overlong_names_are_not_cached() -> None:
    """A client may ask about 10,000 groups whose names have megabytes."""
    rules = Rules(0, [acl(resource_type="GROUP", name="g", pattern_type="PREFIXED")])
    for name, expected in (("g" * MAX_CACHED_NAME_LENGTH, 1), ("g" * (MAX_CACHED_NAME_LENGTH + 1), 1)):
        assert rules.allows(BOB, "READ", "GROUP", name)
        assert rules._cached_allows.cache_info().currsize == expected


def test_host_addresses_are_normalized() -> None:
    """Java writes all groups of an IPv6 address, Python none of the zeros."""
    ban = acl(permission="DENY", host="2001:DB8:0:0:0:0:0:1")
    rules = Rules(0, [acl(), ban])
    assert not rules.allows(BOB._replace(host="2001:db8::1"), "READ", "TOPIC", "orders")
    assert rules.allows(BOB, "READ", "TOPIC", "orders")


def test_a_super_user_without_its_type_is_refused(store: kafkalite.Store) -> None:
    with pytest.raises(ConfigError, match=r"super_users='User:root;alice' .* 'User:alice'"):
        kafkalite.serve(store, port=0, super_users="User:root;alice")


def test_only_a_change_of_acls_makes_the_server_read_them_again(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.admin.add_acls(acl())
    store_authorizer = Authorizer(engine_of(store), "")
    monkeypatch.setattr(authorizer, "read_acls", lambda _: pytest.fail("the ACLs are read again"))
    store.topic("orders")
    alter_quotas(engine_of(store), (("user", "bob"),), {"producer_byte_rate": 1.0})
    assert store_authorizer.rules().quotas
    assert store_authorizer.rules().allows(BOB, "READ", "TOPIC", "orders")
    monkeypatch.undo()
    for change, expected in (
        (lambda: store.admin.delete_acls(acl()), False),
        (store.admin.clear_acls, True),
        (lambda: store.admin.add_acls(acl("WRITE")), False),
        (lambda: store.admin.add_acls(acl()), True),
    ):
        change()
        assert store_authorizer.rules().allows(BOB, "READ", "TOPIC", "orders") == expected
