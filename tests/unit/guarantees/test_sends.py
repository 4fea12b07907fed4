"""Sends are stored, reported and bounded, and a full store can be drained, or says why not."""

import asyncio
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import kafkalite
from kafkalite import Store, StoreFullError, TopicPartition, aio
from kafkalite.errors import DeliveryError, UnknownTopicError, UsageError
from kafkalite.storage.engine import Engine
from kafkalite.system import clock
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.contract.kit import blocking_only, only
from tests.unit.guarantees.kit import HOUR_MS, Site, hurry, stored_ends, values
from tests.unit.guarantees.one_task_kit import send_later

both_kinds = pytest.mark.parametrize("kind", ["consumer_group", "share_group"])


def values_in(backup: Path, topic_name: str) -> list[Any]:
    with kafkalite.connect(backup, create=False) as store:
        return values(store.topic(topic_name).read())


# The whole store


def test_flush_stores_the_sends_of_all_connections_to_its_store(site: Site, open_store: OpenStore) -> None:
    site.owner.topic("orders")
    other_store = open_store(":memory:")
    elsewhere = other_store.producer(linger_ms=HOUR_MS).send(other_store.topic("orders"), b"")

    with kafkalite.connect(site.target) as connection, connection.producer(linger_ms=HOUR_MS) as producer:
        delivery = producer.send("orders", b"")
        site.store.flush()

        assert delivery.done()
        assert not elsewhere.done()


@only("file")
def test_in_a_full_store_flush_flushes_before_it_raises(site: Site) -> None:
    orders = site.store.topic("orders")

    with (
        site.full(),
        mock.patch.object(Engine, "flush_submitted", autospec=True, side_effect=Engine.flush_submitted) as flush,
    ):
        wait = send_later(site.lingering, orders, b"stuck")
        with pytest.raises(StoreFullError):
            site.store.flush()

        assert flush.called

    site.store.flush()
    assert stored_ends(site.owner, "orders") == {("orders", 0): 1}
    assert wait().offset == 0


@only("file")
def test_a_backup_has_the_earlier_sends(site: Site, tmp_path: Path) -> None:
    wait = send_later(site.lingering, site.store.topic("orders"), b"sent")

    site.store.backup(tmp_path / "backup.klite")
    site.lingering.flush()
    wait()

    assert values_in(tmp_path / "backup.klite", "orders") == [b"sent"]


@only("file")
def test_in_a_full_store_a_backup_proceeds_without_the_sends(site: Site, tmp_path: Path) -> None:
    orders = site.store.topic("orders")
    orders.append(b"stored")

    with site.full():
        wait = send_later(site.lingering, orders, b"stuck")
        site.store.backup(tmp_path / "backup.klite")
    site.lingering.flush()

    assert values_in(tmp_path / "backup.klite", "orders") == [b"stored"]
    assert wait().offset == 1


# Failed records


def test_failed_records_stay_within_buffer_memory(site: Site) -> None:
    """Each record fails because its topic is deleted, and the program does not look at its delivery."""
    producer = site.store.producer(buffer_memory=45_000, linger_ms=HOUR_MS)
    for number in range(12):
        topic = site.store.topic(f"doomed-{number}")
        send_later(producer, topic, os.urandom(10_000))
        site.owner.delete_topic(topic.name)
        with suppress(UnknownTopicError):
            topic.end_offsets()  # This attempts the send, and takes no error from the producer.

    with pytest.raises(DeliveryError) as raised:
        producer.close()

    assert len(raised.value.failures) <= 4
    assert len(raised.value.failures) + raised.value.dropped_count == 12


def test_no_failed_record_is_dropped_while_the_buffer_has_room(site: Site) -> None:
    producer = site.store.producer(linger_ms=HOUR_MS)
    send_later(producer, site.store.topic("doomed"), b"lost")
    site.owner.delete_topic("doomed")

    with pytest.raises(DeliveryError) as raised:
        producer.close()

    assert len(raised.value.failures) == 1
    assert raised.value.dropped_count == 0


# One buffer


@pytest.mark.real_time
def test_an_asyncio_send_joins_its_batch_without_being_awaited(target: str) -> None:
    async def send_and_read(reader: Store) -> list[Any]:
        async with aio.connect(target) as store, store.producer(linger_ms=HOUR_MS) as producer:
            numbers = await store.topic("numbers", value=int)
            sends = [producer.send(numbers, 0), producer.send_many(numbers, [1, 2]), producer.send(numbers, 3)]

            # This read keeps the event loop from running.
            stored = values(reader.topic("numbers", value=int).read())
            await asyncio.gather(*sends)
            return stored

    with kafkalite.connect(target) as reader:
        assert asyncio.run(send_and_read(reader)) == [0, 1, 2, 3]


@pytest.mark.real_time
def test_asyncio_sends_a_generator_only_when_that_is_awaited(target: str) -> None:
    async def send_and_read() -> tuple[list[int], list[int]]:
        async with aio.connect(target) as store, store.producer() as producer:
            numbers = await store.topic("numbers", value=int)
            sending = producer.send_many(numbers, (number for number in range(2500)))

            with pytest.raises(DeliveryError, match="awaited"):
                await producer.flush()
            with pytest.raises(UsageError, match="awaited"):
                await sending  # The program was told that nothing is sent.
            before = [record.value async for record in numbers.read()]
            await producer.send_many(numbers, (number for number in range(2500)))
            return before, [record.value async for record in numbers.read()]

    before, after = asyncio.run(send_and_read())

    assert before == []
    assert after == list(range(2500))


# Calls whose arguments decide which sends they need


def test_delete_records_stores_the_sends_that_it_deletes(site: Site) -> None:
    orders = site.store.topic("orders")
    send_later(site.lingering, orders, b"")

    orders.delete_records({0: 1})

    assert orders.beginning_offsets() == {0: 1}


def test_a_seek_to_the_end_passes_earlier_sends(site: Site) -> None:
    orders = site.store.topic("orders")

    with site.store.consumer_group("billing", orders, enable_auto_commit=False) as group:
        assert list(group.records(until="end")) == []
        send_later(site.lingering, orders, b"")
        group.seek(TopicPartition("orders", 0), "latest")

        assert group.position() == {("orders", 0): 1}


def test_a_loop_to_the_end_includes_earlier_sends_and_may_begin_in_a_transaction(site: Site) -> None:
    orders = site.store.topic("orders")

    with site.store.consumer_group("billing", orders, enable_auto_commit=False) as group:
        assert list(group.records(until="end")) == []
        send_later(site.lingering, orders, b"tea")

        with site.store.transaction(group):
            assert values(group.records(until="end")) == [b"tea"]


# Progress


@both_kinds
def test_progress_leaves_the_sends_that_do_not_hold_it(site: Site, kind: str) -> None:
    """It still stores those of the process's other producers."""
    source = site.store.topic("in")
    source.append(b"")
    output = send_later(site.lingering, site.store.topic("out"), b"")
    reading = send_later(site.sensor, site.store.topic("readings"), b"")

    with getattr(site.store, kind)("group", source) as group:
        list(group.records(until="end"))
    ends = stored_ends(site.owner, "out", "readings")
    site.store.flush()

    assert ends == {("out", 0): 1, ("readings", 0): 0}
    assert output().offset == 0
    assert reading().offset == 0


def test_a_send_that_does_not_hold_progress_fails_without_stopping_a_group(site: Site) -> None:
    source = site.store.topic("in")
    source.append(b"")
    send_later(site.sensor, site.store.topic("doomed"), b"")
    site.owner.delete_topic("doomed")
    with pytest.raises(DeliveryError):
        site.sensor.flush()

    with site.store.consumer_group("group", source) as group:
        list(group.records(until="end"))
    with suppress(DeliveryError):
        site.sensor.close()

    (info,) = site.owner.admin.groups("group")
    assert [partition.committed for partition in info.partitions] == [1]


@only("file")
@blocking_only("it needs the manual clock; tests/integration/guarantees has the other cases")
@both_kinds
def test_a_group_that_is_held_back_in_a_full_store_names_the_option(
    site: Site, kind: str, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    hurry(monkeypatch, manual_clock, 1)
    readings = site.store.topic("readings")
    readings.append_many([b"old"] * 40)

    def upload_one_per_second(group: Any) -> None:
        for _ in group:
            manual_clock.jump(1)
            manual_clock.advance(0)  # The producer tries again.

    with getattr(site.store, kind)("uploader", readings) as group, site.full():
        site.producer.send(readings, b"new")
        start = clock.monotonic()
        with pytest.raises(StoreFullError, match="holds_progress"):
            upload_one_per_second(group)

        assert 20 < clock.monotonic() - start <= 30


# Projections


@pytest.fixture
def database() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:")) as connection:
        yield connection


@blocking_only("asyncio has no projections")
def test_in_a_full_store_catch_up_applies_what_is_stored_before_it_raises(site: Site, database: Any) -> None:
    readings = site.store.topic("readings")
    readings.append(b"old")
    applied: list[Any] = []
    projection = site.store.projection("copy", readings, database, lambda record, _: applied.append(record.value))

    with site.full():
        site.sensor.send(readings, b"new")
        with pytest.raises(StoreFullError):
            projection.catch_up()

        assert applied == [b"old"]

    projection.catch_up()
    assert applied == [b"old", b"new"]
