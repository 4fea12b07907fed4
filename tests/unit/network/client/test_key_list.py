"""`Topic.keys` on a server that refuses it."""

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.errors import StorePermissionError, UnsupportedError
from kafkalite.network.server.apis.admin import METHODS


def test_listing_keys_needs_the_right_to_read(served: kafkalite.Store, cluster: kafkalite.Store) -> None:
    served.topic("t", key_index=True).append(b"value", key=b"secret")
    topic = cluster.topic("t")

    served.admin.add_acls(Acl("User:ANONYMOUS", "WRITE", "TOPIC", "t"))
    with pytest.raises(StorePermissionError):
        topic.keys()

    served.admin.add_acls(Acl("User:ANONYMOUS", "READ", "TOPIC", "t"))
    assert list(topic.keys()) == [b"secret"]


def test_an_older_server_asks_for_an_upgrade(cluster: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(METHODS, "Topics.keys")

    with pytest.raises(UnsupportedError, match=r"'Topics\.keys': upgrade"):
        cluster.topic("t", key_index=True).keys()
