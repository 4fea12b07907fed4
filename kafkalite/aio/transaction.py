"""Transaction: records, and a group's offsets, that tasks of a loop commit atomically.

The synchronous transaction does the work. The loop buffers what is sent. Beginning and ending take locks, so a thread
does that, in order with the steps of the group (`steps`). A commit that has begun runs to its end: a cancellation is
raised when the outcome is known.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from types import TracebackType
from typing import Any, Self, TypeVar, overload

from kafkalite.aio.consumer_group import ConsumerGroup
from kafkalite.aio.context import Context
from kafkalite.aio.steps import Steps
from kafkalite.aio.threads import settled
from kafkalite.aio.topic import Topic, handle_of
from kafkalite.api import transaction as sync
from kafkalite.api.delivery import Delivery
from kafkalite.errors import ConfigError, TransactionStateError, noted_on
from kafkalite.model import GroupMetadata, Headers, Raw, RecordMetadata, TopicPartition

K = TypeVar("K")
V = TypeVar("V")


class Transaction:
    """Records that are committed atomically; from `Producer.transaction` or `Store.transaction`, for an `async with`
    block.

    Leaving the block commits. An exception, a cancelled task's included, aborts and is raised again. A cancellation
    during the commit is raised when the outcome is known; the deliveries tell it. Records wait in memory until the
    commit.
    """

    def __init__(
        self, context: Context, make: Callable[[Any], sync.Transaction], group: ConsumerGroup[Any, Any] | None
    ) -> None:
        """`make` creates the synchronous transaction for the synchronous group."""
        if not isinstance(group, ConsumerGroup | None):
            raise ConfigError(f"group={group!r} is not valid: give a group of this store, from store.consumer_group()")
        self._context = context
        self._sync = make(None if group is None else group._sync)
        self._steps = Steps(context, "transaction") if group is None else group._steps
        self._is_open = False

    def __repr__(self) -> str:
        return f"<aio.Transaction that {self._sync._phase.value}>"

    async def __aenter__(self) -> Self:
        self._context.use()
        try:
            await self._steps.do(self._sync.__enter__)
        except asyncio.CancelledError:
            await settled(self._steps.begin(self._sync.close))
            raise
        self._is_open = True
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_open = False
        end = partial(self._sync.__exit__, kind, error, trace)
        if isinstance(error, GeneratorExit):  # the coroutine is being closed: it cannot wait
            self._steps.begin_if_open(end)
            return
        with noted_on(error, "aborting the transaction"):
            ended = self._steps.begin(end)
        await settled(ended)

    # Sending

    @overload
    async def send(
        self,
        topic: Topic[K, V],
        value: V,
        *,
        key: K | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
    ) -> Delivery[RecordMetadata]: ...
    @overload
    async def send(
        self,
        topic: str,
        value: Raw,
        *,
        key: bytes | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
    ) -> Delivery[RecordMetadata]: ...
    async def send(
        self,
        topic: Any,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
    ) -> Delivery[RecordMetadata]:
        """Add a record to the transaction. The delivery is done, and has the offset, when the block has ended.

        With `expected_end_offset` the whole transaction fails with `OffsetConflictError` unless the record gets that
        offset; records sent before it in this transaction count. Raises as the synchronous `Transaction.send`. The
        transaction then goes on without the record.
        """
        handle = handle_of(topic)
        self._refuse_over()
        return await self._added(
            self._sync.send,
            handle,
            value,
            key=key,
            partition=partition,
            timestamp_ms=timestamp_ms,
            headers=headers,
            expected_end_offset=expected_end_offset,
            expected_key_offset=expected_key_offset,
        )

    @overload
    async def send_many(
        self,
        topic: Topic[K, V],
        values: Iterable[V],
        *,
        keys: Iterable[K | None] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
        validate: bool = True,
    ) -> Delivery[dict[int, range]]: ...
    @overload
    async def send_many(
        self,
        topic: str,
        values: Iterable[Raw],
        *,
        keys: Iterable[bytes | None] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
        validate: bool = True,
    ) -> Delivery[dict[int, range]]: ...
    async def send_many(
        self,
        topic: Any,
        values: Iterable[Any],
        *,
        keys: Iterable[Any] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
        validate: bool = True,
    ) -> Delivery[dict[int, range]]:
        """Add records to the transaction, the fast path. If this raises, none of them is added. Like `send`."""
        handle = handle_of(topic)
        self._refuse_over()
        return await self._added(
            self._sync.send_many,
            handle,
            values,
            keys=keys,
            partition=partition,
            timestamps_ms=timestamps_ms,
            headers=headers,
            expected_end_offset=expected_end_offset,
            expected_key_offset=expected_key_offset,
            validate=validate,
        )

    async def _added(self, add: Callable[..., Delivery[Any]], *given: Any, **more: Any) -> Delivery[Any]:
        """Add records to the synchronous transaction, which takes no lock."""
        if self._context.is_remote:  # a topic may have to be looked up
            return await self._steps.do(partial(add, *given, **more))
        if not self._context.may_look():
            await self._context.until_may_look()
            self._refuse_over()
        return add(*given, **more)

    def _refuse_over(self) -> None:
        """Raise `TransactionStateError` unless the transaction is open. Takes no lock: a thread holds it while it ends
        the transaction.
        """
        self._context.use()
        if not self._is_open:
            self._sync._refuse_over()
            raise TransactionStateError("another task is beginning or ending this transaction: begin one for each task")

    async def send_offsets(
        self,
        offsets: Mapping[TopicPartition, int],
        group: GroupMetadata,
        *,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> None:
        """Commit *next* offsets of another consumer with the transaction; like the synchronous
        `Transaction.send_offsets`.
        """
        self._refuse_over()
        await self._steps.do(partial(self._sync.send_offsets, offsets, group, metadata=metadata))

    # Ending

    async def commit(self, timeout: float | None = None) -> None:
        """Commit the transaction before the block ends; like the synchronous `Transaction.commit`."""
        self._refuse_over()
        self._is_open = False
        try:
            await settled(self._steps.begin(partial(self._sync.commit, timeout)))
        finally:
            self._is_open = self._sync._phase is sync.Phase.OPEN  # still open if the store was busy

    async def abort(self) -> None:
        """Abort the transaction before the block ends, and rewind the group."""
        self._refuse_over()
        self._is_open = False
        await settled(self._steps.begin(self._sync.abort))

    async def close(self) -> None:
        """Abort the transaction if it is open. Closing its producer or store calls this."""
        self._is_open = False
        if not self._steps.are_over:  # closing the store aborts it
            await self._steps.do(self._sync.close)
