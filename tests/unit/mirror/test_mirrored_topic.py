"""A mirror detects stale positions, copies unusual records, and handles open transactions."""

import shutil
from collections.abc import Callable
from pathlib import Path
from threading import Event

import pytest

import kafkalite
from kafkalite import OffsetConflictError, Store, TopicPartition, errors
from kafkalite.errors import TopicSettingsError
from kafkalite.mirror import Mirror, Status, mirror, progress
from tests.conftest import OpenStore
from tests.unit.mirror.kit import OpenTransaction, add, add_unusual_records, offsets, rows


@pytest.fixture
def shop(open_store: OpenStore, tmp_path: Path) -> Store:
    store = open_store(tmp_path / "shop.klite", durability="none")
    add(store, range(20))
    return store


@pytest.fixture
def copy(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "copy.klite", durability="none", max_commit_bytes=1 << 20)


def run(shop: Store, copy: Store) -> Status:
    return Mirror(shop.path, copy.path).run(until="end")


def create_again(shop: Store, _copy: Store, _backup: Path) -> None:
    """Retention has removed the offset by which a checksum would show it."""
    shop.delete_topic("t")
    add(shop, range(100, 200))
    shop.topic("t").delete_records({0: 30})


def restore(
    then: Callable[[Store], object], put: Callable[[Path, Path], object] = shutil.move
) -> Callable[[Store, Store, Path], None]:
    def event(shop: Store, _copy: Store, backup: Path) -> None:
        with kafkalite.connect(backup) as restored:
            then(restored)
        shop.close()
        put(backup, shop.path)

    return event


def marker_at_last_offset(store: Store) -> None:
    add(store, range(8))
    OpenTransaction(store, "t").end(is_commit=True)
    add(store, range(10))


EVENTS = {
    "create again": create_again,
    "restore": restore(lambda _: None),
    "restore, write past": restore(lambda store: add(store, range(100, 200))),
    "restore in place": restore(lambda store: add(store, range(100, 200)), shutil.copyfile),
    "restore, write a marker": restore(marker_at_last_offset),
}


@pytest.mark.parametrize(
    "event", [pytest.param(name, marks=pytest.mark.needs(*["movable"] * ("restore" in name))) for name in EVENTS]
)
def test_a_running_and_a_restarted_mirror_stop(
    shop: Store, copy: Store, event: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("RETRY_SECONDS", "POLL_SECONDS", "IDLE_FACTOR", "TOPIC_SECONDS"):
        monkeypatch.setattr(mirror, name, 0)
    backup = shop.backup(tmp_path / "backup.klite").path
    add(shop, range(20, 30))
    statuses: list[Status] = []

    def when_idle(status: Status) -> None:
        statuses.append(status)
        if len(statuses) == 3:
            EVENTS[event](shop, copy, backup)
        assert len(statuses) < 10, "the mirror has noticed nothing"

    with pytest.raises(OffsetConflictError):
        Mirror(shop.path, copy.path, progress=when_idle).run()
    with pytest.raises(OffsetConflictError):
        run(shop, copy)
    assert sorted(int(record.value or b"") for record in copy.topic("t").read()) == list(range(30))
    copy.delete_topic("t")
    assert run(shop, copy).lag == 0


@pytest.mark.parametrize("side", ["source", "target"])
def test_a_mirror_does_not_continue_after_a_repartition(
    shop: Store, copy: Store, open_store: OpenStore, side: str
) -> None:
    run(shop, copy)
    shop.close()
    copy.close()
    kafkalite.repartition((shop if side == "source" else copy).path, "t", 2)
    shop = open_store(shop.path)
    copy = open_store(copy.path)
    with pytest.raises((errors.OffsetConflictError, errors.TopicSettingsError), match="repartitioned"):
        run(shop, copy)
    copy.delete_topic("t")
    run(shop, copy)
    assert sorted(int(record.value or b"") for record in copy.topic("t").read()) == list(range(20))


@pytest.mark.parametrize("grows_again", [False, True], ids=["stays", "grows again"])
@pytest.mark.parametrize("event", ["repartition", "create again", "restore"])
def test_an_empty_copy_forgets_the_partitions_that_its_source_has_lost(
    copy: Store, open_store: OpenStore, tmp_path: Path, event: str, grows_again: bool
) -> None:
    path = tmp_path / "source.klite"
    source = open_store(path, durability="none")
    topic = source.topic("t", partitions=1)
    backup = source.backup(tmp_path / "backup.klite").path

    # The mirror copies nothing, but records that the second partition continues at offset 2.
    topic.alter(partitions=2)
    topic.append_many([b"removed", b"removed"], partition=1)
    topic.delete_records({1: 2})
    assert run(source, copy) == (0, 0)

    if event == "create again":
        source.delete_topic("t")
    source.close()
    if event == "repartition":
        kafkalite.repartition(path, "t", 1)
    if event == "restore":
        shutil.copyfile(backup, path)
    source = open_store(path)
    topic = source.topic("t", partitions=1)
    topic.append(b"first")
    assert run(source, copy) == (1, 0)

    if grows_again:
        topic.alter(partitions=2)
    topic.append_many([b"a", b"b", b"c"], partition=topic.partition_count - 1)
    assert run(source, copy) == (3, 0)
    assert sorted(record.value or b"" for record in copy.topic("t").read()) == [b"a", b"b", b"c", b"first"]


def test_a_copy_that_was_created_again_with_other_records_is_refused(shop: Store, copy: Store) -> None:
    run(shop, copy)
    copy.delete_topic("t")
    add(copy, range(5))
    with pytest.raises(TopicSettingsError, match="no mirror copied there"):
        run(shop, copy)


def test_every_record_that_the_source_has_is_copied(shop: Store, copy: Store) -> None:
    shop.topic("t").append_many([b"1", b"2"], timestamps_ms=[0, 2**63 - 1])
    add_unusual_records(shop)
    assert run(shop, copy).lag == 0
    assert rows(copy) == rows(shop)
    assert copy.topic("t").settings["cleanup_policy"] == "compact"


@pytest.mark.parametrize("is_commit", [True, False])
def test_the_lag_includes_what_an_open_transaction_of_the_source_hides(
    shop: Store, copy: Store, is_commit: bool
) -> None:
    transaction = OpenTransaction(shop, "t")
    add(shop, range(5))
    assert run(shop, copy) == (20, 6)
    transaction.end(is_commit=is_commit)
    assert run(shop, copy) == (5 + is_commit, 0)
    assert rows(copy) == rows(shop)


def test_an_open_transaction_in_the_copy_hides_neither_records_nor_offsets(shop: Store, copy: Store) -> None:
    shop.topic("u")
    run(shop, copy)
    transaction = OpenTransaction(copy, "u")
    shop.topic("u").append_many([b"1", b"2", b"3"])
    shop.admin.alter_offsets("g", {TopicPartition("u", 0): 2})
    assert run(shop, copy) == (3, 0)
    assert run(shop, copy) == (0, 0)
    transaction.end(is_commit=False)
    assert [record.value for record in copy.topic("u").read(start=offsets(copy, "g")[0] or 0)] == [b"3"]


def test_progress_that_an_open_transaction_hides_is_waited_for(
    shop: Store, copy: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wait(_stop: Event, _seconds: float) -> bool:
        transaction.end(is_commit=False)
        return False

    def open_one(_: Status) -> None:
        if not opened:
            opened.append(OpenTransaction(copy, progress.TOPIC, b"clicks/0"))
            add(shop, range(20, 30))
        elif len(rows(copy)["t", 0]) == 30:
            first.stop()

    opened: list[OpenTransaction] = []
    first = Mirror(shop.path, copy.path, progress=open_one)
    first.run()
    (transaction,) = opened
    with monkeypatch.context() as patch:
        patch.setattr(progress, "OPEN_TRANSACTION_SECONDS", -1.0)
        with pytest.raises(kafkalite.KafkaTimeoutError, match="open transaction"):
            run(shop, copy)
    again = Mirror(shop.path, copy.path)
    again._stop = type("Stop", (Event,), {"wait": wait})()
    assert again.run(until="end") == (0, 0)
    assert rows(copy) == rows(shop)


@pytest.mark.parametrize("count", [1, 12, 20])
@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_mirror_continues_after_a_deletion_under_temporary_settings(
    shop: Store, copy: Store, is_compacted: bool, count: int
) -> None:
    run(shop, copy)
    topic = shop.topic("t")
    numbers = range(20 - count, 20)
    topic.alter(key_index=True, cleanup_policy="compact" if is_compacted else "delete")
    for number in () if is_compacted else numbers:
        topic.delete_key(b"%d" % number)
    add(shop, numbers)
    shop.compact()
    topic.alter(key_index=False, cleanup_policy="delete")
    run(shop, copy)
    assert [int(record.value or b"") for record in copy.topic("t").read()] == [*range(20), *numbers]


@pytest.mark.parametrize("is_misplaced", [False, True])
def test_misplaced_keys_are_copied_to_an_indexed_topic_with_one_warning(
    shop: Store, copy: Store, caplog: pytest.LogCaptureFixture, is_misplaced: bool
) -> None:
    keys = [b"%d" % number for number in range(20)]
    for partition in (0, 1):
        shop.topic("keyed", partitions=2).append_many(keys, keys=keys, partition=partition if is_misplaced else None)
    indexed = copy.topic("keyed", partitions=2, key_index=True)

    run(shop, copy)

    assert indexed.end_offsets() == shop.topic("keyed").end_offsets()
    assert caplog.text.count("partitioner=murmur2_random") == int(is_misplaced)


def test_the_copy_of_a_compacted_topic_follows_added_partitions(shop: Store, copy: Store) -> None:
    roles = shop.topic("roles", cleanup_policy="compact", key_partitioning="any")
    roles.append(b"admin", key=b"user")
    run(shop, copy)

    roles.alter(partitions=2)
    Mirror(shop.path, copy.path, sync_settings=True).run(until="end")

    assert copy.topic("roles").partition_count == 2
