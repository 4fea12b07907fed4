r"""Records as Arrow: the columns of a topic, and its records as rows.

    the fields of the values   see `fields`
    _key                       text; an integer for `key=int`
    _partition _offset _timestamp
    _headers                   a map of text; if a name repeats, the last value
    _error                     why a value, or a field of it, cannot be read; otherwise null
    _value                     the whole value as text, if values have no fields, or on request

In text that is not UTF-8, `\xNN` stands for a byte. A record that does not fit has nulls and an `_error`, so one
malformed record does not fail a query. msgspec decodes only the requested fields.

This module needs pyarrow (extra `sql`).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from operator import attrgetter
from typing import Any, Final

import msgspec
import pyarrow as pa

from kafkalite.errors import UnsupportedError
from kafkalite.formats.records.native import HeaderTuple
from kafkalite.formats.serde import BatchSerde
from kafkalite.formats.serde.plain import BytesSerde, IntSerde, StrSerde
from kafkalite.formats.serde.spec import OptionalSerde
from kafkalite.formats.serde.typed import TypedSerde
from kafkalite.formats.tables import fields
from kafkalite.formats.tables.chunk import Chunk
from kafkalite.formats.tables.fields import INTEGER, OTHER, UNKNOWN, Kind
from kafkalite.formats.tables.readers import StoreReader, TopicReader, offset_ranges, read_ranges
from kafkalite.formats.tables.registered import Schemas, is_registered

SAMPLE_RECORDS: Final = 500
"""The number of records at each end of a topic that its fields are inferred from, if it has no type."""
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
}
"""The columns that do not come from fields."""

ToJson = Callable[[bytes | None], bytes | None]

_encode: Final = msgspec.json.Encoder(enc_hook=str).encode
_decode: Final = msgspec.json.Decoder().decode


class Layout:
    """The columns of a topic, for a pair of serdes."""

    def __init__(
        self,
        key: BatchSerde[Any],
        value: BatchSerde[Any],
        kinds: Mapping[str, Kind | None],
        convert: ToJson | None = None,
        *,
        has_value: bool,
        may_widen: bool = False,
    ) -> None:
        """`convert` turns a value into JSON, unless it is JSON already. With `may_widen`, column types can change."""
        self._key, self._value = _inner(key), _inner(value)
        self._to_json = convert
        self.fields = fields.usable(kinds, METADATA_COLUMNS, UNKNOWN if may_widen else OTHER)
        types = {name: kind.arrow for name, kind in self.fields.items()} | dict(METADATA_COLUMNS)
        for name, serde in (("_key", self._key), ("_value", self._value)):
            types[name] = pa.int64() if isinstance(serde, IntSerde) else pa.string()
        if self.fields and not has_value:
            del types["_value"]
        self.schema = pa.schema(types)
        self._decoders: dict[tuple[str, ...], Callable[[bytes], Any]] = {}
        self._may_widen = may_widen
        self.learned: dict[str, Kind | None] = {}
        """Fields that need a wider type than the sample showed, such as floats instead of integers."""

    def widen(self, kinds: Mapping[str, Kind | None]) -> None:
        """Change the types of these fields."""
        for name, kind in kinds.items():
            if kind is not None and self.fields.get(name) in (INTEGER, UNKNOWN):
                self.fields[name] = kind
                self.schema = self.schema.set(self.schema.get_field_index(name), pa.field(name, kind.arrow))
        self._decoders.clear()
        self.learned = {}

    def select(self, names: Iterable[str]) -> pa.Schema:
        """Return the schema of these columns."""
        return pa.schema([self.schema.field(name) for name in names])

    def batch(self, chunk: Chunk, names: Sequence[str]) -> pa.RecordBatch:
        """Convert these columns of a chunk to Arrow."""
        wanted = tuple(self.fields) if "_error" in names else tuple(name for name in names if name in self.fields)
        arrays = self._decoded(chunk.columns.values, wanted) if wanted else {}
        columns = [arrays[name] if name in arrays else self._metadata_column(name, chunk) for name in names]
        return pa.record_batch(columns, schema=self.select(names))

    def _metadata_column(self, name: str, chunk: Chunk) -> pa.Array:
        columns = chunk.columns
        match name:
            case "_partition":
                return pa.array(chunk.partitions, pa.int32())
            case "_offset":
                return pa.array(columns.offsets, pa.int64())
            case "_timestamp":
                return _times(columns.timestamps_ms)
            case "_key":
                return _scalars(self._key, columns.keys)
            case "_value" if self._to_json is None or isinstance(self._value, IntSerde):
                return _scalars(self._value, columns.values)
            case "_value":
                return pa.array([_text(self._json_or_raw(data)) for data in columns.values], pa.string())
            case "_headers":
                return pa.array([_header_map(headers) for headers in columns.headers], METADATA_COLUMNS["_headers"])
        return pa.nulls(len(columns.values), pa.string())  # `_error`, where values have no fields

    def _decoded(self, values: Sequence[bytes | None], names: tuple[str, ...]) -> dict[str, pa.Array]:
        """Decode the columns of these fields, and `_error`."""
        decode = self._decoders.get(names) or self._decoders.setdefault(names, self._decoder(names))
        errors: list[str | None] = [None] * len(values)
        jsons: Any = values if self._to_json is None else map(self._to_json, values)
        try:
            rows = list(map(decode, jsons))
        except Exception:  # noqa: BLE001  (a null, a malformed value, or an error of a user's serde)
            rows = [self._row(decode, names, data, errors, index) for index, data in enumerate(values)]
        arrays = {"_error": pa.array(errors, pa.string())}
        for number, name in enumerate(names):
            column = list(map(attrgetter(f"c{number}"), rows))
            if self.fields[name] is OTHER:
                column = [None if part is None else _encode(part).decode() for part in column]
            arrays[name] = pa.array(column, self.fields[name].arrow)
        return arrays

    def _json_or_raw(self, data: bytes | None) -> bytes | None:
        """Return a value as JSON, or unchanged if it cannot be decoded."""
        assert self._to_json is not None
        try:
            return self._to_json(data)
        except Exception:  # noqa: BLE001  (an error of a user's serde)
            return data

    def _decoder(self, names: tuple[str, ...]) -> Callable[[bytes], Any]:
        """Return a function that decodes JSON into an object whose attributes c0, c1 … are these fields."""
        members = [(f"c{number}", self.fields[name].checked | None, None) for number, name in enumerate(names)]
        renamed = {f"c{number}": name for number, name in enumerate(names)}
        return msgspec.json.Decoder(msgspec.defstruct("Row", members, rename=renamed, gc=False)).decode

    def _row(
        self,
        decode: Callable[[bytes], Any],
        names: tuple[str, ...],
        data: bytes | None,
        errors: list[str | None],
        index: int,
    ) -> Any:
        """Decode one value. If it does not fit, keep the fields that do, and store the error in `errors[index]`."""
        row = decode(b"{}")
        value: Any = None
        try:
            json = data if self._to_json is None else self._to_json(data)
            if json is None:
                return row
            value = _decode(json)
            return decode(json)
        except Exception as error:  # noqa: BLE001  (as above)
            errors[index] = str(error)
        for number, name in enumerate(names if isinstance(value, dict) else ()):
            part, kind = value.get(name), self.fields[name]
            try:
                setattr(row, f"c{number}", msgspec.convert(part, kind.checked | None))
            except msgspec.ValidationError:
                if self._may_widen:
                    fields.learn_wider(self.learned, name, kind, part)
        return row


def infer_layout(
    store: StoreReader,
    topic: TopicReader,
    key: BatchSerde[Any],
    value: BatchSerde[Any],
    *,
    has_value: bool = False,
    may_widen: bool = False,
) -> Layout:
    """Return the layout of a topic for these serdes. Samples its records, unless the value type declares the fields."""
    serde = _inner(value)
    if isinstance(serde, IntSerde | StrSerde):
        return Layout(key, value, {}, has_value=True)
    convert = to_json(serde)
    if isinstance(serde, TypedSerde) and serde.tp is not Any:
        return Layout(key, value, fields.of_type(serde.tp), convert, has_value=has_value)
    sample = _sample(topic)
    if isinstance(serde, BytesSerde) and any(map(is_registered, sample)):
        convert = Schemas(store).to_json
    kinds: dict[str, Kind | None] = {}
    for data in sample:
        try:
            fields.learn(kinds, data if convert is None else convert(data))
        except UnsupportedError:  # an extra is missing
            raise
        except Exception:  # noqa: BLE001, S112  (an error of a user's serde, which `_error` will report)
            continue
    return Layout(key, value, kinds, convert, has_value=has_value, may_widen=may_widen)


def _sample(topic: TopicReader) -> list[bytes | None]:
    """Return the values of the first and last records of each partition."""
    ranges = offset_ranges(topic)
    count = SAMPLE_RECORDS // max(1, len(ranges)) + 1
    heads = {partition: offsets[:count] for partition, offsets in ranges.items()}
    tails = {partition: offsets[count:][-count:] for partition, offsets in ranges.items()}
    return [value for part in (heads, tails) for batch in read_ranges(topic, part) for value in batch.values]


def to_json(serde: BatchSerde[Any]) -> ToJson | None:
    """Return a function that converts a value to JSON, or None if values need no conversion."""
    if isinstance(serde, BytesSerde | StrSerde) or (isinstance(serde, TypedSerde) and serde.format == "json"):
        return None

    def converted(data: bytes | None) -> bytes | None:
        value = None if data is None else serde.deserialize(data)
        return None if value is None else _encode(value)

    return converted


def _inner(serde: BatchSerde[Any]) -> BatchSerde[Any]:
    return serde.inner if isinstance(serde, OptionalSerde) else serde


def _scalars(serde: BatchSerde[Any], items: Sequence[bytes | None]) -> pa.Array:
    """Convert entire keys or values to integers or text."""
    if isinstance(serde, IntSerde):
        numbers = [int.from_bytes(data, "big", signed=True) if data and len(data) == 8 else None for data in items]
        return pa.array(numbers, pa.int64())
    try:
        return pa.array(items, pa.binary()).cast(pa.string())
    except pa.ArrowInvalid:
        return pa.array([_text(data) for data in items], pa.string())


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode("utf-8", "backslashreplace")


def _header_map(headers: HeaderTuple) -> list[tuple[str, str | None]]:
    return [(name, _text(value)) for name, value in dict(headers).items()]


def _times(timestamps_ms: Sequence[int]) -> pa.Array:
    if max(timestamps_ms) > LATEST_MS or min(timestamps_ms) < EARLIEST_MS:
        timestamps_ms = [min(max(stamp, EARLIEST_MS), LATEST_MS) for stamp in timestamps_ms]
    return pa.array(timestamps_ms, pa.timestamp("ms", tz="UTC")).cast(METADATA_COLUMNS["_timestamp"])
