"""A live stream: another process announces departures, and this one follows those of one airport.

Halfway, the reader starts again after its last offset, as a browser does when it reconnects.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

import kafkalite
from examples.flights import DemoFailedError
from examples.flights.flights import COLUMN, Flight

ANNOUNCED: Final = 20
"""The number of departures that are announced, for all airports together."""
INTERVAL_S: Final = 0.1
TIMEOUT_S: Final = 60


@dataclass(frozen=True)
class Announcement:
    """A line of the departure board, and the Unix time at which `append` was called for it."""

    text: str
    sent_at: float


def board_topic(store: kafkalite.Store) -> kafkalite.Topic[str, Announcement]:
    """Open or create the topic of announcements. The key is the airport."""
    return store.topic("board", key=str, value=Announcement, key_index=True)


def departure_of(row: Flight) -> tuple[str, str]:
    """Return a flight's airport, and its line on that airport's board."""
    fields = dict(zip(COLUMN, row.line.decode().split(","), strict=True))
    text = "{hour:0>2}:{minute:0>2}  {carrier} {flight:>4} to {dest}".format_map(fields)
    return fields["origin"], text


def follow(store: kafkalite.Store, departures: Sequence[tuple[str, str]], airport: str) -> Generator[tuple[str, float]]:
    """Start the announcing process. Yield each line of the airport when it arrives, and the seconds that it took."""
    board = board_topic(store)
    line_count = [origin for origin, _ in departures].count(airport)
    first_half = line_count // 2
    second_half = line_count - first_half

    command = [sys.executable, "-m", __name__, str(store.path), json.dumps(departures)]
    checkout = Path(__file__).parents[2]
    with tempfile.TemporaryFile("w+") as errors:
        writer = subprocess.Popen(command, cwd=checkout, stderr=errors)  # noqa: S603
        try:
            # Each half has its own reader. The second one resumes after the last offset of the first.
            start = 0
            for count in (first_half, second_half):
                for record in islice(board.read(key=airport, start=start, until=None, timeout=TIMEOUT_S), count):
                    yield record.value.text, time.time() - record.value.sent_at
                    start = record.offset + 1

            if writer.wait() != 0:
                errors.seek(0)
                raise DemoFailedError(f"the announcing process failed: {errors.read()}")
        finally:
            writer.kill()
            writer.wait()


def announce(path: str, departures: Sequence[tuple[str, str]]) -> None:
    """Append the departures one at a time. This runs in the other process."""
    with kafkalite.connect(path, create=False) as store:
        board = board_topic(store)
        for airport, text in departures:
            time.sleep(INTERVAL_S)
            board.append(Announcement(text, time.time()), key=airport)


if __name__ == "__main__":
    announce(sys.argv[1], json.loads(sys.argv[2]))
