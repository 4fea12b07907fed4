"""A store with recognizable values, and a way to damage each of them."""

import os
import random
from pathlib import Path

import kafkalite
from kafkalite.api.store import Store
from kafkalite.storage.journal import segment

MARKS = b"oldest record", b"middle record", b"newest record"


def filled(path: Path) -> Store:
    """A store with a record in each of three segments."""
    store = kafkalite.connect(f"{path}/")
    topic = store.topic("t", max_message_bytes=1 << 24)
    for number, mark in enumerate(MARKS):
        topic.append(random.randbytes(number * segment.FIRST_SIZE) + mark)
    return store


def file_with(path: Path, mark: bytes) -> Path:
    return next(segment_path for segment_path in path.glob("*.segment") if mark in segment_path.read_bytes())


def flip(path: Path, mark: bytes, at: int | None = None) -> None:
    """Flip a bit of a record, or of the byte `at` in its segment."""
    segment_path = file_with(path, mark)
    data = segment_path.read_bytes()
    at = data.index(mark) if at is None else at
    with segment_path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([data[at] ^ 1]), at)
