"""Integration tests that extend `tests/unit/network/replication/test_recovery.py`."""

import contextlib
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import ConfigError, NotEnoughReplicasError
from kafkalite.network.replication import node
from kafkalite.network.replication.etcd import Etcd
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.record import FLOOR, RECORD
from kafkalite.network.replication.recovery import recover
from tests.integration.network.replication.kit import Hosts, create_topic, needs_etcd
from tests.kit.manual_clock import until
from tests.unit.network.server.kit import produce, sent


@needs_etcd
@pytest.mark.parametrize("has_old_state", [False, True])
def test_recovery_elects_the_host_with_all_acknowledged_records(
    hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, has_old_state: bool
) -> None:
    hosts.start("abc")
    until(lambda: sorted(map(str, hosts.roles().values())) == ["follower", "follower", "leader"])
    members = parse_peers(hosts.peers)
    client = Etcd([hosts.etcd])

    with contextlib.closing(client):
        with hosts.leader("a") as leader:
            create_topic(leader, "t")
            until(lambda: len(client.get(RECORD)[0].value["in_sync"]) == 3)
            before = client.get(RECORD)[0].value
            with pytest.raises(ConfigError, match="nothing to recover"):
                recover(members, client, force=False)

            # Host c misses these records.
            hosts.stop("c")
            for number in range(5):
                produced = produce(leader, "t", sent(b"%d" % number))
                assert not produced.error_code

        with monkeypatch.context() as patched:
            patched.setattr(node, "request_status", lambda *_: {"heard_epoch": 0})  # as if a stopped after it answered
            hosts.stop("a")
            until(lambda: hosts.roles().get("b") == "taking over")  # in an epoch that the old state does not know

        # etcd loses its state, or returns to an old one.
        client.put(RECORD, before if has_old_state else None)
        client.put(FLOOR, None)
        hosts.stop("b")

        hosts.start("c")
        until(lambda: hosts.roles().get("c") == "follower")
        with pytest.raises(NotEnoughReplicasError, match=r"a, b .*--force"):
            recover(members, client, force=False)

        hosts.start("b")
        until(lambda: hosts.roles() == {"a": None, "b": "follower", "c": "follower"})
        elected = recover(members, client, force=False)
        assert elected == "b"
        with hosts.leader("b") as leader:
            produced = produce(leader, "t", sent(b"after"))
            assert not produced.error_code

    hosts.start("a")
    expected = [*(b"%d" % number for number in range(5)), b"after"]
    for name in "abc":
        with kafkalite.connect(tmp_path / name) as store:
            until(lambda: [record.value for record in store.topic("t").read()] == expected)
