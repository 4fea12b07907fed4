"""The hosts' own etcd, as three processes."""

import contextlib
import re
import shutil
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kafkalite.errors import ConfigError
from kafkalite.network.replication import etcd_process
from kafkalite.network.replication import host as host_module
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError
from kafkalite.network.replication.etcd_process import EtcdProcess, own_etcd
from kafkalite.network.replication.host import NEW_HOST, Host
from kafkalite.network.replication.member import ClusterMember, parse_peers
from kafkalite.network.replication.record import RECORD, LeadershipRecord
from kafkalite.network.replication.secret import Secret, make_secret
from kafkalite.network.replication.status import peer_problems, request_status
from tests.integration.network.replication.kit import needs_etcd
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_host_ports


@pytest.fixture
def members() -> dict[str, ClusterMember]:
    return parse_peers(",".join(f"{name}=127.0.0.1:{reserve_host_ports()}" for name in "abc"))


@pytest.fixture
def running(tmp_path: Path, members: dict[str, ClusterMember]) -> Iterator[dict[str, EtcdProcess]]:
    running = {name: EtcdProcess(tmp_path / name, name, members, lambda _: True) for name in members}
    yield running
    for process in running.values():
        process.close()


def is_member(member: ClusterMember) -> bool:
    """Whether a host's own etcd answers, and has the others."""
    etcd = own_etcd([member])
    try:
        etcd.put("x", 1)
    except EtcdUnavailableError:
        return False
    finally:
        etcd.close()
    return True


@pytest.mark.gate
@needs_etcd
def test_a_host_reaches_etcd_at_the_new_addresses_of_replaced_hosts(
    members: dict[str, ClusterMember], running: dict[str, EtcdProcess]
) -> None:
    """Otherwise it depends on its own member. Once that is removed, it cannot learn that it was replaced too."""
    until(lambda: all(map(is_member, members.values())))
    moved = {name: [members[name].host, members[name].port] for name in "bc"}
    record = LeadershipRecord(1, "b:1", ["b:1", "c:1"], "term", "store", moved=moved).to_write()
    first_peers = [members["a"], *(members[name]._replace(port=reserve_host_ports()) for name in moved)]

    def reads_record() -> bool:
        with contextlib.suppress(EtcdUnavailableError):
            return etcd.replace(RECORD, etcd.get(RECORD)[0], record)[0] and etcd.get(RECORD)[0].value == record
        return False

    with contextlib.closing(own_etcd(first_peers)) as etcd:
        until(reads_record)
        running["a"].close()
        until(reads_record)


@pytest.mark.needs("etcd", "openssl")
@pytest.mark.full
def test_the_members_ignore_a_proxy_in_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd exempts loopback addresses and "localhost" from the proxy, but not that name in capitals."""
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    for name in ("HTTPS_PROXY", "https_proxy"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{reserve_host_ports()}")  # It refuses every connection.
    make_secret(str(tmp_path / "cluster.pem"), ["localhost", "127.0.0.1"])
    secret = Secret(tmp_path / "cluster.pem")
    members = {name: ClusterMember(name, "LOCALHOST", reserve_host_ports(), secret) for name in "abc"}

    with contextlib.ExitStack() as stack:
        for name in members:
            stack.callback(EtcdProcess(tmp_path / name, name, members, lambda _: True).close)

        until(lambda: all(map(is_member, members.values())))


@needs_etcd
@pytest.mark.full
def test_an_etcd_that_a_killed_process_left_behind_is_replaced_when_it_ends(
    tmp_path: Path, members: dict[str, ClusterMember], running: dict[str, EtcdProcess]
) -> None:
    until(lambda: all(map(is_member, members.values())))
    killed = running["c"]
    killed._ending.set()
    running["c"] = EtcdProcess(tmp_path / "c", "c", members, lambda _: False)
    assert killed._process is not None
    killed._process.kill()
    killed.close()
    until(lambda: is_member(members["c"]))


@needs_etcd
@pytest.mark.full
def test_an_etcd_that_a_killed_process_left_behind_ends_with_the_next_one(
    tmp_path: Path, members: dict[str, ClusterMember], running: dict[str, EtcdProcess]
) -> None:
    until(lambda: all(map(is_member, members.values())))
    killed = running["c"]
    killed._ending.set()
    EtcdProcess(tmp_path / "c", "c", members, lambda _: False).close()
    until(lambda: not killed._thread.is_alive())


def has_written(etcd: Etcd, value: str) -> bool:
    with contextlib.suppress(EtcdUnavailableError):
        etcd.put("key", value)
        return True
    return False


@needs_etcd
@pytest.mark.full
@pytest.mark.parametrize("has_directory", [False, True])
def test_an_etcd_that_lost_its_data_joins_again(
    tmp_path: Path, members: dict[str, ClusterMember], running: dict[str, EtcdProcess], *, has_directory: bool
) -> None:
    """Its directory may be where a disk belongs, and be there without one."""
    until(lambda: all(map(is_member, members.values())))
    running["c"].close()
    shutil.rmtree(tmp_path / "c")
    if has_directory:
        (tmp_path / "c").mkdir()
    running["c"] = EtcdProcess(tmp_path / "c", "c", members, lambda _: False)
    until(lambda: is_member(members["c"]))


@needs_etcd
@pytest.mark.full
def test_an_etcd_that_lost_its_data_makes_no_majority_with_one_that_missed_a_change(
    tmp_path: Path, members: dict[str, ClusterMember], running: dict[str, EtcdProcess]
) -> None:
    """They would let a host lead that lacks acknowledged records."""
    until(lambda: all(map(is_member, members.values())))
    running["c"].close()
    with contextlib.closing(own_etcd([members["a"]])) as etcd:
        until(lambda: has_written(etcd, "last"))
    running["a"].close()
    running["b"].close()
    shutil.rmtree(tmp_path / "a")
    asked = threading.Semaphore(0)
    running["a"] = EtcdProcess(tmp_path / "a", "a", members, lambda _: bool(asked.release()))
    for _ in range(3):
        assert asked.acquire(timeout=60)
    assert running["a"]._process is None
    for name in "cb":
        running[name] = EtcdProcess(tmp_path / name, name, members, lambda _: False)
    until(lambda: is_member(members["a"]))
    with contextlib.closing(own_etcd([members["a"]])) as etcd:
        (entry,) = etcd.get("key")
        assert entry.value == "last"


@needs_etcd
@pytest.mark.full
@pytest.mark.parametrize("is_port_taken", [False, True], ids=["free", "while another process has etcd's port"])
def test_hosts_without_data_begin_a_cluster_once_all_run(tmp_path: Path, *, is_port_taken: bool) -> None:
    peers = ",".join(f"{name}=127.0.0.1:{reserve_host_ports()}" for name in "abc")
    hosts = {name: Host(tmp_path / name, name, peers, config={"super.users": "User:ANONYMOUS"}) for name in "abc"}
    with ThreadPoolExecutor() as pool:
        try:
            first = hosts["a"].members["a"]
            with socket.create_server((first.host, first.port + 2)) if is_port_taken else contextlib.nullcontext():
                running = [pool.submit(hosts[name].run) for name in "ab"]
                until(lambda: request_status(first).get("role"))
            until(lambda: all(request_status(hosts[name].members[name]).get("role") == NEW_HOST for name in "ab"))
            running.append(pool.submit(hosts["c"].run))
            until(lambda: len(request_status(hosts["a"].members["a"]).get("in_sync", ())) == 3)
        finally:
            for host in hosts.values():
                host.stop()
        for future in running:
            future.result()


@contextlib.contextmanager
def started(directory: Path, members: dict[str, ClusterMember]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for name in members:
            stack.callback(EtcdProcess(directory / name, name, members, lambda _: True).close)
        until(lambda: all(map(is_member, members.values())))
        yield


@needs_etcd
@pytest.mark.needs("openssl", "loopbacks")
def test_members_with_a_secret_accept_connections_from_any_address(tmp_path: Path) -> None:
    """These come from 127.0.0.1, which the certificate does not name."""
    addresses = {name: f"127.0.0.{number}" for number, name in enumerate("abc", 71)}
    make_secret(str(tmp_path / "cluster.pem"), addresses.values())
    peers = ",".join(f"{name}={address}:{reserve_host_ports()}" for name, address in addresses.items())
    with started(tmp_path, parse_peers(peers, Secret(tmp_path / "cluster.pem"))):
        pass


@needs_etcd
@pytest.mark.needs("loopbacks")
def test_etcd_listens_only_at_the_address_of_its_name(tmp_path: Path) -> None:
    members = parse_peers(",".join(f"{name}=localhost:{reserve_host_ports()}" for name in "abc"))
    with started(tmp_path, members):
        for port in (members["a"].port + 2, members["a"].port + 3):
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.2", port))


def test_not_even_insecure_opens_etcd_to_the_network(tmp_path: Path) -> None:
    host = Host(tmp_path / "a", "a", f"a=0.0.0.0:{reserve_host_ports()},b=h2,c=h3", insecure=True)
    with pytest.raises(ConfigError, match="without authentication"):
        host.run()


@needs_etcd
@pytest.mark.needs("openssl")
def test_a_secret_for_other_addresses_is_refused(tmp_path: Path) -> None:
    make_secret(str(tmp_path / "cluster.pem"), ["127.0.0.1", "h2"])
    host = Host(
        tmp_path / "a", "a", f"a=127.0.0.1:{reserve_host_ports()},b=h2,c=h3", secret=Secret(tmp_path / "cluster.pem")
    )
    with pytest.raises(ConfigError, match="not created for h3"):
        host.run()


@pytest.mark.gate
@needs_etcd
def test_an_etcd_that_cannot_start_says_why(
    tmp_path: Path, members: dict[str, ClusterMember], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(etcd_process, "MAX_LOG_BYTES", 1)
    with (
        socket.create_server(("127.0.0.1", members["a"].port + 3)),
        contextlib.closing(EtcdProcess(tmp_path, "a", members, lambda _: True)) as process,
    ):
        until(lambda: "address already in use" in caplog.text and (tmp_path / "etcd.log.1").exists())
        assert str(process.log_path) in caplog.text
        assert "exited" in process.problem()


@needs_etcd
@pytest.mark.needs("openssl")
def test_a_waiting_host_names_the_missing_peers(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_module, "REPORT_SECONDS", 0.0)
    peers = ",".join(f"{name}=127.0.0.1:{reserve_host_ports()}" for name in "abc")
    make_secret(str(tmp_path / "cluster.pem"), ["127.0.0.1"])
    hosts = [
        Host(tmp_path / "a", "a", peers),
        Host(tmp_path / "b", "b", peers, secret=Secret(tmp_path / "cluster.pem")),
    ]
    with ThreadPoolExecutor() as pool:
        try:
            for host in hosts:
                pool.submit(host.run)
            expected = ("b refuses this host", "a refuses this host", "c does not answer", "etcd.log")
            until(lambda: all(text in caplog.text for text in expected))
            assert "c does not answer" in request_status(hosts[0].members["a"])["problem"]
            assert "a runs with different --peers" in peer_problems(parse_peers(f"{peers},d=127.0.0.1:1"), "b")
        finally:
            for host in hosts:
                host.stop()


@needs_etcd
@pytest.mark.full
def test_a_host_at_an_unknown_address_does_not_become_a_fourth_member(
    tmp_path: Path, members: dict[str, ClusterMember], running: dict[str, EtcdProcess]
) -> None:
    until(lambda: all(map(is_member, members.values())))
    moved = members | {"c": members["c"]._replace(port=reserve_host_ports())}
    running["new"] = EtcdProcess(tmp_path / "new", "c", moved, lambda _: False)
    until(lambda: "kafkalite cluster replace" in running["new"].problem())
    with contextlib.closing(own_etcd([members["a"]])) as etcd:
        assert len(etcd.call("cluster/member/list", {})["members"]) == 3


@needs_etcd
@pytest.mark.parametrize("has_answered", [False, True])
def test_a_cluster_forms_although_one_host_has_started_its_etcd_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, has_answered: bool
) -> None:
    """A firewall may let only that host see the others. If its etcd has worked before, the operator must decide."""
    monkeypatch.setattr(host_module, "REPORT_SECONDS", 0.0)
    peers = ",".join(f"{name}=127.0.0.1:{reserve_host_ports()}" for name in "abc")
    hosts = {name: Host(tmp_path / name, name, peers, config={"super.users": "User:ANONYMOUS"}) for name in "abc"}
    first = hosts["a"].members["a"]

    with contextlib.closing(EtcdProcess(tmp_path / "c-etcd", "c", hosts["c"].members, lambda _: True)) as alone:
        until(alone._finds_data)
        if has_answered:
            alone.record_answer()

    with ThreadPoolExecutor() as pool:
        try:
            running = [pool.submit(host.run) for host in hosts.values()]
            if has_answered:
                until(lambda: re.search(r"only on c\b.*majority", request_status(first).get("problem", "")))
                assert not list(tmp_path.glob("[ab]-etcd/data"))
            else:
                until(lambda: len(request_status(first).get("in_sync", ())) == 3)
                assert all(host._own_etcd and host._own_etcd.has_data for host in hosts.values())
        finally:
            for host in hosts.values():
                host.stop()

        for future in running:
            future.result()


@needs_etcd
def test_a_process_on_the_port_of_a_new_etcd_is_named(tmp_path: Path, members: dict[str, ClusterMember]) -> None:
    with (
        socket.create_server(("127.0.0.1", members["a"].port + 2)),
        contextlib.closing(EtcdProcess(tmp_path, "a", members, lambda _: True)) as process,
    ):
        assert f"another process uses port {members['a'].port + 2}" in process.problem()
