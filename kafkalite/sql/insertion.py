"""INSERT INTO topic SELECT … EMIT CHANGES: the result of a query as records of another topic, each exactly once.

A statement has a name, made from its text. It is the name of three things:

    a consumer group      its offsets say how far the statement has read
    a transactional id    a process that runs the statement takes over from the one that did so before
    a compacted topic     the groups of an aggregation; without one there is no such topic

Each chunk of records is one transaction, which commits the results, the offsets and the changed groups. So a statement
that was killed goes on where it stopped when it is run again.

`SELECT *` copies records as they are. Otherwise the value is JSON of the columns, except for those with the names of
other parts of a record: `_key`, `_timestamp`, `_headers`, and `_value` for the whole value.
"""

from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import Any, Final, NamedTuple, NoReturn

import duckdb

from kafkalite import config
from kafkalite.api.transaction import Transaction
from kafkalite.errors import OffsetOutOfRangeError, QueryError, UnknownTopicError
from kafkalite.local.groups.admin import read_offsets
from kafkalite.local.read.arrow import OWN
from kafkalite.local.read.chunk import Chunk, ChunkIterator, latest
from kafkalite.local.read.iterators import source
from kafkalite.local.transactions.transactional_id import Identity
from kafkalite.model import GroupMetadata, TopicPartition
from kafkalite.sql.aggregation import Groups
from kafkalite.sql.names import AnyTopic, handle
from kafkalite.sql.statement import Parameters
from kafkalite.sql.syntax import Node, quoted
from kafkalite.storage.handle import StoreHandle
from kafkalite.storage.maintenance.repartition import REPEATS
from kafkalite.system import clock

LONGEST_TARGET: Final = 200
"""Characters of the target's name that are in a statement's name, which may have 249."""
DIGEST_SIZE: Final = 6
TIME_FORMATS: Final = {
    "TIMESTAMP": "%Y-%m-%dT%H:%M:%S.%f",
    "TIMESTAMP WITH TIME ZONE": "%Y-%m-%dT%H:%M:%S.%fZ",
}
"""How times stand in JSON, so that a `datetime` of a dataclass can be read from them."""

PARTS: Final = {"_headers": ("MAP",), "_timestamp": ("TIMESTAMP", "DATE")}
"""The types of columns that become parts of a record. All others can be text."""


class Results(NamedTuple):
    """Records to append."""

    values: Sequence[bytes | None]
    keys: Sequence[bytes | None]
    timestamps_ms: Sequence[int]
    headers: Sequence[Any]


NOTHING: Final = Results((), (), (), ())


def name_of(target: str, words: Sequence[str], parameters: Parameters) -> str:
    """The name of a statement. Spaces and comments do not matter, nor whether the parameters are a list or a tuple."""
    values = sorted(parameters.items()) if isinstance(parameters, Mapping) else tuple(parameters)
    digest = blake2b(repr((target, words, values)).encode(), digest_size=DIGEST_SIZE).hexdigest()
    return f"sql-{target[:LONGEST_TARGET]}-{digest}"


def is_copy(node: Node) -> bool:
    """Whether a SELECT is `SELECT *`, without changes to the columns."""
    first, *others = node["select_list"]
    lists = ("exclude_list", "replace_list", "rename_list", "qualified_exclude_list", "expr", "columns")
    return not others and first["class"] == "STAR" and not any(first.get(name) for name in lists)


def copied(chunk: Chunk, rows: Sequence[tuple[int, int]]) -> Results:
    """The records of a chunk with these partitions and offsets."""
    places = {place: number for number, place in enumerate(zip(chunk.partitions, chunk.columns.offsets, strict=True))}
    columns = chunk.pick([places[row] for row in rows]).columns
    timestamps_ms = columns.timestamps_ms
    if min(timestamps_ms, default=0) < 0:  # Kafka clients can send records without a timestamp
        now = clock.now_ms()
        timestamps_ms = [now if stamp < 0 else stamp for stamp in timestamps_ms]
    return Results(columns.values, columns.keys, timestamps_ms, columns.headers)


def as_records(database: duckdb.DuckDBPyConnection, query: str) -> str:
    """A query for the parts of records: value, key, timestamp, headers."""
    found = database.sql(query)
    names = [name.lower() for name in found.columns if name not in OWN]
    if twice := next((name for name in names if names.count(name) > 1), None):
        raise QueryError(f"two columns have the name {twice!r}: give one of them another name with AS, or leave it out")
    types = dict(zip(found.columns, map(str, found.types), strict=True))
    for name, kinds in PARTS.items():
        if not types.get(name, kinds[0]).startswith(kinds):
            raise QueryError(f"the column {name} becomes that part of the record. It is {types[name]}: give {kinds[0]}")
    members = ", ".join(f"{_text(name)}, {_json(name, kind)}" for name, kind in types.items() if name not in OWN)
    value = '"_value"::VARCHAR' if "_value" in types else f"json_object({members})::VARCHAR"
    key = '"_key"::VARCHAR' if "_key" in types else "NULL"
    time = 'epoch_ms("_timestamp")' if "_timestamp" in types else "NULL"
    return f"SELECT {value}, {key}, {time}, {'_headers' if '_headers' in types else 'NULL'} FROM ({query})"


def _text(name: str) -> str:
    return "'" + name.replace("'", "''") + "'"


def _json(name: str, kind: str) -> str:
    """A column for `json_object`."""
    if kind in ("DOUBLE", "FLOAT"):
        return f"CASE WHEN isfinite({quoted(name)}) THEN {quoted(name)} END"  # JSON has no NaN
    return f"strftime({quoted(name)}, '{TIME_FORMATS[kind]}')" if kind in TIME_FORMATS else quoted(name)


def results(rows: Sequence[tuple[Any, ...]]) -> Results:
    """The records that the rows of `as_records` say."""
    now = clock.now_ms()
    return Results(
        [_encoded(value) for value, *_ in rows],
        [_encoded(key) for _, key, *_ in rows],
        [now if time in (None, -1) else time for *_, time, _ in rows],  # -1: a record without a timestamp
        [[(name, _encoded(value)) for name, value in (headers or {}).items()] for *_, headers in rows],
    )


def _encoded(text: Any) -> bytes | None:
    return None if text is None else str(text).encode()


class Insertion:
    """The transactions of one statement, from a topic into another one."""

    def __init__(self, store: StoreHandle, name: str, topic: AnyTopic, target: str) -> None:
        self._store = store
        self._engine = store._engine
        self._name = name
        self._topic = topic
        self._target = self._opened(target, topic.partition_count, {})
        self._groups: AnyTopic | None = None
        self._settings = config.defaults("producer")
        self._identity = Identity(self._engine, name)
        self.metadata = ""
        """What the statement has to know when it goes on. It is committed with its offsets."""

    def _opened(self, name: str, partitions: int, settings: Mapping[str, Any]) -> AnyTopic:
        """A topic, which is created if it is missing."""
        try:
            return handle(self._store, name, ())
        except UnknownTopicError:
            self._engine.create_topic(name, partitions, settings)
            return handle(self._store, name, ())

    def begin(self, *, has_groups: bool) -> tuple[dict[int, int], Groups]:
        """Take over the statement. Return the offsets from which it goes on, and the groups that it has kept."""
        self._identity.claim(self._settings["max_block_ms"] / 1000)
        found = read_offsets(self._engine, self._name)
        committed = {place.partition: one for place, one in found.items() if place.topic == self._topic.name}
        if any(one.metadata == REPEATS for one in committed.values()):
            raise OffsetOutOfRangeError(
                f"topic {self._topic.name!r} was repartitioned while this statement was behind, so it would process "
                f"some records twice. To start over, delete the group {self._name!r} and the topic "
                f"{self._target.name!r}. To accept the duplicates, commit the group's offsets again with "
                "store.alter_offsets()"
            )
        self.metadata = next((one.metadata for one in committed.values() if one.metadata), "")
        offsets = {number: one.offset for number, one in committed.items()}
        if not has_groups:
            return offsets, {}
        if offsets and self._name not in self._engine.topic_names():  # somebody has deleted the groups
            offsets = self._topic.beginning_offsets()
            self.commit(NOTHING, {}, offsets)
        self._groups = self._opened(self._name, 1, {"cleanup_policy": "compact"})
        groups = self._kept(self._groups)
        if groups and not offsets:  # somebody has deleted the consumer group, to begin anew
            self.commit(NOTHING, dict.fromkeys(groups), {})
            groups = {}
        return offsets, groups

    def _kept(self, topic: AnyTopic) -> Groups:
        whole = source(self._engine, topic._state, topic.key_serde, topic.value_serde, None, "earliest", "end")
        chunks = latest(ChunkIterator(self._engine, [whole], store=self._store))
        return {key: value for _, columns in chunks for key, value in zip(columns.keys, columns.values, strict=True)}

    def commit(self, found: Results, groups: Groups, positions: Mapping[int, int]) -> None:
        """Commit results, changed groups and the next offsets to read. Raises `ProducerFencedError` when another
        process has taken over, `OffsetOutOfRangeError` or `UnknownTopicError` when the topic was repartitioned or
        deleted since the records were read.
        """
        with Transaction(self._engine, _no_name, self._settings, identity=self._identity) as transaction:
            if found.values:
                transaction.send_many(
                    self._target,
                    found.values,
                    keys=found.keys,
                    timestamps_ms=found.timestamps_ms,
                    headers=found.headers,
                )
            if groups and self._groups is not None:
                transaction.send_many(self._groups, list(groups.values()), keys=list(groups))
            offsets = {TopicPartition(self._topic.name, number): offset for number, offset in positions.items()}
            transaction.send_offsets(offsets, GroupMetadata(self._name), metadata=dict.fromkeys(offsets, self.metadata))
            self._engine.current(self._topic._state)  # the offsets name their topic, and a new one may have that name


def _no_name(name: str) -> NoReturn:
    raise AssertionError(f"{name}: topics are given as handles")
