"""A consumer group's part in a transaction, which commits its offsets.

A transaction covers the whole list or batch, or is refused: an iterator's position does not tell which output was sent.
"""

import contextlib
from collections.abc import Mapping
from typing import Any

from kafkalite.api.groups.in_flight import InFlightBatch
from kafkalite.api.groups.positions import REWIND_TIMEOUTS, UNAVAILABLE_ERRORS, Positions
from kafkalite.api.groups.session import Call, Session
from kafkalite.backend.protocols import Member, MemberOffsets
from kafkalite.errors import (
    ClosedError,
    ConcurrentUseError,
    ConfigError,
    FencedMemberError,
    TransactionStateError,
)


class TransactionOffsets:
    """Supplies a member's offsets to one transaction at a time, and rewinds the member if that fails."""

    def __init__(self, session: Session, positions: Positions) -> None:
        self._session = session
        self._positions = positions
        self._member: Member[Any] | None = None
        """The member whose offsets an open transaction will commit."""
        self._is_batch_contested = False
        """Whether a second transaction has asked for the batch of the open one, which then has only a part of it."""

    def is_open(self) -> bool:
        """Return whether a transaction holds the member's offsets."""
        return self._member is not None

    def refuse_call(self, call: str) -> None:
        """Raise `TransactionStateError` if a transaction is open."""
        if self._member is not None:
            raise TransactionStateError(
                f"{call} cannot be called on group {self._session.group_id!r} while a transaction holds its offsets: "
                "commit or abort the transaction first"
            )

    def begin(self) -> None:
        """Let a transaction commit this member's offsets. Until it ends, the member keeps its partitions."""
        session = self._session
        if session.settings["enable_auto_commit"]:
            raise ConfigError(
                f"group {session.group_id!r} commits its offsets itself: pass enable_auto_commit=False to "
                "consumer_group(), so that the transaction can commit them"
            )

        with Call(session):
            member = session.checked_member()
            if self._member is not None:
                self._is_batch_contested = isinstance(session.in_flight, InFlightBatch)
                raise TransactionStateError(
                    f"group {session.group_id!r} is already in a transaction, which covers all of its delivered "
                    "records: use one transaction for the whole batch, also if several tasks work on it"
                )
            self._is_batch_contested = False
            self._positions.has_cut_batch = False
            self._refuse_unfinished_loop()

            # Apply the group's changes before the partitions are held, but not if that could release the partition of
            # a record that was delivered and is not committed.
            is_rebalancing = session.callback_depth > 0
            must_rewind = self._positions.offsets_in_doubt is not None
            if not is_rebalancing and not must_rewind and not self._uncommitted_offsets(member):
                member.sync()

            self._member = member
            member.hold(True)

    def _refuse_unfinished_loop(self) -> None:
        if self._has_running_loop():
            raise TransactionStateError(
                f"a transaction with group {self._session.group_id!r} covers the whole batch from poll() or "
                "batches(), but a loop or an iterator over that batch is unfinished. For one transaction per record, "
                "use `for record in group.records():`. For one per batch, put `with store.transaction(group):` around "
                "the loop"
            )

    def _has_running_loop(self) -> bool:
        batch = self._positions.batch
        if batch is not None and batch.loops.running():
            return True
        return bool(self._positions.earlier_loops.running())

    def _has_loop_left_early(self) -> bool:
        batch = self._session.in_flight
        if isinstance(batch, InFlightBatch) and not batch.progress.is_whole(batch.loops.furthest()):
            return True
        return self._positions.has_cut_batch

    def _refuse_second_transaction(self) -> None:
        """This is checked at the commit, because a transaction may begin before the poll that gets its records."""
        batch = self._positions.batch
        # A rebalance callback's transaction is not one for the batch.
        if batch is not None and batch.progress.is_transacted and not self._session.callback_depth:
            raise TransactionStateError(
                f"an earlier transaction with group {self._session.group_id!r} has confirmed this whole list or batch: "
                f"{batch.origin()}, offsets {batch.offsets[0]} to {batch.offsets[-1]}. Those that it has not "
                "processed come again only after group.seek(). Use one transaction for the whole batch, also around "
                "a loop over a copy such as sorted(batch), or one for each record of `for record in group.records():`"
            )

    def _check_input(self) -> None:
        """Refuse a commit whose offsets would not be those of the records that the transaction has processed."""
        session = self._session
        if self._has_running_loop():
            raise TransactionStateError(
                f"a transaction with group {session.group_id!r} covers the whole batch, but an iterator over that "
                "batch is unfinished: read it to its end, as zip(…, strict=True) does, or keep it in no variable. For "
                "one transaction per record, use `for record in group.records():`"
            )
        self._refuse_second_transaction()
        if self._has_loop_left_early():
            raise TransactionStateError(
                f"a transaction with group {session.group_id!r} covers the whole list or batch, but the loop over it "
                "was left early, so nothing was stored: let the loop run to its end, and limit the batch with "
                "max_records. For a peek such as any(…), use batch[:]. For one transaction per record, use `for "
                "record in group.records():`"
            )
        if self._is_batch_contested:
            raise TransactionStateError(
                f"several transactions were begun for one batch of group {session.group_id!r}, but the first would "
                "commit all of it: use one transaction for the whole batch, also if several tasks work on it"
            )
        if self._positions.has_withdrawn_records:
            raise TransactionStateError(
                f"group {session.group_id!r} delivers the records of its failed transaction again, so repeating that "
                "transaction would store their output twice: continue the loop over the group, or poll again. To "
                "skip a record, first move past it with group.seek()"
            )

    def offsets(self) -> MemberOffsets | None:
        """Return the offsets for the transaction to commit, if any. Raises `FencedMemberError`, `ClosedError`."""
        session = self._session
        with Call(session):
            member = session.checked_member()
            # `has_forfeited` means that a partition was revoked while delivered records were uncommitted.
            if member is not self._member or member.has_forfeited:
                raise FencedMemberError(
                    f"this member was removed from group {session.group_id!r}, or lost partitions after their records "
                    "were delivered, and other members get those records: iterate again, and begin the transaction "
                    "before you take records"
                )
            self._check_input()

            if self._positions.offsets_in_doubt is not None:
                return None
            offsets = self._uncommitted_offsets(member)
            if not offsets:
                return None
            session.sends.flush()

            # After a seek backward, the transaction may end exactly at the committed offset. It would then leave no
            # trace from which `rewind` learns its outcome. So the offset where it started is committed first.
            replay_starts = {}
            for key, seek_offset in list(member.seek_offsets.items()):
                has_advanced = key in offsets and seek_offset != offsets[key]
                if has_advanced and member.committed(key) == offsets[key]:
                    replay_starts[key] = seek_offset
            if replay_starts:
                member.commit(replay_starts, {}, is_explicit=True)
            return MemberOffsets(member, offsets)

    def _uncommitted_offsets(self, member: Member[Any]) -> dict[Any, int]:
        """Return the offsets after all delivered records, except where those are committed already."""
        offsets = dict(member.positions)
        in_flight = self._session.in_flight
        if in_flight is not None:
            offsets[in_flight.partition] = in_flight.end_offset()
        return member.uncommitted(offsets)

    def end(self, offsets: Mapping[Any, int], *, is_committed: bool) -> None:
        """Release the member from its transaction, and rewind it unless that was committed.

        With `is_committed`, the transaction has stored `offsets`. Otherwise it may have, and they are empty if it has
        certainly stored nothing.
        """
        session = self._session
        member, self._member = self._member, None
        if member is None:
            return
        member.hold(False)
        member.has_forfeited = False
        if member is not session.member or not session.backend.is_open:
            return

        if is_committed:
            # The commit has succeeded, so an error here must not make it look like a failure.
            with contextlib.suppress(ClosedError, ConcurrentUseError), Call(session):
                member.record_commit(offsets)
                if session.in_flight is not None:
                    session.in_flight.record_transaction()
            return

        if self._positions.offsets_in_doubt is None:
            if session.in_flight is not None or member.uncommitted(member.positions):
                self._positions.has_withdrawn_records = True
                # Any unfinished loop began in the failed transaction, and its records will be delivered again.
                self._positions.earlier_loops.abandon()
                if self._positions.batch is not None:
                    self._positions.batch.loops.abandon()
            self._positions.begin_rewind(offsets)
            if not offsets:
                # No outcome has to be waited for, so try to rewind now. If that fails, the next request tries again.
                with contextlib.suppress(*UNAVAILABLE_ERRORS), Call(session):
                    self._positions.rewind(REWIND_TIMEOUTS.initial)
