"""Fills a store, and moves its files."""

from pathlib import Path

import kafkalite

VALUE = bytes(20_000)
"""Large enough for a hundred of them to need several segments."""


def fill(store: kafkalite.Store, mark: bytes, count: int = 100) -> list[bytes]:
    """Append so many records to topic `t`; returns their values."""
    topic = store.topic("t")
    added = [mark + b"%d" % number + VALUE for number in range(count)]
    for value in added:
        topic.append(value)
    return added


def files_of(path: Path) -> list[Path]:
    """What a user sees of a store."""
    return [file for file in path.parent.iterdir() if file.name.startswith(path.name)]


def move(path: Path, name: str) -> Path:
    """Rename a store with all that belongs to it."""
    for file in files_of(path):
        file.rename(file.with_name(file.name.replace(path.name, name)))
    return path.with_name(name)
