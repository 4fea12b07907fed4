"""System tests that extend `tests/default/maintenance/test_repartition.py`."""

from collections.abc import Callable
from pathlib import Path

from kafkalite import (
    Store,
)
from tests.default.maintenance.test_repartition import by_key, store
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
