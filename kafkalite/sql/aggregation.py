"""GROUP BY in a streaming query.

    SELECT item, avg(amount) AS mean FROM orders GROUP BY item HAVING count(*) > 1

becomes two statements. The first reduces a chunk to *partial aggregates*:

    SELECT item, count(*), count(amount), sum(amount) FROM orders GROUP BY ALL

These are merged into the groups' state, and the second statement computes the rows of the groups that have changed:

    SELECT c0 AS item, c3 / c2 AS mean FROM "#groups" WHERE c1 > 1

The state holds each value as text, so it stays valid when a column widens. Sums are added as exact decimals.
Subtracting a row of a table therefore leaves no rounding error behind, however large its value was.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from typing import Any, Final, NamedTuple

import duckdb
import msgspec
import pyarrow as pa

from kafkalite.errors import QueryError, UnsupportedError
from kafkalite.formats.tables.kinds import quoted
from kafkalite.sql.plan import EXTREMES, Plan, is_aggregate
from kafkalite.sql.state import GROUP, QueryState
from kafkalite.sql.syntax import Node, expression, normalized, parse, replace, text_of, walk
from kafkalite.sql.window import START_COLUMN

EXACT: Final = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN, traps=[])
FLOAT_TYPES: Final = ("DOUBLE", "FLOAT")
NULL_TYPE: Final = '"NULL"'
NULL_KEYS: Final = r'[\["\\]*\[null\][\]"\\]*'
"""The key of the null group is `[null]`. Text that looks like it, or like its JSON, is written as JSON too."""
GROUPS_TABLE: Final = "#groups"
TEXTS: Final = pa.list_(pa.string())

Texts = list[Any]
"""The group's values, its number of rows, and the other partial aggregates: each a `str`, or None for null."""

_encode: Final = msgspec.json.Encoder().encode


class AggregateGroup(NamedTuple):
    """The state of a group."""

    key: bytes
    """The key of the group's records."""
    is_emitted: bool
    """Whether its row is part of the result that was emitted."""
    texts: Texts


class Aggregation:
    """The statements of a query with groups, for the current types of its columns.

    Attributes:
        result: The syntax tree of the SELECT over `GROUPS_TABLE`, whose column `#id` is the key of the state.
        identity: Its select list, with null for each item that depends on an aggregate.
        signature: Equal for two queries if they can use the same state. TRY_CAST agrees with a CAST that succeeded.
    """

    def __init__(self, database: duckdb.DuckDBPyConnection, plan: Plan, node: Node, names: Sequence[str]) -> None:
        """`node` is the valid query with qualified columns, and `names` are the columns of its result."""
        self._database, self._plan = database, plan
        aliases: dict[str, Node] = {}
        items = []
        for item, name in zip(node["select_list"], names, strict=True):
            items.append(_inlined(item, aliases) | {"alias": name})
            aliases[name.lower()] = items[-1]
        self._groups = self._group_expressions(node, items, aliases)
        self._aliases = aliases
        having = _inlined(node["having"], aliases)
        self._partials = self._partials_of([items, having])
        self._source = node | {"where_clause": _inlined(node["where_clause"], aliases), "having": None}
        inputs = [self._source["from_table"], self._source["where_clause"], self._groups, self._partials]
        self.signature = [normalized(inputs, "try_cast"), plan.window, plan.select.is_final]
        self._types = [str(kind) for kind in database.sql(self._partial_select([])).types]
        self.width = len(self._groups)
        if any("INTERVAL" in kind for kind in self._types[: self.width]):  # equal intervals may have different text
            raise UnsupportedError("GROUP BY an INTERVAL is not supported in a streaming query: group by its epoch()")
        self._partial = self._partial_query()
        columns = ", ".join(f'{self._typed("texts", index)} AS "#{index}"' for index in range(len(self._types)))
        groups = parse(database, f'SELECT 0 FROM (SELECT id AS "#id", {columns} FROM "{GROUPS_TABLE}")')
        select_list = [self._merged(item) | {"alias": item["alias"]} for item in items]
        self.result = groups | {"select_list": select_list, "where_clause": self._merged(having)}
        null = expression(database, "NULL")
        pairs = zip(items, select_list, strict=True)
        unaggregated = [null if any(map(is_aggregate, walk(item))) else merged for item, merged in pairs]
        self.identity = groups | {"select_list": unaggregated}
        self.load({})

    # Rewriting the query

    def _group_expressions(self, node: Node, items: Sequence[Node], aliases: Mapping[str, Node]) -> list[Node]:
        """Return the distinct grouping expressions. The start of the window, if there is one, is the last."""
        if node["aggregate_handling"] != "STANDARD_HANDLING":
            groups = [item for item in items if _columns_of(item) and not any(map(is_aggregate, walk(item)))]
        else:
            groups = [
                items[int(group["literal"]["text"]) - 1]
                if group["class"] == "CONSTANT" and group["literal"]["kind"] == "INTEGER"
                else _inlined(group, aliases)
                for group in node["group_expressions"]
            ]
        if self._plan.window is not None:
            groups = [group for group in groups if _columns_of(group) != {START_COLUMN}]
            groups.append(expression(self._database, quoted(START_COLUMN)))
        return list({_signature(group): group for group in groups}.values())

    def _partials_of(self, tree: Any) -> list[Node]:
        """Return `count(*)`, and then the partial aggregates that these expressions need, in a canonical order."""
        rows = expression(self._database, "count(*)")
        needed = {_signature(one): one for part in walk(tree) if is_aggregate(part) for one in _partials(part)}
        needed.pop(_signature(rows), None)
        return [rows, *sorted(needed.values(), key=lambda one: (_signature(one, "try_cast"), _signature(one)))]

    def _merged(self, tree: Any) -> Any:
        """Rewrite an expression in terms of the columns of the state."""
        columns = {_signature(part): f'"#{index}"' for index, part in enumerate([*self._groups, *self._partials])}

        def change(part: Node) -> Node | None:
            if is_aggregate(part):
                names = [columns[_signature(partial)] for partial in _partials(part)]
                text = names[0]
                if len(names) == 2:
                    total = names[1] if part["function_name"] == "sum" else f"{names[1]}::DOUBLE / {names[0]}"
                    text = f"CASE WHEN {names[0]} > 0 THEN {total} END"
                return expression(self._database, text)
            if _signature(part) in columns and part["class"] != "CONSTANT":
                return expression(self._database, columns[_signature(part)])
            alias = self._aliases.get(part["column_names"][-1].lower()) if part["class"] == "COLUMN_REF" else None
            if alias is not None and alias.get("column_names") != part["column_names"]:
                return dict(self._merged(alias))  # in HAVING, an alias hides a column that is not a group
            return None

        return replace(tree, change)

    def _partial_select(self, more: Sequence[str]) -> str:
        items = [part | {"alias": f"#{index}"} for index, part in enumerate([*self._groups, *self._partials])]
        items += [expression(self._database, text) for text in more]
        grouped = {"group_expressions": [], "group_sets": [], "aggregate_handling": "FORCE_AGGREGATES"}
        return text_of(self._database, self._source | grouped | {"select_list": items})

    def _partial_query(self) -> str:
        """Return the SELECT of a chunk's keys and texts: by group, or for a table by record, with its position."""
        alias, more = quoted(self._plan.alias), []
        if self._plan.source.is_compacted:
            more = [f"{alias}._partition AS _partition", f"{alias}._offset AS _offset"]
        positions = ", _partition, _offset" if more else ""
        values = [_json_value(f'"#{index}"', kind) for index, kind in enumerate(self._types[: self.width])]
        key = f"encode(json_array({', '.join(values)})::VARCHAR)"
        texts = [
            f'"#{index}"::VARCHAR' if kind not in FLOAT_TYPES or index >= self.width else f"({values[index]})->>'$'"
            for index, kind in enumerate(self._types)
        ]
        if self.width == 1:
            *table, name = self._groups[0].get("column_names") or [""]
            single = '"#0"' if self._types[0] == "BLOB" else f"encode({texts[0]})"
            if name == "_key":
                more.append(f'min({quoted(table[0]) if table else alias}._key_bytes) AS "#key"')
                single = '"#key"'
            key = f"CASE WHEN NOT regexp_full_match({texts[0]}, '{NULL_KEYS}') THEN {single} ELSE {key} END"
        partial = f'({self._partial_select(more)}) WHERE "#{self.width}" > 0'
        return f"SELECT {key}, [{', '.join(texts)}]{positions} FROM {partial}"

    def _typed(self, column: str, index: int) -> str:
        return "NULL" if self._types[index] == NULL_TYPE else f"{column}[{index + 1}]::{self._types[index]}"

    @property
    def single_group(self) -> tuple[Node, str] | None:
        """The only grouping expression and its SQL type. With None, the records' key is a JSON array."""
        return (self._groups[0], self._types[0]) if self.width == 1 else None

    def is_key(self, item: Node) -> bool:
        """Return whether an item of `result` is the only grouping expression, which is also the records' key."""
        return self.width == 1 and item.get("column_names") == ["#0"]

    # Running it

    def partial_rows(self) -> list[Any]:
        """Return the key and the texts of each group of the current chunk."""
        rows = self._database.execute(self._partial).fetchall()
        if self._plan.source.is_compacted:
            for _, texts, *_ in rows:
                if any(text is not None and not Decimal(text).is_finite() for text in texts[self.width :]):
                    raise QueryError("a sum over a table cannot include infinity or NaN: use FILTER (isfinite(x))")
        return rows

    def id_of(self, texts: Texts) -> bytes:
        """Return the key of a group's state."""
        return GROUP + _encode(texts[: self.width])

    def empty(self) -> AggregateGroup:
        """Return the only group of a query without GROUP BY, before it has rows."""
        return AggregateGroup(
            b"[]", False, ["0" if "count" in part["function_name"] else None for part in self._partials]
        )

    def merge(
        self, state: QueryState, added: Iterable[Sequence[Any]], removed: Iterable[Texts]
    ) -> dict[bytes, AggregateGroup]:
        """Return the groups that change when rows are added and removed. The state is not modified."""
        groups: dict[bytes, AggregateGroup] = {}
        numbered = list(enumerate(self._partials, self.width))
        sums = [index for index, part in numbered if part["function_name"] not in EXTREMES]
        pairs: list[tuple[Texts, Texts]] = []
        changes = [(b"", texts, EXACT.subtract) for texts in removed]
        for key, texts, operation in changes + [(row[0], row[1], EXACT.add) for row in added]:
            group_id = self.id_of(texts)
            if group_id not in groups:
                saved = state.get(group_id)
                if not saved:
                    groups[group_id] = AggregateGroup(key, False, list(texts))
                    continue
                groups[group_id] = AggregateGroup(saved[0], saved[1], list(saved[2]))
            totals = groups[group_id].texts
            for index in sums:
                if texts[index] is not None:
                    totals[index] = str(operation(Decimal(totals[index] or 0), Decimal(texts[index])))
            pairs.append((totals, texts))
        if pairs and len(sums) < len(numbered):
            self._merge_extremes(pairs, {index: part for index, part in numbered if index not in sums})
        return groups

    def _merge_extremes(self, pairs: Sequence[tuple[Texts, Texts]], partials: Mapping[int, Node]) -> None:
        """Update the first of each pair with the minimums and maximums of both. Only DuckDB can compare all types."""
        old, new = (pa.array(texts, TEXTS) for texts in zip(*pairs, strict=True))
        self._database.from_arrow(pa.table({"a": old, "b": new})).create_view("#pairs")
        merged = ", ".join(
            f"{'least' if part['function_name'] == 'min' else 'greatest'}"
            f"({self._typed('a', index)}, {self._typed('b', index)})::VARCHAR"
            for index, part in partials.items()
        )
        rows = self._database.execute(f'SELECT {merged} FROM "#pairs"').fetchall()
        for (totals, _), row in zip(pairs, rows, strict=True):
            for index, text in zip(partials, row, strict=True):
                totals[index] = text

    def has_rows(self, group: AggregateGroup) -> bool:
        """Return whether a group exists. Without GROUP BY, it always does."""
        return not self.width or group.texts[self.width] != "0"

    def load(self, groups: Mapping[bytes, AggregateGroup]) -> None:
        """Make these groups the content of `GROUPS_TABLE`."""
        texts = pa.array([group.texts for group in groups.values()], TEXTS)
        table = pa.table({"id": pa.array(list(groups), pa.binary()), "texts": texts})
        self._database.from_arrow(table).create_view(GROUPS_TABLE)


def _partials(aggregate: Node) -> list[Node]:
    """Return the partial aggregates of an aggregate. A sum needs a count, because it is null without values."""
    name = aggregate["function_name"]
    names = ("count", "sum") if name in ("sum", "avg", "mean") else (name,)
    return [aggregate | {"function_name": one, "qualified_name": {"path": [one]}} for one in names]


def _signature(tree: Node, *ignored: str) -> str:
    return json.dumps(normalized(tree, *ignored), sort_keys=True)


def _columns_of(tree: Node) -> set[str]:
    return {part["column_names"][-1] for part in walk(tree) if part["class"] == "COLUMN_REF"}


def _inlined(tree: Any, aliases: Mapping[str, Node]) -> Any:
    """Replace references to select items with their expressions. Columns are qualified, so they do not match."""

    def change(part: Node) -> Node | None:
        if part["class"] == "LAMBDA":  # its parameters look like aliases
            return part
        names = part.get("column_names", ())
        return aliases.get(names[0].lower()) if len(names) == 1 else None

    return replace(tree, change)


def _json_value(name: str, kind: str) -> str:
    """Return the SQL for a group's value in its key. 9.0 becomes 9, so keys survive when a column widens to float."""
    if kind not in FLOAT_TYPES:
        return f"{name}::VARCHAR" if kind == "JSON" else name
    is_whole = f"{name} = trunc({name}) AND abs({name}) < 1e38"
    return f"CASE WHEN {is_whole} THEN to_json({name}::HUGEINT) ELSE to_json({name}) END"
