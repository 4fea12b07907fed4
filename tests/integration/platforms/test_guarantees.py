"""Guarantees that depend on what the platform reports about the machine, its files and its processes."""

import contextlib
import shutil
import signal
import socket
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreGoneError, UnsupportedError
from kafkalite.system import disk
from tests.kit import procs

MEMBER = """
import sys, time, kafkalite
store = kafkalite.connect(sys.argv[1])
with store.consumer_group("g", "t", auto_commit_interval_ms=600_000) as group:
    for record in group:
        if record.offset == 1:
            while None in group.committed().values():  # the member's first automatic commit
                time.sleep(0.01)
        if record.offset == 900:
            print("processing", flush=True)
            input()
"""
HOLDER = """
import sys
file = open(sys.argv[1])
print("open", flush=True)
input()
"""
CONNECTIONS_WITH_256_DESCRIPTORS = """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
from kafkalite.network.server.limits import descriptors
print(descriptors().connections)
"""
MORE_SEGMENTS_THAN_DESCRIPTORS = """
import resource, sys, kafkalite
from kafkalite.storage.journal import segment
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
with kafkalite.connect(sys.argv[1], durability="none", segment_bytes=1 << 20) as store:
    topic = store.topic("t", compression_type="none")
    for _ in range(300):
        topic.append(bytes(900_000))
    print(sum(len(record.value) for record in topic.read()), store.check().ok)
"""


def test_a_killed_member_repeats_only_its_in_flight_record(path: Path) -> None:
    """Its position is in the page cache, which is trusted only if the boot and the mount are known to be the same."""
    with kafkalite.connect(path) as store:
        store.topic("t").append_many([b"x"] * 1000)
    with procs.python(MEMBER, path) as member:
        member.wait_for("processing")
        member.kill()
    with kafkalite.connect(path) as store, store.consumer_group("g", "t") as group:
        assert next(iter(group)).offset == 900


@pytest.mark.needs("movable")
def test_an_append_to_a_deleted_store_is_not_acknowledged(path: Path) -> None:
    with contextlib.suppress(StoreGoneError), kafkalite.connect(path) as store:  # closing may report it too
        topic = store.topic("t")
        topic.append(b"x")
        (shutil.rmtree if path.is_dir() else Path.unlink)(path)
        with pytest.raises(StoreGoneError):
            topic.append(b"y")


@pytest.mark.needs("limits")
def test_a_server_raises_the_default_limit_of_macos_on_descriptors() -> None:
    with procs.python(CONNECTIONS_WITH_256_DESCRIPTORS) as child:
        (connections,) = child.succeed()

    assert int(connections) > 256


@pytest.mark.needs("limits")
def test_a_store_may_have_more_segments_than_macos_allows_descriptors(path: Path) -> None:
    with procs.python(MORE_SEGMENTS_THAN_DESCRIPTORS, path) as child:
        assert child.succeed() == [f"{300 * 900_000} True"]


@pytest.mark.needs("signals")
def test_a_process_is_found_by_its_open_file_and_described(tmp_path: Path) -> None:
    file = tmp_path / "two words"
    file.touch()
    assert disk.processes_with(file) == disk.processes_with(tmp_path / "missing") == []
    with procs.python(HOLDER, file) as child:
        child.wait_for("open")
        [(pid, command)] = disk.processes_with(file)
        assert pid == child.pid
        assert disk.process_state(pid) == "running"
        assert command.endswith(f"{HOLDER} {file}")
        child.stop()
        assert disk.process_state(pid) == "stopped"
        child.signal(signal.SIGKILL)
        child.wait()
        assert disk.process_state(pid).startswith("exited")


@pytest.mark.needs("replication")
@pytest.mark.parametrize(("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_the_owner_of_a_local_socket_is_found(family: socket.AddressFamily, host: str) -> None:
    address = socket.inet_pton(family, host)
    me = {disk.user_id()}
    try:
        listening = socket.create_server((host, 0), family=family)
    except OSError:
        pytest.skip(f"this machine has no address {host}")
    with listening, socket.create_connection(listening.getsockname()[:2]) as client:
        assert disk.tcp_owners(address, listening.getsockname()[1], is_listening=True) == me
        assert disk.tcp_owners(address, client.getsockname()[1], is_listening=False) == me
        assert disk.tcp_owners(address, client.getsockname()[1], is_listening=True) == set()


@pytest.mark.needs("holes")
@pytest.mark.parametrize(("start", "end"), [(4096, 1 << 19), (100, (1 << 19) + 7), (5000, 5001), (70_000, 1 << 21)])
def test_a_hole_need_not_be_aligned(tmp_path: Path, start: int, end: int) -> None:
    file = tmp_path / "file"
    size = (1 << 20) + 5
    file.write_bytes(b"x" * size)
    with file.open("r+b") as opened:
        assert disk.punch_hole(opened.fileno(), start, end)
    zeros = min(end, size) - start
    assert file.read_bytes() == (b"x" * start + bytes(zeros)).ljust(size, b"x")
    assert disk.used_bytes(file) <= size - zeros + (1 << 17)


def test_reserved_space_is_allocated_and_reads_as_zeros(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"x" * 5000)
    with file.open("r+b") as opened:
        disk.preallocate(opened.fileno(), 5000, 1 << 20)
    assert file.read_bytes() == (b"x" * 5000).ljust(1 << 20, b"\0")
    assert disk.used_bytes(file) >= 1 << 20


@pytest.mark.skipif(disk.CAN_REPLICATE, reason="this platform can replicate")
def test_a_platform_without_replication_refuses_it(tmp_path: Path) -> None:
    from kafkalite.network.replication.host import Host

    with pytest.raises(UnsupportedError, match="Linux and macOS"):
        Host(tmp_path / "store", "a", "a=127.0.0.1:9092,b=127.0.0.1:9192,c=127.0.0.1:9292")
    assert list(tmp_path.iterdir()) == []
