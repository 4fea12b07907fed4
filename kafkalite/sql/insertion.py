"""INSERT INTO topic SELECT … EMIT CHANGES: writes the result of a query to another topic, exactly once.

A statement has a name that is derived from its text. Three things have that name:

    a consumer group      its offsets record how far the statement has read
    a transactional id    a process that runs the statement fences the previous one
    a compacted topic     the groups of an aggregation, if there is one

Each chunk of records is one transaction, which commits the results, the offsets and the changed groups. A statement
that was killed therefore resumes where it stopped.

`SELECT *` copies records unchanged. Otherwise, the value is a JSON object of the columns, except those named after
other parts of a record: `_key`, `_timestamp`, `_headers`, and `_value` for the entire value.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from hashlib import blake2b
from itertools import groupby
from typing import Any, Final, NamedTuple
from weakref import WeakValueDictionary

import duckdb

from kafkalite import (
    ClosedError,
    GroupMetadata,
    GroupNotFoundError,
    GroupPartition,
    OffsetOutOfRangeError,
    Producer,
    ProducerFencedError,
    QueryError,
    Store,
    TopicPartition,
    TopicSettingsError,
    Transaction,
    TransactionStateError,
)
from kafkalite.formats.tables.chunk import Chunk, from_batches, latest
from kafkalite.formats.tables.layout import METADATA_COLUMNS
from kafkalite.model import REPEATS
from kafkalite.sql.aggregation import Groups
from kafkalite.sql.statement import Parameters
from kafkalite.sql.syntax import Node, quoted
from kafkalite.sql.topics import RawTopic

MAX_TARGET_CHARACTERS: Final = 200
"""How much of the target's name is used in a statement's name, which is limited to 249 characters."""
NO_TIMESTAMP: Final = -1
DIGEST_SIZE: Final = 6
TIME_FORMATS: Final = {
    "TIMESTAMP": "%Y-%m-%dT%H:%M:%S.%f",
    "TIMESTAMP WITH TIME ZONE": "%Y-%m-%dT%H:%M:%S.%fZ",
}
"""The JSON format of timestamps, which a `datetime` field of a dataclass can decode."""

PART_TYPES: Final = {"_headers": ("MAP",), "_timestamp": ("TIMESTAMP", "DATE")}
"""The required types of columns that become parts of a record. All other parts are cast to text."""


class Results(NamedTuple):
    """Records to append."""

    values: Sequence[bytes | None]
    keys: Sequence[bytes | None]
    timestamps_ms: Sequence[int]
    """`NO_TIMESTAMP` stands for the time of the append."""
    headers: Sequence[Any]


NOTHING: Final = Results((), (), (), ())


def name_of(target: str, words: Sequence[str], parameters: Parameters) -> str:
    """Return a statement's name. It ignores whitespace, comments, and whether parameters are a list or a tuple."""
    values = sorted(parameters.items()) if isinstance(parameters, Mapping) else tuple(parameters)
    digest = blake2b(repr((target, words, values)).encode(), digest_size=DIGEST_SIZE).hexdigest()
    return f"sql-{target[:MAX_TARGET_CHARACTERS]}-{digest}"


def is_copy(node: Node) -> bool:
    """Return whether a SELECT is a plain `SELECT *`."""
    first, *others = node["select_list"]
    lists = ("exclude_list", "replace_list", "rename_list", "qualified_exclude_list", "expr", "columns")
    return not others and first["class"] == "STAR" and not any(first.get(name) for name in lists)


def copied(chunk: Chunk, rows: Sequence[tuple[int, int]]) -> Results:
    """Return the records of a chunk that have these partitions and offsets."""
    indexes = {
        position: index for index, position in enumerate(zip(chunk.partitions, chunk.columns.offsets, strict=True))
    }
    columns = chunk.pick([indexes[row] for row in rows]).columns
    timestamps_ms = columns.timestamps_ms
    if min(timestamps_ms, default=0) < NO_TIMESTAMP:  # Kafka clients can send any negative timestamp
        timestamps_ms = [max(timestamp_ms, NO_TIMESTAMP) for timestamp_ms in timestamps_ms]
    return Results(columns.values, columns.keys, timestamps_ms, columns.headers)


def as_records(database: duckdb.DuckDBPyConnection, query: str) -> str:
    """Wrap a query so that it returns the value, key, timestamp and headers of each record."""
    relation = database.sql(query)
    names = [name.lower() for name in relation.columns if name not in METADATA_COLUMNS]
    if duplicate := next((name for name in names if names.count(name) > 1), None):
        raise QueryError(f"two columns have the name {duplicate!r}: rename one with AS, or remove it")
    types = dict(zip(relation.columns, map(str, relation.types), strict=True))
    for name, kinds in PART_TYPES.items():
        if not types.get(name, kinds[0]).startswith(kinds):
            raise QueryError(f"the column {name} becomes part of the record, but is {types[name]}: use {kinds[0]}")
    members = ", ".join(
        f"{_string_literal(name)}, {_json(name, kind)}" for name, kind in types.items() if name not in METADATA_COLUMNS
    )
    value = '"_value"::VARCHAR' if "_value" in types else f"json_object({members})::VARCHAR"
    key = '"_key"::VARCHAR' if "_key" in types else "NULL"
    time = 'epoch_ms("_timestamp")' if "_timestamp" in types else "NULL"
    return f"SELECT {value}, {key}, {time}, {'_headers' if '_headers' in types else 'NULL'} FROM ({query})"


def _string_literal(name: str) -> str:
    return "'" + name.replace("'", "''") + "'"


def _json(name: str, kind: str) -> str:
    """Return the SQL for a column as an argument of `json_object`."""
    if kind in ("DOUBLE", "FLOAT"):
        return f"CASE WHEN isfinite({quoted(name)}) THEN {quoted(name)} END"  # JSON has no NaN
    return f"strftime({quoted(name)}, '{TIME_FORMATS[kind]}')" if kind in TIME_FORMATS else quoted(name)


def results(rows: Sequence[tuple[Any, ...]]) -> Results:
    """Convert the rows of an `as_records` query to records."""
    return Results(
        [_encoded(value) for value, *_ in rows],
        [_encoded(key) for _, key, *_ in rows],
        [NO_TIMESTAMP if time is None else time for *_, time, _ in rows],
        [[(name, _encoded(value)) for name, value in (headers or {}).items()] for *_, headers in rows],
    )


def _encoded(text: Any) -> bytes | None:
    return None if text is None else str(text).encode()


def _send(transaction: Transaction, topic: RawTopic, records: Results) -> None:
    """Send the records in order. Those without a timestamp are sent without one, and get the current time."""
    start = 0
    for is_missing, run in groupby(records.timestamps_ms, lambda timestamp_ms: timestamp_ms == NO_TIMESTAMP):
        timestamps_ms = list(run)
        part = slice(start, start + len(timestamps_ms))
        transaction.send_many(
            topic,
            records.values[part],
            keys=records.keys[part],
            timestamps_ms=None if is_missing else timestamps_ms,
            headers=records.headers[part],
        )
        start = part.stop


class Insertion:
    """The transactions of one statement, from a source topic into a target topic."""

    def __init__(self, store: Store, name: str, source: RawTopic, target: str) -> None:
        self._store = store
        self._name = name
        self._source = source
        self._target = self._open_or_create(target, partitions=source.partition_count)
        self._groups: RawTopic | None = None
        self._producer: Producer | None = None
        self._is_fenced = False
        self.metadata = ""
        """The state that the statement needs to resume. It is committed with the offsets."""

    def _open_or_create(self, name: str, **settings: Any) -> RawTopic:
        if name not in self._store.topics():
            with suppress(TopicSettingsError):  # another process created it first
                self._store.topic(name, **settings)
        return self._store.topic(name, create=False)

    def begin(self, *, has_groups: bool) -> tuple[dict[int, int], Groups]:
        """Fence earlier runs of the statement. Return the offsets to resume from, and the saved groups."""
        key = id(self._store), self._name
        previous, _running[key] = _running.get(key), self
        if previous is not None:
            previous.fence()
        self._producer = self._store.producer(transactional_id=self._name)
        committed = self._committed()
        if any(one.metadata == REPEATS for one in committed):
            raise OffsetOutOfRangeError(
                f"topic {self._source.name!r} was repartitioned while this statement was behind, so it would process "
                f"some records twice. To start over, delete the group {self._name!r} and the topic "
                f"{self._target.name!r}. To accept the duplicates, commit the group's offsets again with "
                "store.alter_offsets()"
            )
        self.metadata = next((one.metadata for one in committed if one.metadata), "")
        offsets = {one.partition: one.committed for one in committed if one.committed is not None}
        if not has_groups:
            return offsets, {}
        if offsets and self._name not in self._store.topics():  # the saved groups were deleted
            offsets = self._source.beginning_offsets()
            self.commit(NOTHING, {}, offsets)
        self._groups = self._open_or_create(self._name, partitions=1, cleanup_policy="compact")
        groups: Groups = {}
        for _, columns in latest(from_batches(self._groups.batches())):
            groups.update(zip(columns.keys, columns.values, strict=True))
        if groups and not offsets:  # the consumer group was deleted, to start over
            self.commit(NOTHING, dict.fromkeys(groups), {})
            groups = {}
        return offsets, groups

    def _committed(self) -> list[GroupPartition]:
        try:
            (group,) = self._store.groups(self._name)
        except GroupNotFoundError:
            return []
        return [one for one in group.partitions if one.topic == self._source.name]

    def commit(self, records: Results, groups: Groups, positions: Mapping[int, int]) -> None:
        """Atomically commit result records, changed groups, and the next offsets to read.

        Raises:
            ProducerFencedError: Another run of the statement has taken over.
            OffsetOutOfRangeError: The source was repartitioned after the records were read.
            UnknownTopicError: The source was deleted after the records were read.
        """
        assert self._producer is not None
        offsets = {TopicPartition(self._source.name, number): offset for number, offset in positions.items()}
        try:
            with self._producer.transaction() as transaction:
                self._check_not_fenced()
                _send(transaction, self._target, records)
                if groups and self._groups is not None:
                    transaction.send_many(self._groups, list(groups.values()), keys=list(groups))
                metadata = dict.fromkeys(offsets, self.metadata)
                transaction.send_offsets(offsets, GroupMetadata(self._name), metadata=metadata)
                _ = self._source.partition_count  # raises if the name in the offsets now belongs to another topic
        except (ClosedError, TransactionStateError):
            self._check_not_fenced()
            raise

    def fence(self) -> None:
        """Prevent further commits. A commit in progress is either aborted or complete when this returns."""
        self._is_fenced = True
        self.close()

    def _check_not_fenced(self) -> None:
        if self._is_fenced:
            raise ProducerFencedError(f"statement {self._name!r} was started again, and the new run has taken over")

    def close(self) -> None:
        """Close the producer."""
        if self._producer is not None:
            self._producer.close()


_running: Final[WeakValueDictionary[tuple[int, str], Insertion]] = WeakValueDictionary()
"""The latest run of each statement on each `Store`.

The producers of one `Store` share their claim of a transactional id, so they do not fence each other.
"""
