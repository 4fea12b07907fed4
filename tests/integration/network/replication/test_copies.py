"""Which replicas are replaced, how often, and which never are."""

import contextlib
import os
import random
import re
import shutil
import threading
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreBusyError, StoreFullError
from kafkalite.network.replication import copying, leader, scrubber, watchdog
from kafkalite.network.replication import host as host_module
from kafkalite.network.replication import node as node_module
from kafkalite.network.replication.etcd import Etcd
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.record import EPOCHS_AHEAD, FLOOR, RECORD, LeadershipRecord
from kafkalite.network.replication.recovery import recover
from kafkalite.network.replication.status import request_status
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.journal import segment
from kafkalite.storage.opening import marking
from kafkalite.system import disk
from kafkalite.system.locks import SegmentLocks
from tests.integration.network.replication.kit import Hosts, append, needs_etcd
from tests.kit.manual_clock import until
from tests.unit.network.replication.scrubber_kit import MARKS, file_with, filled, flip
from tests.unit.network.server.kit import produce, sent

pytestmark = needs_etcd


@pytest.fixture
def healthy(hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Hosts:
    """A cluster that `a` leads, with three records in three segments."""
    monkeypatch.setattr(scrubber, "PAUSE_SECONDS", 0.2)
    filled(tmp_path / "a").close()
    hosts.start("abc")
    until(lambda: not hosts.problems() and len({hosts.node(name).status()["published"] for name in "abc"}) == 1)
    return hosts


def wait_until_replaced(hosts: Hosts, name: str, replica_id: str) -> None:
    def is_replaced() -> bool:
        node = hosts._running[name][0]._node
        return node is not None and node.replica_id != replica_id and not hosts.problems()

    until(is_replaced)


@pytest.mark.parametrize("mark", [MARKS[0], pytest.param(MARKS[2], marks=pytest.mark.full)])
@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize("name", ["a", "c"])
def test_a_damaged_replica_is_replaced(
    healthy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, mark: bytes, *, is_running: bool
) -> None:
    """Its index is intact, so nothing but the scrubber reads the damaged frame."""
    monkeypatch.setattr(node_module, "LEADER_TIMEOUT", 3.0)
    expected = healthy.values(name)
    replica_id = healthy.node(name).replica_id
    healthy.stop("" if is_running else name)
    flip(tmp_path / name, mark)
    healthy.start("" if is_running else name)
    wait_until_replaced(healthy, name, replica_id)
    assert healthy.values(name) == expected


@pytest.mark.parametrize("damage", ["last segment", "superblock", "old segment and index"])
def test_a_replica_that_cannot_be_opened_is_replaced(healthy: Hosts, tmp_path: Path, damage: str) -> None:
    expected = healthy.values("c")
    replica_id = healthy.node("c").replica_id
    path = tmp_path / "c"
    healthy.stop("c")
    if damage == "last segment":
        in_use = (file for file in path.glob("*.segment") if file.read_bytes().startswith(segment.MAGIC))
        os.truncate(max(in_use), 0)  # the next one may already be prepared, and has no data
    elif damage == "superblock":
        (path / "superblock").write_bytes(b"?" * 8192)
    else:
        flip(path, MARKS[0])
        (path / "index").unlink()
    healthy.start("c")
    wait_until_replaced(healthy, "c", replica_id)
    assert healthy.values("c") == expected
    assert damage == "last segment" or file_with(tmp_path / "c-damaged", MARKS[2])


@pytest.mark.full
def test_a_cluster_whose_replicas_are_all_damaged_keeps_committing(
    healthy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """None can replace another, and most records are still readable."""
    monkeypatch.setattr(host_module, "COPY_SECONDS", 2.0)
    healthy.stop("c")
    for name in "ab":
        flip(tmp_path / name, MARKS[0])
        healthy.node(name).scrubber.verify_now()
    until(lambda: all("cannot be read" in healthy.problems().get(name, "") for name in "ab"))

    def commits() -> bool:
        for name in "ab":
            with contextlib.suppress(OSError), healthy.client(name) as client:
                if not produce(client, "t", sent(b"after")).error_code:
                    return True
        return False

    until(commits)
    healthy.stop("ab")
    for name in "ab":
        shutil.rmtree(tmp_path / name)


def test_a_new_replica_is_copied_once(healthy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """While it reads its copy, the segment in which that ends becomes dead."""
    adopt = marking.adopt
    copies = []

    def adopt_late(*arguments: Any) -> None:
        copies.append(arguments)
        if len(copies) == 1:
            with kafkalite.connect(tmp_path / "a") as store:  # in this process, that is the leader's engine
                store.topic("t").append(b"in the segment where the copy ends")
                store.topic("t").append(random.randbytes(3 * segment.FIRST_SIZE))  # starts another segment
                store.topic("t").delete_records({0: store.topic("t").end_offsets()[0]})
                with contextlib.suppress(StoreBusyError):
                    cleaner_of(engine_of(store)).clean(timeout=0.5)
        adopt(*arguments)

    monkeypatch.setattr(marking, "adopt", adopt_late)
    replica_id = healthy.node("c").replica_id
    healthy.stop("c")
    shutil.rmtree(tmp_path / "c")
    healthy.start("c")
    wait_until_replaced(healthy, "c", replica_id)
    assert len(copies) == 1


def test_a_replica_whose_next_commits_were_freed_is_replaced(healthy: Hosts, tmp_path: Path) -> None:
    """The first page of a freed segment stays, so the commit that this replica needs first is still there."""
    with kafkalite.connect(tmp_path / "a") as store:
        topic = store.topic("t")
        topic.append(random.randbytes(3 * segment.FIRST_SIZE))  # the next segment is twice as large
        end = healthy.node("a").status()["published"]
        until(lambda: healthy.node("c").status()["published"] == end)
        replica_id = healthy.node("c").replica_id
        healthy.stop("c")
        until(lambda: len(healthy.node("a").status()["copies_in_sync"]) == len(healthy.node("a").record.in_sync))
        for size in (100, 3 * segment.FIRST_SIZE, 7 * segment.FIRST_SIZE):
            topic.append(random.randbytes(size))
        topic.delete_records({0: topic.end_offsets()[0]})
        cleaner_of(engine_of(store)).clean()
    healthy.start("c")
    wait_until_replaced(healthy, "c", replica_id)


def lose_etcd(hosts: Hosts) -> None:
    with contextlib.closing(Etcd([hosts.etcd])) as etcd:
        for key in (RECORD, FLOOR):
            etcd.call("kv/deleterange", {"key": etcd._key(key)})


def recovered(hosts: Hosts, *, force: bool) -> str:
    with contextlib.closing(Etcd([hosts.etcd])) as etcd:
        return recover(parse_peers(hosts.peers), etcd, force=force)


@pytest.mark.parametrize("has_backup", [True, False])
def test_the_first_host_does_not_initialize_over_existing_replicas(
    healthy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, has_backup: bool
) -> None:
    monkeypatch.setattr(host_module, "REPORT_SECONDS", 3600.0)
    with kafkalite.connect(tmp_path / "a") as store:
        store.backup(f"{tmp_path}/backup/")
    with healthy.leader("a") as client:
        append(client, b"after the backup")
    expected = healthy.values("a")

    healthy.stop("bca")
    lose_etcd(healthy)
    shutil.rmtree(tmp_path / "a")
    if has_backup:
        (tmp_path / "backup").rename(tmp_path / "a")

    healthy.start("a")
    until(lambda: re.search(r"\bb, c .*confirm", healthy.problems().get("a", "")))
    healthy.start("bc")
    until(lambda: all("cluster recover" in problem for problem in healthy.problems().values()))
    until(lambda: healthy.roles() == {"a": "waits for the cluster", "b": "follower", "c": "follower"})

    name = recovered(healthy, force=False)
    until(lambda: healthy.errors or not healthy.problems())
    until(lambda: healthy.node(name).is_leading)

    assert healthy.values(name) == expected
    assert not has_backup or "empty directory" in str(healthy.errors.pop("a"))


@pytest.mark.gate
@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_replica_that_is_ahead_of_the_leader_is_never_replaced(
    healthy: Hosts, tmp_path: Path, *, is_damaged: bool
) -> None:
    healthy.stop("c")
    with healthy.leader("a") as client:
        append(client, b"only on a and b")
    until(lambda: len(healthy.values("b")) == 4)
    healthy.stop("ba")
    lose_etcd(healthy)
    healthy.start("c")
    until(lambda: healthy.roles().get("c") == "follower")
    assert recovered(healthy, force=True) == "c"
    if is_damaged:
        flip(tmp_path / "b", MARKS[0])
    healthy.start("b")
    until(lambda: healthy.errors)
    assert "leader lacks" in str(healthy.errors.pop("b"))
    assert file_with(tmp_path / "b", b"only on a and b")
    shutil.rmtree(tmp_path / "b")


def test_a_host_that_cannot_take_its_copy_does_not_block_the_cleaner(
    healthy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_cleaned() -> bool:
        with contextlib.suppress(StoreBusyError):
            cleaner_of(healthy.node("a").engine).clean(timeout=0)
            return True
        return False

    adopt = Mock(side_effect=StoreFullError("the disk is full"))
    monkeypatch.setattr(marking, "adopt", adopt)
    healthy.stop("c")
    shutil.rmtree(tmp_path / "c")
    healthy.start("c")
    until(lambda: adopt.called)
    until(is_cleaned)


def test_a_broken_link_causes_no_takeover_while_the_third_host_gets_its_copy(
    healthy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    adopt = marking.adopt
    connect = leader._Peer._connect
    is_reading = threading.Event()
    may_continue = threading.Event()
    pre_votes = threading.Semaphore(0)

    def ask(member: Any, timeout: float) -> dict[str, Any]:
        if member.name == "a":
            pre_votes.release()
            return {}
        return request_status(member, timeout)

    monkeypatch.setattr(host_module, "LEADER_TIMEOUT", 3600.0)
    monkeypatch.setattr(node_module, "request_status", ask)
    monkeypatch.setattr(
        marking, "adopt", lambda *arguments: (is_reading.set(), may_continue.wait(120), adopt(*arguments))
    )
    first = healthy.node("a").leader
    second = healthy.node("b")
    assert first is not None
    healthy.stop("c")
    shutil.rmtree(tmp_path / "c")
    healthy.start("c")
    try:
        assert is_reading.wait(60)
        until(lambda: len(first.record.in_sync) == 2)
        monkeypatch.setattr(leader._Peer, "_connect", lambda peer: peer.member.name == "b" or connect(peer))
        first.peers[0].disconnect()
        until(lambda: first._is_silent(second.replica_id))
        second._leader_watch.dead_epoch = second.epoch
        assert all(pre_votes.acquire(timeout=60) for _ in range(3))
        assert first.ended == ""
        assert second.leader is None
        second._leader_watch.dead_epoch = 0
    finally:
        may_continue.set()
    until(lambda: healthy.problems().keys() == {"b"})


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_host_on_a_small_volume_discards_its_store_once_two_others_are_in_sync(
    healthy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_damaged: bool
) -> None:
    free_bytes = disk.free_bytes
    replica_id = healthy.node("c").replica_id
    expected = healthy.values("c")

    def free(path: Path) -> int:
        return 0 if path.name == "c-received" else free_bytes(path)

    monkeypatch.setattr(disk, "free_bytes", free)
    healthy.stop("c")
    until(lambda: len(healthy.node("a").record.in_sync) == 2)
    healthy.stop("b")
    # The leader counts an idle follower as intact until the next heartbeat fails.
    until(lambda: healthy.node("a").status()["in_sync"] == ["a"])

    flip(tmp_path / "c", MARKS[0])
    if is_damaged:  # so that it cannot be opened
        (tmp_path / "c" / "superblock").write_bytes(b"?" * 8192)
    healthy.start("c")
    until(lambda: "two intact replicas" in healthy.problems().get("c", ""))
    assert file_with(tmp_path / "c", MARKS[2])

    healthy.start("b")
    wait_until_replaced(healthy, "c", replica_id)
    assert healthy.values("c") == expected
    assert not list(tmp_path.glob("c-*"))


def test_a_store_that_cannot_be_compared_is_not_discarded_after_a_recovery(healthy: Hosts) -> None:
    host = healthy._running["c"][0]
    record = healthy.node("c").record
    assert isinstance(record, LeadershipRecord)
    records = record, record._replace(epoch=record.epoch + EPOCHS_AHEAD), record._replace(store="another")
    assert list(map(host._is_superseded, records)) == [True, False, False]


def test_a_new_connection_of_the_leader_ends_a_copy_that_has_stalled(
    healthy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The host has not seen the first connection end, as after a power failure of a router."""
    send = copying.send
    stalled = []

    def stall_once(engine: Any, connection: Any, *arguments: Any, **named: Any) -> None:
        if stalled:
            send(engine, connection, *arguments, **named)
        else:
            stalled.append(connection.socket.dup())

    monkeypatch.setattr(copying, "send", stall_once)
    monkeypatch.setattr(copying, "TIMEOUT", 3600.0)
    replica_id = healthy.node("c").replica_id
    healthy.stop("c")
    shutil.rmtree(tmp_path / "c")
    healthy.start("c")
    wait_until_replaced(healthy, "c", replica_id)
    stalled[0].close()


@pytest.mark.full
def test_a_slow_copy_does_not_fill_the_other_follower(
    hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader moves no batches out of retained segments. A follower may reach the bound before the leader does."""
    bound = 20 << 20
    kafkalite.connect(f"{tmp_path}/a/", max_store_bytes=bound).close()
    hosts.start("abc")
    until(lambda: not hosts.problems())
    engine = hosts.node("a").engine
    used_bytes = engine.space.used_bytes
    monkeypatch.setattr(engine.space, "used_bytes", lambda: used_bytes() - bound // 4)
    for name in ("REPLICA_TIMEOUT", "CONFIRM_TIMEOUT"):  # all hosts clean in this process
        monkeypatch.setattr(leader, name, 3600.0)
    monkeypatch.setattr(watchdog, "STALL_SECONDS", 3600.0)
    with kafkalite.connect(tmp_path / "a") as store, contextlib.closing(SegmentLocks(engine.place.file)) as locks:
        locks.retain(0)
        kept = store.topic("kept")
        queue = store.topic("queue")
        for _ in range(bound // 150_000):
            kept.append(b"in every segment")
            queue.delete_records({0: queue.append(random.randbytes(200_000)).offset})


def test_the_status_keeps_the_reason_why_a_copy_failed(
    healthy: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader ends the next connection, and pauses."""
    errors = [StoreFullError("the disk is full")]
    receive = Mock(side_effect=lambda *_, **__: _raise(errors.pop() if errors else ConnectionError("closed")))
    monkeypatch.setattr(copying, "receive", receive)
    healthy.stop("c")
    shutil.rmtree(tmp_path / "c")
    healthy.start("c")
    until(lambda: receive.call_count > 1)
    assert "the disk is full" in healthy.problems()["c"]


def _raise(error: Exception) -> None:
    raise error
