"""Follower: the journal of a follower replica, and the index that follows it.

The index ends where the journal is published. The journal may continue past that point, with commits that this replica
has acknowledged and that may still be truncated. These are the *tail*, in memory as a list of parts: frames, and
headers of new segments.

    append    takes bytes of the leader's journal, checks that they follow, and flushes them
    publish   writes the rows of the index for what all in-sync replicas have
    cut       removes the end of the tail that another leader does not have
    begin     starts this replica's first segment as leader

The caller calls one of them at a time. Other processes read concurrently.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.common.operation import Priority
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import envelope
from kafkalite.formats.records.envelope import Envelope, parse
from kafkalite.noop import do_nothing
from kafkalite.storage import internal_logs
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG, only_trims, read_topic
from kafkalite.storage.commit import segment_row
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import checkpoint, index, key_index, ledger, replacements, secondary
from kafkalite.storage.index.index import BatchRow, Positions
from kafkalite.storage.index.producers import next_state
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.segment import Header, JournalEnd
from kafkalite.storage.recovery import without_payload
from kafkalite.system import disk

HEAD_SIZE: Final = frame.HEADER_SIZE
FLUSH_BYTES: Final = 8 << 20
"""A larger commit is flushed in parts, so that a slow disk shows progress."""


class _Part(NamedTuple):
    """A frame or a segment's header that the index does not have yet."""

    end: JournalEnd
    frame: Frame | None = None
    header: Header | None = None

    @property
    def is_boundary(self) -> bool:
        return self.frame is None or self.frame.is_commit


class FollowerJournal:
    """The tail of one replica. `on_progress` is called again and again during a long call."""

    def __init__(self, engine: Engine, on_progress: Callable[[], object] = do_nothing) -> None:
        self._on_progress = on_progress
        self._engine = engine
        self._journal = engine.journal
        self._parts: deque[_Part] = deque()
        positions = engine.index.positions()
        self.published = self.end = JournalEnd(positions.tail, positions.chain)
        """Where the index ends, and where the journal ends."""
        self._indexed = (-1, dict[int, bool]())
        """An end of the catalog, and whether logs had a key index then."""
        self._size = positions.segment_size
        self._is_clean = True
        """False if a failed `append` or `cut` may have left bytes after `end`."""
        self._load()

    # The journal

    def _load(self) -> None:
        """Find the tail that an earlier process left, and ensure that it is on disk."""
        while self._load_segment():
            pass
        for part in self._parts:  # the page cache may have what an earlier flush has not written
            if part.header is not None:
                self._journal.begin_segment(part.header)
            elif part.frame is not None:
                self._journal.copy_over(part.frame.position, part.frame.end)
        if self._parts:
            self._journal.flush(self.published.position, self.end.position)
            self._announce()

    def _load_segment(self) -> bool:
        """Add the commits up to the end of a segment; return whether another segment follows."""
        try:
            header = self._journal.header(segment.number_of(self.end.position) + 1)
        except CorruptRecordError:
            header = None
        bound = None if header is None else JournalEnd(header.predecessor, header.predecessor_chain)
        group: list[_Part] = []
        if self.end != bound:
            for found in self._journal.frames(*self.end):
                group.append(_Part(JournalEnd(found.end, found.chain), found))
                if found.is_commit:
                    self._add(group)
                    group = []
                    if self.end == bound:
                        break
        if header is None or self.end != bound:
            return False
        self._add([_Part(JournalEnd(header.start, header.checksum), header=header)])
        return True

    def _add(self, parts: Sequence[_Part]) -> None:
        self._parts += parts
        self.end = parts[-1].end
        self._size = next((part.header.size for part in reversed(parts) if part.header), self._size)

    @property
    def era(self) -> int:
        """The epoch in which the journal's last segment began."""
        return self._journal.header(segment.number_of(self.end.position)).era

    def boundaries(self) -> list[JournalEnd]:
        """Return the positions at which the journal can be truncated, from the published position to its end."""
        return [self.published, *(part.end for part in self._parts if part.is_boundary)]

    def append(self, position: int, data: bytes) -> None:
        """Append whole commits of the leader's journal, and return when they are on disk.

        Raises `CorruptRecordError` unless they follow this journal.
        """
        start = 0
        if not segment.byte_of(position):
            header = segment.decode_header(data, self._journal.store_id)
            if header is None or (header.predecessor, header.predecessor_chain) != self.end:
                raise self._refused(position)
            self._begin(header)
            start = segment.HEADER_SIZE
        elif position != self.end.position:
            raise self._refused(position)
        parts = self._decoded(data, start)
        if parts:
            assert self._is_clean, "`cut` comes first after a failure"
            self._is_clean = False
            for at in range(start, len(data), FLUSH_BYTES):
                piece = memoryview(data)[at : at + FLUSH_BYTES]
                self._journal.write(self.end.position + at - start, [piece], len(piece))
                self._journal.flush(self.end.position, self.end.position)
                self._on_progress()
            self._add(parts)
            self._is_clean = True

    def _decoded(self, data: bytes, at: int) -> list[_Part]:
        parts: list[_Part] = []
        end = self.end
        while at < len(data):
            found = frame.decode(data, at, end.position)
            if found is None or found.previous != end.chain or segment.byte_of(found.end) > self._size:
                raise self._refused(end.position)
            at += found.end - found.position
            end = JournalEnd(found.end, found.chain)
            parts.append(_Part(end, found))
        if parts and not parts[-1].is_boundary:
            raise self._refused(end.position)
        return parts

    def _refused(self, position: int) -> CorruptRecordError:
        return CorruptRecordError(
            f"bytes for {position:#x} do not follow the journal, which ends at {self.end.position:#x}"
        )

    def begin(self, era: int) -> None:
        """Start this replica's first segment as the leader of epoch `era`."""
        self.cut(self.end.position)
        self._engine.locks.spare.holding(DEFAULT_TIMEOUT, self._remove_later_segments)
        self._begin(self._journal.next_header(segment.FIRST_SIZE, era, *self.end))

    def _begin(self, header: Header) -> None:
        self._engine.locks.spare.holding(DEFAULT_TIMEOUT, self._begin_segment, header)

    def _begin_segment(self, header: Header) -> None:
        """Begin a segment under SPARE, so that no process prepares a segment that is already in use."""
        now = self._engine.index.positions()
        is_next = header.number == segment.number_of(now.tail) + 1
        if not is_next or now.spare_size < header.size:
            self._engine.allocator.announce(header.number, 0)
            priority = Priority.APPEND if header.size > segment.FIRST_SIZE else Priority.FREEING
            self._engine.allocator.create(header.number, header.size, header.size, priority)
        self._journal.begin_segment(header)
        self._journal.flush(header.start, header.start)
        self._add([_Part(JournalEnd(header.start, header.checksum), header=header)])
        self._announce()

    def _announce(self) -> None:
        """Record in the index that the next segment is in use, so that it is not prepared again."""
        header = next((part.header for part in self._parts if part.header), None)
        if header is not None:
            self._engine.allocator.announce(header.number, header.size)

    def cut(self, position: int) -> None:
        """Remove everything after a boundary of the tail. After this or `append` failed, call it before you append."""
        if position == self.end.position and self._is_clean:
            return
        assert position in [end.position for end in self.boundaries()], "what is published stays"
        self._size = self._journal.header(segment.number_of(position)).size
        self._is_clean = False  # nothing relies on data after `position` from here on
        while self._parts and self._parts[-1].end.position > position:
            self._parts.pop()
        self.end = self._parts[-1].end if self._parts else self.published
        self._engine.locks.spare.holding(DEFAULT_TIMEOUT, self._remove_later_segments)
        room = min(HEAD_SIZE, self._size - segment.byte_of(position))
        if room:
            self._journal.write(position, [bytes(room)], room)
            self._journal.flush(position, position)
        self._is_clean = True

    def _remove_later_segments(self) -> None:
        """Remove later segments durably, before anything is acknowledged that replaces them. Under SPARE."""
        last = segment.number_of(self.end.position)
        number = segment.number_of(self.published.position) + 1
        if number > last:
            self._engine.allocator.announce(number, 0)
        later = [extent.number for extent in self._journal.segments.extents() if extent.number > last]
        self._journal.remove(later[::-1])  # so that there is never a gap
        disk.flush_directory(self._engine.current_location().directory)

    # The index

    def publish(self, position: int) -> None:
        """Make the journal visible up to a position, or to its end if that comes first."""
        count = sum(1 for part in self._parts if part.end.position <= position)
        if not count:
            return
        parts = [self._parts[number] for number in range(count)]
        spare = next((part.header.size for part in list(self._parts)[count:] if part.header), None)
        self._engine.locks.write.holding(DEFAULT_TIMEOUT, self._write, parts, spare)
        for _ in parts:
            self._parts.popleft()
        self.published = parts[-1].end
        self._engine.wakeup.notify({part.frame.log_id for part in parts if part.frame and part.frame.length})
        if self._engine.committer.wants_checkpoint:
            self._engine.checkpoint_later()
        if spare is None and segment.byte_of(self.published.position) > self._size >> 1:
            self._engine.allocator.prepare_later()

    def _write(self, parts: Sequence[_Part], spare: int | None) -> None:
        """Write the rows of these parts, in one transaction."""

        def write(transaction: lmdb.Transaction) -> int:
            now = index.read_positions(transaction)
            check_at = checkpoint.next_check(now.batches)
            for part in parts:
                now = self._add_part(transaction, part, now)
                self._on_progress()
            (end, chain), size = parts[-1].end, now.spare_size if spare is None else spare
            now = now._replace(tail=end, chain=chain, durable=end, published=end, spare_size=size)
            index.write_positions(transaction, now)
            self._engine.committer.wants_checkpoint |= now.batches >= check_at
            disk.fault_point("index commit")
            return transaction.id()

        number = self._engine.index.write(write)
        if not number % index.READER_CHECK_INTERVAL:
            self._engine.index.check_readers(number)

    def _add_part(self, transaction: lmdb.Transaction, part: _Part, now: Positions) -> Positions:
        if part.header is not None:
            transaction.put(*segment_row(part.header))
            return now._replace(era=part.header.era, segment_size=part.header.size, spare_size=0)
        found = part.frame
        assert found is not None, "a part is a header or a frame"
        if found.kind != frame.BATCH:
            return now
        now = now._replace(bytes=now.bytes + found.end - found.position, commits=now.commits + found.is_commit)
        batch = parse(found.batch)
        if found.flags & frame.RELOCATED:
            copy = BatchRow(batch.last_offset, found.position, found.length, batch.max_timestamp, is_copy=True)
            whole = envelope.sealed(batch, found.batch)
            key_index.remove_dropped(transaction, self._journal, found.log_id, whole, batch.base_offset)
            ledger.replace_batches(transaction, found.log_id, [(batch.base_offset, copy)])
            replacements.add_unknown(transaction, found.log_id)
            return now
        self._add_batch(transaction, found, batch, now.catalog)
        is_change = found.log_id == CATALOG_LOG and not only_trims(internal_logs.rows(CATALOG_LOG, found.batch))
        catalog = batch.last_offset + 1 if is_change else now.catalog
        return now._replace(catalog=catalog, batches=now.batches + 1, records=now.records + batch.count)

    def _add_batch(self, transaction: lmdb.Transaction, found: Frame, batch: Envelope, catalog: int) -> None:
        log_id = found.log_id
        end, latest = index.log_end(transaction, log_id)
        if batch.base_offset != end:
            raise CorruptRecordError(f"log {log_id} continues at offset {batch.base_offset} instead of {end}")
        key = index.BATCH_KEY.pack(index.BATCH, log_id, batch.last_offset)
        row = index.BATCH_ROW.pack(found.position, found.length, max(latest, batch.max_timestamp))
        rows: list[tuple[bytes, bytes | None]] = [(key, row), *ledger.mark(transaction, log_id)]
        if batch.producer_id >= 0:
            known = index.producer_state(transaction, log_id, batch.producer_id)
            if (state := next_state(known, without_payload(batch, found), end)) is not None:
                rows.append((index.PRODUCER_KEY.pack(index.PRODUCER, log_id, batch.producer_id), state.encode()))
        if log_id < FIRST_USER_LOG:
            rows += internal_logs.rows(log_id, found.batch)
        elif self._has_key_index(transaction, log_id, catalog):
            key_index.add(transaction, key_index.entries_of(log_id, envelope.sealed(batch, found.batch), end))
        if log_id == CATALOG_LOG:
            ledger.mark_affected(transaction, rows)
            self._build_key_indexes(transaction, rows)
        secondary.write(transaction, rows)

    def _has_key_index(self, transaction: lmdb.Transaction, log_id: int, catalog: int) -> bool:
        if self._indexed[0] != catalog:
            self._indexed = catalog, {}
        known = self._indexed[1]
        if log_id not in known:
            topic = ledger.owner(transaction, log_id)
            known[log_id] = topic is not None and topic.settings["key_index"]
        return known[log_id]

    def _build_key_indexes(self, transaction: lmdb.Transaction, facts: ledger.Rows) -> None:
        """Index the earlier records of the topics whose key index these rows of the catalog are about to switch on."""
        for key, value in facts:
            if key[:1] == index.TOPICS and value and msgpack.unpackb(value)["settings"].get("key_index"):
                topic = read_topic(transaction, key[1:].decode(), -1)
                if topic is not None and not topic.settings["key_index"]:
                    for log_id in topic.log_ids:
                        key_index.delete_log_rows(transaction, log_id, self._on_progress)  # rows of an earlier index
                    builder = key_index.KeyIndexBuilder(self._journal, topic.log_ids, on_progress=self._on_progress)
                    builder.finish(transaction)
