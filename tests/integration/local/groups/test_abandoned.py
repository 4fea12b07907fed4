"""Integration tests that extend `tests/unit/local/groups/test_abandoned.py`."""

import gc
import threading
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Topic
from kafkalite.api.store import engine_of
from kafkalite.system import clock, disk
from tests.conftest import OpenStore
from tests.kit import procs
from tests.kit.garbage import _no_chance_collection
from tests.kit.manual_clock import until
from tests.unit.local.groups.kit import FIRST, PATIENCE_S, topic

__all__ = ["_no_chance_collection", "topic"]  # fixtures

APPEND = """
import kafkalite, sys
with kafkalite.connect(sys.argv[1]) as store:
    store.topic("t").append(b"from elsewhere")
"""


@pytest.fixture
def store(open_store: OpenStore, tmp_path: Path) -> kafkalite.Store:
    """The store that commits. It is not at `layout`, where a test abandons another one."""
    return open_store(tmp_path / "open")


def abandon(things: list[Any]) -> None:
    """Move the only thing in a list into a reference cycle, which only the garbage collector can free."""
    cycle: list[Any] = [things.pop()]
    cycle.append(cycle)


def append_while_collecting(topic: Topic[Any, Any], monkeypatch: pytest.MonkeyPatch, warning: str) -> None:
    """Append, and collect garbage inside the commit: no finalizer touches the disk there, or delays anybody."""
    thread = threading.get_ident()
    steps = []

    def collect(step: str) -> None:
        if threading.get_ident() == thread:
            steps.append(step)
            if steps.count("index commit") == 1 and step == "index commit":
                gc.collect()
                steps.append("collected")

    start = clock.monotonic()
    with pytest.warns(ResourceWarning, match=warning), monkeypatch.context() as patched:  # noqa: PT031  (the hook must be gone before the child starts)
        patched.setattr(disk, "on_fault_point", collect)
        topic.append(b"while collecting")
    assert steps[steps.index("index commit") + 1] == "collected"
    with procs.python(APPEND, f"{topic._store.path}/") as child:
        child.succeed()
    assert clock.monotonic() - start < PATIENCE_S


def test_a_consumer_group_collected_inside_a_commit_leaves_after_it(
    store: kafkalite.Store, topic: Topic[Any, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = [store.consumer_group("g", topic)]
    groups[0].join()
    records = groups[0].records(until="end")
    assert [next(records).offset for _ in range(3)] == [0, 1, 2]
    del records
    with store.consumer_group("g", topic) as other:
        assert other.assignment == []
        abandon(groups)
        append_while_collecting(topic, monkeypatch, "was not closed")
        until(lambda: other.poll(timeout=0.05, max_records=1), "the other member gets a record")
        assert other.position() == {FIRST: 2}  # 0 and 1 were confirmed, 2 was in flight


def test_a_share_group_collected_inside_a_commit_releases_its_records_after_it(
    store: kafkalite.Store, topic: Topic[Any, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = [store.share_group("g", topic, acquire_timeout_ms=3_600_000).__enter__()]
    assert [record.offset for record in groups[0].poll(max_records=2)] == [0, 1]
    abandon(groups)
    append_while_collecting(topic, monkeypatch, "was not closed")
    with store.share_group("g", topic) as other:
        delivery_counts = {
            record.offset: record.delivery_count for record in other.records(until="end", timeout=PATIENCE_S)
        }
    assert delivery_counts == {0: 2, 1: 2} | dict.fromkeys(range(2, 8), 1)


def test_a_store_collected_inside_a_commit_is_closed_after_it(
    topic: Topic[Any, Any], monkeypatch: pytest.MonkeyPatch, layout: Path | str
) -> None:
    stores = [kafkalite.connect(layout)]
    stores[0].topic("t").append(b"v")
    engine = engine_of(stores[0])
    abandon(stores)
    append_while_collecting(topic, monkeypatch, "was not closed")
    until(lambda: not engine.is_open, "the store is closed")
    if layout == ":memory:":
        until(lambda: not engine.place.path.exists(), "its directory is removed")


def test_a_store_that_was_dropped_right_before_the_exit_is_closed_cleanly(
    open_store: OpenStore, tmp_path: Path
) -> None:
    code = """
import kafkalite, sys
def main():
    store = kafkalite.connect(sys.argv[1])
    store.topic("t").append(b"v")
main()
"""
    with procs.python(code, tmp_path / "s") as child:
        child.succeed()
    assert not (tmp_path / "s" / "run").exists()
    assert [record.value for record in open_store(tmp_path / "s").topic("t").read()] == [b"v"]
