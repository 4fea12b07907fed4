"""System tests that extend `tests/default/maintenance/test_copy_topics.py`."""

from pathlib import Path

import kafkalite
from tests.kit.forks import Forked

FAULT_CLASS = "F1"


def append_and_copy(path: Path, target: Path, number: int) -> int:
    with kafkalite.connect(path) as store:
        for one in range(20):
            store.topic("a").append_many([b"%d %d" % (number, one)] * 2, partition=one % 2)
        return sum(one.records for one in kafkalite.copy_topics(store, target))


def test_beside_writers_a_copy_is_a_prefix_of_each_partition_with_whole_commits(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        store.topic("a", partitions=2)
    children = [Forked(append_and_copy, tmp_path / "s.klite", tmp_path / f"{n}.klite", n) for n in range(3)]
    try:
        counts = [child.result() for child in children]
    finally:
        for child in children:
            child.close()
    assert max(counts) == 120
    with kafkalite.connect(tmp_path / "s.klite") as store:
        whole = {number: list(store.topic("a").read(number)) for number in (0, 1)}
        assert store.check().ok
    for number in range(3):
        with kafkalite.connect(tmp_path / f"{number}.klite", create=False) as target:
            for partition in (0, 1):
                found = list(target.topic("a").read(partition))
                assert found == whole[partition][: len(found)]
                assert len(found) % 2 == 0
            assert target.check().ok
