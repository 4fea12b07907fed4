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
from kafkalite.storage.journal.segment import Extent, Header
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.system import disk


class JournalDamage(NamedTuple):
    """A part of the journal that does not have the frames that were written there."""

    position: int
    end: int
    what: str

    def __str__(self) -> str:
        at = f"segment {segment.number_of(self.position)}, byte {segment.byte_of(self.position)}"
        return f"{at}: {self.what}" + (f" ({self.end - self.position} bytes)" if self.end > self.position else "")


class OpenJournal:
    """The journal of one store, read only."""

    def __init__(self, place: Place, found: Superblock, journal: Journal) -> None:
        self.place = place
        self.superblock = found
        self.journal = journal
        self._list_segments()

    def _list_segments(self) -> None:
        extents = self.journal.segments.extents()
        self.headers: list[Header] = []
        for header in [extent.header for extent in extents if extent.header]:
            while self.headers and header.skips(self.headers[-1].number):  # the cleaner is about to free it
                self.headers.pop()
            self.headers.append(header)
        self._successors = dict(pairwise(self.headers))
        numbers = {header.number for header in self.headers}
        missing = {segment.number_of(header.previous.position) for header in self.headers} - numbers - {0}
        likely = [*sorted(missing), max(numbers, default=0) + 1]
        self._headless: list[Extent] = [
            extent._replace(number=number)
            for extent in extents
            for number in (likely if extent.number == segment.UNKNOWN else [extent.number])
            if not extent.header
        ]
        self.size = sum(header.size for header in self.headers)

    def walk(self, wanted: Collection[int] = ()) -> Iterator[Frame | JournalDamage]:
        """Yield the frames and damage of these segments, or of all, in order. Raises `CorruptRecordError` or
        `StoreVersionError` for a file that cannot be read at all.
        """
        for number in wanted:
            if number not in {header.number for header in self.headers}:
                existing = ", ".join(str(header.number) for header in self.headers)
                raise CorruptRecordError(f"there is no segment {number} with a valid header: there are {existing}")
        number = 0
        while header := next((one for one in self.headers if one.number > number), None):
            number = header.number
            if wanted and number not in wanted:
                continue
            try:
                for found in self._segment(header, self._successors.get(header)):
                    if isinstance(found, JournalDamage) and self._is_freed(number):
                        break
                    yield found
            except CorruptRecordError:
                if not self._is_freed(number):
                    raise
        if not wanted:
            self._list_segments()  # a prepared segment may have begun meanwhile
            yield from self._without_header()

    def _is_freed(self, number: int) -> bool:
        self._list_segments()
        return any(header.skips(number) for header in self.headers)

    def _segment(self, header: Header, successor: Header | None) -> Iterator[Frame | JournalDamage]:
        at, chain = header.start, header.checksum
        stop = self._end_of(header, successor)
        while True:
            for found in self.journal.frames(at, chain, stop):
                yield found
                at, chain = found.end, found.chain
            if stop is not None and at >= stop:
                break
            beyond = next((each for each in self.journal.search(at) if stop is None or each.position < stop), None)
            if beyond is None or (beyond.position == at and stop is None):
                break
            yield JournalDamage(at, beyond.position, _describe_damage(at, beyond))
            yield beyond
            at, chain = beyond.end, beyond.chain
        yield from self._ending(at, chain, stop, successor)

    def _end_of(self, header: Header, successor: Header | None) -> int | None:
        """Return where a segment's frames end, if its successor or the superblock says so."""
        if successor is not None:
            is_next = segment.number_of(successor.previous.position) == header.number
            return successor.previous.position if is_next else None
        sealed = (
            self.superblock.state is SuperblockState.SEALED and segment.number_of(self.superblock.tail) == header.number
        )
        return self.superblock.tail if sealed else None

    def _ending(self, at: int, chain: int, stop: int | None, successor: Header | None) -> Iterator[JournalDamage]:
        if stop is None:
            if successor is not None:
                yield JournalDamage(at, at, f"segment {successor.number} does not follow the end of this one")
            return
        expected = successor.previous.chain if successor is not None else self.superblock.tail_chain
        witness = f"segment {successor.number}" if successor is not None else "the superblock"
        if at != stop:
            yield JournalDamage(at, max(at, stop), f"no frame passes its check up to the end that {witness} names")
        elif chain != expected:
            yield JournalDamage(at, at, f"its chain ends in {chain:016x}, {witness} says {expected:016x}")

    def _without_header(self) -> Iterator[JournalDamage]:
        """Report segments that have frames, but a damaged header. A prepared segment has no frames."""
        for extent in self._headless:
            first = next(self.journal.search_headless(extent), None)
            if first is not None:
                at = segment.position_of(extent.number, 0)
                yield JournalDamage(
                    at, at + extent.size, f"its header is damaged, frames begin at byte {first.position - at}"
                )


def _describe_damage(at: int, beyond: Frame) -> str:
    if beyond.position == at:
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
        found = superblock.read(fd, str(place.path))
    if found is None:
        raise NotAStoreError(f"{place.path} is a store whose creation was not finished: it is empty")
    with contextlib.closing(Journal(place.segments(found.store_id), found.store_id)) as journal:
        yield OpenJournal(place, found, journal)


class LogNames:
    """The names of logs, from the catalog's records in the frames read so far."""

    def __init__(self) -> None:
        from kafkalite.storage.repair.salvage import Owners  # noqa: PLC0415  (`info` needs no repair)

        self._owners = Owners()

    def learn(self, found: Frame) -> None:
        """Remember the topics in a frame, if it belongs to the catalog."""
        if found.log_id != catalog.CATALOG_LOG or not found.length:
            return
        with contextlib.suppress(CorruptRecordError):  # reported when the frame is printed
            validation.check_batch(found.log_id, found.batch)
            for topic in catalog.topics_in(batch.decode(found.batch)[1]):
                self._owners.add(topic.name, topic.extents)

    def name(self, log_id: int) -> str:
        """Return TOPIC-PARTITION, like Kafka's directory names, or "log N" while the topic is unknown."""
        if log_id < len(INTERNAL_TOPICS):
            return INTERNAL_TOPICS[log_id]
        name, partition = self._owners.of(log_id)
        return f"{name}-{partition}" if name else f"log {log_id}"

    def is_of(self, log_id: int, topics: Sequence[str]) -> bool:
        """Return whether a log belongs to one of these topics."""
        name = INTERNAL_TOPICS[log_id] if log_id < len(INTERNAL_TOPICS) else self._owners.of(log_id)[0]
        return name in topics


def format_position(position: int) -> str:
    """Return a position as SEGMENT:BYTE."""
    return f"{segment.number_of(position)}:{segment.byte_of(position)}"
