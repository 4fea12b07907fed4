"""Which logs have changed since a reader last checked, so that it needs no lookup in the others.

The journal is the record of changes: each frame between two published positions names a log that has grown. So writers
keep no extra state, and a writer that was killed, a replica and a read-only process need no special handling. A record
of the catalog changes the logs that it names. One that names none, such as a deletion, counts as a change of every log.
So do a new segment, and more frames than could be read in the time of a lookup in each of the reader's logs.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable
from itertools import islice
from typing import Final

import msgpack

from kafkalite.backend.topic_state import log_ids_of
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
"""The journal is read in chunks of this size, so that one read has the headers of many small frames."""


class Changes:
    """A position in the journal, which advances with each call of `take`."""

    def __init__(self, engine: Engine, since: Positions | None = None) -> None:
        self._engine = engine
        self.since = since
        """The journal's positions at the last check; None before the first one."""

    def peek(self, now: Positions, log_count: int) -> Collection[int] | None:
        """Return the logs that have changed, in order, or None if any of the caller's `log_count` may have."""
        since = self.since
        if since is None:
            return None

        position = since.published
        end = now.published
        # A change of the catalog takes effect before it is flushed, so its frame may lie after `end`.
        may_miss_catalog_change = since.catalog != now.catalog and now.tail != end
        if may_miss_catalog_change or segment.number_of(position) != segment.number_of(end):
            return None

        changed_logs: dict[int, None] = {}  # The keys are an ordered set.
        max_frames = FRAMES_PER_LOG * log_count
        chunk = b""
        chunk_start = position
        for _ in range(max_frames):
            if position >= end:
                break

            # The cleaner may have freed the segment. Then the read fails, or finds no frame.
            if position + frame.HEADER_SIZE > chunk_start + len(chunk):
                size = max(frame.HEADER_SIZE, min(end - position, READ_BYTES))
                try:
                    chunk = self._engine.journal.read(position, size)
                except CorruptRecordError:
                    return None
                chunk_start = position
            magic, _, _, _, log_id, length, _, _ = frame.HEAD.unpack_from(chunk, position - chunk_start)
            if magic != frame.MAGIC:
                return None

            if log_id == CATALOG_LOG:
                affected_logs = self._affected_logs(position, length, max_logs=max_frames)
                if affected_logs is None:
                    return None
                changed_logs |= dict.fromkeys(affected_logs)
            else:
                changed_logs[log_id] = None
            position += frame.padded_size(length)

        return changed_logs if position == end else None

    def _affected_logs(self, position: int, length: int, max_logs: int) -> list[int] | None:
        """Return the logs that the catalog's batch at a position trims or describes.

        Returns None if the batch is unreadable, names more than `max_logs` logs, or may concern others too.
        """
        try:
            catalog_frame = self._engine.journal.frame(position, length)
        except CorruptRecordError:
            return None
        if catalog_frame is None:
            return None

        logs: list[int] = []
        # A row of `LOGS` trims the log in its key: it raises its start offset. A row of `TOPICS` describes a topic, or
        # deletes it. "next_log" only counts the allocated log ids, and so changes no log.
        for key, value in internal_logs.rows(CATALOG_LOG, catalog_frame.batch):
            table = key[:1]
            if table == index.LOGS:
                logs.append(int.from_bytes(key[1:]))
            elif table == index.TOPICS and value is not None and len(logs) <= max_logs:
                topic_logs = log_ids_of(msgpack.unpackb(value)["logs"])
                # One more than the limit is enough to show that it is exceeded.
                logs += islice(topic_logs, max_logs + 1)
            elif key != index.CATALOG + b"next_log":
                return None
        return logs if len(logs) <= max_logs else None

    def take(self, now: Positions, log_count: int) -> Collection[int] | None:
        """Like `peek`, and advance to `now`."""
        changed_logs = self.peek(now, log_count)
        self.since = now
        return changed_logs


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
            # This is one statement without a call, so that Ctrl-C cannot leave the log without its turn.
            self.logs[log_id] = self.turns[log_id] = None

    def remove(self, log_id: int) -> None:
        """Remove a log, if it is present."""
        # Adding the log first allows one `del` for both entries. Ctrl-C could interrupt between two calls of `pop`.
        self.add((log_id,))
        del self.turns[log_id], self.logs[log_id]

    def update(self, snapshot: Snapshot) -> None:
        """Give a turn to the logs that have changed. They come first, because they have been passed over."""
        logs = self.logs
        turns = self.turns
        if len(turns) < len(logs):
            changed_logs = self.changes.peek(snapshot.positions, len(logs))
            if changed_logs is None:
                changed_logs = logs
            # Each log moves to the front, so going backward keeps their order.
            for log_id in reversed(list(changed_logs)):
                if log_id in logs and log_id not in turns:
                    turns[log_id] = None
                    turns.move_to_end(log_id, last=False)

        # The position advances last, so that the next call sees the same changes if Ctrl-C interrupts this one.
        self.changes.since = snapshot.positions
