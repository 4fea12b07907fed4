"""A repartition is killed, fails, or loses power at every step: the store has the old topic or the new one."""

import contextlib
import itertools
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.storage.copy import repartition as repartitioning
from kafkalite.storage.journal import segment
from kafkalite.system import background, disk
from tests.integration.storage.repair.kit import broken
from tests.kit.lag import backlog
from tests.kit.power import KEPT, LOST, Disk, Machine, torn
from tests.unit.storage.copy.repartition_kit import by_key, expected, fill, log_count, numbers
from tests.unit.storage.kit import Fault

RECORDS = 200
LAYOUTS = pytest.mark.parametrize("name", ["s.klite", "s"])


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """The copy takes several commits and segments. Background tasks run at once or never, so that runs repeat."""
    monkeypatch.setattr(repartitioning, "COMMIT_BYTES", 4000)
    monkeypatch.setattr(segment, "FIRST_SIZE", 8192)
    monkeypatch.setattr(background, "after", lambda seconds, task: None)


def make(path: Path) -> None:
    with kafkalite.connect(path, durability="interval") as store:
        topic = store.topic("t", partitions=2, key_index=True)
        fill(topic, RECORDS)
        topic.append(b"later", key=b"k0", delay=10**6)
        for group in (store.consumer_group("consumers", "t"), store.share_group("workers", "t")):
            with group:
                assert len(list(group.records(until="end"))) == RECORDS


def verify(path: Path) -> int:
    """Compare a store with the model, and return its topic's partition count."""
    with kafkalite.connect(path, create=False) as store:
        assert store.check().ok
        topic = store.topic("t")
        assert store.topics() == ["t", "workers.dead-letters"]
        assert by_key(topic) == expected(RECORDS)
        assert numbers(topic.items()) == [*range(RECORDS - 10, RECORDS)]
        assert [scheduled.value for scheduled in topic.scheduled()] == [b"later"]
        assert [(backlog(group), len(group.partitions)) for group in store.admin.groups()] == [
            (0, topic.partition_count)
        ] * 2
        store.compact()
        assert log_count(store) == topic.partition_count
        assert not list(store.topic("next", partitions=4).read())
        store.delete_topic("next")
        assert store.check().ok
        return topic.partition_count


def kill(path: Path, step: int) -> bool:
    steps = itertools.count(1)
    if not (child := os.fork()):
        try:
            disk.on_fault_point = lambda _: os._exit(1) if next(steps) == step else None
            kafkalite.repartition(path, "t", 3)
            os._exit(0)
        finally:
            os._exit(2)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, 1)
    return code == 1


def fail(path: Path, step: int) -> bool:
    with contextlib.suppress(OSError, kafkalite.KafkaliteError), Fault(step, broken) as fault:
        kafkalite.repartition(path, "t", 3)
    return len(fault.fault_points) >= step


@pytest.mark.full
@LAYOUTS
@pytest.mark.parametrize("interrupt", [kill, fail])
def test_an_interruption_at_every_step(tmp_path: Path, name: str, interrupt: Callable[[Path, int], bool]) -> None:
    path = tmp_path / "store" / name
    counts = []
    for step in itertools.count(1):
        path.parent.mkdir()
        make(path)
        is_interrupted = interrupt(path, step)
        counts.append(verify(path))
        kafkalite.repartition(path, "t", 1)
        assert verify(path) == 1
        shutil.rmtree(path.parent)
        if not is_interrupted:
            break
    assert counts[0] == 2
    assert counts[-1] == 3
    assert len(counts) > 20


@LAYOUTS
def test_a_power_cut_after_every_change(tmp_path: Path, name: str, seed: int) -> None:
    before = tmp_path / "before"
    after = tmp_path / "after"
    before.mkdir()
    with Machine(before) as machine:
        make(before / name)
        first = len(machine.changes)
        kafkalite.repartition(before / name, "t", 3)
    simulated = Disk()
    counts = {}
    for moment, change in enumerate(machine.changes):
        simulated.apply(change)
        for fate in (LOST, KEPT, torn(seed + moment)) if moment >= first else ():
            if (image := simulated.cut(fate)).digest() not in counts:
                after.mkdir(exist_ok=True)
                with Machine(after, image, boot=1):
                    counts[image.digest()] = verify(after / name)
    assert set(counts.values()) == {2, 3}
    assert counts[simulated.cut(LOST).digest()] == 3
