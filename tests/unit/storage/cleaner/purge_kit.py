"""Removes records in every possible way, and verifies that a purge leaves no trace of them."""

import contextlib
from pathlib import Path
from typing import Any

from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreBusyError
from kafkalite.storage.index import checkpoint
from tests.kit import independent_reader
from tests.kit.disk_search import search_store

GONE = rb"GONE-[a-z]+"
HOUR = 3600
WAYS = {b"GONE-" + way for way in b"topic trimmed header superseded delivered canceled key scheduled".split()}


def text(word: str, size: int = 200) -> bytes:
    """A value that every codec compresses."""
    return f"{word} ".encode() * (size // len(word))


def remove_in_every_way(store: Store, **settings: Any) -> None:
    """Leave removed records between others. A scheduled one is delivered at once, and another one stays pending."""
    kept = store.topic("kept", **settings)
    gone = store.topic("gone", **settings)
    trimmed = store.topic("trimmed", key_index=True, **settings)
    table = store.topic("table", cleanup_policy="compact", key_index=True, **settings)

    for number in range(3):
        kept.append(text("kept", 20_000), key=b"%d" % number)
        gone.append(text("GONE-topic"), key=b"KEY-topic")
        table.append(text("GONE-superseded"), key=b"row")
    table.append(text("current"), key=b"row")

    for size in (30, 200, 3000, 20_000):
        gone.append_many([text("GONE-canceled", size)] * 8, delay=HOUR)
        kept.append(text("pending", size), delay=HOUR)
        scheduled = kept.append(text("GONE-canceled", size), delay=HOUR)
        is_canceled = kept.cancel(str(scheduled.schedule_id))
        assert is_canceled

    trimmed.append(text("GONE-delivered"), delay=0.001)
    next(trimmed.read(until=None))
    trimmed.append_many(
        [text("GONE-trimmed"), None, text("rest")],
        keys=[b"KEY-trimmed", None, b"rest"],
        headers=[(), {"h": text("GONE-header")}, {"h": b"rest"}],
    )

    events = store.topic("events", key_index=True, **settings)
    events.append_many([text("GONE-key"), text("other")], keys=[b"KEY-deleted", b"other"])
    events.append(text("GONE-key"), key=b"KEY-deleted")
    events.append(text("GONE-scheduled"), key=b"KEY-deleted", delay=HOUR)

    # Take a checkpoint while the records still exist.
    engine = engine_of(store)
    while not engine.place.checkpoint.exists():
        with contextlib.suppress(StoreBusyError):  # the cleaner's thread
            checkpoint.take(engine.index, engine.current_location(), lambda _: engine.flush())

    deleted_count = events.delete_key(b"KEY-deleted")
    assert deleted_count == 3
    store.delete_topic("gone")
    trimmed.delete_records({0: 3})


def contents(store: Store) -> dict[tuple[str, int], list[tuple[Any, ...]]]:
    """As the independent reader returns them."""
    return {
        (topic.name, at): [
            (record.offset, record.timestamp_ms, record.key, record.value, record.headers) for record in topic.read(at)
        ]
        for topic in map(store.topic, store.topics())
        for at in range(topic.partition_count)
    }


def expected_of(store: Store) -> dict[tuple[str, int], list[tuple[Any, ...]]]:
    """The contents after compaction."""
    records = contents(store)
    return records | {("table", 0): records["table", 0][-1:]}


def verify_purged(store: Store, path: Path, expected: object) -> None:
    assert search_store(path, GONE) == {}
    assert contents(store) == expected == independent_reader.read(path)
    assert [record.value for record in store.topic("kept").scheduled()] == [
        text("pending", size) for size in (30, 200, 3000, 20_000)
    ]
    assert store.check().ok
