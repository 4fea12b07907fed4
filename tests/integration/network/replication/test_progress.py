"""A leader whose disk hangs or is full, and one that stops while it has a backup."""

import contextlib
import os
import threading
from pathlib import Path

import pytest

import kafkalite
from kafkalite.backup import restore
from kafkalite.network.replication import node as node_module
from kafkalite.system import disk
from tests.integration.network.replication.kit import Hosts, needs_etcd
from tests.kit.manual_clock import until
from tests.kit.mounts import in_mount_namespace, mount_tmpfs
from tests.kit.replicas import NAMES, replicas

pytestmark = [needs_etcd, pytest.mark.full]


def test_a_leader_whose_flushes_hang_is_replaced(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts.start("abc")
    until(lambda: not hosts.problems())
    continues = threading.Event()
    flush = disk.flush

    def hang(fd: int) -> None:
        if disk.identity(fd) in map(disk.path_identity, (hosts.directory / "a").glob("*.segment")):
            continues.wait(120)
        flush(fd)

    with kafkalite.connect(f"kafka://127.0.0.1:{hosts.ports['b']}") as store:
        topic = store.topic("t")
        monkeypatch.setattr(node_module, "LEADER_TIMEOUT", 3.0)
        monkeypatch.setattr(disk, "flush", hang)
        try:
            topic.append(b"once")
            assert "hang" in hosts.problems()["a"]
            assert "hang" in hosts._running["a"][0].state().failure
        finally:
            continues.set()
    until(lambda: not hosts.problems() and hosts.values("a") == [b"once"])


def mount_disks(directory: Path, sizes: list[str]) -> None:
    for name, size in zip(NAMES, sizes, strict=True):
        (directory / name).symlink_to(mount_tmpfs(directory / f"disk-{name}", size) / "data")
    kafkalite.connect(f"{directory / 'a'}/", segment_bytes=1 << 20).close()


@pytest.mark.needs("root", "mount", "unshare")
@in_mount_namespace
def test_a_leader_whose_disk_is_full_is_replaced(tmp_path: Path, etcd: str) -> None:
    mount_disks(tmp_path, ["8m", "80m", "80m"])
    with replicas(tmp_path, "--etcd", etcd) as hosts, kafkalite.connect(hosts.url) as store:
        topic = store.topic("t")
        stored = []

        def append() -> bool:
            with contextlib.suppress(kafkalite.StoreFullError):
                stored.append(topic.append(os.urandom(200_000)).offset)
            return len(stored) == 60

        until(append)
        assert stored == list(range(60))
        until(lambda: "is full" in hosts.status()[0].problem)
        assert hosts.status()[0].role == "follower"


@pytest.mark.needs("root", "mount", "unshare")
@pytest.mark.parametrize("size", ["12m", "40m"])
@in_mount_namespace
def test_if_the_followers_are_full_the_leader_serves_reads_and_deletions(tmp_path: Path, etcd: str, size: str) -> None:
    mount_disks(tmp_path, [size, "12m", "12m"])
    with replicas(tmp_path, "--etcd", etcd) as hosts, kafkalite.connect(hosts.url) as store:
        hosts.leader()  # a follower that is not in sync yet is not asked for room
        topic = store.topic("t", key_index=True)
        before = hosts.status()[0]
        with contextlib.suppress(kafkalite.StoreFullError):
            while True:
                last = topic.append(os.urandom(200_000), key=b"k").offset
        until(lambda: all("is full" in row.problem for row in hosts.status()[size != "12m" :]))
        record = topic.get(b"k")
        assert record is not None
        assert record.offset == last
        topic.delete_records({0: last})
        assert topic.beginning_offsets() == {0: last}
        assert hosts.status()[0].role == "leader"
        assert hosts.status()[0].epoch == before.epoch
        assert hosts.leader() == "a"  # all hosts have freed space


@pytest.mark.parametrize("is_deposed", [False, True])
def test_a_cluster_that_stops_leaves_a_complete_backup(tmp_path: Path, is_deposed: bool) -> None:
    """If the followers stop well before it, the leader has stepped down by then."""
    url = (tmp_path / "bucket").as_uri()
    with replicas(tmp_path, "--backup", url, "--backup-interval", "1h") as hosts:
        leader = hosts.leader()
        with kafkalite.connect(hosts.url) as store:
            until(lambda: store.admin.stats().backup_lag_bytes == 0)
            store.topic("t").append(b"last")
        for name in sorted(NAMES, key=leader.__eq__ if is_deposed else leader.__ne__):
            if is_deposed and name == leader:
                until(lambda: all(row.role != "leader" for row in hosts.status()))
            assert hosts.wait(name, terminate=True) == 0
    with kafkalite.connect(restore(url, tmp_path / "restored").path) as store:
        assert [record.value for record in store.topic("t").read()] == [b"last"]
