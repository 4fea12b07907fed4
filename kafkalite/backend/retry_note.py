"""The note with which a pool says that it is retrying the record at a committed offset.

It is part of that offset's metadata, so the next commit removes it:

    kafkalite retry: attempt 2 failed with TimeoutError;

Reading it needs only the right DESCRIBE, so it names the error's type, and never its text, which may quote the record.

It has a terminator, because librdkafka may return metadata with arbitrary bytes after it.
"""

import re
from typing import Final

MAX_ERROR_LENGTH: Final = 200
_FORMAT: Final = re.compile(r"kafkalite retry: attempt (\d{1,9}) failed with ([^;]*);")


def encode(attempt: int, error: str) -> str:
    """Return the note for a failed attempt, which is counted from 1."""
    one_line = "".join(character if character.isprintable() else " " for character in error[:MAX_ERROR_LENGTH])
    return f"kafkalite retry: attempt {attempt} failed with {one_line.replace(';', ',')};"


def decode(metadata: str) -> tuple[int, str | None]:
    """Return the number of failed attempts and the last error, or 0 and None if the metadata has no note."""
    match = _FORMAT.search(metadata)
    if match is None:
        return 0, None
    return int(match[1]), match[2][:MAX_ERROR_LENGTH]
