"""Topic: appending to and reading from one topic, in tasks of a loop.

Names and meanings are those of the synchronous topic. The loop serializes values during the call, so invalid values
raise at once. A thread commits.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, Unpack

from kafkalite.aio.iteration import BatchIterator, RecordIterator
from kafkalite.aio.steps import nothing_yet
from kafkalite.aio.threads import CHORES
from kafkalite.api import topic as sync
from kafkalite.api.batches import RecordBatch
from kafkalite.backend import Commit
from kafkalite.config import ConfigMapping, TopicSettings
from kafkalite.errors import ConfigError
from kafkalite.formats.serde import BatchSerde
from kafkalite.model import Headers, Position, Record, RecordMetadata, Until
from kafkalite.storage.catalogue import TopicState
from kafkalite.system.clock import check_timeout

if TYPE_CHECKING:
    from kafkalite.aio.store import Store

K = TypeVar("K")
V = TypeVar("V")


class Topic(Generic[K, V]):
    """A topic of a store, from `await Store.topic(…)`."""

    def __init__(self, store: "Store", topic: sync.Topic[K, V]) -> None:
        self._store = store
        self._context = store._context
        self._appender = store._appender
        self._sync = topic
        self.name: str = topic.name
        self.key_serde: BatchSerde[K] = topic.key_serde
        self.value_serde: BatchSerde[V] = topic.value_serde

    def __repr__(self) -> str:
        count = self._sync._state.partition_count
        return f"<aio.Topic {self.name!r}, {count} partitions, of {self._context.backend.location!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return Topic, (self._store, self._sync)

    @property
    def partition_count(self) -> int:
        """How many partitions there are now. They are numbered from 0. Over `kafka://`, as of the last lookup."""
        return self._state().partition_count

    @property
    def topic_id(self) -> str:
        """Kafka's topic id (KIP-516), in base64. A topic that is deleted and created again gets a new one."""
        return self._sync.topic_id

    def _state(self) -> TopicState:
        self._context.use()
        return self._sync._state if self._context.is_remote else self._sync._now()

    @property
    def settings(self) -> Mapping[str, Any]:
        """The topic's current settings, by Kafka's names with `_` for `.`. Over `kafka://`, as of the last lookup."""
        return dict(self._state().settings)

    async def alter(
        self, *, partitions: int | None = None, config: ConfigMapping | None = None, **settings: Unpack[TopicSettings]
    ) -> None:
        """Change settings of the topic for everybody; `partitions` raises the number of its partitions to this total.

        Like the synchronous `Topic.alter`.
        """
        self._context.use()
        await self._context.threads.call(lambda: self._sync.alter(partitions=partitions, config=config, **settings))

    async def repartition(self, partitions: int, *, progress: Callable[[int, int], object] | None = None) -> None:
        """Give the topic more partitions, and keep the order of each key; as the synchronous `Topic.repartition`.

        `progress` is called in a thread.
        """
        self._context.use()
        await self._context.threads.call(lambda: self._sync.repartition(partitions, progress=progress), CHORES)

    # Appending

    async def append(
        self,
        value: V,
        *,
        key: K | None = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
    ) -> RecordMetadata:
        """Append one record; it is committed on return. What tasks append at the same time shares a commit.

        Cancelling the task does not take the record back. Raises as the synchronous `Topic.append`.
        """
        self._use_to_write()
        arguments = value, key, partition, headers, timestamp_ms, expected_end_offset, expected_key_offset
        commit, number = await self._context.encode(partial(self._sync._one, *arguments))
        await self._commit(commit)
        return self._sync._metadata(commit, number)

    async def append_many(
        self,
        values: Iterable[V],
        *,
        keys: Iterable[K | None] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
        expected_end_offset: int | None = None,
        expected_key_offset: int | None = None,
    ) -> dict[int, range]:
        """Append records in one atomic commit; return the offsets of each partition's records, in order.

        `keys`, `timestamps_ms` and `headers` are as long as `values`. Raises as `append`, appending nothing. Cancelling
        the task does not take the records back.
        """
        self._use_to_write()
        arguments = values, keys, partition, timestamps_ms, headers, expected_end_offset, expected_key_offset
        commit = await self._context.encode(partial(self._sync._many, *arguments))
        if commit.appends:
            await self._commit(commit)
        return self._sync._ranges(commit)

    def _commit(self, commit: Commit) -> Awaitable[object]:
        return self._appender.submit(commit, sum(len(one.batch.payload) for one in commit.appends))

    def _use_to_write(self) -> None:
        self._context.use()
        self._sync._handle.use_to_write()

    # Reading

    async def get(self, key: K, *, partition: int | None = None) -> Record[K, V] | None:
        """The last record of a key, or None; as the synchronous topic's."""
        self._context.use()
        return await self._context.threads.call(lambda: self._sync.get(key, partition=partition))

    def items(self) -> AsyncIterator[Record[K, V]]:
        """The last record of each key, for `async for`, as of the first one; as the synchronous topic's."""
        self._context.use()
        return RecordIterator(self._context, self._sync._table_reader, in_thread=True)

    def read(
        self,
        partition: int | None = None,
        *,
        key: K | None = None,
        start: Position = "earliest",
        until: Until = "end",
        timeout: float | None = None,
    ) -> AsyncIterator[Record[K, V]]:
        """Records of one partition, or of all, from `start` until `until` (exclusive), for `async for`.

        With `key` only the records of that key.

        Records are in order within a partition; partitions take turns by batch. `until="end"` ends at what is visible
        when this is called. `until=None` follows the topic without end: the loop watches a socket, and no thread waits.
        Raises as the synchronous `Topic.read`, and `ConcurrentUseError` when two tasks wait for the next record of one
        iterator.
        """
        self._context.use()
        check_timeout(timeout)
        return RecordIterator(
            self._context, partial(self._sync._reader, partition, key, start, until, nothing_yet), timeout
        )

    def batches(
        self,
        partition: int | None = None,
        *,
        key: K | None = None,
        start: Position = "earliest",
        until: Until = "end",
        timeout: float | None = None,
    ) -> AsyncIterator[RecordBatch[K, V]]:
        """Like `read`, but in batches: sequences of records, with their parts as columns."""
        self._context.use()
        check_timeout(timeout)
        return BatchIterator(
            self._context, partial(self._sync._reader, partition, key, start, until, nothing_yet), timeout
        )

    def tail(self, n: int = 10) -> AsyncIterator[Record[K, V]]:
        """The last `n` records of each partition, oldest first."""
        self._context.use()
        sync._check_tail(n)
        return RecordIterator(self._context, partial(self._sync._tail_reader, n), in_thread=True)

    async def delete_records(self, before: Mapping[int, int]) -> None:
        """Remove the records before an offset, by partition, for everybody; like the synchronous
        `Topic.delete_records`.
        """
        self._context.use()
        await self._context.threads.call(lambda: self._sync.delete_records(before))

    async def beginning_offsets(self) -> dict[int, int]:
        """The offset of the first record, by partition."""
        self._context.use()
        return await self._context.look_up(self._sync.beginning_offsets)

    async def end_offsets(
        self, *, isolation_level: Literal["read_committed", "read_uncommitted"] = "read_committed"
    ) -> dict[int, int]:
        """The offset after the last visible record, by partition."""
        self._context.use()
        return await self._context.look_up(partial(self._sync.end_offsets, isolation_level=isolation_level))


def handle_of(topic: Any) -> Any:
    """The synchronous topic, or the name as it is."""
    if isinstance(topic, Topic):
        return topic._sync
    if isinstance(topic, str):
        return topic
    raise ConfigError(f"topic={topic!r} is not valid: give a Topic of this store, or the name of one")
