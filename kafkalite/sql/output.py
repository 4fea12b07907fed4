"""Where the changes of a streaming query go: to the caller as rows, or to a topic as records.

`SELECT *` copies records unchanged. Otherwise a record's value is a JSON object of the columns, except those named
after other parts of a record: `_key`, `_timestamp`, `_headers`, and `_value` for the entire value. A part that the
query selects without converting it keeps its bytes.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

import duckdb

from kafkalite.config import max_future_ms
from kafkalite.errors import QueryError, UnsupportedError
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.serde import recorded
from kafkalite.formats.tables.chunk import Chunk
from kafkalite.formats.tables.kinds import quoted
from kafkalite.formats.tables.layout import METADATA_COLUMNS, to_bytes
from kafkalite.model import RowChange
from kafkalite.sql.aggregation import NULL_TYPE, Aggregation
from kafkalite.sql.plan import Plan
from kafkalite.sql.syntax import Node, expression, string_literal, text_of, walk
from kafkalite.sql.topics import SourceTopic

NO_TIMESTAMP: Final = -1
PARTS: Final = ("_value", "_key", "_timestamp", "_headers")
"""The columns that are parts of a record, in the order of `RecordOutput`'s tuples."""
PART_TYPES: Final = {"_headers": ("MAP",), "_timestamp": ("TIMESTAMP", "DATE")}
"""The types that these parts require. A key or a value that is not a BLOB is cast to text."""
_FINITE_NUMBER: Final = (
    "CASE WHEN isfinite({0}) THEN {0} WHEN isinf({0}) THEN "
    "error('JSON cannot represent infinity: use CASE WHEN isfinite(x) THEN x END, or divide by nullif(y, 0)') END"
)
"""As in `append_table`, NaN stands for a missing number, and becomes null."""
JSON_MEMBERS: Final = {
    "DOUBLE": _FINITE_NUMBER,
    "FLOAT": _FINITE_NUMBER,
    "BLOB": "base64({0})",
    "TIMESTAMP": "strftime({0}, '%Y-%m-%dT%H:%M:%S.%f')",
    "TIMESTAMP WITH TIME ZONE": "strftime({0}, '%Y-%m-%dT%H:%M:%S.%fZ')",
}
"""The SQL for a column as a member of a JSON object, in the form that a field of a dataclass can decode."""
TYPE_FORMATS: Final = {"BLOB": recorded.RAW, NULL_TYPE: recorded.RAW, "JSON": "json", "UUID": "uuid"}
"""The format of a computed key or value, by its SQL type. All other types are written as "str"."""


class Rows(NamedTuple):
    """Rows that an output's query has returned. Each ends with the columns that identify it."""

    rows: Sequence[Any]
    keys: Sequence[bytes] | None
    """The key of each row, if the result has keys."""
    records: Callable[[], Chunk] | None = None
    """Returns the record that each row comes from, unless the query has groups."""


class Output(Protocol):
    """Converts the result of a query to changes."""

    @property
    def is_stored(self) -> bool:
        """Whether the changes are written to a topic."""

    @property
    def merges_partitions(self) -> bool:
        """Whether records of several source partitions may end up in one partition, so that their order matters."""

    def bind(self, database: duckdb.DuckDBPyConnection, node: Node, ids: list[Node], groups: Aggregation | None) -> str:
        """Return the SQL to run for a result, with the select items `ids` last."""

    def changes(self, rows: Rows) -> list[Any]:
        """Return the changes that add or replace these rows. Raises `QueryError`."""

    def retractions(self, keys: Sequence[bytes], identities: Callable[[], Sequence[Any]]) -> list[Any]:
        """Return the changes that remove rows. `identities` returns the rows, with only their identifying columns."""


class RowOutput:
    """Changes as `RowChange` objects."""

    is_stored = False
    merges_partitions = False

    def __init__(self) -> None:
        self._width = 0
        """The number of identifying columns at the end of each row, which the caller does not get."""

    def bind(self, database: duckdb.DuckDBPyConnection, node: Node, ids: list[Node], _: Aggregation | None) -> str:
        """See `Output`."""
        self._width = len(ids)
        return text_of(database, node | {"select_list": node["select_list"] + ids})

    def changes(self, rows: Rows) -> list[Any]:
        """See `Output`."""
        keys: Sequence[bytes | None] = rows.keys or [None] * len(rows.rows)
        return [RowChange(row[: -self._width], key, False) for row, key in zip(rows.rows, keys, strict=True)]

    def retractions(self, keys: Sequence[bytes], identities: Callable[[], Sequence[Any]]) -> list[Any]:
        """See `Output`."""
        return [RowChange(row, key, True) for row, key in zip(identities(), keys, strict=True)]


class RecordOutput:
    """Changes as tuples of a record's value, key, timestamp and headers, and the partition of its source record.

    Attributes:
        members: The SQL type of each member of the JSON values.
        copied_formats: The settings `key_format` and `value_format` of the parts that keep a source's bytes.
    """

    is_stored = True

    def __init__(self, plan: Plan, target: str, settings: Mapping[str, Any], partitions: int) -> None:
        """`settings` and `partitions` describe the target topic."""
        self._target = target
        self._settings = settings
        self.copied_formats: dict[str, str] = {}
        self._plan = plan
        self._needs_key = "compact" in settings["cleanup_policy"]
        self._max_bytes: int = settings["max_message_bytes"]
        self._max_future_ms = max_future_ms(settings)

        items = plan.node["select_list"]
        names = {item["alias"].lower() for item in items}
        names |= {replacement["key"].lower() for item in items for replacement in item.get("replace_list", ())}
        is_moved = "_key" in names or partitions != plan.source.raw.partition_count
        self.merges_partitions = is_moved and not plan.is_stateful

        self.members: dict[str, str] = {}
        self._copied: set[str] = set()
        """The parts that are those of the source record."""
        self._needs_time = False
        """Whether the query computes each record's timestamp."""
        self._header_bytes: Callable[[str], bytes] = str.encode
        """Encodes a header value that the query returns as text."""

    def bind(self, database: duckdb.DuckDBPyConnection, node: Node, ids: list[Node], groups: Aggregation | None) -> str:
        """See `Output`. Raises `QueryError` or `UnsupportedError` if the columns do not make a record."""
        if self._plan.is_copy:
            self._copied = set(PARTS)
            self._bind_formats(None, {}, None)
            return text_of(database, node | {"select_list": ids})

        names = database.sql(text_of(database, node)).columns
        parts = self._parts(database, node, names)
        if groups is not None and self._plan.window is not None and "_timestamp" not in parts:
            # The record's timestamp is the start of its window, which is the last grouping expression.
            parts["_timestamp"] = expression(database, f'epoch_ms(greatest("#{groups.width - 1}", 0))')
        self._check_key(parts.get("_key"), groups)

        # Each part is either copied from the source record, or computed by the query.
        self._copied = set()
        if groups is None:
            self._copied = {name for name, part in parts.items() if self._is_source_column(part, name)}
            if "_timestamp" not in parts:
                self._copied.add("_timestamp")
        computed = {name: part for name, part in parts.items() if name not in self._copied}
        # The only row of a query without GROUP BY exists before any record, and has no time then.
        self._needs_time = "_timestamp" in computed and (groups is None or groups.width > 0)
        table, *column = computed.get("_key", {}).get("column_names") or [""]
        if column == ["_key"]:  # The key of a joined table keeps its bytes too.
            computed["_key"] = expression(database, f"{quoted(table)}._key_bytes")
        uses_headers = any("_headers" in part.get("column_names", ()) for part in walk(parts.get("_headers")))
        self._header_bytes = to_bytes if uses_headers else str.encode

        # The inner query returns the user's columns, then the computed parts, and then the ids.
        items = [*node["select_list"], *(part | {"alias": f"#{name}"} for name, part in computed.items()), *ids]
        query = text_of(database, node | {"select_list": items})
        types = [str(kind) for kind in database.sql(query).types]
        self._bind_formats(parts.get("_key"), dict(zip(computed, types[len(names) :], strict=False)), groups)

        # The outer query converts those columns to the `PARTS`.
        columns = [f"c{number}" for number in range(len(types))]
        members = {name: number for number, name in enumerate(names) if name.lower() not in METADATA_COLUMNS}
        self.members = {name: types[number] for name, number in members.items()}
        pairs = (
            f"{string_literal(name)}, {JSON_MEMBERS.get(types[number], '{0}').format(columns[number])}"
            for name, number in members.items()
        )
        selected = dict.fromkeys(PARTS, "NULL")
        selected["_value"] = f"encode(json_object({', '.join(pairs)})::VARCHAR)"
        for number, name in enumerate(computed, len(names)):
            selected[name] = _part(name, columns[number], types[number])
        select_list = ", ".join([*selected.values(), *columns[-len(ids) :]])
        return f"SELECT {select_list} FROM ({query}) t({', '.join(columns)})"

    def _bind_formats(self, key: Node | None, computed_types: Mapping[str, str], groups: Aggregation | None) -> None:
        """Find the formats that the query writes. Raises `TopicSettingsError` if the target records others."""
        if "_value" in self._copied:
            value_format = self.copied_formats["value_format"] = self._plan.source.value_format
        else:
            value_format = TYPE_FORMATS.get(computed_types.get("_value", "JSON"), "str")
        recorded.check_format(self._target, "value", self._settings["value_format"], value_format)

        # The origin is the topic whose keys the records get unchanged, if there is one.
        key_type = computed_types.get("_key", NULL_TYPE)
        if groups is not None:
            # An aggregate's key is its only grouping expression, or else a JSON array of all of them.
            group, key_type = groups.single_group or (None, "JSON")
            origin = _topic_of_key_column(self._plan, group)
        elif self.keeps_keys or self._plan.source.is_compacted:
            # The rows of a table keep their keys even if the query does not select `_key`.
            origin = self._plan.source
        else:
            origin = _topic_of_key_column(self._plan, key)

        if origin is not None:
            key_format = self.copied_formats["key_format"] = origin.key_format
        elif self._settings["key_format"] == "str":
            key_format = "str"  # every computed key is text, and a query cannot cast the key of its groups
        else:
            key_format = TYPE_FORMATS.get(key_type, "str")
        recorded.check_format(self._target, "key", self._settings["key_format"], key_format)

    def _parts(self, database: duckdb.DuckDBPyConnection, node: Node, names: Sequence[str]) -> dict[str, Node]:
        """Return the expression of each part that the query selects. A named column takes precedence over a star."""
        members = [name.lower() for name in names if name.lower() not in METADATA_COLUMNS]
        if duplicate := next((name for name in members if members.count(name) > 1), None):
            raise QueryError(f"two columns have the name {duplicate!r}: rename one with AS, or remove it")

        by_star: dict[str, Node] = {}
        named: dict[str, Node] = {}
        for item in node["select_list"]:
            if item["class"] != "STAR":
                named[(item["alias"] or item["column_names"][-1]).lower()] = item
                continue
            if any(renaming["value"].lower() in METADATA_COLUMNS for renaming in item["rename_list"]):
                raise UnsupportedError("RENAME to a metadata column such as _key is not supported: use EXCLUDE and AS")
            named |= {replacement["key"].lower(): replacement["value"] for replacement in item["replace_list"]}
            table = quoted(item["relation_name"].lower() or self._plan.alias.lower())
            by_star = {name: expression(database, f"{table}.{name}") for name in PARTS if name in names} | by_star

        if dropped := next((name for name in named if name in METADATA_COLUMNS and name not in PARTS), None):
            raise QueryError(f"the target has its own {dropped}: to store the source's, rename it with AS")
        if members and "_value" in named:
            raise QueryError(
                f"_value is the entire value, so there is no room for {members[0]!r}: rename or remove one"
            )
        if members:
            by_star.pop("_value", None)
        return {name: part for name, part in (by_star | named).items() if name in PARTS}

    def _is_source_column(self, part: Node, name: str) -> bool:
        """Return whether an expression is just the source's column for the part `name`."""
        *table, column = [word.lower() for word in part.get("column_names", [""])]
        if table not in ([], [self._plan.alias.lower()]):
            return False
        return column == name or (column == "_key_bytes" and name == "_key")

    def _check_key(self, key: Node | None, groups: Aggregation | None) -> None:
        """Raise if two rows of the result could get the same key, so that one would replace the other."""
        if groups is not None:
            if key is not None and not groups.is_key(key):
                raise UnsupportedError(
                    "the key of an aggregate's record is its whole group, including the window, so _key cannot be "
                    "selected under that name: rename it, as in `_key AS id`"
                )
        elif self._plan.source.is_compacted:
            if key is not None and not self._is_source_column(key, "_key"):
                raise UnsupportedError(
                    f"the rows of the compacted topic {self._plan.source.name!r} cannot get another _key, because two "
                    "could get the same: GROUP BY the new key"
                )
        elif key is None and self._needs_key:
            raise QueryError("the target is compacted, so its records need a key: select _key, or a column AS _key")

    def changes(self, rows: Rows) -> list[Any]:
        """See `Output`."""
        if not rows.rows:
            return []

        parts: dict[str, Sequence[Any]] = {}
        if not self._plan.is_copy:
            parts = dict(zip(PARTS, zip(*rows.rows, strict=True), strict=False))
            if self._needs_time and None in parts["_timestamp"]:
                raise QueryError(
                    "_timestamp is null: leave such records out with WHERE, or use coalesce(…, _timestamp)"
                )
            parts["_timestamp"] = [NO_TIMESTAMP if time_ms is None else time_ms for time_ms in parts["_timestamp"]]
            parts["_headers"] = [self._headers(headers) if headers else () for headers in parts["_headers"]]
            earliest_ms = min(parts["_timestamp"])
            if earliest_ms < NO_TIMESTAMP:
                raise QueryError(f"_timestamp is {-earliest_ms} ms before 1970, which a record cannot have")

        partitions: Sequence[int] = [0] * len(rows.rows)
        if rows.records is not None:
            partitions, source = rows.records()
            originals = zip(PARTS, (source.values, source.keys, source.timestamps_ms, source.headers), strict=True)
            parts |= {name: column for name, column in originals if name in self._copied}
        if rows.keys is not None:
            parts["_key"] = rows.keys

        self._check_limits(parts["_key"], parts["_value"], parts["_headers"])
        latest_ms = max(parts["_timestamp"])
        if latest_ms > self._last_allowed_ms():
            raise QueryError(
                f"the timestamp {latest_ms} is in the future, by more than the target's "
                f"message_timestamp_after_max_ms={self._max_future_ms}"
            )
        return list(zip(*(parts[name] for name in PARTS), partitions, strict=True))

    @property
    def keeps_keys(self) -> bool:
        """Whether each record has the key of its source record. Known after `bind`."""
        return "_key" in self._copied

    def tombstones(self, chunk: Chunk, indexes: Sequence[int]) -> list[tuple[int, Any]]:
        """Return the index and the copy of each of these tombstones. One without a key deletes nothing in a table."""
        _, times_ms, keys, _, headers = chunk.columns
        # A deletion must not be left out, so one with a timestamp that the target refuses gets the current time.
        last_ms = self._last_allowed_ms()
        times_ms = [NO_TIMESTAMP if time_ms > last_ms else time_ms for time_ms in times_ms]
        copies_headers = "_headers" in self._copied
        return [
            (
                index,
                (None, keys[index], times_ms[index], headers[index] if copies_headers else (), chunk.partitions[index]),
            )
            for index in indexes
            if keys[index] is not None or not self._needs_key
        ]

    def _last_allowed_ms(self) -> int:
        """Return the latest timestamp that the target accepts now."""
        return time.time_ns() // 1_000_000 + self._max_future_ms

    def _headers(self, headers: dict[Any, Any]) -> list[tuple[str, bytes | None]]:
        return [
            (str(name), value if isinstance(value, bytes | None) else self._header_bytes(str(value)))
            for name, value in headers.items()
        ]

    def _check_limits(
        self, keys: Sequence[bytes | None], values: Sequence[bytes | None], headers: Sequence[Any]
    ) -> None:
        """Raise `QueryError` if the target would refuse one of these records for a missing key or its size."""
        if self._needs_key and None in keys:
            raise QueryError("_key is null, but the target is compacted")

        # The longest key and the longest value are an upper bound, which usually spares measuring each record.
        size = sum(max(map(len, filter(None, column)), default=0) for column in (keys, values))
        if size > self._max_bytes or any(headers):
            size = max(map(record_size, keys, values, headers, strict=False))
        if size > self._max_bytes:
            raise QueryError(f"the result has {size} bytes, but the target has max_message_bytes={self._max_bytes}")

    def retractions(self, keys: Sequence[bytes], _: Callable[[], Sequence[Any]]) -> list[Any]:
        """See `Output`."""
        return [(None, key, NO_TIMESTAMP, (), 0) for key in keys]


def _topic_of_key_column(plan: Plan, node: Node | None) -> SourceTopic | None:
    """Return the topic that the expression `_key` or `alias._key` refers to, and None for any other expression."""
    if node is None:
        return None

    # In DuckDB's syntax tree, only a column reference has `column_names`: the parts of its dotted name.
    match node.get("column_names"):
        case ["_key"]:
            return plan.source
        case [table, *_, "_key"]:
            topics = {alias.lower(): topic for alias, topic in plan.topics.items()}
            return topics.get(table.lower())
        case _:
            return None


def _part(name: str, column: str, kind: str) -> str:
    """Return the SQL that converts a column to a part of a record."""
    if name not in PART_TYPES:
        if kind == "BLOB":
            return column
        return f"encode({column}::VARCHAR)"
    if kind == NULL_TYPE:
        return "NULL"
    if not kind.startswith(PART_TYPES[name]):
        raise QueryError(
            f"the column {name} becomes part of the record, but is {kind}: cast it to {PART_TYPES[name][0]}"
        )
    if name == "_timestamp":
        return f"epoch_ms({column})"
    return column
