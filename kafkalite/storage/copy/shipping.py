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
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage import recovery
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
from kafkalite.storage.opening import trusting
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
    positions = engine.positions()
    if min(positions.durable, positions.published) < positions.tail:
        engine.flush()
    return JournalEnd(positions.tail, positions.chain)


def used_bytes(engine: Engine) -> int:
    """Return the size of the segments that are in use."""
    return sum(engine.read_index(index.segment_sizes).values())


def all_spans(retained: RetainedJournal, end: JournalEnd) -> list[JournalSpan]:
    """Return the whole journal up to `end`.

    Later segments stay retained too, because the backup continues with the commits after `end`.
    """
    parts = retained.snapshot(end.position, keeps_later=True)
    return _spans_of([part.header for part in parts], end)


def _spans_of(headers: Sequence[segment.Header], end: JournalEnd) -> list[JournalSpan]:
    """Return a span for each of these consecutive segments. The last one ends at `end`."""
    segment_ends = [header.previous for header in headers[1:]]
    segment_ends.append(end)
    return [_span_of(header, segment_end) for header, segment_end in zip(headers, segment_ends, strict=True)]


def _span_of(header: segment.Header, end: JournalEnd) -> JournalSpan:
    """Return a segment from its beginning to `end`, with its header."""
    start = JournalEnd(header.start, header.checksum)
    return JournalSpan(header.encode() + header.encode_link(), start, end)


def spans_between(journal: Journal, start: JournalEnd, end: JournalEnd) -> list[JournalSpan]:
    """Return the journal from `start` on; raises `CorruptRecordError` unless it continues from there.

    The headers are without their links: a restore to an earlier time needs the segments that they skip.
    """
    # Walk backward, because each header names the end of the segment before it.
    spans = []
    while segment.number_of(end.position) > segment.number_of(start.position):
        header = journal.header(segment.number_of(end.position))
        spans.append(_span_of(header._replace(link=None), end))
        end = JournalEnd(header.predecessor, header.predecessor_chain)

    # What remains is in the segment of `start`. The first frame there must continue the chain of `start`.
    if end != start:
        if end.position <= start.position or next(journal.frames(*start), None) is None:
            raise CorruptRecordError(f"the journal does not continue from {start.position:#x}")
        spans.append(JournalSpan(b"", start, end))
    return spans[::-1]


def lacks_commits(journal: Journal, point: JournalEnd, era: int, end: JournalEnd, replaced_tail: int) -> bool:
    """Return whether the journal up to `end` is known to lack the commits up to `point`, which are of at most `era`.

    It is not known if their segment was freed or is damaged. If the journal was rewritten since, all that is known is
    the superblock's `replaced_tail`.

    `point` is a position and chain that a backup has reached. The uploader uses this to detect that a store is an
    outdated or diverged copy, which must not continue that backup.
    """
    number = segment.number_of(point.position)
    with contextlib.suppress(CorruptRecordError):
        headers = recovery.whole_path(journal, end.position).headers
        linking_header = next((header for header in headers if header.skips(number)), None)
        if linking_header:
            # The segment was freed. All that is known is where the freed segments ended.
            return point.position > linking_header.predecessor

        is_rewritten = headers[0].number > number or headers[0].era > era
        if is_rewritten:
            return 0 < replaced_tail < point.position

        spans = _spans_of(headers, end)
        span = next((span for span in spans if segment.number_of(span.end.position) == number), None)
        if span is None or span.end.position < point.position:
            return True
        if point not in (span.start, span.end):
            # The journal has the same commits only if one of them ends at that position, with the same chain.
            _, commit_end = _read_commits(journal, span, point.position - span.start.position)
            return commit_end != point
    return False


def read_pieces(
    journal: Journal, spans: Sequence[JournalSpan], room: int
) -> tuple[list[Piece], JournalEnd, list[JournalSpan]]:
    """Read about `room` bytes of whole commits. Return them, their end, and the remaining spans.

    `spans` must not be empty. Every frame is verified. Raises `CorruptRecordError`.
    """
    pieces: list[Piece] = []
    unread_spans = iter(spans)
    for span in unread_spans:
        data, end = _read_commits(journal, span, room)
        if span.header:
            pieces.append((span.start.position - segment.HEADER_SIZE, span.header))
        if data:
            pieces.append((span.start.position, data))
        room -= span.size
        if room <= 0:
            break

    remaining_spans = list(unread_spans)
    if end != span.end:
        remaining_spans.insert(0, JournalSpan(b"", end, span.end))
    return pieces, end, remaining_spans


def _read_commits(journal: Journal, span: JournalSpan, room: int) -> tuple[bytes, JournalEnd]:
    """Return a span's frames up to its end, or to the first end of a commit after `room` bytes; and that end.

    The bytes come from the verified frames, not from a second read: the cleaner may overwrite the segment at any time.
    """
    end = span.start
    if end == span.end:
        return b"", end

    buffers: list[bytes] = []
    for frame in journal.frames(*span.start):
        buffers += frame.encode()
        end = JournalEnd(frame.end, frame.chain)
        is_full = end.position - span.start.position >= room
        if end == span.end or (frame.is_commit and is_full):
            return b"".join(buffers), end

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
        self._has_old_format = False
        # These are the bytes of the current segment in its file.
        self._start = superblock.SIZE
        self._end = superblock.SIZE

    def add(self, pieces: Sequence[Piece]) -> None:
        """Write pieces, which are not trusted. Raises `CorruptRecordError` for one that is outside its segment."""
        with disk.translated(f"cannot restore {self._place.path}"):
            for position, data in pieces:
                if segment.byte_of(position) == 0:
                    self._begin_segment(data)

                file_offset = self._start + segment.byte_of(position)
                if (
                    self._fd is None
                    or segment.number_of(position) != self._headers[-1].number
                    or file_offset + len(data) > self._end
                ):
                    raise CorruptRecordError(f"the backup's bytes for {position:#x} are outside their segment")
                disk.write(self._fd, [data], file_offset, len(data))

    def _begin_segment(self, data: bytes) -> None:
        """Make room for the segment whose header is `data`, and make it the current one."""
        header = segment.decode_header(data)
        if header is None:
            from kafkalite.storage.migration import old_journal  # noqa: PLC0415  (only for a backup of format 1)

            header = old_journal.decode_header(data)
            self._has_old_format = True
        if header is None or not segment.HEADER_SIZE <= header.size <= segment.BYTE_MASK:
            raise CorruptRecordError("the backup has a segment without a valid header")
        self._headers.append(header)

        if self._staging.is_directory:
            path = self._staging.path / segment.file_name(header.number)
            self._start = 0
        else:
            path = self._staging.file
            self._start = self._end
        self._end = self._start + header.size
        disk.truncate(self._switch_file(path), self._end)

    def _switch_file(self, path: Path) -> int:
        """Flush and close the current file, open another one, and return its descriptor."""
        if self._fd is not None:
            disk.flush(self._fd)
        self.close()
        # The file is private to this user, because the mode of the original is not known.
        self._fd = disk.open_file(path, write=True, create=True)
        return self._fd

    def finish(self, end: JournalEnd, era: int, progress: Progress | None) -> int:
        """Derive the index, check the store, and rename it into place; return the number of its records.

        The store is not a replica, and begins an era after `era`. Raises `CorruptRecordError`.

        `end` is where the pieces end. The superblock records it, as it does when a store is closed cleanly.
        """
        if not self._headers:
            raise CorruptRecordError("the backup's snapshot has no segment")

        # This superblock names no index, so opening the store derives one.
        first_header = self._headers[0]
        closed_block = Superblock(
            state=SuperblockState.CLOSED_CLEANLY,
            write_number=0,
            store_id=first_header.store_id,
            boot_id=trusting.NO_BOOT_ID,
            device=0,
            pid_namespace=0,
            journal_inode=0,
            index_inode=0,
            index_schema=0,
            era=era,
            era_segment=first_header.number,
            tail=end.position,
            tail_chain=end.chain,
            index_size=0,
        )
        with disk.translated(f"cannot restore {self._place.path}"):
            fd = self._switch_file(self._staging.file)
            for write_number in (1, 2):  # Both halves are written, in case one is damaged later.
                superblock.write(fd, closed_block._replace(write_number=write_number))
            self.close()

            if self._has_old_format:
                from kafkalite.storage.migration import migrate  # noqa: PLC0415

                migrate.replace(self._staging, closed_block, release=do_nothing)

            engine = open_engine(self._staging.path)
            with contextlib.closing(engine):
                engine.prepare_to_write()  # This begins the new era.
                report = check_open_store(engine, progress)
                if not report.ok:
                    raise CorruptRecordError(f"the restored store fails its check: {report}")

                # The backup also has the segments that the original has freed since its snapshot. Freeing them does
                # not shorten a single file, but copying it does.
                finished_store = self._staging
                if free_segments(engine).freed and not self._staging.is_directory:
                    packed_path = self._staging.path.with_stem(f"{self._staging.path.stem}-packed")
                    finished_store = locate(backup.backup(engine, packed_path).path)

            backup.rename_into_place(finished_store, self._place)
        return report.records

    def close(self) -> None:
        # The descriptor is forgotten before it is closed, so that it is never closed twice.
        fd, self._fd = self._fd, None
        if fd is not None:
            disk.close(fd)
