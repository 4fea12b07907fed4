"""Parses statements with `EMIT CHANGES`, which DuckDB does not know, and rejects what they cannot contain.

[INSERT INTO topic] SELECT … FROM topic [[LEFT] JOIN compacted-topic ON …]
    [WHERE …] [GROUP BY …] [HAVING …] EMIT CHANGES [LIMIT n]
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import duckdb

from kafkalite.errors import QueryError, UnsupportedError
from kafkalite.sql.syntax import Node, expression, parse, replace, walk, with_aliases

MODIFIERS: Final = {"DISTINCT_MODIFIER": "DISTINCT", "ORDER_MODIFIER": "ORDER BY", "LIMIT_MODIFIER": "LIMIT"}
CLASSES: Final = {"WINDOW": "a window function", "SUBQUERY": "a subquery"}
JOINS: Final = {"INNER": "JOIN … ON", "LEFT": "LEFT JOIN … ON"}
NOW: Final = ("now", "get_current_timestamp", "transaction_timestamp", "current_timestamp")


Parameters = Sequence[object] | Mapping[str, object]
"""The values for `?`, or for names such as `$item`."""


class Token(NamedTuple):
    """A token of a query, and its byte offset."""

    start: int
    text: str


def tokenize(query: str) -> list[Token]:
    """Return the tokens of a query, without comments."""
    try:
        data = query.encode()
    except UnicodeEncodeError as error:
        raise QueryError(f"the query is not valid text: {error}") from error
    marks = duckdb.tokenize(query)
    ends = [start for start, _ in marks[1:]] + [len(data)] * bool(marks)
    return [
        Token(start, data[start:end].decode().strip())
        for (start, kind), end in zip(marks, ends, strict=True)
        if kind != duckdb.token_type.comment
    ]


class Statement(NamedTuple):
    """A statement with EMIT CHANGES."""

    select: str
    """The text from SELECT to EMIT."""
    target: str | None
    """The topic after INSERT INTO."""
    limit: int | None


def parse_streaming(query: str) -> Statement | None:
    """Split a statement with EMIT CHANGES; return None for any other. Raises `UnsupportedError`, `QueryError`."""
    tokens = tokenize(query)
    while tokens and tokens[-1].text == ";":
        tokens.pop()
    upper = [token.text.upper() for token in tokens]
    limit = None
    if upper[-4:-1] == ["EMIT", "CHANGES", "LIMIT"] and upper[-1].isdecimal():
        limit = int(upper[-1])
        del tokens[-2:], upper[-2:]
    if upper[-2:] != ["EMIT", "CHANGES"]:
        return None
    if not upper[:-2]:
        raise QueryError("there is no SELECT before EMIT CHANGES")
    target, first = None, tokens[0].start
    if upper[0] == "INSERT":
        if upper[1] != "INTO" or upper[3:4] not in (["SELECT"], ["FROM"]):
            raise UnsupportedError("with EMIT CHANGES, write INSERT INTO topic SELECT …, without a list of columns")
        target, first = tokens[2].text.strip('"'), tokens[3].start
    return Statement(query.encode()[first : tokens[-2].start].decode(), target, limit)


def parse_select(database: duckdb.DuckDBPyConnection, select: str, parameters: Parameters) -> Node:
    """Parse a SELECT that will run repeatedly. Its parameters and its start time become variables.

    Raises:
        UnsupportedError: A part of the query is not supported with EMIT CHANGES.
    """
    node = parse(database, select)
    for part in _unsupported(node, select):
        raise UnsupportedError(f"{part} is not supported with EMIT CHANGES")
    node["select_list"] = with_aliases(database, node["select_list"])
    by_name = parameters if isinstance(parameters, Mapping) else dict(enumerate(parameters, 1))
    values = {f"parameter {name}": value for name, value in by_name.items()}
    for name, value in values.items():
        database.execute(f'SET VARIABLE "{name}" = ?', [value])
    database.execute("SET VARIABLE now = now()")

    def as_variable(part: Node) -> Node | None:
        if part["class"] == "PARAMETER":
            name = f"parameter {part['identifier']}"
            if name not in values:
                raise QueryError(f"there is no value for the parameter {part['identifier']}")
            return expression(database, f"getvariable('{name}')")
        is_now = part.get("function_name") in NOW or part.get("column_names") == ["current_timestamp"]
        return expression(database, "getvariable('now')") | {"alias": part["alias"]} if is_now else None

    rewritten: Node = replace(node, as_variable)
    return rewritten


def _unsupported(node: Node, select: str) -> Iterator[str]:
    """Describe the unsupported parts of a SELECT."""
    if node["type"] != "SELECT_NODE":
        yield str(node.get("setop_type", node["type"]))
    yield from (MODIFIERS.get(part["type"], part["type"]) for part in node["modifiers"])
    if node["cte_map"]["map"]:
        yield "WITH"
    yield from _unsupported_source(node["from_table"], select)
    yield from (name.upper() for name in ("sample", "qualify") if node[name])
    if len(node["group_sets"]) > 1:
        yield "GROUP BY with several groupings"
    for part in walk(node):
        if part["class"] in CLASSES:
            yield f"{CLASSES[part['class']]}, {source_text(part, select)!r},"


def _unsupported_source(source: Node, select: str) -> Iterator[str]:
    """Describe the unsupported parts of a FROM clause."""
    if source["type"] == "BASE_TABLE":
        return
    if source["type"] != "JOIN":
        yield f"{source_text(source, select)!r} in place of a topic"
    elif source["ref_type"] != "REGULAR" or source["join_type"] not in JOINS:
        yield f"{source_text(source, select)!r} in place of {' or '.join(JOINS.values())}"
    else:
        yield from _unsupported_source(source["left"], select)
        if source["right"]["type"] != "BASE_TABLE":
            yield f"{source_text(source['right'], select)!r} in place of a topic"


def joins(source: Node) -> list[Node]:
    """Return the joins of a supported FROM clause, in order."""
    return [*joins(source["left"]), source] if source["type"] == "JOIN" else []


def source_text(part: Node, select: str) -> str:
    """Return the text of a part of a SELECT."""
    start = part["query_location"]
    return select.encode()[start : start + part["query_location_length"]].decode(errors="replace")
