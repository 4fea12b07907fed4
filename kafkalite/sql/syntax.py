"""Parses and rewrites queries as DuckDB syntax trees.

DuckDB serializes a SELECT to JSON (`json_serialize_sql`) and back to SQL, so no parser is needed here. An expression is
an object with a `class`. Its `query_location` is its offset in the query.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

import duckdb

from kafkalite.errors import QueryError

Node = dict[str, Any]

_IGNORED_KEYS: Final = ("query_location", "query_location_length", "alias", "qualified_name")
_NAME_KEYS: Final = ("function_name", "table_name", "type_name", "relation_name")


def parse(database: duckdb.DuckDBPyConnection, query: str) -> Node:
    """Parse a SELECT. Raises `QueryError`."""
    result = json.loads(_call(database, "json_serialize_sql(?)", query))
    if result["error"]:
        raise QueryError(result["error_message"])
    node: Node = result["statements"][0]["node"]
    return node


def text_of(database: duckdb.DuckDBPyConnection, node: Node) -> str:
    """Return the SQL text of a SELECT."""
    statements = [{"node": node, "named_param_map": []}]
    return _call(database, "json_deserialize_sql(?::JSON)", json.dumps({"error": False, "statements": statements}))


def _call(database: duckdb.DuckDBPyConnection, function: str, argument: str) -> str:
    ((result,),) = database.execute(f"SELECT {function}", [argument]).fetchall()
    return str(result)


def expression(database: duckdb.DuckDBPyConnection, text: str) -> Node:
    """Parse an expression."""
    node: Node = parse(database, f"SELECT {text}")["select_list"][0]
    return node


def children(tree: Any) -> Iterable[Any]:
    """Return the values of an object or the items of a list. Other parts of a tree have no children."""
    if isinstance(tree, dict):
        return tree.values()
    if isinstance(tree, list):
        return tree
    return ()


def objects(tree: Any) -> Iterator[Node]:
    """Yield all objects in a tree, outermost first."""
    if isinstance(tree, dict):
        yield tree
    for part in children(tree):
        if isinstance(part, (dict, list)):
            yield from objects(part)


def walk(tree: Any) -> Iterator[Node]:
    """Yield all expressions in a tree, outermost first."""
    return (part for part in objects(tree) if "class" in part)


def conjuncts(condition: Node | None) -> list[Node]:
    """Return the conditions that AND combines."""
    if condition is None:
        return []
    if condition["type"] == "CONJUNCTION_AND":
        return [conjunct for child in condition["children"] for conjunct in conjuncts(child)]
    return [condition]


def replace(tree: Any, change: Callable[[Node], Node | None]) -> Any:
    """Copy a tree, replacing each expression with what `change` returns. None keeps it and descends into it."""
    if isinstance(tree, list):
        return [replace(part, change) for part in tree]
    if not isinstance(tree, dict):
        return tree
    if "class" in tree and (changed := change(tree)):
        return changed
    return {name: replace(part, change) for name, part in tree.items()}


def qualified(tree: Any, tables: Mapping[str, Iterable[str]]) -> Any:
    """Copy a tree, qualifying each column with its table, so that equal columns are equal expressions.

    `tables` maps the query's table names to their columns.
    """
    known = {table.lower(): {name.lower(): name for name in names} for table, names in tables.items()}

    def change(part: Node) -> Node | None:
        """Rewrite a column as `table.column`, unless no table or several tables have it."""
        if part["class"] == "LAMBDA":  # its parameters look like columns
            return part
        if part["class"] != "COLUMN_REF":
            return None

        first, *rest = part["column_names"]
        if rest and rest[0].lower() in known.get(first.lower(), ()):
            table = first.lower()
            name, *rest = rest
        else:
            owners = [table for table, columns in known.items() if first.lower() in columns]
            if len(owners) != 1:
                return None
            table = owners[0]
            name = first
        return part | {"column_names": [table, known[table].get(name.lower(), name), *rest]}

    return replace(tree, change)


def with_aliases(database: duckdb.DuckDBPyConnection, items: Iterable[Node]) -> list[Node]:
    """Add the alias that DuckDB would derive from its text to each select item that has no name."""
    empty_select = parse(database, "SELECT 0")
    named_items = []
    for item in items:
        if item["alias"] or item["class"] in ("COLUMN_REF", "STAR"):
            named_items.append(item)
        else:
            text = text_of(database, empty_select | {"select_list": [item]})
            named_items.append(item | {"alias": text.removeprefix("SELECT ")})
    return named_items


def normalized(tree: Any, *ignored: str) -> Any:
    """Return a tree without locations and aliases, and with the names that ignore case in lowercase, for comparison."""
    if isinstance(tree, list):
        return [normalized(part, *ignored) for part in tree]
    if not isinstance(tree, dict):
        return tree
    copy = {name: normalized(part, *ignored) for name, part in tree.items() if name not in _IGNORED_KEYS + ignored}
    copy |= {name: copy[name].lower() for name in _NAME_KEYS if name in copy}
    if "column_names" in copy:  # a later name may be a key of a JSON object
        copy["column_names"][0] = copy["column_names"][0].lower()
    return copy


def string_literal(text: str) -> str:
    """Return the SQL for a string."""
    return "'" + text.replace("'", "''").replace("\0", "' || chr(0) || '") + "'"
