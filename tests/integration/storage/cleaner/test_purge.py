"""Integration tests that extend `tests/unit/storage/cleaner/test_purge.py`."""

from pathlib import Path

import kafkalite
from tests.conftest import OpenStore
from tests.kit.disk_search import search_store
from tests.kit.procs import python
from tests.unit.storage.cleaner.purge_kit import GONE

WORKER = """
import sys, threading
import kafkalite

with kafkalite.connect(sys.argv[1]) as store:
    store.topic("gone").append_many([b"GONE-canceled " * 20] * 2000, delay=3600)
    store.topic("gone").append(b"GONE-topic")
    topic, count = store.topic("t"), 0
    topic.append(b"pending", delay=3600)
    (waiting := threading.Thread(target=sys.stdin.readline)).start()
    print("ready")
    while waiting.is_alive():
        topic.append(b"%d" % count)
        count += 1
        assert [one.value for one in topic.read(start=max(0, count - 50))][-1] == b"%d" % (count - 1)
        assert [one.value for one in topic.scheduled()] == [b"pending"]
    print("appended", count)
    sys.stdin.readline()
"""


def test_another_process_keeps_writing_and_reading(open_store: OpenStore, path: Path) -> None:
    """It has written the removed records, and has their segments mapped."""
    store = open_store(path, segment_bytes=512 * 1024)
    with python(WORKER, path) as worker:
        worker.wait_for("ready")
        store.delete_topic("gone")
        for _ in range(10):
            store.topic("later").append(b"GONE-later", delay=3600)
            store.delete_topic("later")
            assert store.compact(purge=True).problems == ()
            assert search_store(path, GONE) == {}
        worker.say("stop")
        count = int(worker.wait_for("appended").split()[1])
        assert search_store(path, GONE) == {}
        worker.say("close")
        worker.succeed()
    assert [record.value for record in store.topic("t").read()] == [b"%d" % number for number in range(count)]
    assert kafkalite.check(path).ok
