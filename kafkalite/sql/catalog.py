"""What the store keeps about persistent queries. All of it is in topics and groups, so every backend can hold it.

    the topic `_sql`            `query:NAME` is a `Definition`; for `columns:TOPIC`, see `formats.tables.declared`
    the group `sql-NAME-ID`     the query's offsets
    the topic `_sql-NAME-ID`    its `state`, and its `QueryCheckpoint` as the last record of every commit
    the transactional id        `sql-NAME`: whoever runs, replaces or drops the query fences its previous holder

The ID is new with each creation, so a query never finds what a dropped query of the same name has left behind.
"""

import time
from contextlib import suppress
from typing import Annotated, Any, Final, Literal
from zlib import crc32

import msgspec

from kafkalite import KafkaTimeoutError, Store
from kafkalite.errors import (
    QueryError,
    TopicSettingsError,
    UnknownTopicError,
)
from kafkalite.formats.decoded import entry
from kafkalite.formats.records.dead_letter import LATE_SUFFIX
from kafkalite.formats.tables.declared import KEY_PREFIX, TOPIC, Declaration
from kafkalite.formats.tables.readers import MAX_OFFSET, offset_ranges, read_ranges
from kafkalite.runtime.log import RepeatedLog
from kafkalite.sql.claim import Claim
from kafkalite.sql.event_time import NO_TIME
from kafkalite.sql.statement import Select
from kafkalite.sql.topics import RawTopic

rarely: Final = RepeatedLog("kafkalite.sql")

QUERY: Final = b"query:"
CHECKPOINT: Final = b"checkpoint"
MAX_NAME_CHARACTERS: Final = 200
"""How much of a query's name is used in the names of its group and its topic, which are limited to 249 characters."""
OPEN_TRANSACTION_SECONDS: Final = 90.0
"""How long to wait for an open transaction. Apache Kafka aborts that of a killed process after 60 seconds."""
VISIBILITY_POLL_SECONDS: Final = 0.02


_Name = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9._-]+\Z")]
_TopicName = Annotated[str, msgspec.Meta(pattern=r"\A(?!\.\.?\Z)[A-Za-z0-9._-]{1,249}\Z")]


class Definition(msgspec.Struct, frozen=True):
    """A persistent query."""

    name: _Name
    id: Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9]{1,32}\Z")]
    kind: Literal["INSERT", "STREAM", "TABLE"]
    sql: str
    """The statement, as it was written."""
    select: Select
    parameters: dict[str, str]
    """The SQL literal of each parameter."""
    now: str
    """The value of `now()`."""
    sources: Annotated[list[_TopicName], msgspec.Meta(min_length=1)]
    """The topic that the query follows, and those that it joins."""
    target: _TopicName
    on_error: str
    dead_letter: str | None
    types: dict[str, dict[str, str]]
    """The column types when the query was created, by topic."""
    typed: list[str]
    """The topics that can be decoded only with the application's serdes."""
    reads_table: bool
    end_offsets: dict[int, int]
    """The source's end offsets when the query was created. It must not miss a record after them."""
    clears_target: bool
    """Whether the first run deletes the rows that a dropped query has left in the target."""
    revision: int = 0
    """How often the query was replaced."""
    start_offsets: dict[int, int] = {}
    """Where the first run begins, if not at the start of the source: see `unnamed_inserts`."""
    upcast: list[str] = []
    """Those of the `typed` topics whose handles had an `upcast`."""

    @property
    def late_name(self) -> str:
        """The name of the topic for the query's late records, without its suffix."""
        return self.name[:MAX_NAME_CHARACTERS]

    @property
    def outputs(self) -> set[str]:
        """The topics to which the query writes results, dead letters or late records."""
        names = {self.target}
        if self.dead_letter is not None:
            names.add(self.dead_letter)
        if self.select.window is not None:
            names.add(self.late_name + LATE_SUFFIX)
        return names

    @property
    def group_id(self) -> str:
        """The consumer group that has the query's offsets."""
        return f"sql-{self.name[:MAX_NAME_CHARACTERS]}-{self.id}"

    @property
    def state_topic(self) -> str:
        """The topic that has the query's state."""
        return f"_{self.group_id}"


class TargetVersion(msgspec.Struct, frozen=True, array_like=True):
    """The properties of the target topic that determine which partition has a key.

    It is stored as an array. The releases of store format 1 wrote a third element, which decoding ignores.
    """

    topic_id: str
    partitions: int


class QueryCheckpoint(msgspec.Struct):
    """The progress of a query, as of a commit."""

    source_id: str
    revision: int
    types: dict[str, dict[str, str]]
    positions: dict[int, int] = {}
    target: TargetVersion | None = None
    stream_times_ms: dict[int, int] = {}
    watermark_ms: int = NO_TIME
    may_have_missed_tombstone: bool = False
    counts: dict[str, int] = {}
    error: str | None = None
    """Why the last run stopped, if it failed."""
    idle: list[int] = []
    """The partitions that are idle, in ascending order."""


def key_of(name: str) -> bytes:
    """Return the key of a query's definition. Names ignore case."""
    return QUERY + name.lower().encode()


def existing(store: Store, name: str) -> RawTopic | None:
    """Return a topic, or None if it does not exist."""
    with suppress(UnknownTopicError):
        return store.topic(name, create=False)
    return None


def open_or_create(store: Store, name: str, **settings: Any) -> RawTopic:
    """Open a topic, and create it with these settings if it is missing."""
    with suppress(UnknownTopicError):
        return store.topic(name, create=False)
    with suppress(TopicSettingsError):  # another process created it first
        store.topic(name, **settings)
    return store.topic(name, create=False)


def catalog_topic(store: Store) -> RawTopic:
    """Open the topic of definitions and columns, and create it if it is missing."""
    return open_or_create(store, TOPIC, partitions=1, cleanup_policy="compact")


def read_latest(store: Store, name: str) -> dict[bytes, bytes]:
    """Return the last value of each key of a topic, including all transactions that have ended by now."""
    topic = existing(store, name)
    if topic is None:
        return {}

    # An open transaction hides the records after it, so wait until the last stable offsets reach the current ends.
    ends = topic.end_offsets(isolation_level="read_uncommitted")
    deadline = time.monotonic() + OPEN_TRANSACTION_SECONDS
    while any(end < ends.get(partition, 0) for partition, end in topic.end_offsets().items()):
        if time.monotonic() > deadline:
            raise KafkaTimeoutError(
                f"topic {name!r} has had an open transaction for {OPEN_TRANSACTION_SECONDS:g} s: try again"
            )
        time.sleep(VISIBILITY_POLL_SECONDS)

    values: dict[Any, bytes] = {}
    ranges = {number: range(offsets.start, MAX_OFFSET) for number, offsets in offset_ranges(topic).items() if offsets}
    for batch in read_ranges(topic, ranges):
        for key, value in zip(batch.keys, batch.values, strict=True):
            if value is None:
                values.pop(key, None)
            else:
                values[key] = value
    return values


class Catalog:
    """The content of the topic `_sql` at one time.

    Attributes:
        queries: The definitions, by their names in lowercase.
    """

    def __init__(self, store: Store) -> None:
        self._records = read_latest(store, TOPIC)
        self.queries: dict[str, Definition] = {}
        for key, value in self._records.items():
            if not key or not key.startswith(QUERY):
                continue
            definition = entry(TOPIC, key, value, Definition)
            if definition is None:
                continue

            if key == key_of(definition.name):
                self.queries[definition.name.lower()] = definition
            else:
                rarely.warning(
                    "the record with key %.200r in topic %r has another query's name: it is ignored", key, TOPIC
                )

    def columns(self, topic: RawTopic) -> dict[str, Any] | None:
        """Return the entry for a topic's columns, unless it is for a deleted topic of the same name."""
        key = KEY_PREFIX + topic.name.encode()
        declaration = entry(TOPIC, key, self._records.get(key), Declaration)
        if declaration is None or declaration.topic_id != topic.topic_id:
            return None
        return msgspec.structs.asdict(declaration)

    def is_declared(self, topic: RawTopic) -> bool:
        """Return whether a user has declared a topic's columns."""
        columns = self.columns(topic)
        return columns is not None and bool(columns["fixed"])


def columns_record(topic: RawTopic, types: dict[str, str], *, is_fixed: bool) -> dict[bytes, bytes | None]:
    """Return the record that stores a topic's columns."""
    return {KEY_PREFIX + topic.name.encode(): msgspec.json.encode(Declaration(topic.topic_id, types, is_fixed))}


def last_checkpoint(store: Store, definition: Definition) -> QueryCheckpoint | None:
    """Return a query's checkpoint without reading its state, or None if it has never run."""
    try:
        records = list(store.topic(definition.state_topic, create=False).tail(1))
    except UnknownTopicError:
        return None
    if not records:
        return None

    checkpoint = entry(definition.state_topic, records[0].key, records[0].value, QueryCheckpoint)
    if checkpoint is None:
        return QueryCheckpoint("", definition.revision, definition.types, error=str(_malformed_state(definition)))
    return checkpoint


def verified_checkpoint(definition: Definition, saved: dict[bytes, bytes]) -> QueryCheckpoint:
    """Remove the checkpoint from a query's saved state, and return it. Raises `QueryError` if anything is malformed."""
    try:
        checkpoint = msgspec.json.decode(saved.pop(CHECKPOINT), type=QueryCheckpoint)
        for key, value in saved.items():
            if not key:
                raise _malformed_state(definition)
            msgspec.msgpack.decode(value, type=msgspec.Raw)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise _malformed_state(definition) from error
    return checkpoint


def _malformed_state(definition: Definition) -> QueryError:
    """Return the error for a query whose topic has a record that the query has not written."""
    return QueryError(
        f"the state of the query {definition.name!r}, in the topic {definition.state_topic!r}, is malformed: DROP the "
        "query, and create it again"
    )


def claim_query(store: Store, name: str) -> Claim:
    """Take the exclusive right to run or change a query."""
    short_name = name.lower()
    if len(name) > MAX_NAME_CHARACTERS:
        short_name = f"{short_name[:MAX_NAME_CHARACTERS]}-{crc32(short_name.encode()):x}"
    return Claim(store, f"sql-{short_name}", f"the query {name!r} was started again, replaced or dropped")
