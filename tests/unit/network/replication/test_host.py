"""What a host rejects, and how it waits for a copy of the store. `tests/integration` runs whole clusters."""

import contextlib
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, UnsupportedError
from kafkalite.network.replication import host as host_module
from kafkalite.network.replication.connection import COPY, HELLO, Message, connect, json_body
from kafkalite.network.replication.etcd import VersionedValue
from kafkalite.network.replication.host import Host
from kafkalite.network.replication.record import LeadershipRecord
from kafkalite.network.replication.status import request_status
from kafkalite.network.replication.versions import own_versions
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_host_ports


@pytest.mark.parametrize(
    ("peers", "message"),
    [
        ("a=h1,b=h2", "at least 3"),
        ("b=h1,c=h2,d=h3", "--name"),
        ("a=h1,a=h2,c=h3", "twice"),
        ("a=h:1000,b=h:1002,c=h:1010", "overlap"),
        ("a=h1,b,c=h3", "address"),
        ("a=h1:port,b=h2,c=h3", "address"),
    ],
)
def test_wrong_peers_are_refused(tmp_path: Path, peers: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        Host(tmp_path / "store", "a", peers)


def test_clients_connect_to_the_peers_and_to_no_other_address(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="--peers"):
        Host(tmp_path / "store", "a", "a=h1,b=h2,c=h3", config={"advertised.listeners": "example.com:9092"})
    with pytest.raises(ConfigError, match=r"node\.id does not apply"):
        Host(tmp_path / "store", "a", "a=h1,b=h2,c=h3", config={"node.id": "1"})


def test_a_single_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UnsupportedError, match=r"only a directory .* `kafkalite backup .*shop\.klite data/`"):
        Host(tmp_path / "shop.klite", "a", "a=h1,b=h2,c=h3")


def test_peers_that_lack_a_host_of_the_cluster_are_refused(tmp_path: Path) -> None:
    host = Host(tmp_path / "store", "a", "a=h1,b=h2,c=h3")
    with kafkalite.connect(tmp_path / "store") as store:
        record = LeadershipRecord(1, "a:1", ["a:1", "d:1"], "", engine_of(store).journal.store_id.hex())
        with pytest.raises(ConfigError, match="lacks d"):
            host._check(store, record, is_first=True)


def test_a_duplicate_host_name_is_reported_with_a_hint(tmp_path: Path) -> None:
    port = reserve_host_ports()
    for address, hint in ((f"127.0.0.1:{port}", "stop it first"), (f"192.0.2.1:{port}", "fix --peers")):
        host = Host(tmp_path / "store", "a", f"a={address},b=h2,c=h3")
        with socket.create_server(("127.0.0.1", port + 1)), pytest.raises(ConfigError, match=hint):
            host.run()


@pytest.mark.parametrize("epoch", [1, 3])
def test_a_copy_of_a_leader_that_etcd_does_not_know_is_refused(tmp_path: Path, epoch: int) -> None:
    host = Host(tmp_path / "store", "a", "a=h1,b=h2,c=h3")
    etcd = Mock()
    etcd.get.return_value = [VersionedValue(LeadershipRecord(2, "b:1", ["b:1"], "", "id")._asdict(), 1)]
    stranger = Mock()
    assert not host._is_copied(
        stranger, Message(HELLO, epoch, body=json_body(versions=own_versions(), leader="b:1", store="id")), etcd
    )
    assert not stranger.send.called


@pytest.mark.parametrize("body", [b"{}", b"[]", b"[" * 4000])
def test_a_host_that_waits_for_a_copy_survives_a_malformed_hello(tmp_path: Path, body: bytes) -> None:
    port = reserve_host_ports()
    host = Host(tmp_path / "store", "a", f"a=127.0.0.1:{port},b=h2,c=h3")
    etcd = Mock()
    etcd.get.return_value = [VersionedValue(LeadershipRecord(2, "b:1", ["b:1"], "", "id")._asdict(), 1)]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(host._receive_copy, etcd)
        until(lambda: request_status(host.members["a"]))
        with contextlib.closing(connect(("127.0.0.1", port + 1), 60)) as stranger:
            stranger.send(Message(HELLO, 2, body=body))
            with pytest.raises(ConnectionError):
                stranger.receive()
        assert request_status(host.members["a"])
        host.stop()
        waiting.result()


def test_a_host_that_gets_no_copy_says_why(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_module, "REPORT_SECONDS", 0.0)
    host = Host(tmp_path / "store", "b", f"a=127.0.0.1:1,b=127.0.0.1:{reserve_host_ports()},c=127.0.0.1:5")
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(host._receive_copy, Mock())
        try:
            until(lambda: re.search(r"\ba [a-z ]*answer [a-z ]*127\.0\.0\.1, port 2\b", caplog.text))
        finally:
            host.stop()
        waiting.result()


def test_a_host_ends_while_it_receives_a_copy(tmp_path: Path) -> None:
    """A large one takes hours."""
    port = reserve_host_ports()
    host = Host(tmp_path / "store", "a", f"a=127.0.0.1:{port},b=h2,c=h3")
    etcd = Mock()
    etcd.get.return_value = [VersionedValue(LeadershipRecord(2, "b:1", ["b:1"], "", "id")._asdict(), 1)]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(host._receive_copy, etcd)
        until(lambda: request_status(host.members["a"]))
        with contextlib.closing(connect(("127.0.0.1", port + 1), 60)) as leader:
            leader.send(Message(HELLO, 2, body=json_body(versions=own_versions(), leader="b:1", store="id")))
            leader.receive()
            leader.send(Message(COPY, 2))
            until((tmp_path / "store-received").exists)
            host.stop()
            waiting.result(60)


def test_a_host_does_not_wait_forever_for_a_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader may have died while it sent one; then this host's own store may have to lead."""
    monkeypatch.setattr(host_module, "COPY_SECONDS", 0.0)
    port = reserve_host_ports()
    host = Host(tmp_path / "store", "a", f"a=127.0.0.1:{port},b=h2,c=h3")
    waiting = threading.Thread(target=host._receive_copy, args=(Mock(),), daemon=True)
    waiting.start()
    waiting.join(60)
    assert not waiting.is_alive()
