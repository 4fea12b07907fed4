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
COMPARING_FUNCTIONS: Final = {"min": "least", "max": "greatest"}
"""The function that merges two partial results of each of the `EXTREMES`."""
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
        self._database = database
        self._plan = plan

        # A select item may refer to an earlier one by its alias, and so may GROUP BY, HAVING and WHERE.
        aliases: dict[str, Node] = {}
        items = []
        for item, name in zip(node["select_list"], names, strict=True):
            items.append(_inlined(item, aliases) | {"alias": name})
            aliases[name.lower()] = items[-1]
        self._groups = self._group_expressions(node, items, aliases)
        self._aliases = aliases
        having = _inlined(node["having"], aliases)

        # The first statement reduces a chunk to partial aggregates.
        self._partials = self._partials_of([items, having])
        self._source = node | {"where_clause": _inlined(node["where_clause"], aliases), "having": None}
        inputs = [self._source["from_table"], self._source["where_clause"], self._groups, self._partials]
        self.signature = [normalized(inputs, "try_cast"), plan.window, plan.select.is_final]
        self._types = [str(kind) for kind in database.sql(self._partial_select([])).types]
        """The SQL type of each grouping expression and partial aggregate, in the order of `Texts`."""
        self.width = len(self._groups)
        """The number of grouping expressions. It is also the index of a group's row count in its `Texts`."""
        if any("INTERVAL" in kind for kind in self._types[: self.width]):  # equal intervals may have different text
            raise UnsupportedError("GROUP BY an INTERVAL is not supported in a streaming query: group by its epoch()")
        self._partial = self._partial_query()

        # The second statement computes the result from the state.
        columns = ", ".join(f'{self._typed("texts", index)} AS "#{index}"' for index in range(len(self._types)))
        groups = parse(database, f'SELECT 0 FROM (SELECT id AS "#id", {columns} FROM "{GROUPS_TABLE}")')
        select_list = [self._merged(item) | {"alias": item["alias"]} for item in items]
        self.result = groups | {"select_list": select_list, "where_clause": self._merged(having)}

        null = expression(database, "NULL")
        pairs = zip(items, select_list, strict=True)
        unaggregated = [null if _has_aggregate(item) else merged for item, merged in pairs]
        self.identity = groups | {"select_list": unaggregated}
        self.load({})

    # Rewriting the query

    def _group_expressions(self, node: Node, items: Sequence[Node], aliases: Mapping[str, Node]) -> list[Node]:
        """Return the distinct grouping expressions. The start of the window, if there is one, is the last."""
        if node["aggregate_handling"] != "STANDARD_HANDLING":  # GROUP BY ALL
            groups = [item for item in items if _columns_of(item) and not _has_aggregate(item)]
        else:
            groups = []
            for group in node["group_expressions"]:
                if group["class"] == "CONSTANT" and group["literal"]["kind"] == "INTEGER":  # as in GROUP BY 1
                    groups.append(items[int(group["literal"]["text"]) - 1])
                else:
                    groups.append(_inlined(group, aliases))

        if self._plan.window is not None:
            groups = [group for group in groups if _columns_of(group) != {START_COLUMN}]
            groups.append(expression(self._database, quoted(START_COLUMN)))
        return list({_signature(group): group for group in groups}.values())

    def _partials_of(self, tree: Any) -> list[Node]:
        """Return `count(*)`, and then the partial aggregates that these expressions need, in a canonical order."""
        row_count = expression(self._database, "count(*)")
        aggregates = filter(is_aggregate, walk(tree))
        needed = {_signature(partial): partial for aggregate in aggregates for partial in _partials(aggregate)}
        needed.pop(_signature(row_count), None)
        ordered = sorted(needed.values(), key=lambda partial: (_signature(partial, "try_cast"), _signature(partial)))
        return [row_count, *ordered]

    def _merged(self, tree: Any) -> Any:
        """Rewrite an expression in terms of the columns of the state."""
        columns = {_signature(part): f'"#{index}"' for index, part in enumerate([*self._groups, *self._partials])}

        def change(part: Node) -> Node | None:
            if is_aggregate(part):
                names = [columns[_signature(partial)] for partial in _partials(part)]
                return expression(self._database, _from_partials(part["function_name"], names))
            if _signature(part) in columns and part["class"] != "CONSTANT":
                return expression(self._database, columns[_signature(part)])
            if part["class"] != "COLUMN_REF":
                return None

            alias = self._aliases.get(part["column_names"][-1].lower())
            if alias is not None and alias.get("column_names") != part["column_names"]:
                return dict(self._merged(alias))  # in HAVING, an alias hides a column that is not a group
            return None

        return replace(tree, change)

    def _partial_select(self, extra_items: Sequence[str]) -> str:
        """Return the SELECT of a chunk's groups and partial aggregates, as the columns `#0`, `#1` and so on."""
        items = [part | {"alias": f"#{index}"} for index, part in enumerate([*self._groups, *self._partials])]
        items += [expression(self._database, text) for text in extra_items]
        grouped = {"group_expressions": [], "group_sets": [], "aggregate_handling": "FORCE_AGGREGATES"}
        return text_of(self._database, self._source | grouped | {"select_list": items})

    def _partial_query(self) -> str:
        """Return the SELECT of a chunk's keys and texts: by group, or for a table by record, with its position."""
        alias = quoted(self._plan.alias)
        extra_items = []
        positions = ""
        if self._plan.source.is_compacted:
            extra_items = [f"{alias}._partition AS _partition", f"{alias}._offset AS _offset"]
            positions = ", _partition, _offset"

        values = [_json_value(f'"#{index}"', kind) for index, kind in enumerate(self._types[: self.width])]
        texts = []
        for index, kind in enumerate(self._types):
            if kind in FLOAT_TYPES and index < self.width:
                texts.append(f"({values[index]})->>'$'")
            else:
                texts.append(f'"#{index}"::VARCHAR')

        # A record's key is a JSON array of the group's values. A single value is written without the array.
        key = f"encode(json_array({', '.join(values)})::VARCHAR)"
        if self.width == 1:
            *table, name = self._groups[0].get("column_names") or [""]
            single = '"#0"' if self._types[0] == "BLOB" else f"encode({texts[0]})"
            if name == "_key":
                owner = quoted(table[0]) if table else alias
                extra_items.append(f'min({owner}._key_bytes) AS "#key"')
                single = '"#key"'
            key = f"CASE WHEN NOT regexp_full_match({texts[0]}, '{NULL_KEYS}') THEN {single} ELSE {key} END"

        partial = f'({self._partial_select(extra_items)}) WHERE "#{self.width}" > 0'
        return f"SELECT {key}, [{', '.join(texts)}]{positions} FROM {partial}"

    def _typed(self, column: str, index: int) -> str:
        """Return the SQL that casts an item of `column`, which holds `Texts`, back to its type."""
        if self._types[index] == NULL_TYPE:
            return "NULL"
        return f"{column}[{index + 1}]::{self._types[index]}"

    @property
    def single_group(self) -> tuple[Node, str] | None:
        """The only grouping expression and its SQL type. With None, the records' key is a JSON array."""
        if self.width == 1:
            return (self._groups[0], self._types[0])
        return None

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
        texts = ["0" if "count" in part["function_name"] else None for part in self._partials]
        return AggregateGroup(key=b"[]", is_emitted=False, texts=texts)

    def merge(
        self, state: QueryState, added: Iterable[Sequence[Any]], removed: Iterable[Texts]
    ) -> dict[bytes, AggregateGroup]:
        """Return the groups that change when rows are added and removed. The state is not modified."""
        groups: dict[bytes, AggregateGroup] = {}
        indexed_partials = list(enumerate(self._partials, self.width))
        additive_indexes = [index for index, part in indexed_partials if part["function_name"] not in EXTREMES]
        changes = [(b"", texts, EXACT.subtract) for texts in removed]
        changes += [(row[0], row[1], EXACT.add) for row in added]

        pairs: list[tuple[Texts, Texts]] = []  # the totals of a group, and the texts that were merged into them
        for key, texts, operation in changes:
            group_id = self.id_of(texts)
            if group_id not in groups:
                saved = state.get(group_id)
                if not saved:
                    groups[group_id] = AggregateGroup(key, False, list(texts))
                    continue
                groups[group_id] = AggregateGroup(saved[0], saved[1], list(saved[2]))

            totals = groups[group_id].texts
            for index in additive_indexes:
                if texts[index] is not None:
                    totals[index] = str(operation(Decimal(totals[index] or 0), Decimal(texts[index])))
            pairs.append((totals, texts))

        if pairs and len(additive_indexes) < len(indexed_partials):
            self._merge_extremes(
                pairs, {index: part for index, part in indexed_partials if index not in additive_indexes}
            )
        return groups

    def _merge_extremes(self, pairs: Sequence[tuple[Texts, Texts]], partials: Mapping[int, Node]) -> None:
        """Update the first of each pair with the minimums and maximums of both. Only DuckDB can compare all types."""
        old, new = (pa.array(texts, TEXTS) for texts in zip(*pairs, strict=True))
        self._database.from_arrow(pa.table({"a": old, "b": new})).create_view("#pairs")

        merged = ", ".join(
            f"{COMPARING_FUNCTIONS[part['function_name']]}"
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
    return [aggregate | {"function_name": function, "qualified_name": {"path": [function]}} for function in names]


def _from_partials(function: str, columns: Sequence[str]) -> str:
    """Return the SQL that computes an aggregate from the columns that hold its `_partials`."""
    if len(columns) == 1:
        return columns[0]
    count, total = columns
    result = total if function == "sum" else f"{total}::DOUBLE / {count}"
    return f"CASE WHEN {count} > 0 THEN {result} END"


def _has_aggregate(tree: Node) -> bool:
    return any(map(is_aggregate, walk(tree)))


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
        if len(names) == 1:
            return aliases.get(names[0].lower())
        return None

    return replace(tree, change)


def _json_value(name: str, kind: str) -> str:
    """Return the SQL for a group's value in its key. 9.0 becomes 9, so keys survive when a column widens to float."""
    if kind == "JSON":
        return f"{name}::VARCHAR"
    if kind not in FLOAT_TYPES:
        return name
    is_whole = f"{name} = trunc({name}) AND abs({name}) < 1e38"
    return f"CASE WHEN {is_whole} THEN to_json({name}::HUGEINT) ELSE to_json({name}) END"
