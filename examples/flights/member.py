"""A member of a consumer group: `python -m examples.flights.member STORE TOPIC GROUP LOG PACE`.

Joins the group, prints "ready", and waits for a line on standard input. It then processes records, at PACE seconds
each, until the input is closed. After each record, it appends a line to LOG with the partition, the offset and the
system-wide monotonic clock in nanoseconds. Each line is a single `write`, so it survives if the process is killed.
"""

import os
import sys
import threading
from collections.abc import Iterator
from time import monotonic_ns, sleep
from typing import Any, NamedTuple

import kafkalite


class Done(NamedTuple):
    """One processed record, stored as a line of the log. `at` is in nanoseconds."""

    partition: int
    offset: int
    at: int

    def line(self) -> bytes:
        """Encode this entry as a line of the log."""
        return b"%d %d %d\n" % self


def done(data: bytes) -> Iterator[Done]:
    """Parse a log, ignoring a truncated last line."""
    for line in data.split(b"\n")[:-1]:
        yield Done(*map(int, line.split()))


def main(path: str, name: str, group_id: str, log_path: str, pace: str) -> None:
    """Join the group, print "ready", wait for the start signal, and consume until the input is closed."""
    file = os.open(log_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    with kafkalite.connect(path, create=False) as store, store.consumer_group(group_id, name) as group:
        print("ready", flush=True)
        if not sys.stdin.readline():
            return
        threading.Thread(target=_stop_at_end, args=(group,), daemon=True).start()
        for record in group:
            sleep(float(pace))
            os.write(file, Done(record.partition, record.offset, monotonic_ns()).line())
    print("{}")


def _stop_at_end(group: Any) -> None:
    """Stop the loop when the input is closed."""
    sys.stdin.read()
    group.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
