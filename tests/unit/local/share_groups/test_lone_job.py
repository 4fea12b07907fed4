"""Consuming one record at a time: its cost, and that what a member caches between records is never stale."""

import errno
import random
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.errors import InvalidRecordStateError, StoreFailedError
from kafkalite.local.share_groups.state import SharePartitionKey, ShareState
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk
from kafkalite.system.wakeup import Sleeper
from tests.conftest import OpenStore
from tests.kit.cost import cost_of
from tests.kit.manual_clock import ManualClock

pytestmark = pytest.mark.store("directory", durability="none")


def test_job_takes_one_scan_and_decodes_no_state(store: Store) -> None:
    topic = store.topic("jobs")
    with store.share_group("g", topic) as group:

        def job() -> None:
            topic.append(b"job")
            group.accept(*group.poll())

        job()
        assert cost_of(job).called["ShareState.scan_partitions"] == 0  # it has an acknowledgement to write in any case
        group.commit()
        called = cost_of(lambda: (job(), group.commit())).called  # type: ignore[func-returns-value]
    assert called["ShareState.scan_partitions"] == 1
    assert called["Index.begin_snapshot"] <= 3
    assert called["SharePartition.step"] == 2
    assert called["SharePartition.restore"] == called["rows"] == 0


def test_waiting_member_reuses_its_pipe_and_its_last_scan(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    topic = store.topic("jobs", partitions=2)
    run = engine_of(store).run_directory
    assert run is not None

    def sleep(sleeper: Sleeper, _: float) -> None:
        topic.append(b"job")
        assert sleeper.drain()

    monkeypatch.setattr(Sleeper, "sleep", sleep)
    with store.share_group("g", topic) as group:
        assert group.poll()
        called = cost_of(lambda: group.accept(*group.poll())).called
    assert called["Sleeper.__init__"] == 0
    assert called["ShareState.scan_partitions"] == 4
    assert not list(run.glob("*.wake"))


def test_member_sees_what_another_handle_did_between_its_jobs(
    store: Store, open_store: OpenStore, tmp_path: Path
) -> None:
    topic = store.topic("jobs")
    topic.append_many([b"job"] * 9)
    with store.share_group("g", topic) as mine, open_store(tmp_path / "store").share_group("g", "jobs") as theirs:

        def next_job() -> tuple[int, int]:
            [record] = mine.poll(max_records=1)
            return record.offset, record.delivery_count

        assert next_job() == (0, 1)
        theirs.accept(*theirs.poll(max_records=1))
        theirs.commit()  # only the durable state differs
        assert next_job() == (2, 1)
        [held] = theirs.poll(max_records=1)  # only the locks differ
        assert next_job() == (4, 1)
        theirs.release(held)
        theirs.commit()
        assert next_job() == (3, 2)
        topic.delete_records({0: 7})
        assert mine.describe()[0]["start offset"] == 7


def test_state_of_an_aborted_commit_is_not_used(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "injected")

    store.topic("jobs").append_many([b"job"] * 3)
    with store.share_group("g", "jobs") as group:
        group.poll(max_records=1)
        with monkeypatch.context() as patch:
            patch.setattr(disk, "on_fault_point", fail)
            with pytest.raises(StoreFailedError):
                group.poll(max_records=1)
        assert [(record.offset, record.delivery_count) for record in group.poll(max_records=1)] == [(1, 1)]
        group.commit()


@pytest.mark.parametrize("is_one_batch", [False, True])
def test_deleted_key_is_not_delivered_from_an_earlier_read(store: Store, is_one_batch: bool) -> None:
    topic = store.topic("jobs", key_index=True)
    keys = [b"a", b"b", b"c"]
    for batch_keys in [keys] if is_one_batch else [[key] for key in keys]:
        topic.append_many(batch_keys, keys=batch_keys)
    with store.share_group("g", topic) as group:
        group.poll(max_records=1)
        topic.delete_key(b"b")
        assert [record.value for record in group.poll(max_records=1)] == [b"c"]


def test_only_delivery_of_a_record_is_alone_on_a_quiet_queue(store: Store) -> None:
    store.topic("jobs").append_many([b"job"] * 2)
    with store.share_group("g", "jobs", max_delivery_count=1) as group:
        assert len(group.poll()) == 1


def test_empty_poll_does_not_use_up_the_turn_of_new_records(store: Store, manual_clock: ManualClock) -> None:
    topic = store.topic("jobs")
    topic.append(b"retried")
    with store.share_group("g", topic) as group:
        for _ in range(2):
            group.release(group.poll()[0], delay=5)
            assert group.poll(timeout=0) == []
            manual_clock.jump(6)
        topic.append(b"new")
        assert [record.value for record in group.poll()] == [b"new"]


def test_remembered_state_always_equals_the_decoded_rows(
    store: Store, seed: int, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    load = ShareState._load
    rng = random.Random(seed)
    topic = store.topic("jobs")

    def load_twice(state: ShareState, snapshot: Snapshot, key: SharePartitionKey) -> Any:
        known = load(state, snapshot, key)
        fresh = load(state, snapshot, SharePartitionKey("g", key.topic, 0))
        assert known._replace(stored=None) == fresh._replace(stored=None)
        assert (known.stored and known.stored.value()) == (fresh.stored and fresh.stored.value())
        return known

    monkeypatch.setattr(ShareState, "_load", load_twice)
    with ExitStack() as stack:
        groups = [stack.enter_context(store.share_group("g", topic, max_delivery_count=limit)) for limit in (2, 4)]
        for _ in range(400):
            last = topic.append(b"job").offset
            group = rng.choice(groups)
            for record in group.poll(max_records=rng.randint(1, 4), timeout=0):
                if rng.random() < 0.3:
                    group.release(record, delay=20)
                else:
                    rng.choice([group.accept, group.release, group.reject])(record)
            manual_clock.jump(rng.choice([0, 0, 0, 16]))
            if rng.random() < 0.05:
                topic.delete_records({0: max(0, last - 3)})
            if rng.random() < 0.3:
                with suppress(InvalidRecordStateError):
                    group.commit()
