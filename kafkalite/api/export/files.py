"""Writes the result of a query to a file, which appears complete or not at all."""

import contextlib
import errno
import os
import secrets
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

from kafkalite import interrupts
from kafkalite.formats.row_text import csv_line
from kafkalite.system import descriptors, disk


@contextlib.contextmanager
def replacing(path: str | os.PathLike[str]) -> Iterator[BinaryIO]:
    """Open a temporary file that replaces `path` if the block succeeds, and is removed otherwise."""
    target = disk.real_path(Path(path))
    if target.exists() and not target.is_file():
        # The rename would replace a device such as /dev/null.
        raise OSError(errno.EINVAL, "Not a regular file", os.fspath(path))

    # If stdout or stderr is closed, the file must not get its descriptor, or printed text would end up in it.
    descriptors.fill_standard()
    temporary = target.with_name(f".kafkalite-{secrets.token_hex(8)}.tmp")

    try:
        with temporary.open("xb") as file:
            if target.exists():
                temporary.chmod(target.stat().st_mode)
            yield file
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(target)
    except BaseException as error:
        with interrupts.suppress(OSError):
            temporary.unlink()
        # The error should name the user's path, and not a temporary file that the user has never heard of.
        if isinstance(error, OSError) and error.filename == str(temporary):
            error.filename = os.fspath(path)
        raise


def write_csv(file: BinaryIO, columns: Sequence[str], rows: Iterable[Sequence[object]]) -> int:
    """Write a header and the rows, and return the number of rows."""
    file.write(f"{csv_line(columns)}\n".encode())
    count = 0
    for row in rows:
        file.write(f"{csv_line(row)}\n".encode())
        count += 1
    return count
