"""A crashed store, and its contents after the recovery."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from tests.unit.storage.kit import abandon, values

NAMES = [b"%d" % number for number in range(8)]


def crashed(path: Path, durability: str = "commit", names: list[bytes] = NAMES) -> Path:
    """A store whose machine went down after these appends; it is opened as by the next boot."""
    store = kafkalite.connect(path, durability=durability, flush_interval_ms=3_600_000)  # type: ignore[arg-type]
    for name in names:
        store.topic("t").append(name)
    abandon(store)
    return path


def recovered(path: Path) -> list[bytes | None]:
    """What a store holds when it is opened; that it is sound, and continues."""
    with kafkalite.connect(path, create=False) as store:
        surviving = values(store)
        assert store.check().ok
        assert store.topic("t").append(b"after").offset == len(surviving)
        assert values(store) == [*surviving, b"after"]
    with kafkalite.connect(path, create=False) as store:
        assert values(store) == [*surviving, b"after"]
        assert store.check().ok
    return surviving


@pytest.fixture(autouse=True)
def _new_boot(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A copy is never of this boot's inodes; the path itself is told apart by `reboot`."""
    yield
    monkeypatch.undo()
