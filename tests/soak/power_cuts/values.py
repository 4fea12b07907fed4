"""Values of records that can be verified without any other knowledge.

A value is `NAME|SIZE|`, followed by SIZE incompressible bytes that are derived from the name. A *name* is unique, and
says which commit wrote the value: `COMMIT.INDEX.COUNT` is one of COUNT values of a commit.
"""

import random
from typing import NamedTuple


class Commit(NamedTuple):
    label: str
    record_count: int


def names_of(commit: Commit) -> list[str]:
    return [f"{commit.label}.{index}.{commit.record_count}" for index in range(commit.record_count)]


def commit_of(name: str) -> Commit:
    label, _index, record_count = name.split(".")
    return Commit(label, int(record_count))


def value_of(name: str, size: int) -> bytes:
    return f"{name}|{size}|".encode() + random.Random(name).randbytes(size)


def name_of(value: bytes) -> str:
    """Return the name of a value, after checking that the value is intact."""
    name, size, _ = value.split(b"|", 2)
    assert value == value_of(name.decode(), int(size)), f"the value of {name.decode()} is damaged"
    return name.decode()
