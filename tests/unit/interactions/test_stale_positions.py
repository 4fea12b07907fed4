"""After an event invalidates its position, every kind of reader resumes at the right record, or gets an error.

The mirror has its own tests.
"""
# ruff: noqa: PT012  (it is the end of a block that raises, and the block belongs to the test)

import asyncio
import shutil
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
import kafkalite.aio
from kafkalite import Store, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.errors import OffsetOutOfRangeError, StoreGoneError, TopicSettingsError, UnknownTopicError
from kafkalite.local.groups.admin import read_offsets
from kafkalite.model import GroupMetadata
from kafkalite.registry.schema_log import SchemaLog
from tests.conftest import OpenStore, require

pytestmark = pytest.mark.store("file", "directory", durability="none")


Raw = kafkalite.Topic[bytes, bytes | None]
FIRST = TopicPartition("t", 0)


@pytest.fixture
def topic(store: Store) -> Raw:
    filled = store.topic("t")
    filled.append_many([b"%d" % number for number in range(70)])
    return filled


def numbers(records: Iterable[kafkalite.Record[Any, Any]]) -> list[int]:
    return sorted(int(record.value) for record in records)


# A topic that is created again


def test_a_transaction_does_not_commit_offsets_for_a_log_that_was_replaced_meanwhile(store: Store, topic: Raw) -> None:
    with pytest.raises(UnknownTopicError), store.transaction() as transaction:
        transaction.send_offsets({FIRST: topic.end_offsets()[0]}, GroupMetadata("g"))
        with store.autocommit():
            store.delete_topic("t")
        store.topic("t")
    assert read_offsets(engine_of(store), "g") == {}


def test_the_registry_does_not_serve_a_part_of_its_schemas(store: Store) -> None:
    log = SchemaLog(store)
    store.topic("_schemas").alter(partitions=2)
    with pytest.raises(TopicSettingsError, match="2 partitions"):
        log.run(lambda _: (None, []))


# Restore


@pytest.mark.needs("movable")
def test_a_follower_of_a_store_that_a_backup_replaces_gets_an_error(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        follower = store.topic("t").read(until=None)
        shutil.move(store.backup(tmp_path / "backup.klite").path, store.path)
        with pytest.raises(StoreGoneError):
            next(follower)


# Retention

VALUE = b'{"a":"%s"}' % (b"x" * 20_000)


@pytest.fixture
def long(open_store: OpenStore, path: Path) -> tuple[Store, Callable[[], None]]:
    """A store whose topic has 100 batches, and a function that removes 95 of them and frees their segments."""
    if path.suffix:
        require("holes")  # otherwise a reader can still deliver the batches that it has located
    store = open_store(path, durability="none", segment_bytes=1 << 19)
    for _ in range(100):
        store.topic("t").append(VALUE)
    return store, lambda: store.topic("t").delete_records({0: 95})


@pytest.mark.parametrize("reset", ["earliest", "latest", "error"])
def test_an_overtaken_group_follows_auto_offset_reset(long: Any, reset: Any) -> None:
    store, overtake = long
    store.admin.alter_offsets("g", {FIRST: 0})
    with store.consumer_group("g", "t", auto_offset_reset=reset) as group:
        group.poll()
        overtake()
        if reset == "error":
            with pytest.raises(OffsetOutOfRangeError, match="auto_offset_reset='error'"):
                group.poll()
        else:
            assert [record.offset for record in group.poll()] == ([] if reset == "latest" else [95])


@pytest.mark.real_time
def test_an_overtaken_group_continues_in_asyncio(long: Any) -> None:
    store, overtake = long

    async def consume() -> list[int]:
        seen = []
        async with kafkalite.aio.connect(store.path) as opened, opened.consumer_group("g", "t") as group:
            async for record in group.records(until="end"):
                seen.append(record.offset)
                if not record.offset:
                    overtake()
        return seen

    assert asyncio.run(consume()) == [0, 95, 96, 97, 98, 99]


def test_an_overtaken_share_group_continues(long: Any) -> None:
    store, overtake = long
    with store.share_group("q", ["t"]) as queue:
        queue.poll(max_records=1)
        overtake()
        assert [record.offset for record in queue.records(until="end")][-5:] == [95, 96, 97, 98, 99]
