"""A cluster recovers after etcd lost its data, and loses nothing."""

from unittest.mock import Mock

import pytest

from kafkalite.errors import ConfigError
from kafkalite.network.replication import recovery
from kafkalite.network.replication.etcd import VersionedValue
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.recovery import recover


def test_hosts_with_different_stores_are_not_mixed(monkeypatch: pytest.MonkeyPatch) -> None:
    """One of them may have lost its disk together with etcd, and begun a new cluster."""
    etcd = Mock()
    members = parse_peers("a=h1,b=h2,c=h3")
    etcd.get.return_value = [VersionedValue(None, 0)]
    answers = iter({"copy": f"{name}:1", "store": "new" if name == "a" else "old", "epoch": 1} for name in "abc")
    monkeypatch.setattr(recovery, "request_status", lambda _: next(answers))
    with pytest.raises(ConfigError, match=r"a: new.* b: old.* c: old"):
        recover(members, etcd, force=True)
    assert not etcd.replace.called
