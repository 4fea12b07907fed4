"""The transactions of a transactional pool: one for each attempt, which also commits the offset after its records.

A handler fills its transaction in any thread. Only the member's thread commits it, after the attempt has ended in time.
It covers one partition, so several can be open at once, unlike those that hold all offsets of a group's member.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.store import Store
from kafkalite.api.transaction import Transaction, TransactionPhase, begin_without_block
from kafkalite.backend.protocols import MemberOffsets
from kafkalite.config import MIB
from kafkalite.errors import KafkaliteError, TransactionStateError

MAX_BYTES: Final = 8 * MIB
"""A transaction that has buffered this much takes no more input records."""


class AttemptTransaction:
    """The transaction of one attempt. Creating this begins it."""

    def __init__(self, store: Store, adapt: Callable[[Transaction], object] | None) -> None:
        handle = store._handle
        self._owner = _AttemptOffsets(store)
        self._transaction = Transaction(handle, handle.writer, store._own_topic, handle.writer_settings, self._owner)
        begin_without_block(self._transaction)

        self.for_handler: Any = self._transaction
        """The handler's argument `tx`."""
        if adapt is not None:
            self.for_handler = adapt(self._transaction)

    def enclose(self) -> None:
        """Make the transaction enclose the current context, which is the handler's."""
        self._transaction._scope.enter()

    def is_open(self) -> bool:
        """Return False if the handler has tried to end the transaction itself."""
        return self._transaction._phase is TransactionPhase.OPEN

    def has_room(self) -> bool:
        """Return whether the handler should get another record in this transaction."""
        transaction = self._transaction
        # This runs for each record, so it calls no other method.
        is_open = transaction._phase is TransactionPhase.OPEN
        is_shareable = not transaction._expectations and not transaction._scans
        return is_open and is_shareable and transaction._batches.bytes < MAX_BYTES

    def has_expected_offsets(self) -> bool:
        """Return whether the handler has scanned or passed `expected_key_offset`, which both ignore what was sent."""
        return bool(self._transaction._expectations or self._transaction._scans)

    def lookup_ms(self) -> int:
        """Return how long the handler has waited for the metadata of topics. Each transaction asks for it again."""
        return self._transaction._lookup_ms

    def has_outdated_reads(self) -> bool:
        """Return whether anything that the handler has read is known to have changed. The transaction may be over."""
        try:
            return self._transaction._is_any_view_outdated() or self.has_outdated_scans()
        except KafkaliteError:
            return False

    def has_outdated_scans(self) -> bool:
        """Like `has_outdated_reads`, for scans alone."""
        try:
            return self._transaction._is_any_scan_outdated()
        except KafkaliteError:
            return False

    def commit(self, offsets: MemberOffsets) -> None:
        """Store the handler's records together with these offsets. Raises the errors of `Transaction`."""
        self._owner.offsets = offsets
        self._transaction.commit()

    def close(self) -> None:
        """Abort the transaction if it is open."""
        self._transaction.close()


class _AttemptOffsets:
    """The `OffsetOwner` of an attempt's transaction. It has offsets only when the pool commits."""

    group_id = ""

    def __init__(self, store: Store) -> None:
        self._backend = store._backend
        self.offsets: MemberOffsets | None = None

    def _begin_transaction(self) -> None:
        """Do nothing: the worker keeps the partition for as long as the attempt runs."""

    def _transaction_offsets(self) -> MemberOffsets:
        if self.offsets is None:
            raise TransactionStateError("the pool commits this transaction when the handler returns: remove commit()")
        return self.offsets

    def _end_transaction(self, offsets: Mapping[Any, int], *, is_committed: bool) -> None:
        """Do nothing: the worker moves the partition's position."""


class Transactions:
    """Begins the transactions of one worker."""

    def __init__(self, store: Store, transactional_id: str, *, is_async: bool) -> None:
        self._store = store
        self._adapt = _async_adapter(store) if is_async else None

        handle = store._handle
        if store._backend.keeps_transactions_open:
            # Claiming the id of a killed worker aborts its transaction, which would block readers until its timeout.
            handle.writer_settings = handle.writer_settings | {"transactional_id": transactional_id}
            handle.writer = store._backend.writer(handle.writer_settings)
            handle.writer.claim(DEFAULT_TIMEOUT)

    def begin(self) -> AttemptTransaction:
        """Return a new open transaction."""
        return AttemptTransaction(self._store, self._adapt)


def _async_adapter(store: Store) -> Callable[[Transaction], object]:
    """Return a function that wraps an open transaction for an `async def` handler."""
    from kafkalite import aio  # noqa: PLC0415  (other workers start faster without these)
    from kafkalite.aio.context import Context  # noqa: PLC0415
    from kafkalite.system.loop.threads import Threads  # noqa: PLC0415

    context = Context(store, Threads())

    def adapt(transaction: Transaction) -> aio.Transaction:
        wrapper = aio.Transaction(context, lambda _: transaction, None)
        wrapper._mark_open()
        return wrapper

    return adapt
