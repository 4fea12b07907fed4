r"""Records as Arrow: the columns of a topic, and its records as rows.

    the fields of the values   see `columns` and `kinds`
    _key                       text, unless a type or a schema describes the keys
    _partition _offset _timestamp
    _headers                   a map of text; if a name repeats, the last value
    _error                     why a key, a value or a field cannot be read; otherwise null
    _value                     the whole value as text, if values have no fields, or on request
    _key_bytes _value_bytes    the raw bytes, on request
    _is_tombstone              whether the value is null, on request

In the text of keys and headers, `\xNN` stands for a byte that is not UTF-8, and `\x5c` for a backslash that would
otherwise start such an escape. Different bytes therefore have different text.

A *fixed layout* has declared types for its fields, and a *final layout* accepts no change at all.

msgspec decodes only the requested fields of a chunk. If any value is not as expected, the chunk is decoded again, one
value at a time, and the columns widen. This module needs pyarrow (extra `sql`).
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

import pyarrow as pa
from pyarrow import compute

from kafkalite.errors import QueryError
from kafkalite.formats.decoded import to_json
from kafkalite.formats.records.native import HeaderTuple
from kafkalite.formats.serde import BatchSerde, recorded
from kafkalite.formats.serde.plain import IntSerde
from kafkalite.formats.serde.typed import JSON, MSGPACK
from kafkalite.formats.tables import fields, kinds
from kafkalite.formats.tables.chunk import Chunk, from_batches
from kafkalite.formats.tables.columns import Column, FastDecoder, assign_names, fold
from kafkalite.formats.tables.declared import IDENTIFIER, Declaration, parse_type, starting_kind, unquoted
from kafkalite.formats.tables.kinds import UNKNOWN, Kind, quoted
from kafkalite.formats.tables.loading import Loader, Undecodable
from kafkalite.formats.tables.readers import StoreReader, TopicReader, offset_ranges, read_ranges
from kafkalite.formats.tables.registered import Schema, Schemas
from kafkalite.runtime import mutex

SAMPLE_RECORDS: Final = 500
"""The number of records at each end of a topic that give the first guess at its columns."""
MAX_FIELDS: Final = 1000
"""The maximum number of fields that become columns without being named in the query."""
MAX_ACRONYM: Final = 3
"""The length up to which a field name is likely to occur in uppercase too."""
EARLIEST_MS: Final = int(datetime(1, 1, 2, tzinfo=UTC).timestamp()) * 1000
LATEST_MS: Final = int(datetime(9999, 12, 31, tzinfo=UTC).timestamp()) * 1000
"""The limit of Python's dates. Later timestamps are clamped to it."""

METADATA_COLUMNS: Final[Mapping[str, pa.DataType]] = {
    "_key": pa.string(),
    "_partition": pa.int32(),
    "_offset": pa.int64(),
    "_timestamp": pa.timestamp("us", tz="UTC"),
    "_headers": pa.map_(pa.string(), pa.string()),
    "_error": pa.string(),
    "_value": pa.string(),
    "_key_bytes": pa.binary(),
    "_value_bytes": pa.binary(),
    "_is_tombstone": pa.bool_(),
}
"""The columns that do not come from fields."""
ON_REQUEST: Final = ("_value", "_key_bytes", "_value_bytes", "_is_tombstone")
METADATA_MARK: Final = b"kafkalite.metadata"
"""The key in the Arrow metadata of `METADATA_COLUMNS` by which `append_table` tells them from a user's columns."""

_EARLIEST: Final = pa.scalar(EARLIEST_MS, pa.int64())
_LATEST: Final = pa.scalar(LATEST_MS, pa.int64())
_ESCAPE: Final = re.compile(rb"\\x(5c|[89a-f][0-9a-f])")
_KEY_SERDES: Final[Mapping[str, Any]] = {"int": IntSerde(), "json": JSON, "msgpack": MSGPACK}
_KEY_FORMAT: Final = " FROM "
"""In `Layout.types`, this separates the key's type from its format, as in `BIGINT FROM int`."""


class Decoded(NamedTuple):
    """A chunk as Arrow, and the problems of its records by index."""

    batch: pa.RecordBatch
    invalid: dict[int, str]
    """Malformed values, and fields that do not fit their column."""
    unreadable: dict[int, str]
    """Data that may be valid but cannot be decoded, such as a value with an unknown schema id."""


class _Reading:
    """The state of one attempt to decode a chunk."""

    def __init__(self, chunk: Chunk, *, find_fields: bool, pinned: bool, kept: Collection[str] = ()) -> None:
        self.chunk = chunk
        self.find_fields = find_fields
        self.pinned = pinned
        self.kept = kept
        """The fields whose types must not change."""
        self.values: dict[Column, Sequence[Any]] = {}
        """The decoded values of each column, one for each record."""
        self.invalid: dict[int, str] = {}
        self.unreadable: dict[int, str] = {}

    def report(self, index: int, part: str, broken: Undecodable) -> None:
        problems = self.unreadable if broken.is_unreadable else self.invalid
        problems.setdefault(index, f"the {part} cannot be decoded: {broken.message}")


class Layout:
    """The columns of a topic. They widen as records are read."""

    def __init__(
        self,
        store: StoreReader,
        topic: str,
        serdes: tuple[BatchSerde[Any], BatchSerde[Any]],
        declaration: Declaration | None = None,
        words: Collection[str] = (),
        known: Mapping[str, str] | None = None,
    ) -> None:
        """Start with the columns that the key and value serdes, the stored types and `known` describe.

        `words` are the names that a query uses. `known` is an earlier result of `types`.
        """
        self.topic = topic
        self._words = set(words)
        self._folded_words = set(map(fold, words))
        self.shows_tombstones = not self._folded_words.isdisjoint(("_is_tombstone", "_value", "_value_bytes"))
        """Whether the query names a column that tells a tombstone from a row of nulls. Otherwise it skips them."""

        self._known = dict(known or {})
        key_type, _, key_format = self._known.get("_key", "").partition(_KEY_FORMAT)
        key_serde, value_serde = serdes
        self._schemas = Schemas(store)
        self._keys = Loader(_KEY_SERDES.get(key_format, key_serde), self._schemas, topic)
        self._values = Loader(value_serde, self._schemas)
        if key_format and self._keys.format != key_format:
            raise QueryError(f"the query reads the keys of {topic!r} with a custom serde: pass its handle in topics=")

        key_kind = starting_kind(key_type) if key_type else fields.of_type(self._keys.tp).whole
        self.key = Column("_key", key_kind, "_key")
        self.columns: dict[str, Column] = {}
        """The columns of the fields, by field name."""
        self.is_declared = self._values.tp is not Any or self._values.format == "str"
        """Whether the set of columns is given, so that other fields are ignored."""
        self._is_fixed = False
        self._is_final = False
        self._start(None if self.is_declared else declaration)

        self.omitted_field: str | None = None
        """A field that has no column because there are `MAX_FIELDS` already."""
        self.first_unreadable: str | None = None
        self.version = 0
        """Grows whenever a column is added or changes its type."""
        self._seen: set[str] = set()  # the names of fields that occurred, with a column or without
        self._described: set[tuple[bool, Schema]] = set()
        self._decoders: dict[Any, FastDecoder] = {}
        self._lock = mutex.Lock()  # DuckDB may scan a topic twice at the same time
        self._name_columns()

    def _start(self, declaration: Declaration | None) -> None:
        """Create the first columns. A later source replaces the types of an earlier one."""
        if declaration is not None and declaration.fixed:
            self.is_declared = True
            self._is_fixed = True
            for name, text in declaration.types.items():
                ignores_case = IDENTIFIER.fullmatch(name) is not None
                self.columns[unquoted(name)] = Column(unquoted(name), parse_type(text), ignores_case=ignores_case)

        described = fields.of_type(self._values.tp).fields
        self.columns |= {name: Column(name, kind, evidence=["its Python type"]) for name, kind in described.items()}

        stored = {} if declaration is None or declaration.fixed else declaration.types
        for name, text in {**stored, **self._known}.items():
            column = self.columns.get(name)
            if name != "_key" and (column is None or column.kind.name != text):
                self.columns[name] = Column(name, starting_kind(text))

    # The columns

    def _name_columns(self) -> None:
        self._named = assign_names(self.columns.values(), METADATA_COLUMNS)
        names = [column.name for column in self.columns.values()]
        requested = self._folded_words if self.columns else {"_value", *self._folded_words}
        names += [name for name in METADATA_COLUMNS if name not in ON_REQUEST or name in requested]
        self.schema = self.select(names)

    def column(self, name: str) -> Column | None:
        """Return the column of a field or of the key by its SQL name."""
        return self.key if fold(name) == "_key" else self._named.get(fold(name))

    def select(self, names: Iterable[str]) -> pa.Schema:
        """Return the schema of these columns."""
        return pa.schema(map(self._field, names))

    def _field(self, name: str) -> pa.Field:
        metadata = {METADATA_MARK: b"true"} if name in METADATA_COLUMNS else None
        return pa.field(name, self._arrow_type(name), metadata=metadata)

    def _arrow_type(self, name: str) -> pa.DataType:
        column = self.column(name)
        if column is not None:
            return self._shown_kind(column).arrow
        if name == "_value" and self._values.format == "int":
            return pa.int64()
        return METADATA_COLUMNS[name]

    def _shown_kind(self, column: Column) -> Kind:
        if column is self.key and column.kind is UNKNOWN:
            return kinds.TEXT
        return column.kind

    def key_bytes(self, value: object) -> bytes | None:
        """Return the only key whose `_key` can equal a value, or None if there may be several."""
        if type(value) is int and self._keys.format == "int":
            return IntSerde().serialize(value)
        if type(value) is not str or self.key.kind is not kinds.TEXT or self._keys.format not in ("bytes", "str"):
            return None
        with self._lock:
            if self._keys.format == "bytes" and self._schemas.may_have_keys():
                return None
            return to_bytes(value)

    def types(self) -> dict[str, str]:
        """Return the SQL type of each field and of the key."""
        key = self._shown_kind(self.key).name
        if self._keys.format not in ("bytes", "str"):
            key += _KEY_FORMAT + self._keys.format
        return {name: column.kind.name for name, column in self.columns.items()} | {"_key": key}

    @property
    def unknown(self) -> set[str]:
        """The columns that have always been null."""
        return {column.name for column in self.columns.values() if column.kind is UNKNOWN}

    @property
    def named(self) -> list[str]:
        """The columns of fields and of the key that the query names."""
        return [column.name for column in (*self.columns.values(), self.key) if fold(column.name) in self._folded_words]

    def projection(self, names: Iterable[str]) -> list[str]:
        """Return the SQL select items that give these Arrow columns their SQL types."""

        def item(name: str) -> str:
            column = self.column(name)
            kind = kinds.TEXT if column is None else self._shown_kind(column)
            if kind is UNKNOWN and fold(name) not in self._folded_words:
                return f"CAST({quoted(name)} AS JSON) AS {quoted(name)}"
            if kind.needs_cast:
                return f"CAST({quoted(name)} AS {kind.name}) AS {quoted(name)}"
            return quoted(name)

        return list(map(item, names))

    def add_null_columns(self, names: Iterable[str]) -> None:
        """Add those of these columns that are missing."""
        with self._changing():
            self.columns |= {name: Column(name, UNKNOWN) for name in names if self.column(name) is None}

    def finalize(self) -> None:
        """Keep the current columns. From now on, a value or a field that does not fit them sets `_error`."""
        for column in (*self.columns.values(), self.key):
            if column.kind is UNKNOWN:
                column.kind = kinds.TEXT if column is self.key else kinds.ANY_JSON
            elif column.kind is kinds.SMALL_INTEGER:
                column.kind = kinds.BIGINT
        self._is_fixed = True
        self._is_final = True
        self._name_columns()

    # Reading

    def learn(self, chunk: Chunk, names: Iterable[str] | None = None) -> None:
        """Widen these columns as a chunk requires, except the known ones. With None, find and widen all columns."""
        with self._changing():
            reading = _Reading(chunk, find_fields=names is None, pinned=False, kept=self._known)
            self._decode(reading, [*self._named, "_key"] if names is None else list(names))

    def read(
        self,
        chunk: Chunk,
        names: Sequence[str],
        *,
        find_fields: bool = False,
        pinned: bool = False,
        checked: Sequence[str] = (),
    ) -> Decoded:
        """Convert these columns of a chunk to Arrow. Widens the layout first if necessary, which changes `version`.

        With `find_fields`, every new field becomes a column; otherwise only those that the query names. With `pinned`,
        a column does not become mixed: a value of another type is invalid, except in a text or JSON column. The
        columns in `checked` are decoded like the others, but not converted.
        """
        reading = _Reading(chunk, find_fields=find_fields, pinned=pinned)
        with self._changing():
            used = [*names, *checked]
            if "_error" in used:  # any column may cause an error
                used = [*self._named, "_key", "_error"]
            self._decode(reading, used)

            arrays = {name: self._array(reading, name) for name in set(names) - {"_error"}}
            if "_error" in names:
                errors = reading.invalid | reading.unreadable
                arrays["_error"] = _error_texts(errors, len(chunk.partitions))
            batch = pa.record_batch([arrays[name] for name in names], schema=self.select(names))
        return Decoded(batch, reading.invalid, reading.unreadable)

    @contextmanager
    def _changing(self) -> Iterator[None]:
        """Hold the lock, and update the version and the schema if the columns change."""

        def signature() -> list[Any]:
            shown = map(self._shown_kind, (self.key, *self.columns.values()))
            return [self.omitted_field is None, *((kind.name, kind.family, kind.has_numbers) for kind in shown)]

        with self._lock:
            before = signature()
            try:
                yield
            finally:
                if signature() != before:
                    self.version += 1
                    self._name_columns()

    def _decode(self, reading: _Reading, names: Sequence[str]) -> None:
        """Decode the key and the fields among these columns into `reading`."""
        selected = list(dict.fromkeys(self._named[fold(name)] for name in names if fold(name) in self._named))
        needs_fields = selected or (not self.is_declared and (reading.find_fields or "_error" in names))
        if needs_fields and not self._decode_fast(reading, selected):
            self._decode_slowly(reading, selected)
        if "_key" in names:
            self._decode_keys(reading)
        if reading.unreadable and self.first_unreadable is None:
            index, message = next(iter(reading.unreadable.items()))
            self.first_unreadable = f"{reading.chunk.place(index)}: {message}"

    def _decode_fast(self, reading: _Reading, selected: Sequence[Column]) -> bool:
        """Decode these fields if all values are JSON objects that the layout already describes."""
        if self._values.format not in ("bytes", "json") or self._values.upcast is not None:
            return False

        by_field: dict[str, Kind] = {}
        for column in selected:
            spellings = []
            if column.ignores_case:
                spellings = [name for name in self._seen if name.lower() == column.field.lower()]
            if len(spellings) > 1:
                return False
            by_field[spellings[0] if spellings else column.field] = column.kind

        # The decoder fails on a field that could change the layout, so that `_decode_slowly` gets to see it.
        finds_new_fields = reading.find_fields and not self.is_declared
        sees_all = finds_new_fields or any(column.ignores_case for column in selected)
        key = (tuple(by_field), *(kind.checked for kind in by_field.values()), sees_all, len(self._seen))
        if key not in self._decoders:
            variants = {variant for name in by_field for variant in _likely_spellings(name)}
            absent: set[str] = set()
            if not self.is_declared:
                absent = (self._words | variants) - set(self.columns) - self._seen
            others = sorted(self._seen) if sees_all else None
            self._decoders[key] = FastDecoder(by_field, sorted(absent), others)

        decoded = self._decoders[key](reading.chunk.columns.values)
        if decoded is None:
            return False
        for column, values in zip(selected, decoded, strict=True):
            if column.kind.checked:  # msgspec has converted them already
                reading.values[column] = values
            else:
                reading.values[column] = self._convert(reading, column, values)
        return True

    def _decode_slowly(self, reading: _Reading, selected: Sequence[Column]) -> None:
        """Decode each value completely, and add columns for new fields."""
        old_count = len(self.columns)
        loaded = self._values.load(reading.chunk.columns.values, partial(self._describe, reading))
        rows = [value if type(value) is dict else {} for value in loaded]

        for index, row in enumerate(rows):
            if not self._seen.issuperset(row):
                for name in row:
                    self._add(reading, name, index)

        for index, value in enumerate(loaded):
            if type(value) is Undecodable and (value.is_unreadable or self.columns):
                reading.report(index, "value", value)
            elif value is not None and type(value) is not dict and self.columns:
                reading.report(index, "value", Undecodable("it is not an object, so it has no fields"))

        new_columns = list(self.columns.values())[old_count:]
        for column in [*selected, *new_columns]:
            get = kinds.get_ignoring_case if column.ignores_case else dict.get
            reading.values[column] = self._convert(reading, column, [get(row, column.field) for row in rows])
        if new_columns:
            self._name_columns()

    def _add(self, reading: _Reading, name: str, index: int, *, is_described: bool = False) -> Column | None:
        """Return the column of a field that occurs in a record, adding it if the query can use it."""
        if name not in self.columns and not self.is_declared:
            is_named = fold(name) in self._folded_words
            if not (is_named or is_described or reading.find_fields):
                return None
            if self._is_final or (not is_named and len(self.columns) >= MAX_FIELDS):
                self.omitted_field = name
                reading.invalid.setdefault(index, f"the field {name!r} has no column")
                return None
            self.columns[name] = Column(name)
        if len(self._seen) < 2 * MAX_FIELDS:
            self._seen.add(name)
        return self.columns.get(name)

    def _describe(self, reading: _Reading, schema: Schema, index: int, *, is_key: bool = False) -> None:
        """Widen the columns as a registered schema requires, the first time that a record has it."""
        if (is_key, schema) in self._described or self._is_final:
            return
        description = fields.of_schema(schema)
        if is_key:
            described = {"_key": description.whole}
        elif self._is_fixed:
            described = {}
        else:
            described = description.fields

        for name, kind in described.items():
            column = self.key if is_key else self._add(reading, name, index, is_described=True)
            if column is not None and name not in reading.kept:
                reason = f"the schema of {reading.chunk.place(index)} has {kind.name}"
                column.widen(kinds.join(column.kind, kind), reason, pinned=reading.pinned)
        self._described.add((is_key, schema))

    def _convert(self, reading: _Reading, column: Column, values: Sequence[Any]) -> Sequence[Any]:
        times: Sequence[Any] | None = kinds.plain_times(column.kind, values)
        if times is not None:
            return times

        is_fixed = self._is_final if column is self.key else self._is_fixed
        widens = not is_fixed and column.field not in reading.kept
        converted, misfits = column.convert(values, reading.chunk.place, widens=widens, pinned=reading.pinned)
        reading.invalid = misfits | reading.invalid
        return converted

    def _decode_keys(self, reading: _Reading) -> None:
        """Decode a chunk's keys into `reading`. A raw or string key is text, unless it has a registered schema."""
        keys = reading.chunk.columns.keys
        if keys.count(None) == len(keys):
            reading.values[self.key] = keys
            return

        is_plain = self._keys.format in ("bytes", "str")
        if is_plain and self.key.kind is kinds.TEXT:
            array = _plain_text(keys)
            if array is not None:
                reading.values[self.key] = array
                return

        loaded = self._keys.load(keys, partial(self._describe, reading, is_key=True))
        for index, (data, key) in enumerate(zip(keys, loaded, strict=True)):
            if is_plain and not self._keys.has_schema(data):
                loaded[index] = to_text(data)
            elif type(key) is Undecodable:
                reading.report(index, "key", key)
                loaded[index] = None
        reading.values[self.key] = self._convert(reading, self.key, loaded)

    def _array(self, reading: _Reading, name: str) -> pa.Array:
        """Return a column as Arrow: a field or the key from what `_decode` has left, and metadata from the chunk."""
        chunk = reading.chunk
        arrow = self._arrow_type(name)
        column = self.column(name)
        if column is not None:
            values = reading.values[column]
            return values if isinstance(values, pa.Array) else pa.array(values, arrow)

        match name:
            case "_timestamp":
                return _times(chunk.columns.timestamps_ms)
            case "_headers":
                return _header_maps(chunk.columns.headers)
            case "_value":
                return self._whole_values(reading)
            case "_is_tombstone":
                return pa.array([value is None for value in chunk.columns.values], arrow)
        stored = {"_offset": chunk.columns.offsets, "_key_bytes": chunk.columns.keys, "_partition": chunk.partitions}
        return pa.array(stored.get(name, chunk.columns.values), arrow)

    def _whole_values(self, reading: _Reading) -> pa.Array:
        """Return `_value`: text as it is, and other formats as JSON."""
        items = reading.chunk.columns.values
        is_text = self._values.format in ("bytes", "str", "json") and self._values.upcast is None
        if is_text:
            array = _plain_text(items)
            if array is not None:
                return array

        is_int = self._values.format == "int"
        whole: list[Any] = []
        for index, (data, value) in enumerate(zip(items, self._values.load(items), strict=True)):
            is_encoded = not is_text or self._values.has_schema(data)
            if is_encoded and type(value) is Undecodable:
                reading.report(index, "value", value)
            if is_int or data is None:
                whole.append(value if type(value) is int else None)
            elif is_encoded and type(value) is not Undecodable:
                whole.append(None if value is None else to_json(value).decode())
            else:
                whole.append(data.decode("utf-8", "backslashreplace"))
        return pa.array(whole, self._arrow_type("_value"))


def table_serdes(
    key: BatchSerde[Any], value: BatchSerde[Any], formats: tuple[str, str], declaration: Declaration | None
) -> tuple[BatchSerde[Any], BatchSerde[Any]]:
    """Return the serdes for a `Layout`: those of a handle, or where it has none, those of the topic's formats.

    Without a serde, keys are read as text and values as JSON. That stays so for these formats, because it also decodes
    what Kafka's clients write with a registered schema, and lets a query look up a UUID in the key index.
    """
    key_format, value_format = formats
    if key.is_identity and key_format not in ("str", "uuid"):
        key = recorded.serde_of(key_format)

    has_stored_columns = declaration is not None and bool(declaration.types)
    is_json = value_format == "json" or (value_format == "str" and has_stored_columns)
    if value.is_identity and not is_json:
        value = recorded.serde_of(value_format)
    return key, value


def _likely_spellings(name: str) -> tuple[str, ...]:
    """Return a name in other cases, as in `Name` and `ID`. Each one to watch for slows down decoding by about 1%."""
    uppercase = name.upper() if len(name) <= MAX_ACRONYM else name
    return name.lower(), uppercase, name[:1].swapcase() + name[1:]


def sample(topic: TopicReader) -> Iterator[Chunk]:
    """Yield the first and last records of each partition, or of some if there are more than `SAMPLE_RECORDS`.

    The very first also comes alone, because a chunk with new fields is slow to decode.
    """
    ranges = offset_ranges(topic)
    count = SAMPLE_RECORDS // max(1, len(ranges)) + 1
    filled = [number for number, offsets in ranges.items() if offsets]
    stride = 1 + len(filled) // (SAMPLE_RECORDS + 1)
    ranges = {number: ranges[number] for number in filled[::stride]}

    heads = {number: offsets[:count] for number, offsets in ranges.items()}
    tails = {number: offsets[count:][-count:] for number, offsets in ranges.items()}
    for number, chunk in enumerate(from_batches(chain(read_ranges(topic, heads), read_ranges(topic, tails)))):
        if number == 0:
            yield chunk.pick([0])
        yield chunk


def to_text(data: bytes | None) -> str | None:
    """Return the text form of a key or a header value."""
    if data is None:
        return None
    return _ESCAPE.sub(rb"\\x5cx\1", data).decode("utf-8", "backslashreplace")


def to_bytes(text: str) -> bytes:
    """Return the key or header value that has this text form."""
    return _ESCAPE.sub(lambda match: bytes([int(match[1], 16)]), text.encode())


def _plain_text(items: Sequence[bytes | None]) -> pa.Array | None:
    """Return items as text, or None if one may need an escape or have a schema id."""
    array = pa.array(items, pa.binary())
    data = array.buffers()[2].to_pybytes()
    if b"\0" in data or b"\\x" in data:
        return None
    try:
        return array.cast(pa.string())
    except pa.ArrowInvalid:
        return None


def _error_texts(errors: Mapping[int, str], count: int) -> pa.Array:
    if not errors:
        return pa.nulls(count, pa.string())
    return pa.array(list(map(errors.get, range(count))), pa.string())


def _header_maps(headers: Sequence[HeaderTuple]) -> pa.Array:
    arrow = METADATA_COLUMNS["_headers"]
    if not any(headers):
        offsets = pa.repeat(pa.scalar(0, pa.int32()), len(headers) + 1)
        no_texts = pa.array((), pa.string())
        return pa.MapArray.from_arrays(offsets, no_texts, no_texts, arrow)
    return pa.array(list(map(_header_map, headers)), arrow)


def _header_map(headers: HeaderTuple) -> Sequence[tuple[str, str | None]]:
    if not headers:
        return ()
    return [(name, to_text(value)) for name, value in dict(headers).items()]


def _times(timestamps_ms: Sequence[int]) -> pa.Array:
    numbers = pa.array(timestamps_ms, pa.int64())
    clamped = compute.max_element_wise(compute.min_element_wise(numbers, _LATEST), _EARLIEST)
    return clamped.cast(pa.timestamp("ms", tz="UTC")).cast(METADATA_COLUMNS["_timestamp"])
