"""When a worker is killed, the pool's supervisor excuses its deliveries, or removes it from its group."""

import subprocess
import sys
import uuid
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from tests.integration.workers import worker_handlers as handlers
from tests.unit.contract.kit import blocking_only, only

EXCUSED_MEMBER = """
import sys, kafkalite
from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType, Exchange, ShareConfig

store = kafkalite.connect(sys.argv[1])
jobs = store.topic("jobs")
jobs.append_many([b"counted", b"excused"])
config = ShareConfig("queue", [jobs._topic_source], 1, 3_600_000, None)
worker = store._handle.backend.share_member(config)
worker.join()
worker.exchange(Exchange({}, 1))
worker.exchange(Exchange({}, 1))

excuse = Exchange({("jobs", 0): [Acknowledgement(1, 1, AcknowledgeType.EXCUSE)]})
store._handle.backend.share_member(config).acknowledge_for(worker.member_id, excuse, 60)
print(worker.member_id, flush=True)
sys.stdin.read()
"""
CONSUMER = """
import sys, kafkalite

target, name, protocol, instance_id = sys.argv[1:]
store = kafkalite.connect(target)
with store.consumer_group(name, "jobs", group_protocol=protocol, group_instance_id=instance_id or None) as group:
    for record in group:
        print(group.member_id, flush=True)
        sys.stdin.read()
"""

both_protocols = pytest.mark.parametrize("protocol", ["classic", "consumer"])
dynamic_and_static = pytest.mark.parametrize("instance_id", ["", "static"])


@contextmanager
def member_process(program: str, *arguments: str) -> Iterator[str]:
    """Start a member, yield its id once it has a record, and kill it after the block."""
    command = [sys.executable, "-c", program, *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            member_id = process.stdout.readline().strip()
            assert member_id
            yield member_id
        finally:
            process.kill()


def members_of(store: kafkalite.Store, name: str) -> list[str]:
    (group,) = store._handle.backend.admin.groups([name])
    return [member.member_id for member in group.members]


@only("file", "directory", "served")
def test_an_excused_last_delivery_is_repeated_after_every_process_is_killed(target: str) -> None:
    with member_process(EXCUSED_MEMBER, target):
        pass

    with kafkalite.connect(target) as store, store.share_group("queue", "jobs", max_delivery_count=1) as queue:
        deliveries = [(record.value, record.delivery_count) for record in queue.records(until="end")]

    assert deliveries == [(b"excused", 1)]


@blocking_only("a supervisor uses the backend")
@only("served", "plain", "kafka")
@both_protocols
@dynamic_and_static
def test_a_dead_member_is_removed_and_its_successor_stays(
    store: kafkalite.Store, target: str, protocol: str, instance_id: str
) -> None:
    name = f"killed-{uuid.uuid4().hex}"
    admin = store._handle.backend.admin
    store.topic("jobs").append_many([b"a", b"b"])
    with member_process(CONSUMER, target, name, protocol, instance_id) as dead_id:
        assert members_of(store, name) == [dead_id]

    admin.remove_dead_members(name, ["joining", "unknown", dead_id])

    assert members_of(store, name) == []
    with member_process(CONSUMER, target, name, protocol, instance_id) as successor_id:
        admin.remove_dead_members(name, [dead_id])
        assert members_of(store, name) == [successor_id]


@pytest.mark.full
@blocking_only("asyncio has no `run`")
@only("plain", "kafka")
@both_protocols
@dynamic_and_static
def test_a_pool_removes_its_killed_workers(
    store: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, protocol: Any, instance_id: str
) -> None:
    monkeypatch.setenv(handlers.DIRECTORY, str(tmp_path))
    name = f"killed-{uuid.uuid4().hex}"
    store.topic("jobs").append_many([b"bad", b"good"])
    admin = store._handle.backend.admin
    remove_dead_members = admin.remove_dead_members
    remaining_counts = set()

    def remove_and_count(group_id: str, member_ids: Collection[str]) -> None:
        remove_dead_members(group_id, member_ids)
        remaining_counts.add(len(members_of(store, name)))

    monkeypatch.setattr(admin, "remove_dead_members", remove_and_count)
    group = store.consumer_group(name, "jobs", group_protocol=protocol, group_instance_id=instance_id or None)

    group.run(handlers.die_of_bad, workers=1, dead_letter=store.topic("dead"), until="end")

    assert handlers.values("handled") == ["good"]
    assert remaining_counts == {0}
