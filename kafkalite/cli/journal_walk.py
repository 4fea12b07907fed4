"""A store's journal, read directly from its files, for commands that must not depend on anything else.

Frames are read in journal order. After a frame that fails verification, the walk searches for the next valid one, and
reports the bytes in between as `JournalDamage`. A segment ends where its successor says. Frames after that end were not
accepted by recovery, and are not read. The last frame of the last segment is followed by free space, and possibly by an
unfinished write. If the cleaner frees a segment meanwhile, the walk finds its live batches in later segments.
"""

import contextlib
from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from kafkalite.errors import CorruptRecordError, NotAStoreError, StoreNotFoundError
from kafkalite.formats.records import batch
from kafkalite.model import INTERNAL_TOPICS
from kafkalite.storage import catalog, validation
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.replacement import locate
from kafkalite.storage.journal.segment import Header, Region
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.system import disk


class JournalDamage(NamedTuple):
    """A part of the journal that does not have the frames that were written there."""

    position: int
    end: int
    what: str

    def __str__(self) -> str:
        text = f"segment {segment.number_of(self.position)}, byte {segment.byte_of(self.position)}: {self.what}"
        if self.end > self.position:
            text += f" ({self.end - self.position} bytes)"
        return text


class OpenJournal:
    """The journal of one store, read only."""

    def __init__(self, place: Place, block: Superblock, journal: Journal) -> None:
        self.place = place
        self.superblock = block
        self.journal = journal
        self._list_segments()

    def _list_segments(self) -> None:
        """Read the segment headers again, and set `headers`, `size`, `_successors` and `_headless`."""
        regions = self.journal.segments.regions()
        self.headers: list[Header] = []
        for header in [region.header for region in regions if region.header]:
            # A segment that a later one skips is about to be freed by the cleaner.
            while self.headers and header.skips(self.headers[-1].number):
                self.headers.pop()
            self.headers.append(header)
        self._successors = dict(pairwise(self.headers))

        # A segment with a damaged header may have an unknown number. It is then either one that another segment names
        # as its predecessor, or the newest.
        numbers = {header.number for header in self.headers}
        predecessors = {segment.number_of(header.previous.position) for header in self.headers}
        missing = predecessors - numbers - {0}
        likely_numbers = [*sorted(missing), max(numbers, default=0) + 1]

        self._headless: list[Region] = []
        """The regions without a valid header. Each is listed under every segment number that it may have."""
        for region in regions:
            if not region.header:
                candidates = likely_numbers if region.number == segment.UNKNOWN else [region.number]
                self._headless += [region._replace(number=number) for number in candidates]

        self.size = sum(header.size for header in self.headers)

    def walk(self, segments: Collection[int] = ()) -> Iterator[Frame | JournalDamage]:
        """Yield the frames and damage of these segments, or of all, in order. Raises `CorruptRecordError` or
        `StoreVersionError` for a file that cannot be read at all.
        """
        for number in segments:
            if number not in {header.number for header in self.headers}:
                existing = ", ".join(str(header.number) for header in self.headers)
                raise CorruptRecordError(
                    f"there is no segment {number} with a valid header: the segments are {existing}"
                )

        # The next header is looked up each time, because `_is_freed` lists the segments again.
        number = 0
        while header := next((later for later in self.headers if later.number > number), None):
            number = header.number
            if segments and number not in segments:
                continue
            try:
                for item in self._segment(header, self._successors.get(header)):
                    if isinstance(item, JournalDamage) and self._is_freed(number):
                        break
                    yield item
            except CorruptRecordError:
                if not self._is_freed(number):
                    raise

        if not segments:
            self._list_segments()  # A writer may have started a prepared segment meanwhile.
            yield from self._without_header()

    def _is_freed(self, number: int) -> bool:
        self._list_segments()
        return any(header.skips(number) for header in self.headers)

    def _segment(self, header: Header, successor: Header | None) -> Iterator[Frame | JournalDamage]:
        """Yield the frames of one segment, and the damage between and after them."""
        position = header.start
        chain = header.checksum
        stop = self._end_of(header, successor)
        while True:
            for frame in self.journal.frames(position, chain, stop):
                yield frame
                position = frame.end
                chain = frame.chain
            if stop is not None and position >= stop:
                break

            # Either the journal ends here, or valid frames follow some damage.
            next_valid = self._next_valid_frame(position, stop)
            if next_valid is None or (next_valid.position == position and stop is None):
                break
            yield JournalDamage(position, next_valid.position, _describe_damage(position, next_valid))
            yield next_valid
            position = next_valid.end
            chain = next_valid.chain
        yield from self._ending(position, chain, stop, successor)

    def _next_valid_frame(self, position: int, stop: int | None) -> Frame | None:
        for frame in self.journal.search(position):
            if stop is None or frame.position < stop:
                return frame
        return None

    def _end_of(self, header: Header, successor: Header | None) -> int | None:
        """Return where a segment's frames end, if its successor or the superblock says so."""
        if successor is not None:
            is_next = segment.number_of(successor.previous.position) == header.number
            return successor.previous.position if is_next else None
        has_clean_end = self.superblock.state is SuperblockState.CLOSED_CLEANLY
        if has_clean_end and segment.number_of(self.superblock.tail) == header.number:
            return self.superblock.tail
        return None

    def _ending(self, position: int, chain: int, stop: int | None, successor: Header | None) -> Iterator[JournalDamage]:
        """Report a segment whose frames do not end with the position and chained checksum recorded for its end."""
        if stop is None:
            if successor is not None:
                yield JournalDamage(
                    position, position, f"segment {successor.number} does not follow the end of this one"
                )
            return

        if successor is not None:
            expected = successor.previous.chain
            witness = f"segment {successor.number}"
        else:
            expected = self.superblock.tail_chain
            witness = "the superblock"
        if position != stop:
            yield JournalDamage(
                position, max(position, stop), f"no frame passes its check up to the end that {witness} names"
            )
        elif chain != expected:
            yield JournalDamage(
                position, position, f"its chained checksum ends in {chain:016x}, but {witness} says {expected:016x}"
            )

    def _without_header(self) -> Iterator[JournalDamage]:
        """Report segments that have frames, but a damaged header. A prepared segment has no frames."""
        for region in self._headless:
            first = next(self.journal.search_headless(region), None)
            if first is not None:
                position = segment.position_of(region.number, 0)
                yield JournalDamage(
                    position,
                    position + region.size,
                    f"its header is damaged, frames begin at byte {first.position - position}",
                )


def _describe_damage(position: int, next_valid: Frame) -> str:
    if next_valid.position == position:
        return "the frame here does not follow the previous one"
    return "no frame passes its check up to the next one that does"


@contextlib.contextmanager
def open_journal(store: str) -> Iterator[OpenJournal]:
    """Open the journal of a store; raises `StoreNotFoundError`, `NotAStoreError`, `CorruptRecordError`."""
    place = locate(store, may_be_shared=True)
    if not place.file.is_file():
        if place.path.exists() and not place.is_directory:
            raise NotAStoreError(f"{place.path} is not a regular file: pass a store's path")
        raise StoreNotFoundError(f"there is no store at {place.path}: check the path")

    with disk.opened(place.file, write=False) as fd:
        block = superblock.read(fd, str(place.path))
    if block is None:
        raise NotAStoreError(f"{place.path} is a store whose creation was not finished: it is empty")
    with contextlib.closing(Journal(place.segments(block.store_id), block.store_id)) as journal:
        yield OpenJournal(place, block, journal)


class LogNames:
    """The names of logs, from the catalog's records in the frames read so far."""

    def __init__(self) -> None:
        from kafkalite.storage.repair.salvage import Owners  # noqa: PLC0415  (`info` needs no repair)

        self._owners = Owners()

    def learn(self, frame: Frame) -> None:
        """Remember the topics in a frame, if it belongs to the catalog."""
        if frame.log_id != catalog.CATALOG_LOG or not frame.length:
            return
        with contextlib.suppress(CorruptRecordError):  # The damage is reported when the frame is printed.
            validation.check_batch(frame.log_id, frame.batch)
            for topic in catalog.topics_in(batch.decode(frame.batch)[1]):
                self._owners.add(topic.name, topic.log_ranges)

    def name(self, log_id: int) -> str:
        """Return TOPIC-PARTITION, like Kafka's directory names, or "log N" while the topic is unknown."""
        if log_id < len(INTERNAL_TOPICS):
            return INTERNAL_TOPICS[log_id]
        name, partition = self._owners.of(log_id)
        return f"{name}-{partition}" if name else f"log {log_id}"

    def is_of(self, log_id: int, topics: Sequence[str]) -> bool:
        """Return whether a log belongs to one of these topics."""
        if log_id < len(INTERNAL_TOPICS):
            return INTERNAL_TOPICS[log_id] in topics
        name, _ = self._owners.of(log_id)
        return name in topics


def format_position(position: int) -> str:
    """Return a position as SEGMENT:BYTE."""
    return f"{segment.number_of(position)}:{segment.byte_of(position)}"
