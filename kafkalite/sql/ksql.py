"""What ksqlDB's expressions have and DuckDB's lack: two aggregates, and errors that name the spelling to use instead.

`latest_by_offset(x)` becomes the maximum of `{offset, x}`, so it needs no state of its own. Offsets of different
partitions cannot be compared, so a group that spans partitions uses the maximum of `{timestamp, partition, offset, x}`.
Unlike ksqlDB's order of arrival, both give the same result in every run.

`a->b` is refused instead of translated. DuckDB reads `b` as a column with a JSON path, and gives the arrow such a low
precedence that `a->b + 1` means `a->(b + 1)`.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import duckdb

from kafkalite.errors import QueryError, UnsupportedError
from kafkalite.formats.tables.kinds import quoted
from kafkalite.sql.syntax import Node, expression, replace, walk, with_aliases

QUOTES: Final = '"`'
BY_OFFSET: Final = {"latest_by_offset": "max", "earliest_by_offset": "min"}
PSEUDOCOLUMNS: Final = ("rowtime", "rowkey", "rowpartition", "rowoffset", "windowstart", "windowend")
SPELLINGS: Final = {
    name: ours
    for names, ours in {
        # Columns
        "rowtime": "_timestamp, or epoch_ms(_timestamp) for milliseconds",
        "rowkey": "_key",
        "rowpartition": "_partition",
        "rowoffset": "_offset",
        "windowstart windowend": "it in a query with WINDOW; the topic of such a query has window_start and window_end",
        # Aggregates
        "latest_by_offset earliest_by_offset": "it as an aggregate, without OVER or EXPLAIN",
        "count_distinct": "count(DISTINCT x) in a plain query",
        "collect_list": "list(x) in a plain query",
        "collect_set": "list(DISTINCT x) in a plain query",
        "topk topkdistinct": "max(x, k) or max(DISTINCT x, k) in a plain query",
        "stddev_sample": "stddev_samp(x) in a plain query",
        "correlation": "corr(x, y) in a plain query",
        # Other functions
        "as_value": "an alias, as in _key AS id",
        "explode": "unnest(x)",
        "struct": "{'name': x}",
        "as_map": "map(keys, values)",
        "map_union": "map_concat(a, b)",
        "entries": "map_entries(x)",
        "array_max array_min": "list_max(x) or list_min(x)",
        "array_remove array_except": "list_filter(x, lambda item: …)",
        "array_union": "list_distinct(a || b)",
        "array_join": "array_to_string(x, ',')",
        "slice": "x[first:last]",
        "transform =>": "list_transform(x, lambda item: …), list_filter or list_reduce",
        "extractjsonfield": "x->>'$.name'",
        "is_json_string": "json_valid(x)",
        "to_json_string": "to_json(x)",
        "json_array_contains": "json_contains(x, to_json(item))",
        "to_bytes from_bytes": "encode(x), decode(x), from_base64(x) or base64(x)",
        "unix_timestamp": "epoch_ms(x)",
        "from_unixtime": "epoch_ms(milliseconds)",
        "format_timestamp format_date timestamptostring datetostring": "strftime(x, '%Y-%m-%d %H:%M:%S')",
        "parse_timestamp parse_date stringtotimestamp stringtodate": "strptime(x, '%Y-%m-%d %H:%M:%S')",
        "timestampadd timestampsub dateadd timeadd timesub": "x + INTERVAL 1 DAY, or x - INTERVAL 1 DAY",
        "convert_tz": "x AT TIME ZONE 'Europe/Oslo'",
        # WITH (…)
        "timestamp= timestamp_format=": "a stream that selects that column AS _timestamp",
        "kafka_topic=": "the topic's name as the name of the stream or table",
        "format= value_format=": "value_format = 'JSON' or nothing: queries write JSON, and detect registered schemas",
        "key_format=": "key_format = 'KAFKA' or nothing: keys keep their bytes",
        "replicas=": "a replicated store, which replicates every topic",
        "wrap_single_value=": "a column AS _value to write it without an object around it",
    }.items()
    for name in names.split()
}
"""What to use in place of ksqlDB's names. The name of an option ends in `=`."""
MISSING_NAME: Final = re.compile(
    r"""(?:[Cc]olumn(?: named)?|Function with name) "?(\w+|=>)"? (?:was not|not|does not|referenced)"""
    r"""|does not have a column named "(\w+)\""""
)
"""DuckDB's messages for an unknown column or function."""
FIELD_NAME: Final = re.compile(r'(?!CASE$|NULL$)[^\W\d]\w*|".*"|[`*].*', re.IGNORECASE | re.DOTALL)


def check_tokens(tokens: Sequence[str]) -> None:
    """Raise `QueryError` for the expressions of ksqlDB that DuckDB would accept with another meaning."""
    padded = ["", *tokens, "", "", "", ""]
    for index, word in enumerate(tokens):
        left, _, right, after, comma, second = padded[index : index + 6]  # the tokens around `word`
        if word == "->*" or (word == "->" and after != "(" and FIELD_NAME.fullmatch(right)):
            owner = left if FIELD_NAME.fullmatch(left) else "…"
            field = "*" if word == "->*" else right
            raise QueryError(
                f"{owner}->{field} is not supported: write {owner}.{field} for a declared STRUCT, or "
                f"{owner}->>'{field.strip(QUOTES)}' for JSON. For a path in a column, use json_extract(value, path); "
                "for a lambda, `lambda x: …`"
            )

        is_literal_first = right == "(" and after.startswith("'") and comma == ","
        if word.lower().startswith("regexp_extract") and is_literal_first and FIELD_NAME.fullmatch(second):
            raise QueryError(
                f"unlike in ksqlDB, the pattern is the second argument: write {word}(text, {after}). If {after} is "
                "the text, put it in parentheses"
            )


def spelling_hint(message: str) -> str | None:
    """Return what to write instead, if an error of DuckDB is about one of ksqlDB's names."""
    missing = MISSING_NAME.search(message.partition("\n")[0])
    if missing is None:
        return None
    name = missing[1] or missing[2]
    if name.lower() not in SPELLINGS:
        return None
    return f"For ksqlDB's {name.upper()}, use {SPELLINGS[name.lower()]}"


def uses_offsets(tree: Node | None) -> bool:
    """Return whether a query has one of the aggregates `BY_OFFSET`."""
    return any(map(_is_by_offset, walk(tree)))


def _is_by_offset(part: Node) -> bool:
    return part["class"] == "FUNCTION" and part["function_name"].lower() in BY_OFFSET


def expanded(database: duckdb.DuckDBPyConnection, tree: Any, is_table: Mapping[str, bool], source: Any = None) -> Any:
    """Copy a tree, with the definitions of the aggregates `BY_OFFSET`. Raises `UnsupportedError`.

    `is_table` says for the name of each topic, in lowercase, whether it is compacted. `source` is the FROM clause.
    """
    if isinstance(tree, list):
        return [expanded(database, part, is_table, source) for part in tree]
    if not isinstance(tree, dict) or not uses_offsets(tree):
        return tree
    if tree.get("type") == "SELECT_NODE":
        source = tree["from_table"]
        tree = tree | {"select_list": with_aliases(database, tree["select_list"])}
    if "class" not in tree or not _is_by_offset(tree):
        return {key: expanded(database, part, is_table, source) for key, part in tree.items()}

    name = tree["function_name"].lower()
    tables = list(_joined(source))
    topics = [table for table in tables if table.get("table_name", "").lower() in is_table]
    if len(tables) > 1:  # In a join, the offsets are those of the stream.
        topics = [topic for topic in topics if not is_table[topic["table_name"].lower()]]
    if len(topics) != 1:
        raise UnsupportedError(
            f"{name} needs the offsets of exactly one stream that FROM names directly: use arg_{BY_OFFSET[name]}(x, "
            "_offset) instead"
        )
    return _by_offset(database, tree, quoted(topics[0]["alias"] or topics[0]["table_name"]))


def _joined(source: Node | None) -> Iterator[Node]:
    """Yield the tables of a FROM clause."""
    if source is None:
        return
    if source["type"] == "JOIN":
        yield from _joined(source["left"])
        yield from _joined(source["right"])
    else:
        yield source


def _by_offset(database: duckdb.DuckDBPyConnection, call: Node, table: str) -> Node:
    """Return the definition of a call of one of the aggregates `BY_OFFSET` over this table."""
    name = call["function_name"].lower()
    arguments = [argument["expression"] for argument in call["arguments"]]
    literals = [argument.get("literal", {}) for argument in arguments[1:]]
    flags = [literal["text"] if literal.get("kind") == "BOOLEAN" else None for literal in literals]
    if not arguments or flags not in ([], ["true"], ["false"]) or call["distinct"] or call["order_bys"]["orders"]:
        raise UnsupportedError(
            f"only {name}(x), and {name}(x, false) to include nulls, are supported: for several values, use "
            "list(x ORDER BY _offset) in a plain query"
        )

    rows = "FILTER (condition)" if flags == ["false"] else "FILTER (condition AND x IS NOT NULL)"
    extreme = BY_OFFSET[name]
    partition = f"{table}._partition"
    last = f"o: {table}._offset, v: x"
    text = f"""
        CASE WHEN min({partition}) {rows} = max({partition}) {rows} THEN ({extreme}({{{last}}}) {rows}).v
        ELSE ({extreme}({{t: {table}._timestamp, p: {partition}, {last}}}) {rows}).v END
    """
    substitutes = {("x",): arguments[0], ("condition",): call["filter"] or expression(database, "true")}
    definition: Node = replace(
        expression(database, text), lambda part: substitutes.get(tuple(part.get("column_names", ())))
    )
    return definition | {"alias": call["alias"]}
