"""Which logs have changed since a reader last checked, so that it needs no lookup in the others.

The journal is the record of changes: each frame between two published positions names a log that has grown. So writers
keep no extra state, and a writer that was killed, a replica and a read-only process need no special handling. A record
of the catalog changes the logs that it names. One that names none, such as a deletion, counts as a change of every log.
So does a new segment, and a run of frames that would take longer to read than a lookup in each of the reader's logs.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable
from itertools import islice
from typing import Final

import msgpack

from kafkalite.common.topic_state import log_ids_of
from kafkalite.errors import CorruptRecordError
from kafkalite.storage import internal_logs
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.snapshot import Snapshot

FRAMES_PER_LOG: Final = 16
"""Reading this many frame headers takes about as long as one lookup."""
READ_BYTES: Final = 4096


class Changes:
    """A position in the journal, which advances with each call of `take`."""

    def __init__(self, engine: Engine, since: Positions | None = None) -> None:
        self._engine = engine
        self.since = since

    def peek(self, now: Positions, log_count: int) -> Collection[int] | None:
        """Return the logs that have changed, in order, or None if any of the caller's `log_count` may have."""
        since = self.since
        if since is None:
            return None
        position, end = since.published, now.published
        has_unpublished = since.catalog != now.catalog and now.tail != end  # the catalog does not wait for the flush
        if has_unpublished or segment.number_of(position) != segment.number_of(end):
            return None
        grown: dict[int, None] = {}
        data, start = b"", position
        for _ in range(FRAMES_PER_LOG * log_count):
            if position >= end:
                break
            if position + frame.HEADER_SIZE > start + len(data):
                try:
                    size = max(frame.HEADER_SIZE, min(end - position, READ_BYTES))
                    data, start = self._engine.journal.read(position, size), position
                except CorruptRecordError:
                    return None
            magic, _, _, _, log_id, length, _, _ = frame.HEAD.unpack_from(data, position - start)
            if magic != frame.MAGIC:
                return None
            if log_id == CATALOG_LOG:
                if (affected := self._affected(position, length, FRAMES_PER_LOG * log_count)) is None:
                    return None
                grown |= dict.fromkeys(affected)
            else:
                grown[log_id] = None
            position += frame.padded_size(length)
        return grown if position == end else None

    def _affected(self, position: int, length: int, max_logs: int) -> list[int] | None:
        """Return the logs that a batch of the catalog trims or describes; None if it may concern others too."""
        try:
            found = self._engine.journal.frame(position, length)
        except CorruptRecordError:
            return None
        logs: list[int] = []
        for key, value in internal_logs.rows(CATALOG_LOG, found.batch) if found else [(b"", None)]:
            if key[:1] == index.LOGS:
                logs.append(int.from_bytes(key[1:]))
            elif key[:1] == index.TOPICS and value is not None and len(logs) <= max_logs:
                logs += islice(log_ids_of(msgpack.unpackb(value)["logs"]), max_logs + 1)
            elif key != index.CATALOG + b"next_log":
                return None
        return logs if len(logs) <= max_logs else None

    def take(self, now: Positions, log_count: int) -> Collection[int] | None:
        """Like `peek`, and advance to `now`."""
        grown = self.peek(now, log_count)
        self.since = now
        return grown


class PendingLogs:
    """A reader's logs, and in `turns` those that may have something to read.

    The reader removes a log from `turns` when a lookup finds nothing, and `update` puts it back when it changes. Ctrl-C
    never leaves a log without its turn.
    """

    def __init__(self, engine: Engine) -> None:
        self.changes = Changes(engine)
        self.logs: dict[int, None] = {}
        self.turns: OrderedDict[int, None] = OrderedDict()

    def add(self, log_ids: Iterable[int]) -> None:
        """Add logs at the end of the queue. Call this also for a log whose reader has moved back."""
        for log_id in log_ids:
            self.logs[log_id] = self.turns[log_id] = None

    def remove(self, log_id: int) -> None:
        self.add((log_id,))
        del self.turns[log_id], self.logs[log_id]  # no call in between, where Ctrl-C could interrupt

    def update(self, snapshot: Snapshot) -> None:
        """Give a turn to the logs that have changed. They come first, because they have been passed over."""
        logs, turns = self.logs, self.turns
        if len(turns) < len(logs):
            grown = self.changes.peek(snapshot.positions, len(logs))
            for log_id in reversed(list(logs if grown is None else grown)):
                if log_id in logs and log_id not in turns:
                    turns[log_id] = None
                    turns.move_to_end(log_id, last=False)
        self.changes.since = snapshot.positions
