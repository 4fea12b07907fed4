"""Share state in a store: expired and lost locks, what is durable, and the type of a group id."""

from pathlib import Path

import pytest

from kafkalite import Store, Topic
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.errors import ConfigError, CorruptRecordError, InvalidRecordStateError, StoreVersionError
from kafkalite.storage.index import index
from kafkalite.storage.journal.place import resolve
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.local.share_groups.kit import drained, spans

pytestmark = pytest.mark.store("memory")


@pytest.fixture
def jobs(store: Store) -> Topic[bytes, int]:
    """A topic with the jobs 0 to 9."""
    topic = store.topic("jobs", value=int)
    topic.append_many(range(10))
    return topic


# Late


def test_late_acknowledgement_is_refused_immediately(
    store: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    with store.share_group("g", [jobs], acquire_timeout_ms=60_000) as group:
        [record] = group.poll(max_records=1)
        manual_clock.jump(60)
        for say in (group.accept, group.release, group.reject):
            with pytest.raises(InvalidRecordStateError, match="offset 0 of topic 'jobs', partition 0"):
                say(record)
    assert drained(store, jobs)[0] == (0, 2)


def test_acknowledgement_that_is_written_late_is_refused_by_commit(
    store: Store, jobs: Topic[bytes, int], manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    with store.share_group("g", [jobs], acquire_timeout_ms=60_000) as group:
        records = group.poll(max_records=3)
        for record in records:
            group.accept(record)
        manual_clock.jump(60)
        with pytest.raises(InvalidRecordStateError, match=r"accept offsets 0 to 2 of topic 'jobs', partition 0"):
            group.commit()
        group.commit()
    assert "could not accept offsets 0 to 2" in caplog.text
    assert drained(store, jobs)[:3] == [(0, 2), (1, 2), (2, 2)]


def test_record_with_an_expired_lock_is_not_delivered(
    store: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    with store.share_group("g", [jobs], acquire_timeout_ms=60_000) as group:
        records = iter(group)
        while not any(span["state"] == "ACQUIRED" and span["last"] > span["first"] for span in spans(group)):
            last = next(records)
        ahead = next(span for span in spans(group) if span["state"] == "ACQUIRED")["last"]
        assert ahead > last.offset
        manual_clock.jump(60)
        with store.share_group("g", [jobs]) as other:
            taken = other.poll(max_records=1)[0]
            assert taken.delivery_count == 2
            assert taken.offset != next(records).offset
    drained(store, jobs)


def test_lock_of_another_boot_has_expired(
    open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(tmp_path / "store")
    jobs = store.topic("jobs", value=int)
    jobs.append_many(range(3))
    group = store.share_group("g", [jobs])
    group.__enter__()
    group.poll(max_records=2)
    group._is_entered = False  # it goes without a word, as a killed process does
    monkeypatch.setattr("kafkalite.system.disk.boot_id", lambda: b"\1" * 16)
    assert drained(store, jobs) == [(0, 2), (1, 2), (2, 1)]


def test_index_rebuild_drops_locks_and_keeps_acknowledgements(open_store: OpenStore, tmp_path: Path) -> None:
    path = tmp_path / "store"
    store = open_store(path)
    jobs = store.topic("jobs", value=int)
    jobs.append_many(range(6))
    group = store.share_group("g", [jobs])
    group.__enter__()
    first, second, third, *_ = group.poll(max_records=5)
    group.accept(second)
    group.release(third)
    group.commit()
    group._is_entered = False
    store.close()
    resolve(path).index.unlink()
    store = open_store(path)
    jobs = store.topic("jobs", value=int)
    assert first.value == 0
    assert sorted(drained(store, jobs)) == [(0, 1), (2, 2), (3, 1), (4, 1), (5, 1)]


def test_check_ignores_locks_and_damaged_locks_free_their_records(store: Store, jobs: Topic[bytes, int]) -> None:
    group = store.share_group("g", [jobs])
    group.__enter__()
    group.poll(max_records=3)
    group._is_entered = False
    assert store.check().ok
    with engine_of(store).index.begin(write=True) as transaction:
        [(row, value)] = index.rows(transaction, b"\x09")
        transaction.put(row, value[:-2])
    assert drained(store, jobs) == [(value, 1) for value in range(10)]


def test_consumer_group_with_members_is_refused_and_an_empty_one_changes_its_type(
    store: Store, jobs: Topic[bytes, int]
) -> None:
    from kafkalite.formats.codec.group_records import ConsumerGroupMemberMetadata, ConsumerGroupMetadata
    from kafkalite.storage import internal_logs

    state = ConsumerGroupMetadata(group_id="g", epoch=1)
    member = ConsumerGroupMemberMetadata(group_id="g", member_id="m")
    engine = engine_of(store)

    def put(*records: tuple[bytes, bytes | None]) -> None:
        engine.append([Append(internal_logs.OFFSETS_LOG, internal_logs.batch_of(records))])

    put((state.key(), state.value()), (member.key(), member.value()))
    with pytest.raises(ConfigError, match="'g' is a consumer group"):
        store.share_group("g", [jobs]).__enter__()
    put((member.key(), None))
    assert len(drained(store, jobs)) == 10
    with engine.reading, engine.snapshot() as transaction:
        assert index.get(transaction, internal_logs.state_key(internal_logs.OFFSETS_LOG, state.key())) is None


def test_newer_or_damaged_state_raises_and_is_not_overwritten(store: Store, jobs: Topic[bytes, int]) -> None:
    from kafkalite.formats.codec.internal_records import ShareSnapshot, StateBatch
    from kafkalite.storage import internal_logs

    good = ShareSnapshot(
        group_id="g",
        topic_id=jobs._state.topic_id,
        partition=0,
        snapshot_epoch=0,
        start_offset=5,
        create_timestamp_ms=0,
        write_timestamp_ms=0,
        state_batches=(StateBatch(first_offset=7, last_offset=7, delivery_state=9, delivery_count=1),),
    )
    key = good.key()
    engine = engine_of(store)
    for value, error in ((b"\x00\x09" + good.value()[2:], StoreVersionError), (good.value(), CorruptRecordError)):
        engine.append([Append(internal_logs.SHARE_LOG, internal_logs.batch_of([(key, value)]))])
        with pytest.raises(error, match="share group"):
            drained(store, jobs)
        with engine.reading, engine.snapshot() as transaction:
            assert index.get(transaction, internal_logs.state_key(internal_logs.SHARE_LOG, key)) == value
    engine.append([Append(internal_logs.SHARE_LOG, internal_logs.batch_of([(key, None)]))])


def test_an_idle_consumer_group_keeps_its_id_and_its_offsets(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.consumer_group("g", jobs) as group:
        assert len(list(group.records(until="end"))) == 10
    with pytest.raises(ConfigError, match=r"'g' .*consumer group .*committed offsets"):
        store.share_group("g", [jobs]).__enter__()
    with store.consumer_group("g", jobs) as group:
        assert list(group.records(until="end")) == []
    store.admin.delete_group("g")
    assert len(drained(store, jobs)) == 10
