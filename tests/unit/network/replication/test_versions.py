"""Replication between releases, and when replacing a host is rejected. `tests/soak` runs both under load."""

from typing import Any
from unittest.mock import Mock

import pytest

from kafkalite.errors import ConfigError, KafkaliteError, NotEnoughReplicasError
from kafkalite.network.replication import recovery, replacing
from kafkalite.network.replication.etcd import VersionedValue
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.record import LeadershipRecord
from kafkalite.network.replication.status import summarize
from kafkalite.network.replication.versions import PROTOCOL, own_versions, refusal
from kafkalite.version import __version__
from tests.unit.network.replication.kit import host

OLD_ADDRESSES = {name: [name, 9092] for name in "abc"}
NEW_PEERS = "a=a,b=new,c=c"


def later(**changes: int) -> dict[str, Any]:
    """A message of a later release."""
    return {"versions": own_versions() | {"software": "9.0", "protocol": PROTOCOL + 2, "unknown": 1, **changes}}


@pytest.mark.parametrize(
    ("facts", "upgrade"),
    [
        ({}, "b"),
        (later(min_protocol=PROTOCOL), ""),
        (later(min_protocol=PROTOCOL + 1), "a"),
        (later(format=3), "a"),
        (later(protocol=0, min_protocol=0), "b"),
    ],
)
def test_a_refusal_names_the_host_to_upgrade(facts: dict[str, Any], upgrade: str) -> None:
    assert refusal("a", "b", facts).partition(": upgrade host ")[2][:1] == upgrade


def test_status_shows_versions_and_which_host_to_upgrade() -> None:
    rows = summarize({"a": host("a", "leader", **later(min_protocol=PROTOCOL + 1)), "b": host("b"), "c": {}})
    assert [row.version for row in rows] == [
        f"9.0 (protocol {PROTOCOL + 2}, format 2)",
        f"{__version__} (protocol {PROTOCOL}, format 2)",
        None,
    ]
    assert not rows[0].problem
    assert "upgrade b" in rows[1].problem


def replaced(monkeypatch: pytest.MonkeyPatch, peers: str, in_sync: str, changes: dict[str, Any], etcd: Mock) -> None:
    """Replace b. `changes` has the answers of hosts that are not healthy, by address."""
    answers = {name: host(name, members=OLD_ADDRESSES, versions=own_versions()) for name in "abc"} | changes
    monkeypatch.setattr(replacing, "request_status", lambda member: answers.get(member.host, {}))
    etcd.get.return_value = [
        VersionedValue(LeadershipRecord(2, "b:1", [f"{replica}:1" for replica in in_sync], "", "").to_write(), 7)
    ]
    etcd.replace.return_value = True, None
    replacing.replace_host(parse_peers(peers), "b", etcd, is_own_etcd=False)


def test_one_write_moves_the_host_and_removes_its_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    replaced(monkeypatch, NEW_PEERS, "abc", {"b": {}}, etcd := Mock())
    (((_, previous, value), _),) = etcd.replace.call_args_list
    assert previous.revision == 7
    assert value["in_sync"] == ["a:1", "c:1"]
    assert value["moved"] == {"b": ["new", 9092]}


@pytest.mark.parametrize(
    ("peers", "in_sync", "changes", "kind", "message"),
    [
        (NEW_PEERS, "ab", {}, NotEnoughReplicasError, "are a:1, and 2 are needed"),
        (NEW_PEERS, "abc", {"c": {}}, NotEnoughReplicasError, "are a:1, and"),
        (NEW_PEERS, "abc", {"c": host("c", copy="c:2")}, NotEnoughReplicasError, "are a:1, and"),
        (NEW_PEERS, "abc", {"c": host("c", is_damaged=True)}, NotEnoughReplicasError, "are a:1, and"),
        ("a=a,b=b,c=c", "abc", {}, ConfigError, "keep its address"),
        ("a=a,b=new,c=c,d=d", "abc", {}, ConfigError, "nothing else"),
        ("a=a,c=c,d=new", "abc", {}, ConfigError, "lacks 'b'"),
    ],
)
def test_a_refused_replacement_changes_nothing(
    monkeypatch: pytest.MonkeyPatch, *, peers: str, in_sync: str, changes: dict[str, Any], kind: type[KafkaliteError],
    message: str,
) -> None:  # fmt: skip
    etcd = Mock()
    with pytest.raises(kind, match=message):
        replaced(monkeypatch, peers, in_sync, changes, etcd)
    assert not etcd.replace.called


def test_a_recovery_does_not_count_a_replaced_host(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd has lost the new address, and the operator passes the old one. Only a knows better."""
    etcd = Mock()
    etcd.get.return_value = [VersionedValue(None, 0)]
    known = {"a": OLD_ADDRESSES | {"b": ["new", 9092]}, "b": OLD_ADDRESSES, "c": OLD_ADDRESSES}
    monkeypatch.setattr(
        recovery, "request_status", lambda member: host(member.name, store="s", members=known[member.name])
    )
    with pytest.raises(ConfigError, match="different --peers"):
        recovery.recover(parse_peers("a=a,b=b,c=c"), etcd, force=False)
    assert not etcd.replace.called
