"""System tests that extend `tests/default/storage/maintenance/test_repartition.py`."""

import itertools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kafkalite import (
    Store,
)
from kafkalite.storage.maintenance import copy_topics
from tests.default.storage.kit import Fault, Killed, abandon, reboot
from tests.default.storage.maintenance.test_repartition import by_key, expected, fill, store
from tests.kit import procs

__all__ = ["store"]  # fixtures

OpenStore = Callable[..., Store]


WRITER = """
import sys
import kafkalite
number = sys.argv[2]
with kafkalite.connect(sys.argv[1]) as store, store.producer(linger_ms=1) as producer:
    topic = store.topic("t")
    print("ready", flush=True)
    for count in range(10**9):
        key = f"{number}-{count % 10}".encode()
        if count % 5:
            producer.send(topic, b"%d" % count, key=key)
        else:
            producer.flush()
            topic.append(b"%d" % count, key=key)
        if count % 50 == 0 and store.topic("stop").end_offsets()[0]:
            break
    producer.flush()
    print("wrote", count + 1)
"""


def test_writers_in_other_processes_notice_nothing_and_lose_nothing(store: Store, path: Path) -> None:
    topic, stop = store.topic("t", partitions=2), store.topic("stop")
    with procs.python(WRITER, path, "a") as first, procs.python(WRITER, path, "b") as second:
        writers = {b"a": first, b"b": second}
        for writer in writers.values():
            writer.wait_for("ready")
        for partitions in (3, 5, 8):
            topic.repartition(partitions)
        stop.append(b"now")
        counts = {name: int(writer.wait_for("wrote").split()[1]) for name, writer in writers.items()}
    found = by_key(topic)
    for name, count in counts.items():
        for key in range(10):
            assert found.get(name + b"-%d" % key, []) == [b"%d" % number for number in range(key, count, 10)]


def test_killed_at_any_step_the_old_topic_works_and_the_next_call_finishes(
    open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copy_topics, "COMMIT_BYTES", 2000)
    store = open_store(path)
    topic: Any = store.topic("t", partitions=1)
    fill(topic, 100)
    written = 100
    for step in itertools.count(1):
        before = topic.partition_count
        try:
            with Fault(step):
                topic.repartition(before + 1)
        except Killed:
            abandon(store)
            if step % 3 == 0:  # the index is derived from the journal
                reboot(monkeypatch)
            store = open_store(path)
            topic = store.topic("t")
            assert topic.partition_count in (before, before + 1)
            assert by_key(topic) == expected(written)
            fill(topic, 10, first=written)
            written += 10
            if step % 4 == 0:
                topic.repartition(before + 1)
                assert by_key(topic) == expected(written)
            continue
        break
    assert step > 10
    assert by_key(topic) == expected(written)
    assert store.topics() == ["t"]
