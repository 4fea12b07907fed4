"""Shipping: read a live journal in pieces for a continuous backup, and build a store from such pieces.

A journal is never overwritten before its tail, so a snapshot and the changes after it are the same thing: bytes, each
with its position. The index is not shipped. A restore derives it, which verifies every frame.

No lock is held while pieces are read, because an upload can take any time. `storage.journal.upload_state` asks the
cleaner to keep the segments. If it frees one anyway, reading raises `CorruptRecordError`.
"""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from kafkalite.errors import CorruptRecordError
from kafkalite.model import Progress
from kafkalite.storage import opening, recovery
from kafkalite.storage.cleaner.segment_space import free_segments
from kafkalite.storage.copy import backup
from kafkalite.storage.copy.retained import RetainedJournal
from kafkalite.storage.engine import Engine, open_engine
from kafkalite.storage.index import index
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.replacement import locate
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.repair.check import check_open_store
from kafkalite.system import disk

Piece = tuple[int, bytes]
"""A position, and a segment's header or whole commits that begin there."""


class JournalSpan(NamedTuple):
    """Commits within one segment. `header` has the segment's header if the receiver needs it."""

    header: bytes
    start: JournalEnd
    end: JournalEnd

    @property
    def size(self) -> int:
        return len(self.header) + self.end.position - self.start.position


def durable_end(engine: Engine) -> JournalEnd:
    """Return the journal's end, once everything before it is durable and published. Flushes if necessary."""
    engine.check_open()
    now = engine.positions()
    if min(now.durable, now.published) < now.tail:
        engine.flush()
    return JournalEnd(now.tail, now.chain)


def used_bytes(engine: Engine) -> int:
    """Return the size of the segments that are in use."""
    return sum(engine.read_index(index.segment_sizes).values())


def all_spans(retained: RetainedJournal, end: JournalEnd) -> list[JournalSpan]:
    """Return the whole journal."""
    return _spans_of([part.header for part in retained.snapshot(end.position, keeps_later=True)], end)


def _spans_of(headers: Sequence[segment.Header], end: JournalEnd) -> list[JournalSpan]:
    ends = [*(header.previous for header in headers[1:]), end]
    return [_span_of(header, last) for header, last in zip(headers, ends, strict=True)]


def _span_of(header: segment.Header, end: JournalEnd) -> JournalSpan:
    return JournalSpan(header.encode() + header.encode_link(), JournalEnd(header.start, header.checksum), end)


def spans_between(journal: Journal, start: JournalEnd, end: JournalEnd) -> list[JournalSpan]:
    """Return the journal from `start` on; raises `CorruptRecordError` unless it continues from there.

    The headers are without their links: a restore to an earlier time needs the segments that they skip.
    """
    spans = []
    while segment.number_of(end.position) > segment.number_of(start.position):
        header = journal.header(segment.number_of(end.position))
        spans.append(_span_of(header._replace(link=None), end))
        end = JournalEnd(header.predecessor, header.predecessor_chain)
    if end != start:
        if end.position <= start.position or next(journal.frames(*start), None) is None:
            raise CorruptRecordError(f"the journal does not continue from {start.position:#x}")
        spans.append(JournalSpan(b"", start, end))
    return spans[::-1]


def lacks_commits(journal: Journal, point: JournalEnd, era: int, end: JournalEnd) -> bool:
    """Return whether the journal up to `end` is known to lack the commits up to `point`, which are of at most `era`.

    It is not known if their segment was freed or is damaged, or if a vacuum or repair has rewritten the journal since.
    """
    number = segment.number_of(point.position)
    with contextlib.suppress(CorruptRecordError):
        headers = recovery.whole_path(journal, end.position).headers
        if following := next((header for header in headers if header.skips(number)), None):
            return point.position > following.predecessor
        if headers[0].number > number or headers[0].era > era:
            return False
        span = next((one for one in _spans_of(headers, end) if segment.number_of(one.end.position) == number), None)
        if span is None or span.end.position < point.position:
            return True
        if point not in (span.start, span.end):
            return _read_commits(journal, span, point.position - span.start.position)[1] != point
    return False


def read_pieces(
    journal: Journal, spans: Sequence[JournalSpan], room: int
) -> tuple[list[Piece], JournalEnd, list[JournalSpan]]:
    """Read about `room` bytes of whole commits. Return them, their end, and the remaining spans.

    Every frame is verified. Raises `CorruptRecordError`.
    """
    pieces: list[Piece] = []
    for count, span in enumerate(spans, 1):  # noqa: B007  (used after the loop)
        data, end = _read_commits(journal, span, room)
        if span.header:
            pieces.append((span.start.position - segment.HEADER_SIZE, span.header))
        if data:
            pieces.append((span.start.position, data))
        room -= span.size
        if room <= 0:
            break
    return pieces, end, [*([JournalSpan(b"", end, span.end)] if end != span.end else []), *spans[count:]]


def _read_commits(journal: Journal, span: JournalSpan, room: int) -> tuple[bytes, JournalEnd]:
    """Return a span's frames up to its end, or to the first end of a commit after `room` bytes; and that end.

    They are the copies that were verified, because the cleaner may overwrite the segment at any time.
    """
    frames, end = list[bytes](), span.start
    if end == span.end:
        return b"", end
    for found in journal.frames(*span.start):
        frames += found.encode()
        end = JournalEnd(found.end, found.chain)
        if end == span.end or (found.is_commit and end.position - span.start.position >= room):
            return b"".join(frames), end
    raise CorruptRecordError(
        f"segment {segment.number_of(end.position)} has no valid frame at byte {segment.byte_of(end.position)}"
    )


# Restoring


@contextlib.contextmanager
def building(path: str | Path) -> Iterator["StoreBuilder"]:
    """Provide a builder next to `path`, which must not exist. The store gets its name only in `StoreBuilder.finish`."""
    place = locate(path)
    backup.refuse_existing(place, "restore")
    disk.make_directory(place.path.parent)
    with backup.staging_for(place, None) as staging, contextlib.closing(StoreBuilder(staging, place)) as builder:
        yield builder


class StoreBuilder:
    """Writes the pieces of a journal, in order. Whatever no piece covers is a hole."""

    def __init__(self, staging: Place, place: Place) -> None:
        self._staging = staging
        self._place = place
        self._fd: int | None = None
        self._headers: list[segment.Header] = []
        self._start = self._end = superblock.SIZE
        """Where the current segment is in its file."""

    def add(self, pieces: Sequence[Piece]) -> None:
        """Write pieces, which may come from anyone. Raises `CorruptRecordError` for one that is outside its segment."""
        with disk.translated(f"cannot restore {self._place.path}"):
            for position, data in pieces:
                if not segment.byte_of(position):
                    self._begin(data)
                at = self._start + segment.byte_of(position)
                if (
                    self._fd is None
                    or segment.number_of(position) != self._headers[-1].number
                    or at + len(data) > self._end
                ):
                    raise CorruptRecordError(f"the backup's bytes for {position:#x} are outside their segment")
                disk.write(self._fd, [data], at, len(data))

    def _begin(self, data: bytes) -> None:
        header = segment.decode_header(data)
        if header is None or not segment.HEADER_SIZE <= header.size <= segment.BYTE_MASK:
            raise CorruptRecordError("the backup has a segment without a valid header")
        self._headers.append(header)
        path, self._start = self._staging.file, self._end
        if self._staging.is_directory:
            path, self._start = self._staging.path / segment.file_name(header.number), 0
        self._end = self._start + header.size
        disk.truncate(self._open(path), self._end)

    def _open(self, path: Path) -> int:
        if self._fd is not None:
            disk.flush(self._fd)
        self.close()
        self._fd = disk.open_file(path, write=True, create=True)  # private: the original's mode is not known
        return self._fd

    def finish(self, end: JournalEnd, era: int, progress: Progress | None) -> int:
        """Derive the index, check the store, and rename it into place; return the number of its records.

        The store is not a replica, and begins an era after `era`. Raises `CorruptRecordError`.
        """
        if not self._headers:
            raise CorruptRecordError("the backup's snapshot has no segment")
        first = self._headers[0]
        sealed = Superblock(
            SuperblockState.SEALED, 0, first.store_id, opening.NO_BOOT_ID, 0, 0, 0, 0, 0, era, first.number, *end, 0
        )
        with disk.translated(f"cannot restore {self._place.path}"):
            fd = self._open(self._staging.file)
            for generation in (1, 2):
                superblock.write(fd, sealed._replace(generation=generation))
            self.close()
            engine = open_engine(self._staging.path)
            with contextlib.closing(engine):
                report, built = check_open_store(engine, progress), self._staging
                if not report.ok:
                    raise CorruptRecordError(f"the restored store fails its check: {report}")
                # The backup also has the segments that the original has freed since its snapshot.
                if free_segments(engine).freed and not built.is_directory:
                    built = locate(backup.backup(engine, built.path.with_stem(f"{built.path.stem}-packed")).path)
            backup.rename_into_place(built, self._place)
        return report.records

    def close(self) -> None:
        fd, self._fd = self._fd, None
        if fd is not None:
            disk.close(fd)
