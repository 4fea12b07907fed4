"""Append each line of a growing file to a topic exactly once."""

from itertools import islice
from pathlib import Path

import kafkalite

LINES_PER_TRANSACTION = 1000


def ingest_next_lines(store: kafkalite.Store, path: str) -> int:
    """Store the next lines of the file together with the position after them, and return their number."""
    lines = store.topic("lines", key=str, value=str)
    positions = store.topic("positions", key=str, value=int, key_index=True, cleanup_policy="compact")

    with Path(path).open("rb") as file, store.transaction() as tx:
        saved = tx.get(positions, path)
        position = 0 if saved is None else saved.value
        file.seek(position)

        count = 0
        for line in islice(file, LINES_PER_TRANSACTION):
            if not line.endswith(b"\n"):
                break  # The last line is still being written, so leave it for the next run.
            aircraft, _, flight = line.decode().rstrip().partition(",")
            tx.send(lines, flight, key=aircraft)
            position += len(line)
            count += 1

        if count > 0:
            tx.send(positions, position, key=path)
    return count


if __name__ == "__main__":
    with kafkalite.connect("flights.klite") as store:
        total = 0
        while count := ingest_next_lines(store, "flights.csv"):
            total += count
    print("new lines:", total)
