"""The transaction markers of a log, which determine the batches that were committed."""

from bisect import bisect_left

from kafkalite.formats.records import control
from kafkalite.formats.records.envelope import HEADER_SIZE, Envelope, parse


class Markers:
    """The control batches of a log up to an offset, by producer. Batches are added in log order."""

    def __init__(self, first: Envelope) -> None:
        """Track the markers for this batch and later ones."""
        self.start = first.base_offset
        self.end = first.last_offset + 1  # its first records may be removed by now, so a read cannot start there
        self._by_producer: dict[int, list[tuple[int, bool]]] = {}
        self._damaged: list[int] = []
        self.count = 0
        """The number of control batches."""

    def add(self, last_offset: int, view: bytes | memoryview) -> None:
        """Add the next batch."""
        envelope = parse(view)
        if envelope.is_control:
            kind = control.decode(envelope, memoryview(view)[HEADER_SIZE:]).type
            if kind in (control.ABORT, control.COMMIT):
                self._by_producer.setdefault(envelope.producer_id, []).append((last_offset, kind == control.COMMIT))
                self.count += 1
        self.end = last_offset + 1  # last, so that an interrupted call does not skip a marker

    def add_damaged(self, last_offset: int, size: int) -> None:
        """Add the next batch, which cannot be read. If it has the size of a marker, it may be any producer's."""
        if size == control.MARKER_SIZE:
            self._damaged.append(last_offset)
        self.end = last_offset + 1

    def damage_after(self, envelope: Envelope) -> int | None:
        """Return the offset of the first damaged batch that follows this one and may be a marker."""
        return next((offset for offset in self._damaged if offset > envelope.last_offset), None)

    def is_committed(self, envelope: Envelope) -> bool | None:
        """Return whether the producer's first marker after a batch is a commit.

        Returns None if there is no marker yet, or if a damaged batch may hide it.
        """
        markers = self._by_producer.get(envelope.producer_id, ())
        index = bisect_left(markers, (envelope.base_offset, False))
        if index == len(markers):
            return None

        marker_offset, is_commit = markers[index]
        if self._damaged:
            damaged_offset = self.damage_after(envelope)
            if damaged_offset is not None and damaged_offset <= marker_offset:
                return None
        return is_commit
