"""A mirror copies every record exactly once and in order, even if it is interrupted."""

import logging
import time
from collections.abc import Callable
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, TopicSettingsError
from kafkalite.formats.records import control, native
from kafkalite.mirror import Mirror, Status, mirror
from tests.conftest import OpenStore
from tests.kit.cost import cost_of
from tests.kit.manual_clock import until
from tests.unit.local.read.kit import Wire
from tests.unit.mirror.kit import following, offsets, rows


@pytest.fixture
def shop(open_store: OpenStore, path: Path) -> kafkalite.Store:
    store = open_store(path)
    orders = store.topic("orders", partitions=3, retention_ms=10**15)
    orders.append_many([b"%d" % n for n in range(100)], keys=[b"%d" % (n % 7) for n in range(100)])
    orders.append(None, key=b"3", headers=[("a", b"\xff"), ("b", None)], timestamp_ms=12345)
    return store


@pytest.fixture
def copy(open_store: OpenStore, tmp_path: Path) -> kafkalite.Store:
    return open_store(tmp_path / "copy.klite")


def test_records_settings_and_groups_follow(shop: kafkalite.Store, copy: kafkalite.Store) -> None:
    with shop.consumer_group("billing", ["orders"]) as group:
        for _ in group.records(until="end", max_records=40):
            pass
    told: list[Status] = []
    assert Mirror(shop.path, copy.path, progress=told.append).run(until="end") == (101, 0) == told[-1]
    assert rows(copy) == rows(shop)
    assert copy.topic("orders").settings["retention_ms"] == 10**15
    assert offsets(copy, "billing") == offsets(shop, "billing")

    shop.topic("orders").append(b"last", key=b"1")
    shop.topic("orders").alter(partitions=4, cleanup_policy="compact,delete", message_timestamp_type="LogAppendTime")
    shop.topic("orders").append(b"new", key=b"1", partition=3)
    shop.topic("users").append(b"alice")
    assert Mirror(shop.path, copy.path, sync_settings=True).run(until="end") == (3, 0)
    assert rows(copy) == rows(shop)
    settings = copy.topic("orders").settings
    assert settings["cleanup_policy"] == "compact,delete"
    assert settings["message_timestamp_type"] == "CreateTime"


def test_it_follows_until_it_is_stopped(
    shop: kafkalite.Store, copy: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror, "TOPIC_SECONDS", 0.0)
    copied = shop.topic("late").read  # created before, empty
    mirroring = Mirror(shop.path, copy.path, exclude=["order*"])
    with following(mirroring):
        shop.topic("late").append(b"1")
        reader = copy.topic("late").read(until=None)
        assert next(reader).value == b"1"
        shop.topic("later").append(b"2")
        shop.topic("late").append(b"3")
        assert next(reader).value == b"3"
        until(lambda: "later" in copy.topics(), "the new topic is copied")
    assert [record.value for record in copied()] == [b"1", b"3"]
    assert copy.topics() == ["kafkalite-mirror", "late", "later"]


def test_offsets_of_groups_are_translated(open_store: OpenStore, tmp_path: Path) -> None:
    """The source starts after offset 0, and the copy has records of another program in between."""
    shop = open_store(tmp_path / "shop.klite")
    copy = open_store(tmp_path / "copy.klite")
    orders = shop.topic("orders")
    orders.append_many([b"%d" % n for n in range(50)])
    orders.delete_records({0: 20})
    for round_ in range(3):
        Mirror(shop.path, copy.path).run(until="end")
        orders.append_many([b"%d" % n for n in range(50 + 10 * round_, 60 + 10 * round_)])
        copy.topic("orders").append(b"other")
    Mirror(shop.path, copy.path).run(until="end")
    for offset in (20, 33, 50, 55, 60, 69, 75, 79):
        shop.admin.alter_offsets("billing", {TopicPartition("orders", 0): offset})
        Mirror(shop.path, copy.path).run(until="end")
        place = offsets(copy, "billing")[0]
        assert place is not None
        rest = [record.value for record in copy.topic("orders").read(start=place) if record.value != b"other"]
        assert rest[-(80 - offset) :] == [b"%d" % n for n in range(offset, 80)]
        assert len(rest) <= 80 - offset + 3  # some records again, where others were counted with them


def test_removed_records_are_reported_and_skipped(
    shop: kafkalite.Store, copy: kafkalite.Store, caplog: pytest.LogCaptureFixture
) -> None:
    Mirror(shop.path, copy.path).run(until="end")
    orders = shop.topic("orders")
    end = orders.end_offsets()[1]
    orders.append_many([b"1", b"2", b"3"], partition=1)
    orders.delete_records({1: end + 2})
    with caplog.at_level(logging.WARNING):
        assert Mirror(shop.path, copy.path).run(until="end") == (1, 0)
    assert f"partition 1: offsets {end} to {end + 1} were removed" in caplog.text
    assert [record.value for record in copy.topic("orders").read(1)][-1] == b"3"


def run(source: kafkalite.Store, target: kafkalite.Store, *topics: str) -> None:
    Mirror(source.path, target.path, topics or ("*",)).run(until="end")


def create_again(shop: kafkalite.Store, copy: kafkalite.Store) -> None:
    run(shop, copy)
    shop.delete_topic("orders")
    shop.topic("orders", partitions=3).append_many([b"%d" % n for n in range(500)])


def mirror_back(shop: kafkalite.Store, copy: kafkalite.Store) -> None:
    copy.topic("returns")
    run(copy, shop)


@pytest.mark.parametrize(
    ("change", "error", "message"),
    [
        (lambda _, copy: copy.topic("orders").append(b"1"), TopicSettingsError, "no mirror copied there"),
        (create_again, kafkalite.OffsetConflictError, "created again"),
        (mirror_back, TopicSettingsError, "in a loop"),
    ],
)
def test_a_topic_that_cannot_be_continued_is_refused(
    shop: kafkalite.Store, copy: kafkalite.Store, change: Callable[..., Any], error: type[Exception], message: str
) -> None:
    change(shop, copy)
    before = rows(copy)
    with pytest.raises(error, match=message):
        Mirror(shop.path, copy.path).run(until="end")
    assert rows(copy) == before


def test_a_topic_deleted_in_the_copy_is_copied_again(
    shop: kafkalite.Store, copy: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(shop, copy)
    copy.delete_topic("orders")
    run(shop, copy)
    assert rows(copy) == rows(shop)
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.0)
    new = copy.topic("orders").read(0, start="latest", until=None)
    with following(Mirror(shop.path, copy.path)):
        shop.topic("orders").append(b"1", partition=0)
        assert next(new).value == b"1"
        copy.delete_topic("orders")
        shop.topic("orders").append(b"2", partition=0)
        until(lambda: "orders" in copy.topics() and rows(copy) == rows(shop))


def test_a_store_is_not_mirrored_to_itself(shop: kafkalite.Store, tmp_path: Path) -> None:
    for target in (shop.path, shop.backup(tmp_path / "backup.klite").path):
        with pytest.raises(ConfigError, match="same store"):
            Mirror(shop.path, target).run()


def test_a_second_mirror_takes_over(shop: kafkalite.Store, copy: kafkalite.Store) -> None:
    failures: list[BaseException] = []

    def first() -> None:
        try:
            Mirror(shop.path, copy.path).run()
        except kafkalite.KafkaliteError as error:
            failures.append(error)

    thread = Thread(target=first)
    thread.start()
    reader = copy.topic("orders", partitions=3).read(until=None)
    next(reader)
    run(shop, copy)
    shop.topic("orders").append(b"1")
    thread.join(60)
    run(shop, copy)
    assert rows(copy) == rows(shop)
    (failure,) = failures
    assert "another mirror" in str(failure)


@pytest.mark.parametrize("failures", [1, 3])
def test_a_full_target_is_waited_for(
    failures: int,
    shop: kafkalite.Store,
    copy: kafkalite.Store,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.0)
    commit = mirror.MirrorSession._commit
    left = failures

    def failing(self: mirror.MirrorSession, records: mirror.MirrorCommit) -> int:
        nonlocal left
        left -= 1
        if left >= 0:
            raise kafkalite.StoreFullError("the disk is full")
        return commit(self, records)

    monkeypatch.setattr(mirror.MirrorSession, "_commit", failing)

    def end(status: Status) -> None:
        if status.records == 101:
            mirroring.stop()

    mirroring = Mirror(shop.path, copy.path, progress=end)
    with caplog.at_level(logging.WARNING):
        assert mirroring.run().records == 101
    begin, end_ = (message for message in caplog.messages if message.startswith("mirroring"))
    assert begin.endswith("the disk is full")
    assert end_.startswith("mirroring works again")
    assert rows(copy) == rows(shop)


def test_an_open_transaction_of_a_kafka_client_is_copied_when_it_ends(
    open_store: OpenStore, tmp_path: Path, copy: kafkalite.Store
) -> None:
    shop = open_store(tmp_path / "shop.klite")
    orders = shop.topic("orders")
    client = Wire(engine_of(shop), native.encode, 5)
    orders.append(b"0")
    client.send(b"1")
    orders.append(b"2")
    run(shop, copy)
    assert [record.value for record in copy.topic("orders").read()] == [b"0"]
    client.end(control.COMMIT)
    assert Mirror(shop.path, copy.path).run(until="end") == (2, 0)
    assert [record.value for record in copy.topic("orders").read()] == [b"0", b"1", b"2"]


def test_a_mirror_that_is_fenced_after_a_stall_continues(
    shop: kafkalite.Store, copy: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Apache Kafka fences the producer of a transaction that an outage has kept open for a minute."""
    commit = mirror.MirrorSession._commit
    later = time.time() + 3600

    def stalling(session: mirror.MirrorSession, records: mirror.MirrorCommit) -> int:
        monkeypatch.setattr(mirror.MirrorSession, "_commit", commit)
        monkeypatch.setattr(mirror, "time", lambda: later)
        copy.producer(transactional_id=f"kafkalite-mirror-{shop.admin.cluster_id}").close()
        return commit(session, records)

    monkeypatch.setattr(mirror.MirrorSession, "_commit", stalling)
    mirroring = Mirror(shop.path, copy.path, progress=lambda status: status.lag or mirroring.stop())
    mirroring.run()
    assert rows(copy) == rows(shop)


def test_a_mirror_that_its_own_late_claim_fences_continues(
    shop: kafkalite.Store, copy: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.0)
    start = mirror.MirrorSession.__init__
    sessions = []

    def start_session(session: mirror.MirrorSession, *arguments: Any) -> None:
        sessions.append(session)
        if len(sessions) == 1:
            raise kafkalite.OutcomeUnknownError("the claim has timed out")
        start(session, *arguments)
        if len(sessions) == 2:
            copy.producer(transactional_id=f"kafkalite-mirror-{shop.admin.cluster_id}").close()

    monkeypatch.setattr(mirror.MirrorSession, "__init__", start_session)
    mirroring = Mirror(shop.path, copy.path, progress=lambda status: status.lag or mirroring.stop())
    mirroring.run()
    assert len(sessions) == 3
    assert rows(copy) == rows(shop)


def test_records_with_headers_are_not_sized_one_by_one(shop: kafkalite.Store, copy: kafkalite.Store) -> None:
    topic = shop.topic("t")
    topic.append_many([b"x"] * 1000, headers={"größe": b"1", "empty": None})

    called = cost_of(lambda: Mirror(shop.location, copy.location).run(until="end")).called

    assert called["record_size"] < 50
    assert rows(copy) == rows(shop)
