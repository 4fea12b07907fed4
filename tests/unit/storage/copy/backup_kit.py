"""Sources and targets of backups, and a check of the copy."""

import shutil
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.journal import superblock
from tests.unit.storage import kit

TARGETS = {"file": "copy.klite", "directory": "copy"}
target_layout = pytest.mark.parametrize("target_layout", TARGETS)


@pytest.fixture
def target(target_layout: str, tmp_path: Path) -> Path:
    """Where a backup may go, in each layout."""
    return tmp_path / TARGETS[target_layout]


def filled(path: Path, *, rolls: int = 2, **settings: Any) -> kafkalite.Store:
    """An open store with some segments."""
    store = kafkalite.connect(path, **settings)
    topic = store.topic("t", partitions=2, max_message_bytes=2_000_000)
    for number in range(rolls):
        topic.append(b"%d" % number + bytes(500_000), partition=number % 2)
        topic.append(b"small %d" % number, partition=0)
    return store


def era_of(store: kafkalite.Store) -> int:
    """Return the era of the next write, which shows whether the index was rebuilt."""
    engine_of(store).prepare_to_write()
    return engine_of(store).index.positions().era


def entries(path: Path) -> set[str]:
    return {entry.name for entry in path.iterdir()}


def verify_store(target: Path, expected: list[bytes | None], era: int = 0) -> None:
    """The backup opens without being rebuilt, and is sound; then it can be written, and is sound still."""
    assert kit.state_of(target).state is superblock.SuperblockState.CLOSED_CLEANLY
    with kafkalite.connect(target, create=False, read_only=True) as made:
        assert era_of(made) == era
        assert made.check().ok
        assert kit.values(made) == expected
    with kafkalite.connect(target, create=False) as made:
        assert era_of(made) == era
        made.topic("t").append_many([bytes(100_000)] * 12, partition=1)  # a roll
        assert made.check().ok
        assert kit.values(made) == [*expected, *[bytes(100_000)] * 12]


def remove(target: Path) -> None:
    if target.is_dir():
        shutil.rmtree(target)
    else:
        target.unlink()
        Path(f"{target}-index/index").unlink(missing_ok=True)
    shutil.rmtree(f"{target}-unfinished", ignore_errors=True)
