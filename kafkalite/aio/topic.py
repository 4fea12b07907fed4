"""Topic: appending to and reading from one topic, in tasks of a loop.

Names and meanings are those of the synchronous topic. The loop serializes values during the call, so invalid values
raise at once. A thread commits.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack

from kafkalite.aio.iteration import BatchIterator, RecordIterator
from kafkalite.aio.steps import nothing_yet
from kafkalite.aio.threads import CHORES
from kafkalite.api import topic as sync
from kafkalite.config import ConfigMapping, TopicSettings
from kafkalite.errors import ConfigError
from kafkalite.formats.serde import BatchSerde
from kafkalite.local.read import iterators
from kafkalite.local.read.iterators import RecordBatch
from kafkalite.model import Headers, Position, Record, RecordMetadata, Until
from kafkalite.storage.commit import Append, Operation

if TYPE_CHECKING:
    from kafkalite.aio.store import Store

K = TypeVar("K")
V = TypeVar("V")


class Topic(Generic[K, V]):
    """A topic of a store, from `await Store.topic(…)`."""

    def __init__(self, store: "Store", topic: sync.Topic[K, V]) -> None:
        self._store = store
        self._host = store._host
        self._appender = store._appender
        self._sync = topic
        self.name: str = topic.name
        self.key_serde: BatchSerde[K] = topic.key_serde
        self.value_serde: BatchSerde[V] = topic.value_serde

    def __repr__(self) -> str:
        count = self._sync._state.partition_count
        return f"<aio.Topic {self.name!r}, {count} partitions, of {str(self._host.store.path)!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return Topic, (self._store, self._sync)

    @property
    def partition_count(self) -> int:
        """How many partitions there are now. They are numbered from 0."""
        self._host.use()
        return self._sync.partition_count

    @property
    def settings(self) -> Mapping[str, Any]:
        """The topic's current settings, by Kafka's names with `_` for `.`."""
        self._host.use()
        return self._sync.settings

    async def alter(
        self, *, partitions: int | None = None, config: ConfigMapping | None = None, **settings: Unpack[TopicSettings]
    ) -> None:
        """Change settings of the topic for everybody; `partitions` raises the number of its partitions to this total.

        Like the synchronous `Topic.alter`.
        """
        self._host.use()
        await self._host.threads.call(lambda: self._sync.alter(partitions=partitions, config=config, **settings))

    async def repartition(self, partitions: int, *, progress: Callable[[int, int], object] | None = None) -> None:
        """Give the topic more partitions, and keep the order of each key; as the synchronous `Topic.repartition`.

        `progress` is called in a thread.
        """
        self._host.use()
        await self._host.threads.call(lambda: self._sync.repartition(partitions, progress=progress), CHORES)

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
        topic = self._sync
        state = topic._state
        log_ids = state.log_ids
        number, batch = topic._encoder.one(value, key, partition, headers, timestamp_ms, expected_end_offset)
        operation = Operation([Append(state.chosen_log(log_ids, number), batch, state, expected_end_offset)])
        if expected_key_offset is not None:
            topic._expect(operation, (key,), expected_key_offset)
        await self._appender.submit(operation, sum(len(one.batch.payload) for one in operation.appends))
        number = state.log_ids.index(operation.appends[0].log_id)
        return RecordMetadata(self.name, number, operation.offsets[0], batch.max_timestamp)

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
        topic = self._sync
        keys = keys if expected_key_offset is None or keys is None else list(keys)
        state = topic._state
        log_ids = state.log_ids
        batches = topic._encoder.many(values, keys, partition, headers, timestamps_ms, expected_end_offset)
        if not batches:
            return {}
        appends = []
        expected = expected_end_offset
        for number, batch in batches:
            appends.append(Append(state.chosen_log(log_ids, number), batch, state, expected))
            if expected is not None:
                expected += batch.count
        operation = Operation(appends)
        if expected_key_offset is not None:
            topic._expect(operation, keys, expected_key_offset)
        await self._appender.submit(operation, sum(len(one.batch.payload) for one in operation.appends))
        return topic._ranges(operation)

    def _use_to_write(self) -> None:
        self._host.use()
        self._sync._store._use_to_write()

    # Reading

    async def get(self, key: K, *, partition: int | None = None) -> Record[K, V] | None:
        """The last record of a key, or None; as the synchronous topic's."""
        self._host.use()
        return await self._host.threads.call(lambda: self._sync.get(key, partition=partition))

    def items(self) -> AsyncIterator[Record[K, V]]:
        """The last record of each key, for `async for`, as of the first one; as the synchronous topic's."""
        self._host.use()
        return RecordIterator(self._host, self._latest, in_thread=True)

    def _latest(self) -> iterators.BatchIterator[K, V]:
        return iterators.BatchIterator(self._host.engine, [self._sync._latest()], follow=False)

    def read(
        self,
        partition: int | None = None,
        *,
        key: K | None = None,
        start: Position = "earliest",
        until: Until = "end",
    ) -> AsyncIterator[Record[K, V]]:
        """Records of one partition, or of all, from `start` until `until` (exclusive), for `async for`.

        With `key` only the records of that key.

        Records are in order within a partition; partitions take turns by batch. `until="end"` ends at what is visible
        when this is called. `until=None` follows the topic without end: the loop watches a socket, and no thread waits.
        Raises as the synchronous `Topic.read`, and `ConcurrentUseError` when two tasks wait for the next record of one
        iterator.
        """
        self._host.use()
        return RecordIterator(self._host, lambda: self._batches(partition, key, start, until))

    def batches(
        self,
        partition: int | None = None,
        *,
        key: K | None = None,
        start: Position = "earliest",
        until: Until = "end",
    ) -> AsyncIterator[RecordBatch[K, V]]:
        """Like `read`, but in batches: sequences of records, with their parts as columns."""
        self._host.use()
        return BatchIterator(self._host, lambda: self._batches(partition, key, start, until))

    def tail(self, n: int = 10) -> AsyncIterator[Record[K, V]]:
        """The last `n` records of each partition, oldest first."""
        if not isinstance(n, int) or n < 0:
            raise ConfigError(f"tail({n!r}) is not valid: give the number of records, 0 or more")
        self._host.use()
        return RecordIterator(self._host, lambda: self._batches(None, None, self._last(n), "end"))

    def _batches(
        self, partition: int | None, key: K | None, start: Position, until: Until
    ) -> iterators.BatchIterator[K, V]:
        wanted = self._sync._source(partition, key, start, until)
        return iterators.BatchIterator(self._host.engine, [wanted], follow=until is None, wait=nothing_yet)

    def _last(self, n: int) -> dict[int, int]:
        first, ends = self._sync.beginning_offsets(), self._sync.end_offsets()
        return {number: max(start, ends[number] - n) for number, start in first.items()}

    async def delete_records(self, before: Mapping[int, int]) -> None:
        """Remove the records before an offset, by partition, for everybody; like the synchronous
        `Topic.delete_records`.
        """
        self._host.use()
        await self._host.threads.call(lambda: self._sync.delete_records(before))

    async def beginning_offsets(self) -> dict[int, int]:
        """The offset of the first record, by partition."""
        self._host.use()
        await self._host.until_may_look()
        return self._sync.beginning_offsets()

    async def end_offsets(self) -> dict[int, int]:
        """The offset after the last visible record, by partition."""
        self._host.use()
        await self._host.until_may_look()
        return self._sync.end_offsets()


def handle_of(topic: Any) -> Any:
    """The synchronous topic, or the name as it is."""
    if isinstance(topic, Topic):
        return topic._sync
    if isinstance(topic, str):
        return topic
    raise ConfigError(f"topic={topic!r} is not valid: give a Topic of this store, or the name of one")
