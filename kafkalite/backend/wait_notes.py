"""The notes with which a member says why a committed offset does not move. `local.groups.stalls` reads them.

Like a `retry_note`, each is part of that offset's metadata, and has a terminator:

    kafkalite batch: fills for up to 300000 ms;      the records wait for `max_wait`
    kafkalite call: running since 1767225600000;     the handler has the record, since this time in ms since the epoch
"""

import re
from typing import Final

PREFIX: Final = "kafkalite "
"""Metadata that starts differently is the user's."""
MAX_FILL_MS: Final = 10**15
"""This stands for an infinite `max_wait`."""
_FILLING: Final = re.compile(r"kafkalite batch: fills for up to (\d{1,16}) ms;")
_RUNNING: Final = re.compile(r"kafkalite call: running since (\d{1,16});")


def filling(max_wait: float) -> str:
    """Return the note for a batch that may wait for this many seconds."""
    return f"kafkalite batch: fills for up to {round(min(1000 * max_wait, MAX_FILL_MS))} ms;"


def fill_ms(metadata: str) -> int:
    """Return how long the batch may wait, or 0 without a note."""
    return max(map(int, _FILLING.findall(metadata)), default=0)


def running(since_ms: int) -> str:
    """Return the note for a slow call of the handler."""
    return f"kafkalite call: running since {since_ms};"


def running_since_ms(metadata: str) -> int | None:
    """Return when the slow call began, or None without a note."""
    match = _RUNNING.search(metadata)
    return None if match is None else int(match[1])
