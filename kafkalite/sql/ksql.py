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
        left, _, right, after, comma, second = padded[index : index + 6]
        if word == "->*" or (word == "->" and after != "(" and FIELD_NAME.fullmatch(right)):
            owner, field = left if FIELD_NAME.fullmatch(left) else "…", "*" if word == "->*" else right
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
    found = MISSING_NAME.search(message.partition("\n")[0])
    name = (found[1] or found[2]) if found else ""
    return f"For ksqlDB's {name.upper()}, use {SPELLINGS[name.lower()]}" if name.lower() in SPELLINGS else None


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
        source, tree = tree["from_table"], tree | {"select_list": with_aliases(database, tree["select_list"])}
    if "class" not in tree or not _is_by_offset(tree):
        return {key: expanded(database, part, is_table, source) for key, part in tree.items()}
    name, tables = tree["function_name"].lower(), list(_joined(source))
    topics = [one for one in tables if one.get("table_name", "").lower() in is_table]
    topics = [one for one in topics if len(tables) == 1 or not is_table[one["table_name"].lower()]]
    if len(topics) != 1:
        raise UnsupportedError(
            f"{name} needs the offsets of exactly one stream that FROM names directly: use arg_{BY_OFFSET[name]}(x, "
            "_offset) instead"
        )
    return _by_offset(database, tree, quoted(topics[0]["alias"] or topics[0]["table_name"]))


def _joined(source: Node | None) -> Iterator[Node]:
    if source is not None:
        yield from (*_joined(source["left"]), *_joined(source["right"])) if source["type"] == "JOIN" else [source]


def _by_offset(database: duckdb.DuckDBPyConnection, call: Node, table: str) -> Node:
    name, arguments = call["function_name"].lower(), [one["expression"] for one in call["arguments"]]
    flags = [one.get("literal", {}).get("kind") == "BOOLEAN" and one["literal"]["text"] for one in arguments[1:]]
    if not arguments or flags not in ([], ["true"], ["false"]) or call["distinct"] or call["order_bys"]["orders"]:
        raise UnsupportedError(
            f"only {name}(x), and {name}(x, false) to include nulls, are supported: for several values, use "
            "list(x ORDER BY _offset) in a plain query"
        )
    rows = "FILTER (condition)" if flags == ["false"] else "FILTER (condition AND x IS NOT NULL)"
    extreme, partition, last = BY_OFFSET[name], f"{table}._partition", f"o: {table}._offset, v: x"
    text = f"""
        CASE WHEN min({partition}) {rows} = max({partition}) {rows} THEN ({extreme}({{{last}}}) {rows}).v
        ELSE ({extreme}({{t: {table}._timestamp, p: {partition}, {last}}}) {rows}).v END
    """
    given = {("x",): arguments[0], ("condition",): call["filter"] or expression(database, "true")}
    definition: Node = replace(expression(database, text), lambda part: given.get(tuple(part.get("column_names", ()))))
    return definition | {"alias": call["alias"]}
