"""Fills a topic with small batches, and shows how they are stored and read."""

from typing import Any

from kafkalite import Store, Topic
from kafkalite.api.store import engine_of
from kafkalite.formats.records import envelope
from kafkalite.formats.records.envelope import Envelope
from kafkalite.storage.cleaner import published
from kafkalite.system import clock


def fill(topic: Topic[Any, Any], count: int, size: int = 100) -> None:
    for number in range(count):
        value = None if number % 11 == 3 else b"%*d" % (size, number)
        key = None if number % 13 == 4 else b"%d" % (number % 5)
        headers = {"n": b"v"} if number % 3 else {}
        topic.append(value, key=key, headers=headers, timestamp_ms=clock.now_ms() - number * 7 % 50)


def stored(store: Store, name: str = "t") -> list[Envelope]:
    engine = engine_of(store)
    log_id = engine.topic(name).log_ids[0]
    return [envelope.parse(published.read(engine, log_id, row)) for row in published.forward(engine, log_id)]


def seen(topic: Topic[Any, Any]) -> list[Any]:
    return [(record, batch.leader_epoch, batch.timestamp_type) for batch in topic.batches() for record in batch]
