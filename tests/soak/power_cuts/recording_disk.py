"""A disk that records every write and every flush that the kernel sends to it.

The disk is a file that is served over FUSE. A file system is mounted on it through a loop device, which turns a flush
of the disk's cache into an fsync of the file. An *image* is an ordinary file with the contents of a disk.
"""

import contextlib
import errno
import os
import pickle
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from tests.kit.forks import Forked
from tests.soak.power_cuts import fuse

FRAGILE_MARK: Final = b"this write may fail"
"""The disk fails some of the writes that contain this. So errors hit records, and not the file system's metadata."""
FAILURE_PROBABILITY: Final = 0.15


class Write(NamedTuple):
    offset: int
    data: bytes


class Epoch(NamedTuple):
    """The time between two flushes. Until the second has finished, the disk may lose any of the epoch's writes."""

    writes: list[Write]
    history_bytes: int
    """The size of the history when the second flush arrived. Nothing in that part can have relied on this flush."""


class RecordingDisk:
    """A `fuse.File` that starts with the contents of an image, and changes that image."""

    def __init__(self, image_fd: int, history_path: Path, seed: int) -> None:
        self.size = os.fstat(image_fd).st_size
        self.epochs: list[Epoch] = []
        self._image_fd = image_fd
        self._history_path = history_path
        self._random = random.Random(seed)
        self._unflushed: list[Write] = []

    def read(self, offset: int, size: int) -> bytes:
        return os.pread(self._image_fd, size, offset)

    def write(self, offset: int, data: bytes) -> None:
        if FRAGILE_MARK in data and self._random.random() < FAILURE_PROBABILITY:
            raise OSError(errno.EIO, "injected write error")
        os.pwrite(self._image_fd, data, offset)
        self._unflushed.append(Write(offset, data))

    def flush(self) -> None:
        self.epochs.append(Epoch(self._unflushed, self._history_path.stat().st_size))
        self._unflushed = []


@contextlib.contextmanager
def recording(disk: Path, image: Path, history_path: Path, seed: int) -> Iterator[list[Epoch]]:
    """Serve a `RecordingDisk` at the path `disk`. The list that this yields has the epochs once the block has ended.

    If the block raises, the server is killed. All requests to the disk then fail, so nothing can wait for it.
    """
    # The epochs have tens of megabytes, which is too much for the result of a `Forked`.
    epochs_path = disk.with_suffix(".epochs")
    epochs: list[Epoch] = []

    disk.touch()
    connection = fuse.mount(disk)

    def serve_disk() -> None:
        with image.open("r+b") as image_file:
            recording_disk = RecordingDisk(image_file.fileno(), history_path, seed)
            fuse.serve(connection, disk, recording_disk)
        epochs_path.write_bytes(pickle.dumps(recording_disk.epochs))

    with contextlib.closing(Forked(serve_disk)) as server:
        # The kernel notices the server's death only if no other process has the connection open.
        os.close(connection)
        try:
            yield epochs
        finally:
            fuse.unmount(disk)
        server.result()
    epochs += pickle.loads(epochs_path.read_bytes())
