"""GROUP BY with EMIT CHANGES: groups that are updated with each chunk of records.

    SELECT item, avg(amount) AS mean FROM orders GROUP BY item HAVING count(*) > 1

becomes three statements. DuckDB aggregates the chunk into the table `changed`:

    SELECT item AS g0, sum(amount) AS p0, count(amount) AS p1, count(*) AS p2 FROM orders GROUP BY ALL

An upsert merges that into the table `groups`, which has one row per group. The updated groups are the result:

    SELECT g0 AS item, p0 / p1 AS mean FROM groups WHERE id IN (SELECT id FROM changed) AND p2 > 1

A group's id is the JSON of its values. Both tables are in a separate schema, because a topic may have any name.
"""

from collections.abc import Sequence
from typing import Final

import duckdb
import pyarrow as pa

from kafkalite.errors import UnsupportedError
from kafkalite.sql.statement import source_text
from kafkalite.sql.syntax import Node, expression, normalized, parse, replace, text_of, walk

ADD: Final = "coalesce({0} + excluded.{0}, {0}, excluded.{0})"
MERGES: Final = {
    "count_star": ADD,
    "count": ADD,
    "sum": ADD,
    "min": "least({0}, excluded.{0})",
    "max": "greatest({0}, excluded.{0})",
}
"""How to merge the partial aggregates of two chunks."""
Groups = dict[bytes | None, bytes | None]
"""Serialized groups, by id."""
FLOAT_TYPES: Final = ("DOUBLE", "FLOAT")
MAX_EXACT_INTEGER: Final = 2**53
"""Floating-point types represent integers exactly up to this value."""
SUPPORTED: Final = "count, sum, min, max and avg"


def is_aggregated(database: duckdb.DuckDBPyConnection, node: Node) -> bool:
    """Return whether a SELECT has groups or aggregates."""
    is_grouped = node["group_expressions"] or node["aggregate_handling"] != "STANDARD_HANDLING"
    return bool(is_grouped) or any(part.get("function_name") in _aggregates(database) for part in walk(node))


def _aggregates(database: duckdb.DuckDBPyConnection) -> set[str]:
    functions = database.execute("SELECT function_name FROM duckdb_functions() WHERE function_type = 'aggregate'")
    return {name for (name,) in functions.fetchall()}


class Aggregation:
    """The groups of a query, in two tables of its database."""

    def __init__(
        self, database: duckdb.DuckDBPyConnection, node: Node, select: str, columns: Sequence[str], *, has_key: bool
    ) -> None:
        """`columns` are the topic's. `has_key` adds the group as the column `_key`, unless the result has one."""
        self._database = database
        self._select = select
        self._aggregates = _aggregates(database)
        self._partials: list[Node] = []
        """The partial aggregates p0, p1 …"""
        if any(item["class"] == "STAR" for item in node["select_list"]):
            raise UnsupportedError("SELECT * with groups is not supported with EMIT CHANGES: name the columns")
        names = database.sql(text_of(database, node)).columns  # this also validates the query
        items = [item | {"alias": name} for item, name in zip(node["select_list"], names, strict=True)]
        self._groups = self._group_expressions(node, items, columns)
        select_list = [self._merged(item) | {"alias": item["alias"]} for item in items]
        having = self._merged(node["having"]) if node["having"] else None
        self._partial = self._partial_of(node)
        self._types = self._create()
        if has_key and "_key" not in names:
            select_list.append(expression(database, self._key()) | {"alias": "_key"})
        self.result = self._result_of(select_list, having)
        """The SELECT of the groups that the last chunk has updated."""

    def _group_expressions(self, node: Node, items: Sequence[Node], columns: Sequence[str]) -> list[Node]:
        """Return the grouping expressions. GROUP BY may also refer to select items by position or alias."""
        if node["aggregate_handling"] != "STANDARD_HANDLING":
            return [item for item in items if not any(map(self._is_aggregate, walk(item)))]
        known = {name.lower() for name in columns}
        aliases = {item["alias"].lower(): item for item in items}
        expressions = []
        for group in node["group_expressions"]:
            name = group["column_names"][-1].lower() if group["class"] == "COLUMN_REF" else ""
            if group["class"] == "CONSTANT" and group["literal"]["kind"] == "INTEGER":
                expressions.append(items[int(group["literal"]["text"]) - 1])
            else:
                expressions.append(group if name in known else aliases.get(name, group))
        return expressions

    def _is_aggregate(self, part: Node) -> bool:
        return part.get("function_name") in self._aggregates

    def _merged(self, tree: Node) -> Node:
        """Rewrite an expression in terms of the columns g0, g1 … and p0, p1 … of the groups table."""
        groups = [normalized(group) for group in self._groups]

        def change(part: Node) -> Node | None:
            if normalized(part) in groups:
                return expression(self._database, f"g{groups.index(normalized(part))}")
            return self._column(part) if self._is_aggregate(part) else None

        rewritten: Node = replace(tree, change)
        return rewritten

    def _column(self, part: Node) -> Node:
        """Rewrite an aggregate in terms of partial aggregates."""
        name = part["function_name"]
        is_plain = not part["distinct"] and not part["order_bys"]["orders"] and len(part["arguments"]) <= 1
        if (name not in MERGES and name != "avg") or not is_plain:
            text = source_text(part, self._select)
            raise UnsupportedError(
                f"{text!r} is not supported with EMIT CHANGES, only {SUPPORTED} of one value, without DISTINCT"
            )
        kinds = ("sum", "count") if name == "avg" else (name,)
        return expression(self._database, " / ".join(f"p{self._partial_index(part, kind)}" for kind in kinds))

    def _partial_index(self, part: Node, name: str) -> int:
        """Return the index of a partial aggregate, adding it if it is new."""
        partial = part | {"function_name": name, "qualified_name": {"path": [name]}, "alias": ""}
        known = [normalized(other) for other in self._partials]
        if normalized(partial) not in known:
            self._partials.append(partial)
            return len(known)
        return known.index(normalized(partial))

    def _partial_of(self, node: Node) -> str:
        named = [group | {"alias": f"g{number}"} for number, group in enumerate(self._groups)]
        named += [one | {"alias": f"p{number}"} for number, one in enumerate(self._partials)]
        named.append(expression(self._database, "count(*)") | {"alias": "hits"})
        whole = {"select_list": named, "group_expressions": [], "group_sets": [], "having": None}
        partial = text_of(self._database, node | whole | {"aggregate_handling": "FORCE_AGGREGATES"})
        types = self._database.sql(partial).types[: len(self._groups)]
        parts = ", ".join(_id_part(f"g{number}", str(kind)) for number, kind in enumerate(types))
        return f"SELECT json_array({parts})::VARCHAR AS id, * EXCLUDE hits FROM ({partial}) WHERE hits > 0"

    def _key(self) -> str:
        """Return the SQL for a record key: the group's value, or its id if that is null or has several parts."""
        if len(self._groups) != 1:
            return "id"
        value = "trim(id, '[]')" if self._types["g0"] in FLOAT_TYPES else "g0::VARCHAR"
        return f"CASE WHEN g0 IS NULL THEN id ELSE {value} END"

    def _create(self) -> dict[str, str]:
        """Create the table of groups. Return its columns and their types."""
        relation = self._database.sql(self._partial)
        types = dict(zip(relation.columns, map(str, relation.types), strict=True))
        columns = ", ".join(f"{name} {kind}" for name, kind in types.items())
        self._database.execute(
            f"CREATE SCHEMA IF NOT EXISTS state; CREATE OR REPLACE TABLE state.groups ({columns}, PRIMARY KEY (id))"
        )
        return types

    def _result_of(self, items: Sequence[Node], having: Node | None) -> str:
        node = parse(self._database, "SELECT 0 FROM state.groups WHERE id IN (SELECT id FROM state.changed) AND true")
        if having is not None:
            node["where_clause"]["children"][-1] = having
        return text_of(self._database, node | {"select_list": items})

    def changed(self) -> Groups:
        """Return the groups that the last chunk updated, in the format that `restore` takes."""
        return self._serialized("state.groups SEMI JOIN state.changed USING (id)")

    def all_groups(self) -> Groups:
        """Return all groups, in the format that `restore` takes."""
        return self._serialized("state.groups")

    def _serialized(self, groups: str) -> Groups:
        members = ", ".join(f"'{name}', {name}::VARCHAR" for name in self._types)
        query = f"SELECT id, json_object({members})::VARCHAR FROM {groups}"
        return {id_.encode(): text.encode() for id_, text in self._database.execute(query).fetchall()}

    def restore(self, groups: Groups) -> None:
        """Load saved groups: the last version of each that `changed` returned."""
        texts = pa.array([text.decode() for text in groups.values() if text is not None], pa.string())
        self._database.from_arrow(pa.table({"text": texts})).create_view("stored groups")
        parts = ", ".join(f"(text->>'{name}')::{kind}" for name, kind in self._types.items())
        self._database.execute(f'INSERT INTO state.groups SELECT {parts} FROM "stored groups"')

    def update(self) -> None:
        """Merge the chunk that is currently in the topic's table."""
        merges = [MERGES[one["function_name"]].format(f"p{number}") for number, one in enumerate(self._partials)]
        sets = ", ".join(f"p{number} = {merge}" for number, merge in enumerate(merges))
        self._database.execute(f"CREATE OR REPLACE TABLE state.changed AS {self._partial}")
        self._database.execute(
            f"INSERT INTO state.groups FROM state.changed ON CONFLICT DO {f'UPDATE SET {sets}' if sets else 'NOTHING'}"
        )


def _id_part(name: str, kind: str) -> str:
    """Return the SQL for one value of a group id. 9.0 becomes 9, so ids survive when a column widens to float."""
    if kind not in FLOAT_TYPES:
        return name
    is_whole = f"{name} = trunc({name}) AND abs({name}) < {MAX_EXACT_INTEGER}"
    return f"CASE WHEN {is_whole} THEN to_json({name}::BIGINT) ELSE to_json({name}) END"
