"""System tests that extend `tests/default/storage/maintenance/test_copy_topics.py`."""

import itertools
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.catalog import UNFINISHED
from kafkalite.storage.maintenance import copy_topics as copying
from tests.default.storage import kit
from tests.default.storage.maintenance.test_copy_topics import contents
from tests.kit.faults import Crash, Injector, crash
from tests.kit.ledger import LEDGER
from tests.kit.procs import function

FAULT_CLASS = "F1"


def append_and_copy(path: str, target: str, number: int) -> None:
    with kafkalite.connect(path) as store:
        for one in range(20):
            store.topic("a").append_many([b"%d %d" % (number, one)] * 2, partition=one % 2)
        print(sum(one.records for one in kafkalite.copy_topics(store, target)))


def test_beside_writers_a_copy_is_a_prefix_of_each_partition_with_whole_commits(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        store.topic("a", partitions=2)
    children = [
        function(f"{__name__}:append_and_copy", tmp_path / "s.klite", tmp_path / f"{n}.klite", n) for n in range(3)
    ]
    try:
        counts = [int(child.succeed()[-1]) for child in children]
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


def test_killed_at_any_step_nothing_appears_and_the_next_copy_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copying, "COMMIT_BYTES", 2_000)
    source = kafkalite.connect(tmp_path / "s.klite")
    topic = source.topic("a", partitions=2)
    for number in range(6):
        topic.append(b"%d" % number * 900, partition=number % 2)
    source.topic("b").append_many([b"removed", b"removed", b"b"])
    source.topic("b").delete_records({0: 2})
    resumed = 0
    for at in itertools.count(1):
        path = tmp_path / f"{at}.klite"
        target = kafkalite.connect(path)
        engine_of(target)._prepare_is_due = True  # no help of another thread, whose steps would count
        try:
            with Injector(crash(), at) as fault:
                kafkalite.copy_topics(source, target)
        except Crash:
            kit.abandon(target)
        if fault.struck is None:
            break
        LEDGER.fault("copy of topics", at, "crash")
        LEDGER.acknowledged(7)
        with kafkalite.connect(path) as target:
            assert [name for name in target.topics() if not name.startswith(UNFINISHED)] in ([], ["a", "b"])
            if "a" not in target.topics():
                copied = kafkalite.copy_topics(source, target)
                resumed += sum(one.records for one in copied) < 7
            assert target.topics() == ["a", "b"]
            assert [contents(target, name) for name in ("a", "b")] == [contents(source, name) for name in ("a", "b")]
            assert target.check().ok
    assert at > 20
    assert resumed > 5
    with target:
        assert target.topics() == ["a", "b"]
        assert target.check().ok
    with source:
        assert source.check().ok
