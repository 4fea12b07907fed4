"""Compares the values of partitions with the lines of the file that was loaded into them."""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice


def csv_lines(lines: Iterable[bytes]) -> bytes:
    """Join lines into the file's contents, without the header."""
    return b"".join(line + b"\n" for line in lines)


def sha256(lines: Iterable[bytes]) -> str:
    """Return the hex SHA-256 of `csv_lines(lines)`, like `tail -n +2 FILE | sha256sum`."""
    digest = hashlib.sha256()
    iterator = iter(lines)
    while chunk := list(islice(iterator, 4096)):
        digest.update(csv_lines(chunk))
    return digest.hexdigest()


def weave(source: Iterable[bytes], partitions: Sequence[Iterable[bytes]]) -> Iterator[bytes]:
    """Merge the values of all partitions in the order of `source`'s lines.

    Each line must be the next value of some partition, with no values left over, which proves that the partitions are
    an order-preserving split of the file. Otherwise, raises `ValueError` with the first line that differs.
    """
    iterators = [iter(values) for values in partitions]
    partitions_by_next_value: defaultdict[bytes, list[int]] = defaultdict(list)

    def advance(partition: int) -> None:
        """Read the next value of a partition, if it has one."""
        for value in islice(iterators[partition], 1):
            partitions_by_next_value[value].append(partition)

    for partition in range(len(iterators)):
        advance(partition)

    for number, line in enumerate(source, 1):
        if line not in partitions_by_next_value:
            raise ValueError(f"line {number} is not the next value of any of {len(iterators)} partitions: {line!r}")
        partition = partitions_by_next_value[line].pop()
        if not partitions_by_next_value[line]:
            del partitions_by_next_value[line]
        yield line
        advance(partition)

    for value, (partition, *_) in partitions_by_next_value.items():
        raise ValueError(f"partition {partition} has values after the last line: {value!r}")
