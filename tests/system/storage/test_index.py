"""System tests that extend `tests/default/storage/test_index.py`."""

from pathlib import Path

import pytest

from kafkalite.api.store import engine_of
from kafkalite.storage import index
from tests.conftest import OpenStore
from tests.kit.procs import python

READ = """
import sys, kafkalite
from kafkalite.storage import index
index.MAP_SIZE = 1 << 16
with kafkalite.connect(sys.argv[1]) as store:
    topic = store.topic("t")
    print("open")
    sys.stdin.readline()
    print("end", topic.end_offsets()[0])
    topic.append(b"child")
"""


def test_an_index_outgrows_its_map_in_all_processes(
    path: Path, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(index, "MAP_SIZE", 1 << 16)
    store = open_store(path, durability="none")
    topic = store.topic("t", partitions=2000)
    with python(READ, path) as child:
        child.wait_for("open")
        for _ in range(3):
            topic.append_many([b""] * 4000, keys=[b"%d" % number for number in range(4000)])
        assert engine_of(store).index.env.info()["map_size"] > 1 << 18
        child.say("go on")
        assert child.wait_for("end") == f"end {topic.end_offsets()[0]}"
        child.succeed()
    assert topic.append(b"after") is not None
