"""The kinds of operations that the store itself commits, and what a commit raises when it needs space."""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from kafkalite.backend.operation import Append, Operation, Priority
from kafkalite.formats.records.envelope import SealedBatch
from kafkalite.storage import batch_reads
from kafkalite.storage.index import key_index
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.snapshot import WritableSnapshot


class Copy(NamedTuple):
    """The cleaner's copy of consecutive batches of a log. It replaces them and keeps their offsets.

    Several copies in one commit may also split a batch. Only the last of them has it in `replaced`.
    """

    log_id: int
    batch: SealedBatch
    base_offset: int
    leader_epoch: int
    replaced: Sequence[BatchRow]
    dropped: key_index.Dropped | None = None
    """The offsets, by key, of the records that the copy omits. If this is None, they are decoded under WRITE."""

    def with_dropped(self, journal: Journal) -> "Copy":
        """Return the copy with `dropped`. Raises `CorruptRecordError` if a replaced batch has moved."""
        views = [batch_reads.read(journal, self.log_id, row) for row in self.replaced]
        return self._replace(dropped=key_index.dropped_from(views, self.log_id, self.batch, self.base_offset))


Decide = Callable[[WritableSnapshot], Sequence[Append]]
"""Computes an operation's appends from the current state of the index, under WRITE."""


class InternalWrite(Operation):
    """An operation on records that the store has already accepted. It must fit even if a limit was lowered since."""

    __slots__ = ()

    is_limited = False


class Relocation(InternalWrite):
    """Copies that replace batches, all in one transaction.

    In the journal, the copies come after the batches that they replace. Their priority is FREEING only if there is room
    to empty their whole segment.

    `also` returns appends for the same commit, under WRITE. It may still change the list of copies.
    """

    __slots__ = ("copies", "deleted_offsets")

    def __init__(self, copies: Sequence[Copy], priority: Priority, also: Decide = lambda _: ()) -> None:
        def decide(snapshot: WritableSnapshot) -> list[Append]:
            other_appends = list(also(snapshot))
            return other_appends + [Append(copy.log_id, copy.batch) for copy in copies]

        super().__init__((), decide, priority)
        self.copies = copies
        self.deleted_offsets: Mapping[int, Sequence[int]] = {}
        """If the copies delete a key: the ascending offsets of its records, by log."""


class SplittableRelocation(Relocation):
    """Copies that remove many keys from a key index. They get an `error` if a full store's index lacks the room."""

    __slots__ = ()


class Rewrite(InternalWrite):
    """The cleaner's records of an internal log, which let it free segments. With `rolls`, they begin a new segment."""

    __slots__ = ("rolls",)

    def __init__(self, decide: Decide, *, rolls: bool = False) -> None:
        super().__init__(decide=decide, priority=Priority.FREEING)
        self.rolls = rolls


class Trim(Operation):
    """An operation that raises log start offsets. It wakes no reader, because it adds nothing to read."""

    __slots__ = ()


class Barrier(Operation):
    """An empty operation, which is done only after all that were queued before it."""

    __slots__ = ()


class NeedsSpace(Exception):  # noqa: N818  (a signal between append and prepare, not an error)
    """The next operation was not appended, because it needs a new segment with room for `needed` bytes.

    If `needed` is 0, the store is full, and the operation needs space to be freed.
    """

    def __init__(self, needed: int, operation: Operation) -> None:
        super().__init__(needed)
        self.needed = needed
        self.operation = operation


class NeedsReclaiming(NeedsSpace):
    """The next operation would leave less than its `min_free`, or overfill the index, unless a cleaning frees more."""


class NeedsSpaceOnFollowers(NeedsSpace):
    """No follower has room for the next segment. Only the leader can move the batches that keep theirs in use."""
