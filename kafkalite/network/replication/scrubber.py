"""Scrubber: repeatedly reads a replica's journal from disk, and verifies every frame.

A follower never reads what it has written, so damage would otherwise stay unnoticed until that replica leads. The first
pass runs at full speed, and so does one after `verify_now`. All others are throttled.
"""

import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from kafkalite.errors import CorruptRecordError, KafkaliteError, StoreFailedError
from kafkalite.runtime.log import log, rarely
from kafkalite.storage.copy.retained import SegmentToCopy, current_parts
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.journal import Journal
from kafkalite.system import disk

BYTES_PER_SECOND: Final = 4 << 20
CHUNK_BYTES: Final = 1 << 18
PAUSE_SECONDS: Final = 5.0
"""Time between two passes."""


class Scrubber:
    """A thread that verifies one store until `close`. It calls `on_damage` when a pass finds new damage."""

    def __init__(self, engine: Engine, on_damage: Callable[[], object]) -> None:
        self.damage = ""
        """The damage that the last pass found; empty if the journal is intact."""
        self.has_verified = threading.Event()
        """Set after the first pass."""
        self._engine = engine
        self._on_damage = on_damage
        self._is_closed = False
        self._wakeup = threading.Event()
        self._thread = threading.Thread(target=self._run, name="kafkalite-scrubber", daemon=True)
        self._thread.start()

    def verify_now(self) -> None:
        """Verify the journal now, because some of its bytes were rejected."""
        if not self.damage:
            self._wakeup.set()

    def close(self) -> None:
        """Stop the thread, and wait for it."""
        self._is_closed = True
        self._wakeup.set()
        self._thread.join()

    def _run(self) -> None:
        is_urgent = True
        while not self._is_closed:
            try:
                self._scrub(is_urgent=is_urgent)
            except (KafkaliteError, OSError) as error:  # such as no free descriptor
                rarely.info("%s could not be verified: %s", self._engine.place.path, str(error))
            self.has_verified.set()
            if not self._is_closed:
                is_urgent = self._wakeup.wait(PAUSE_SECONDS)
                self._wakeup.clear()

    def _scrub(self, *, is_urgent: bool) -> None:
        """Make one pass, and update `damage`. Unless it is urgent, it reads at most `BYTES_PER_SECOND`."""
        try:
            for size in verify(self._engine):
                if self._is_closed:
                    return
                if not is_urgent:
                    self._wakeup.wait(size / BYTES_PER_SECOND)
        except CorruptRecordError as error:
            is_new = not self.damage
            self.damage = str(error)
            if is_new:
                log().error("%s is damaged: %s", self._engine.place.path, self.damage, exc_info=error)
                self._on_damage()
        else:
            self.damage = ""  # the cleaner may have freed the damaged segment


def verify(engine: Engine, only: int | None = None) -> Iterator[int]:
    """Verify the published journal, or `only` one segment of it, and yield the size of each chunk that is read.

    The cleaner may free segments meanwhile, so a failure counts only if it recurs, and the segment is still in use.

    Raises:
        CorruptRecordError: The journal is damaged.
    """
    with engine.current_location().journal(engine.journal.store_id) as journal:  # no file is cached
        parts = partial(current_parts, engine.positions, engine.journal)
        for part in parts():
            if only is not None and part.header.number != only:
                continue
            try:
                yield from _verify_segment(journal, part)
            except CorruptRecordError:
                try:
                    sum(_verify_segment(journal, part))
                except CorruptRecordError:
                    if any(current.header.number == part.header.number for current in parts()):
                        raise


def _verify_segment(journal: Journal, part: SegmentToCopy) -> Iterator[int]:
    """Follow the chain of a segment's frames. It uses no memory map, where a read error would kill the process."""
    header = part.header
    try:
        fd, _, _held = journal.segments.open(header.number, write=False)
    except FileNotFoundError:
        raise CorruptRecordError(f"segment {header.number} is missing") from None

    offset = segment.HEADER_SIZE
    chain = header.checksum
    chunk = b""
    chunk_offset = 0
    while offset < part.end:
        position = segment.position_of(header.number, offset)
        decoded = frame.decode(chunk, offset - chunk_offset, position)
        if decoded is None:
            chunk = _read_frames(fd, offset, part.end)
            chunk_offset = offset
            decoded = frame.decode(chunk, 0, position)
            yield len(chunk)
        if decoded is None or decoded.previous != chain:
            raise CorruptRecordError(
                f"the frame at byte {offset} of segment {header.number} cannot be read or verified"
            )
        offset += decoded.end - position
        chain = decoded.chain


def _read_frames(fd: int, offset: int, end: int) -> bytes:
    """Return a chunk that includes the whole frame at `offset`; empty if the disk cannot read it."""
    try:
        chunk = disk.read(fd, min(CHUNK_BYTES, end - offset), offset)
        if len(chunk) < frame.HEAD.size:
            return chunk
        *_, batch_length, _durable, _previous = frame.HEAD.unpack_from(chunk)
        frame_size = frame.padded_size(batch_length)
        if len(chunk) < frame_size <= end - offset:
            return disk.read(fd, frame_size, offset)
    except StoreFailedError:
        return b""
    return chunk
