"""Small stores to reopen, and a record of the rebuilds of their index."""

from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.storage.opening import rebuilding
from tests.unit.storage.kit import values

NAMES = [b"%d" % number for number in range(5)]


@pytest.fixture
def rebuilds(monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """The places at which an index was built again."""
    paths: list[Path] = []
    real = rebuilding.rebuild_index

    def spy(place: Any, *arguments: Any, **named: Any) -> Any:
        paths.append(place.path)
        return real(place, *arguments, **named)

    monkeypatch.setattr(rebuilding, "rebuild_index", spy)
    return paths


def filled(path: Path) -> Path:
    """A closed store at a path with a few records."""
    with kafkalite.connect(path) as store:
        for name in NAMES:
            store.topic("t", partitions=2).append(name, partition=0)
    return path


def holds(path: Path, expected: list[bytes] = NAMES) -> None:
    """The store opens, holds these records, takes another, and is sound."""
    with kafkalite.connect(path, create=False) as store:
        assert values(store) == expected
        assert store.topic("t").append(b"more", partition=1).offset == 0
        assert store.check().ok


def content(path: Path) -> dict[str, bytes]:
    """Every file of the directory that a store is in, or is."""
    top = path if path.is_dir() else path.parent
    return {str(file.relative_to(top)): file.read_bytes() for file in sorted(top.rglob("*")) if file.is_file()}
