"""Writes the result of a query to a file, which appears complete or not at all."""

import contextlib
import errno
import os
import secrets
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import BinaryIO

from kafkalite.formats.row_text import csv_line
from kafkalite.runtime import interrupts
from kafkalite.system import descriptors, disk, permissions
from kafkalite.system.access import FileAccess


@contextlib.contextmanager
def replacing(path: str | os.PathLike[str], store_access: FileAccess | None) -> Iterator[BinaryIO]:
    """Open a temporary file that replaces `path` if the block succeeds, and is removed otherwise.

    It is no more readable than a store with `store_access`, or than the file that it replaces.
    """
    target = disk.real_path(Path(path))
    if disk.exists(target) and not disk.is_file(target):
        # The rename would replace a device such as /dev/null.
        raise OSError(errno.EINVAL, "Not a regular file", os.fspath(path))

    temporary = target.with_name(f".kafkalite-{secrets.token_hex(8)}.tmp")

    try:
        with _create(temporary, target, store_access) as file:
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


def _create(temporary: Path, target: Path, store_access: FileAccess | None) -> BinaryIO:
    """Create the file that will replace `target`, with its final permissions."""
    # If stdout or stderr is closed, the file must not get its descriptor, or printed text would end up in it.
    descriptors.fill_standard()

    if store_access is None or permissions.is_readable_by_all(store_access):
        file = temporary.open("xb")
        if disk.exists(target):
            temporary.chmod(target.stat().st_mode)
        return file

    mode = store_access.mode
    if disk.exists(target):
        mode &= target.stat().st_mode

    # The file is private from the start, because a descriptor that another user has opened would outlive a `chmod`.
    file = open(temporary, "xb", opener=partial(os.open, mode=0o600))  # noqa: SIM115  (the caller closes it)
    own_uid = disk.access_of(file.fileno()).uid
    disk.grant(file.fileno(), FileAccess(mode, own_uid, store_access.gid))
    return file


def write_csv(file: BinaryIO, columns: Sequence[str], rows: Iterable[Sequence[object]], *, raw: bool) -> int:
    """Write a header and the rows, and return the number of rows. `raw` is as in `csv_line`."""
    file.write(f"{csv_line(columns, raw=raw)}\n".encode())
    count = 0
    for row in rows:
        file.write(f"{csv_line(row, raw=raw)}\n".encode())
        count += 1
    return count
