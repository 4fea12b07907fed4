"""A cluster goes on after etcd lost its data, and loses nothing."""

import contextlib
from pathlib import Path
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.cluster import recovery
from kafkalite.cluster.etcd import Etcd, Found
from kafkalite.cluster.member import parse_peers
from kafkalite.cluster.record import FLOOR, RECORD
from kafkalite.cluster.recovery import recover
from kafkalite.errors import ConfigError, NotEnoughReplicasError
from tests.cluster.test_host import Hosts, create_topic, etcd, hosts, needs_etcd, until
from tests.server.kit import produce, sent

__all__ = ["etcd", "hosts"]


@needs_etcd
@pytest.mark.parametrize("has_old_state", [False, True])
@pytest.mark.slow
def test_the_host_leads_that_has_all_acknowledged_records(hosts: Hosts, tmp_path: Path, *, has_old_state: bool) -> None:
    hosts.start("abc")
    until(lambda: sorted(map(str, hosts.roles().values())) == ["follower", "follower", "leader"])
    members, client = parse_peers(hosts.peers), Etcd([hosts.etcd])
    with contextlib.closing(client):
        with hosts.leader("a") as leader:
            create_topic(leader, "t")
            until(lambda: len(client.get(RECORD)[0].value["in_sync"]) == 3)
            before = client.get(RECORD)[0].value
            with pytest.raises(ConfigError, match="nothing to recover"):
                recover(members, client, force=False)
            hosts.stop("c")
            for number in range(5):
                assert not produce(leader, "t", sent(b"%d" % number)).error_code
        hosts.stop("a")
        until(lambda: hosts.roles().get("b") == "taking over")  # in an epoch that the old state does not know
        client.put(RECORD, before if has_old_state else None)
        client.put(FLOOR, None)
        hosts.stop("b")
        hosts.start("c")
        until(lambda: hosts.roles().get("c") == "follower")
        with pytest.raises(NotEnoughReplicasError, match="a, b do not answer"):
            recover(members, client, force=False)
        hosts.start("b")
        until(lambda: hosts.roles() == {"a": None, "b": "follower", "c": "follower"})
        assert recover(members, client, force=False) == "b"
        with hosts.leader("b") as leader:
            assert not produce(leader, "t", sent(b"after")).error_code
    hosts.start("a")
    expected = [*(b"%d" % number for number in range(5)), b"after"]
    for name in "abc":
        with kafkalite.connect(tmp_path / name) as store:
            until(lambda: [one.value for one in store.topic("t").read()] == expected)


def test_hosts_with_different_stores_are_not_mixed(monkeypatch: pytest.MonkeyPatch) -> None:
    """One of them may have lost its disk together with etcd, and begun a new cluster."""
    etcd, members = Mock(), parse_peers("a=h1,b=h2,c=h3")
    etcd.get.return_value = [Found(None, 0)]
    answers = iter({"copy": f"{name}:1", "store": "new" if name == "a" else "old", "epoch": 1} for name in "abc")
    monkeypatch.setattr(recovery, "ask_host", lambda _: next(answers))
    with pytest.raises(ConfigError, match="a: new, b: old, c: old"):
        recover(members, etcd, force=True)
    assert not etcd.replace.called
