"""A writer for the crash test: `python -m examples.flights.writer STORE TOPIC ACKNOWLEDGEMENTS`.

Appends January's flights in a loop, one per commit, until it is killed or its input is closed. After each
acknowledgement, it logs the partition, the offset and the value's CRC-32 to a file outside the store. Each line is one
unbuffered `write`, so after a kill, the file may lack the in-flight append but never has an extra one.
"""

import os
import sys
import threading
import zlib
from collections.abc import Iterator
from itertools import cycle
from typing import NamedTuple

import kafkalite
from examples.flights.flights import read_flights


class Acknowledgement(NamedTuple):
    """One acknowledged append, as a line of the file."""

    partition: int
    offset: int
    checksum: int

    def line(self) -> bytes:
        """Encode this acknowledgement as a line of the file."""
        return b"%d %d %d\n" % self


def acknowledgements(data: bytes) -> Iterator[Acknowledgement]:
    """Parse the file's contents, ignoring a truncated last line."""
    for line in data.split(b"\n")[:-1]:
        yield Acknowledgement(*map(int, line.split()))


def main(path: str, name: str, acknowledgement_path: str) -> None:
    """Append and acknowledge until killed, or until the input is closed."""
    flights = read_flights()
    file = os.open(acknowledgement_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    with kafkalite.connect(path, create=False) as store:
        topic = store.topic(name, create=False)
        orphaned = threading.Thread(target=os.read, args=(0, 1), daemon=True)  # ends when the parent's pipe closes
        orphaned.start()
        for row in cycle(flights.rows):
            metadata = topic.append(row.line, key=row.key, timestamp_ms=row.timestamp_ms)
            checksum = zlib.crc32(row.line)
            os.write(file, Acknowledgement(metadata.partition, metadata.offset, checksum).line())
            if not orphaned.is_alive():
                return


if __name__ == "__main__":
    main(*sys.argv[1:])
