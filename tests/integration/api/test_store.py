"""Integration tests that extend `tests/unit/api/test_store.py`."""

import multiprocessing
import os
from collections.abc import Callable
from itertools import islice
from pathlib import Path

import kafkalite
from kafkalite import (
    Store,
)
from tests.kit import procs

OpenStore = Callable[..., Store]


def test_only_the_creating_process_deletes_a_memory_store(open_store: OpenStore) -> None:
    store = open_store(":memory:")
    store.topic("t").append(b"parent")
    child = os.fork()
    if not child:
        try:
            store.topic("t").append(b"child")
            store.close()
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert [record.value for record in store.topic("t").read()] == [b"parent", b"child"]


def test_a_script_that_closes_nothing_leaves_a_closed_store(open_store: OpenStore, tmp_path: Path) -> None:
    code = "import kafkalite, sys\nstore = kafkalite.connect(sys.argv[1])\nstore.topic('t').append(b'v')\n"
    with procs.python(code, tmp_path / "s") as child:
        child.succeed()
    assert not (tmp_path / "s" / "run").exists()
    assert [record.value for record in open_store(tmp_path / "s").topic("t").read()] == [b"v"]


def test_another_process_sees_a_commit_and_a_topic_at_once(store: Store) -> None:
    code = """
import kafkalite, sys
with kafkalite.connect(sys.argv[1]) as store:
    for record in store.topic("t").read(until=None):
        store.topic("answers").append(record.value + b"!")
"""
    answers = store.topic("answers")
    with procs.python(code, store.path if store.path.suffix else f"{store.path}/"):
        store.topic("t").append_many([b"1", b"2"])
        replies = [record.value for record in islice(answers.read(until=None), 2)]
    assert replies == [b"1!", b"2!"]
    assert store.check().ok


def test_a_topic_travels_to_a_spawned_process(store: Store) -> None:
    topic = store.topic("t", value=str)
    process = multiprocessing.get_context("spawn").Process(
        target=kafkalite.Topic.append, args=(topic, "from the child")
    )
    process.start()
    process.join(60)
    assert process.exitcode == 0
    assert [record.value for record in topic.read()] == ["from the child"]
