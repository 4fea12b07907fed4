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
        self.count = 0
        """The number of control batches."""

    def add(self, last_offset: int, view: bytes | memoryview | None) -> None:
        """Add the next batch. An unreadable one decides nothing; a reader that reaches it reports the damage."""
        self.end = last_offset + 1
        envelope = parse(view) if view is not None else None
        if envelope is None or view is None or not envelope.is_control:
            return
        kind = control.decode(envelope, memoryview(view)[HEADER_SIZE:]).type
        if kind in (control.ABORT, control.COMMIT):
            found = self._by_producer.setdefault(envelope.producer_id, [])
            found.append((last_offset, kind == control.COMMIT))
            self.count += 1

    def is_committed(self, envelope: Envelope) -> bool | None:
        """Return the type of the producer's first control batch after a batch: commit or abort; None if there is none
        yet.
        """
        found = self._by_producer.get(envelope.producer_id, ())
        at = bisect_left(found, (envelope.base_offset, False))
        return found[at][1] if at < len(found) else None
