"""Groups under faults: a crash at each step of a member, all members dead, a power cut; many groups and members.

A simulated crash leaves the shared page and the member files as they were at that step: any later writes of the dying
process are undone. A *witness* is a process that keeps the store open throughout. With one, the shared page survives
the crash. Without one, it is recreated.
"""

import gc
import itertools
import os
import signal
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.local.groups.group_log import groups
from kafkalite.local.groups.heartbeat import heartbeat_service
from kafkalite.system import disk
from tests.kit import do_nothing
from tests.kit.ledger import LEDGER
from tests.kit.manual_clock import until
from tests.unit.local.groups.kit import FIRST, PATIENCE_S, filled, member_files, next_offset, offsets
from tests.unit.storage.kit import Killed, abandon, copied

FAULT_CLASS = "group faults"
COUNT: Final = 20
CONFIRMED: Final = 4
MAX_STEPS: Final = 200


class Crash:
    """While it lasts, the n-th step of this thread ends the process, as far as disk and shared memory are concerned."""

    def __init__(self, at: int, path: Path) -> None:
        self._at = at
        self._path = path
        self._thread = threading.get_ident()
        self._count = 0
        self.struck: str | None = None
        self._shared: dict[Path, bytes] = {}

    def __enter__(self) -> Self:
        disk.on_fault_point = self._step
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        disk.on_fault_point = None

    def _step(self, name: str) -> None:
        if threading.get_ident() != self._thread:
            return
        self._count += 1
        if self._count == self._at:
            self.struck = name
            pages = [*self._path.parent.rglob("page"), *self._path.parent.rglob("members/*")]
            self._shared = {page: page.read_bytes() for page in pages}
        if self.struck is not None:
            raise Killed

    def take_back(self) -> None:
        """Shared memory as it was at the crash."""
        for page, contents in self._shared.items():
            if page.exists():
                with page.open("r+b") as stream:
                    stream.write(contents)


class Child:
    """A process with the store open: an idle witness, or a member with in-flight records, which waits to be killed."""

    def __init__(self, path: Path, work: Callable[[kafkalite.Store], object] = do_nothing) -> None:
        self._end, ready = os.pipe()
        self.pid = os.fork()
        if not self.pid:
            store = kafkalite.connect(path)
            _kept = work(store)
            os.write(ready, b"x")
            signal.pause()
            os._exit(0)
        os.close(ready)
        assert os.read(self._end, 1) == b"x", "the child failed"

    def kill(self) -> None:
        if self.pid:
            os.kill(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)
            os.close(self._end)
            self.pid = 0


@pytest.fixture
def child() -> Iterator[Callable[..., Child]]:
    children: list[Child] = []

    def start(path: Path, work: Callable[[kafkalite.Store], object] = do_nothing) -> Child:
        children.append(Child(path, work))
        return children[-1]

    yield start
    for process in children:
        process.kill()


def forget(store: kafkalite.Store, crash: Crash) -> None:
    """The process is gone, with all that it had."""
    known = heartbeat_service(engine_of(store))
    abandon(store)
    known._members.clear()
    for group in [instance for instance in gc.get_objects() if issubclass(type(instance), kafkalite.ConsumerGroup)]:
        if engine_of(group._store) is engine_of(store):
            group._session.member = None
    if crash.struck:
        crash.take_back()


def entered(store: kafkalite.Store) -> Any:
    """A member that keeps what it has until it is asked, with the record after `CONFIRMED` in flight."""
    group = store.consumer_group("g", "t", auto_commit_interval_ms=3_600_000, on_revoked=lambda *_: None)
    group.join()
    records = iter(group)
    assert offsets(itertools.islice(records, CONFIRMED + 1)) == list(range(CONFIRMED + 1))
    return group, records


def joins(store: kafkalite.Store) -> Callable[[], object]:
    return store.consumer_group("g", "t").join


def commits(store: kafkalite.Store) -> Callable[[], object]:
    group, _ = entered(store)
    return group.commit


def leaves(store: kafkalite.Store) -> Callable[[], object]:
    group, _ = entered(store)
    return group.close


def goes_along(store: kafkalite.Store) -> Callable[[], object]:
    """A member that learns that another has joined."""
    group, _ = entered(store)
    other = store.consumer_group("g", "t", on_assigned=lambda *_: None)
    other.join()
    return lambda: (group.poll(timeout=0, max_records=1), other.poll(timeout=0, max_records=1))


def all_is_well(path: Path, partitions: int) -> None:
    """A new member gets everything that was not committed, is alone soon, and nothing is skipped."""
    with kafkalite.connect(path) as store, store.consumer_group("g", "t") as group:
        until(lambda: len(group.members()) == 1, "the dead are removed")
        until(
            lambda: group.poll(timeout=0, max_records=1) is None or len(group.assignment) == partitions,
            "all partitions move",
        )
        positions = [(record.partition, record.offset) for record in group.records(until="end", timeout=PATIENCE_S)]
        firsts = {
            number: next((offset for partition, offset in positions if partition == number), COUNT)
            for number in range(partitions)
        }
        assert positions == sorted(positions) or partitions > 1
        assert all(first <= CONFIRMED + 1 for first in firsts.values()), firsts
        assert len(positions) == sum(COUNT - first for first in firsts.values())
        assert store.check().ok


@pytest.mark.full
@pytest.mark.parametrize("has_witness", [False, True], ids=["alone", "witness"])
@pytest.mark.parametrize("act", [joins, commits, leaves, goes_along])
def test_crash_at_each_step(
    tmp_path: Path,
    child: Callable[..., Child],
    act: Callable[[kafkalite.Store], Callable[[], object]],
    has_witness: bool,
) -> None:
    partitions = 2 if act is goes_along else 1
    for at in range(1, MAX_STEPS):
        path = tmp_path / f"{at}" / "store"
        path.parent.mkdir()
        with kafkalite.connect(path, durability="none") as store:
            filled(store, COUNT, partitions=partitions)
        witness = child(path) if has_witness else None
        store = kafkalite.connect(path)
        operation = act(store)

        crash = Crash(at, path)
        with crash:
            try:
                operation()
            except Killed:
                assert crash.struck
        forget(store, crash)

        all_is_well(path, partitions)
        if witness is not None:
            witness.kill()

        if crash.struck is None:
            assert at > 2, "it takes steps"
            return
        LEDGER.fault(f"group {act.__name__}", f"{at} {crash.struck}", "crash")
    raise AssertionError("it did not run through")


def test_crash_at_each_step_of_removing_a_dead_member(tmp_path: Path, child: Callable[..., Child]) -> None:
    for at in range(1, MAX_STEPS):
        path = tmp_path / f"{at}" / "store"
        path.parent.mkdir()
        with kafkalite.connect(path, durability="none") as store:
            filled(store, COUNT)
        witness = child(path)
        dead = child(path, entered)
        store = kafkalite.connect(path)
        dead.kill()

        crash = Crash(at, path)
        with crash:
            try:
                heartbeat_service(engine_of(store)).remove_dead_members()
            except Killed:
                assert crash.struck
        forget(store, crash)

        with kafkalite.connect(path) as again, again.consumer_group("g", "t") as group:
            until(lambda: len(group.members()) == 1, "the dead one is removed")
            until(lambda: bool(group.assignment) or group.poll(timeout=0.01, max_records=1), "its partition moves")
            assert group.position() == {FIRST: CONFIRMED}, "what it had confirmed is committed"
            assert again.check().ok
        witness.kill()

        if crash.struck is None:
            assert at > 1
            return
        LEDGER.fault("group expel", f"{at} {crash.struck}", "crash")
    raise AssertionError("it did not run through")


@pytest.mark.parametrize("instance_id", [None, "a"])
def test_next_member_removes_dead_members_of_an_earlier_boot(
    tmp_path: Path, child: Callable[..., Child], instance_id: str | None
) -> None:
    path = tmp_path / "store"
    with kafkalite.connect(path) as store:
        filled(store, COUNT)

    def work(store: kafkalite.Store) -> Any:
        group = store.consumer_group("g", "t", group_instance_id=instance_id, session_timeout_ms=300)
        group.join()
        return group, next(iter(group))

    child(path, work).kill()
    with (
        kafkalite.connect(path) as store,
        store.consumer_group("g", "t", group_instance_id=instance_id) as group,
    ):
        assert offsets(group.records(until="end", timeout=PATIENCE_S)) == list(range(COUNT))
        assert len(group.members()) == 1
        assert store.check().ok


@pytest.mark.parametrize("suffix", ["store", "store.klite"])
def test_groups_are_rebuilt_from_the_journal(tmp_path: Path, suffix: str) -> None:
    path = tmp_path / suffix
    with kafkalite.connect(path) as store:
        topic = filled(store, COUNT, partitions=3)
        for name in ("g", "h"):
            with store.consumer_group(name, topic) as group:
                list(group.records(until="end", max_records=COUNT * 2))
                members = group.members()
                before = group.position()
                group.commit()
                store.flush()
                copy = copied(path, tmp_path, f"copy-{name}")

            with kafkalite.connect(copy) as again:
                assert name in engine_of(again).read(groups)
                assert {at: next_offset(again, name, at) for at in before} == before
                with again.consumer_group(name, "t") as other:
                    assert other.position() == before
                    assert members.keys().isdisjoint(other.members())
                    assert len(list(other.records(until="end", timeout=PATIENCE_S))) == COUNT
                assert again.check().ok
        assert store.check().ok


@pytest.mark.full
def test_a_thousand_groups(tmp_path: Path) -> None:
    path = tmp_path / "store"
    with kafkalite.connect(path, durability="none") as store:
        filled(store, 3)
        for number in range(1000):
            with store.consumer_group(f"group-{number:04}", "t") as group:
                list(group.records(until="end", max_records=number % 3 + 1))
        assert member_files(store) == 0
    with kafkalite.connect(copied(path, tmp_path, "copy")) as again:
        assert engine_of(again).read(groups) == [f"group-{number:04}" for number in range(1000)]
        assert [next_offset(again, f"group-{number:04}") for number in range(1000)] == [
            number % 3 + 1 for number in range(1000)
        ]
        assert again.check().ok


@pytest.mark.full
def test_a_hundred_members_of_one_group(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "store", durability="none") as store:
        topic = filled(store, 5, partitions=120)
        members = [store.consumer_group("g", topic) for _ in range(100)]
        for member in members:
            member.join()
        for member in members:
            member.poll(timeout=0)
        everybody = members[0].members()
        assert len(everybody) == 100
        assert sorted(itertools.chain(*everybody.values())) == [TopicPartition("t", number) for number in range(120)]
        assert {len(owned) for owned in everybody.values()} == {1, 2}
        records = [record for member in members for record in member.records(until="end", timeout=PATIENCE_S)]
        assert len(records) == 600
        for member in members:
            member.close()
        assert member_files(store) == 0
        assert store.check().ok
