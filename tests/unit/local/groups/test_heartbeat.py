"""The heartbeat thread: topic changes, commits, and detection of dead members."""

import re
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from kafkalite import TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError
from kafkalite.local.groups.heartbeat import LATE_MS, PROBE_SECONDS, QUIET_MS, HeartbeatService, heartbeat_service
from kafkalite.local.groups.member import Membership
from kafkalite.storage.engine import Engine
from kafkalite.system import background, clock, disk
from kafkalite.system.member_file import HEARTBEAT, MemberFiles, new_name
from tests.conftest import OpenStore
from tests.kit.internals import membership
from tests.kit.manual_clock import ManualClock, until
from tests.unit.local.groups.kit import SECOND, Group, Store, filled, next_offset, offsets
from tests.unit.storage.kit import busy


class Other:
    """Another process with one member, as far as its file goes."""

    def __init__(self, engine: Engine) -> None:
        self._fd = disk.open_file(engine.place.file, write=True)
        self.files = MemberFiles(self._fd, engine.place.run)
        self.file = self.files.create(new_name(), 60_000)
        self._silent_ms = 0

    def is_silent_for(self, ms: int) -> None:
        self._silent_ms = ms

    def beats(self, now: int) -> None:
        """Write its sign of life, as of now."""
        self.file.words[HEARTBEAT] = now - self._silent_ms

    def dies(self) -> None:
        """As SIGKILL does: the lock is gone, the file is as it was."""
        if self._fd >= 0:
            disk.close(self._fd)
            self._fd = -1


@pytest.fixture
def engine(tmp_path: Path, open_store: OpenStore) -> Iterator[Engine]:
    opened = engine_of(open_store(tmp_path / "s.klite", durability="none"))
    own = opened.member_files.create(new_name(), 1000)
    yield opened
    opened.member_files.end(own)


@pytest.fixture
def ring(engine: Engine) -> Iterator[list[Other]]:
    """Three others, in the order in which this process's member comes to them."""
    (own,) = engine.member_files.own
    others = sorted([Other(engine) for _ in range(3)], key=lambda other: (other.file.name < own, other.file.name))
    yield others
    for other in others:
        other.dies()


def noticed(engine: Engine, ring: list[Other]) -> list[bool]:
    """One round of this process, which only looks: whose death somebody has seen by then."""
    now = clock.awake_ms()
    for other in ring:
        other.beats(now)
    HeartbeatService(engine)._probe(now)
    return [other.file.name not in engine.member_files.names() for other in ring]


def test_next_healthy_member_monitors_its_successors(engine: Engine, ring: list[Other]) -> None:
    ring[1].dies()
    assert noticed(engine, ring) == [False, False, False]
    ring[0].dies()
    assert noticed(engine, ring) == [True, True, False]


@pytest.mark.parametrize("ms", [QUIET_MS, LATE_MS // 2, LATE_MS + 1])
def test_death_after_a_silent_member_is_detected_immediately(engine: Engine, ring: list[Other], ms: int) -> None:
    ring[0].is_silent_for(ms)
    ring[2].dies()
    assert noticed(engine, ring) == [False, False, False]
    ring[1].is_silent_for(ms)
    assert noticed(engine, ring) == [False, False, True]


def test_heartbeat_thread_announces_topics_without_raising_the_epoch(tmp_path: Path, open_store: OpenStore) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    store.topic("one")
    with store.consumer_group("g", re.compile(".*")) as group:
        assert group.poll(timeout=0) == []
        member = membership(group)
        epochs = member.page.epochs
        epoch = epochs[member.epoch_cell]
        store.topic("two")
        until(member.has_changed, "the background thread to tell")
        assert epochs[member.epoch_cell] == epoch
        while member.has_changed():
            assert group.poll(timeout=0) == []
        assert group.assignment == [TopicPartition(name, 0) for name in ("one", "two")]


# A member that keeps what it has


@pytest.fixture
def pair(tmp_path: Path, open_store: OpenStore) -> Iterator[tuple[Store, Group, Group]]:
    """Two members with a partition each, both in this thread, that have seen all that happened."""
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = filled(store, 100, partitions=2)
    with store.consumer_group("g", topic) as stays, store.consumer_group("g", topic) as other:
        for group in (stays, other, stays):
            group.poll(timeout=0, max_records=1)
        until(lambda: not moved(stays) and not moved(other), "both have seen all")
        yield store, stays, other


def moved(group: Group) -> bool:
    """Whether a member has something to see; it takes a look at what there is."""
    has_changed = member_of(group).has_changed()
    group.poll(timeout=0, max_records=1)
    return has_changed


def has_both(group: Group) -> bool:
    """Whether a member has both partitions; it takes a look at what there is."""
    group.poll(timeout=0, max_records=1)
    return len(group.assignment) == 2


def has_both_from_50(stays: Group, other: Group) -> None:
    """The other one leaves, and the one that stays is at offset 50 of both partitions."""
    other.close()
    until(lambda: has_both(stays) and not member_of(stays).has_changed(), "it has both")
    for partition in range(2):
        stays.seek(TopicPartition("t", partition), 50)


def member_of(group: Group) -> Membership:
    return membership(group)


def raise_epoch(group: Group, to: int) -> None:
    """As a step of the group does."""
    member = member_of(group)
    member.page.epochs[member.epoch_cell] = to


def last_transaction(store: Store) -> int:
    with engine_of(store).reading, engine_of(store).snapshot() as transaction:
        return int(transaction.id())


def test_member_with_an_unchanged_assignment_does_not_wait_for_the_write_lock(pair: tuple[Store, Group, Group]) -> None:
    store, stays, _ = pair
    store.topic("t").append(b"x", partition=0)
    raise_epoch(stays, last_transaction(store))
    assert member_of(stays).has_changed()
    with busy(store):
        assert len(stays.poll(timeout=0, max_records=1)) == 1
    assert not member_of(stays).has_changed()


def test_a_change_that_is_not_committed_yet_is_waited_for(
    pair: tuple[Store, Group, Group], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The epoch is raised before its transaction is committed: what can be read then is how it was before."""
    store, stays, _ = pair
    member = member_of(stays)
    steps = []
    sound = member._step
    monkeypatch.setattr(member, "_step", lambda *arguments: steps.append(arguments) or sound(*arguments))
    raise_epoch(stays, last_transaction(store) + 1000)  # not to be reached by the background thread
    assert len(stays.poll(timeout=0, max_records=1)) == 1
    assert len(steps) == 1
    assert not member.has_changed()


def test_an_epoch_is_never_raised_to_what_it_was(pair: tuple[Store, Group, Group]) -> None:
    """A transaction that fails after it raised the epoch leaves its number to the next one."""
    store, stays, other = pair
    pending = last_transaction(store) + 5
    raise_epoch(stays, pending)
    other.close()
    assert member_of(stays).page.epochs[member_of(stays).epoch_cell] > pending


def test_heartbeat_thread_computes_the_target_if_the_leaving_member_did_not(
    pair: tuple[Store, Group, Group], monkeypatch: pytest.MonkeyPatch
) -> None:
    _, stays, other = pair
    monkeypatch.setattr(member_of(other), "_ensure_target", lambda group: None)
    other.close()
    until(lambda: has_both(stays), "what the other had is this one's")


def test_leaving_member_computes_the_target(pair: tuple[Store, Group, Group]) -> None:
    _, stays, other = pair
    other.close()
    member = member_of(stays)
    group = member._engine.read(member._load).group
    assert group.target_epoch == group.epoch
    stays.poll(timeout=0, max_records=1)
    assert len(stays.assignment) == 2


def test_refresh_records_the_deadline_and_is_retried_until_it_succeeds(
    pair: tuple[Store, Group, Group], monkeypatch: pytest.MonkeyPatch
) -> None:
    member = member_of(pair[1])
    member.deadline_ms = 5
    member.needs_refresh = False
    member.refresh()
    assert member.deadline_ms is None
    monkeypatch.setattr(member, "_ensure_target", lambda group: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        member.refresh()
    assert member.needs_refresh


def test_change_during_a_refresh_causes_another_refresh(
    pair: tuple[Store, Group, Group], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else the deadline of a member that went away meanwhile is forgotten, and its partitions never move."""
    member = member_of(pair[1])
    sound = member.refresh

    def look_late() -> None:
        sound()
        member.needs_refresh = True  # as the member's own thread says when it sees the change

    monkeypatch.setattr(member, "refresh", look_late)
    heartbeat_service(member._engine)._refresh(member)
    assert member.needs_refresh


def test_of_two_deadlines_the_older_one_is_not_kept(pair: tuple[Store, Group, Group]) -> None:
    member = member_of(pair[1])
    member.needs_refresh = False
    member.record_deadline(5, member.deadline_version + 1)
    assert not member.needs_refresh
    member.record_deadline(None, member.deadline_version - 1)
    assert member.needs_refresh


def test_switching_partitions_commits_nothing(
    tmp_path: Path, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    with store.consumer_group("g", filled(store, 2, partitions=12)) as group:
        member = member_of(group)
        with monkeypatch.context() as patch:
            patch.setattr(member, "_commit", lambda *_: 1 / 0)
            patch.setattr(member, "commit_confirmed", lambda: True)  # the background thread's
            assert [len(group.poll(timeout=0)) for _ in range(12)] == [2] * 12
        assert group.poll(timeout=0) == []
        assert {next_offset(store, at=TopicPartition("t", partition)) for partition in range(12)} == {2}


def test_confirmed_offset_is_committed_when_its_partition_is_revoked(pair: tuple[Store, Group, Group]) -> None:
    """By the step that takes it: the member itself does nothing meanwhile."""
    store, stays, other = pair
    has_both_from_50(stays, other)
    ends = {}
    while (batch := stays.poll(timeout=0, max_records=7))[0].partition != 0 or len(ends) < 1:
        ends[batch[0].partition] = batch[-1].offset + 1
    with store.consumer_group("g", "t") as third:
        third.poll(timeout=0, max_records=1)
        assert third.assignment == [SECOND]
        assert next_offset(store, at=SECOND) == ends[1]


def test_a_group_whose_assignor_fails_does_not_keep_others_from_committing(
    tmp_path: Path, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = filled(store)
    with (
        store.consumer_group("bad", topic) as bad,
        store.consumer_group("g", topic, auto_commit_interval_ms=1) as group,
    ):
        monkeypatch.setattr(membership(bad), "refresh", Mock(side_effect=ConfigError("the assignor failed")))
        membership(bad).needs_refresh = True
        records = iter(group)
        assert [next(records).offset for _ in range(3)] == [0, 1, 2]
        until(lambda: next_offset(store) == 2, "the background thread commits")


def test_heartbeats_continue_while_the_background_thread_waits(
    tmp_path: Path, open_store: OpenStore, manual_clock: ManualClock
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    goes_on = threading.Event()
    with store.consumer_group("g", filled(store, 3)) as group:
        group.join()
        manual_clock.advance(0)
        background.after(0, goes_on.wait)  # as for another store's lock
        try:
            assert not background._background.finish(0)  # starts the task without waiting for it
            heartbeat = member_of(group).file.words[HEARTBEAT]
            seen = clock.awake_ms()
            manual_clock.advance(PROBE_SECONDS)
            assert member_of(group).file.words[HEARTBEAT] > max(heartbeat, seen)
        finally:
            goes_on.set()


def test_heartbeat_thread_commits_when_the_member_waits(tmp_path: Path, open_store: OpenStore) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    with store.consumer_group("g", filled(store, 3), auto_commit_interval_ms=3_600_000) as group:
        records = iter(group)
        waiting = threading.Thread(target=lambda: list(records))
        waiting.start()
        until(lambda: next_offset(store) == 3, "all is committed")
        group.stop()
        waiting.join()


def test_polling_records_with_equal_offsets_counts_as_progress(tmp_path: Path, open_store: OpenStore) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = filled(store, 1, partitions=2)
    with store.consumer_group("g", topic, enable_auto_commit=False, max_poll_interval_ms=300_000) as group:
        heartbeat = heartbeat_service(engine_of(store))
        member = member_of(group)
        heartbeat.remove(member)  # only this test looks after it
        for partition in group.assignment:
            assert offsets(group.poll(timeout=0, max_records=1)) == [0], partition
            heartbeat._check_poll_interval(member, clock.awake_ms(), is_late=False)
            member.polled_ms -= 2 * group.settings["max_poll_interval_ms"]
        assert list(group.members()) == [member.member_id]


def test_confirmed_offsets_are_committed_when_a_member_is_removed(pair: tuple[Store, Group, Group]) -> None:
    store, stays, other = pair
    has_both_from_50(stays, other)
    handed_out = [
        (batch[0].partition, batch[-1].offset) for batch in (stays.poll(timeout=0, max_records=7) for _ in range(2))
    ]
    member_of(stays).remove()
    (first, last), (second, _) = handed_out
    assert next_offset(store, at=TopicPartition("t", first)) == last + 1
    assert next_offset(store, at=TopicPartition("t", second)) == 50


def test_stale_position_does_not_rewind_a_partition_that_had_another_owner(
    pair: tuple[Store, Group, Group],
) -> None:
    """Another took it, committed, and left, all while this member was busy with the record in its hand."""
    store, stays, other = pair
    has_both_from_50(stays, other)
    seen = set()
    while (partition := stays.poll(timeout=0, max_records=7)[0].partition) != 0 or len(seen) < 1:
        seen.add(partition)
    with store.consumer_group("g", "t") as third:
        third.poll(timeout=0, max_records=1)
        third.commit({SECOND: 90})
    assert not member_of(stays).commit_confirmed()
    assert next_offset(store, at=SECOND) == 90
    rest = [record.offset for record in stays.records(until="end") if record.partition == 1]
    assert rest == list(range(90, 100))
