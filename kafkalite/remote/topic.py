"""Topic: appending to and reading from one topic of a cluster."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar, Unpack

from kafkalite import config as settings_table
from kafkalite.api import topic as local
from kafkalite.config import ConfigMapping, TopicSettings
from kafkalite.errors import ConfigError
from kafkalite.formats.serde import BatchSerde
from kafkalite.local.read.iterators import Batches, Source, check_partition, resolve_range
from kafkalite.model import Headers, Position, RecordMetadata, Until
from kafkalite.remote.reading import ClusterBatches
from kafkalite.remote.refusal import refuse_expectations, refuses
from kafkalite.remote.sender import one_record
from kafkalite.storage.catalogue import TopicState

if TYPE_CHECKING:
    from kafkalite.remote.store import Store

K = TypeVar("K")
V = TypeVar("V")

TABLE = "read the topic and keep the last record of each key, or mirror it into a store of kafkalite"


@refuses(
    {
        "get": TABLE,
        "items": TABLE,
        "repartition": "create a topic with more partitions, and copy the records into it",
    }
)
class Topic(local.Topic[K, V]):
    """A topic of a cluster, from `Store.topic`."""

    _store: "Store"
    _engine: Any

    def __init__(self, store: "Store", state: TopicState, key: BatchSerde[K], value: BatchSerde[V]) -> None:
        super().__init__(store, state, key, value)

    def alter(
        self, *, partitions: int | None = None, config: ConfigMapping | None = None, **settings: Unpack[TopicSettings]
    ) -> None:
        """Change settings of the topic for everybody; `partitions` raises the number of partitions to this total."""
        self._store._use_to_write()
        wanted = settings_table.given("topic", settings, config)
        if not wanted and partitions is None:
            raise ConfigError("alter() was given no setting: name at least one, such as retention_ms=…")
        self._engine.alter_topic(self._state, wanted, partitions)

    def append(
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
        """Append one record; all in-sync replicas have it on return."""
        refuse_expectations(expected_end_offset, expected_key_offset)
        self._store._use_to_write()
        columns = one_record(self._encoder, value, key, headers, timestamp_ms)
        return self._store._sender().append(self._encoder, columns, partition)

    def append_many(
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
        """Append records in one transaction; return the offsets of each partition's records, in order."""
        refuse_expectations(expected_end_offset, expected_key_offset)
        with self._store.transaction() as transaction:
            sent = transaction.send_many(
                self, values, keys=keys, partition=partition, timestamps_ms=timestamps_ms, headers=headers
            )
        return sent.result()

    def delete_records(self, before: Mapping[int, int]) -> None:
        """Remove the records before an offset, for everybody: `{partition: offset}`."""
        self._store._use_to_write()
        for partition in before:
            check_partition(self._state, partition)
        if before:  # Kafka reads -1 as "everything", and fails each partition separately
            local.check_deletion(self.name, before, self._engine.bounds(self._now(), list(before)))
            self._engine.delete_records(self._state, before)

    def _batches(self, partition: int | None, key: K | None, start: Position, until: Until) -> Batches[K, V]:
        self._store._use()
        raw = None if key is None else self._encoder.raw_key(key)
        wanted = self._source(partition, None, start, until)
        return ClusterBatches(self._engine, [wanted], follow=until is None, store=self._store, key=raw)

    def _source(self, partition: int | None, _key: K | None, start: Position, until: Until) -> Source:
        state = self._engine.current(self._state)
        partitions = range(state.partition_count) if partition is None else [check_partition(state, partition)]
        ranges = resolve_range(state, partitions, start, until, self._engine)
        grows = until is None and partition is None and not isinstance(start, Mapping)
        return Source(state, self.key_serde, self.value_serde, ranges, grows)

    def _bounds(self) -> dict[int, tuple[int, int]]:
        return dict(self._engine.bounds(self._now(), range(self._state.partition_count)))

    def _high_watermarks(self) -> dict[int, int]:
        return dict(self._engine.high_watermarks(self._now()))
