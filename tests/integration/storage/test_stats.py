"""Integration tests that extend `tests/unit/storage/test_stats.py`."""

from pathlib import Path

import kafkalite
from tests.kit.procs import function
from tests.unit.storage.stats_kit import path

__all__ = ["path"]  # fixtures


def write(path: str, count: int) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t", create=False)
        for number in range(count):
            topic.append(b"%d" % number)


def test_stats_count_all_processes(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t", partitions=3)
        before = store.admin.stats()
        children = [function(f"{__name__}:write", path, 20) for _ in range(3)]
        for child in children:
            with child:
                child.succeed()
        topic.append_many([b"x"] * 40, keys=[b"%d" % number for number in range(40)])
        after = store.admin.stats()
        assert after.records - before.records == 100
        assert after.commits - before.commits == 61
        assert after.batches - before.batches == 63
        assert before.flushes < after.flushes <= before.flushes + 61
        assert after.flush_seconds > before.flush_seconds
        assert after.topics == 1
        assert after.partitions == 3
        assert after.unpublished_bytes == 0
        assert store.check().ok
