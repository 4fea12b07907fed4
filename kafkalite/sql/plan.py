"""What a streaming SELECT does, as far as its syntax and its topics' cleanup policies tell. No columns are needed.

The rule: applying the changes that a query has emitted gives the result of the plain query over the records that it has
read. Whatever cannot keep that rule is refused here, before a record is read.

Syntax trees are DuckDB's: see `syntax`.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final, NamedTuple

import duckdb

from kafkalite import Store
from kafkalite.api.topic import use_for_follower
from kafkalite.errors import QueryError, UnknownTopicError, UnsupportedError
from kafkalite.sql.columns import type_name, usage
from kafkalite.sql.database import Interruptible, connect
from kafkalite.sql.ksql import BY_OFFSET, expanded, uses_offsets
from kafkalite.sql.statement import OTHER_SYSTEMS, Parameters, Select
from kafkalite.sql.syntax import (
    Node,
    children,
    conjuncts,
    expression,
    normalized,
    parse,
    replace,
    string_literal,
    walk,
    with_aliases,
)
from kafkalite.sql.topics import AnyTopic, SourceTopic, referenced_topics

PLAIN: Final = "use it in a plain query, without EMIT, over the topic or the query's target"
CHAIN: Final = "create a stream or a table from the inner query, and select from that"
MODIFIERS: Final = {
    "DISTINCT_MODIFIER": ("DISTINCT", "use GROUP BY"),
    "ORDER_MODIFIER": ("ORDER BY", PLAIN),
    "LIMIT_MODIFIER": ("LIMIT before EMIT", "write EMIT CHANGES LIMIT n"),
}
CLASSES: Final = {
    "WINDOW": ("the window function", f"use GROUP BY or WINDOW TUMBLING, or {PLAIN}"),
    "SUBQUERY": ("the subquery", f"join a compacted topic, or {CHAIN}"),
}
CLOCKS: Final = {
    **dict.fromkeys(("now", "get_current_timestamp", "transaction_timestamp", "current_timestamp"), "TIMESTAMPTZ"),
    **dict.fromkeys(("current_date", "today"), "DATE"),
    **dict.fromkeys(("current_localtimestamp", "localtimestamp"), "TIMESTAMP"),
    **dict.fromkeys(("current_time", "get_current_time"), "TIMETZ"),
    **dict.fromkeys(("current_localtime", "localtime"), "TIMETZ::TIME"),
}
"""The functions that read the clock, and their types. In a streaming query they all return the time of its start."""
CLOCK_KEYWORDS: Final = ("current_timestamp", "current_date", "current_time", "localtimestamp", "localtime")
FROZEN_CLOCK: Final = (
    "the current time is read once, when the query starts, so it is allowed only as in WHERE _timestamp > now(). Use "
    "_timestamp for a record's time, WINDOW for recent records, or a parameter for a fixed time"
)
ADDITIVE: Final = ("count_star", "count", "sum", "avg", "mean")
"""The aggregates from which a row can be subtracted."""
EXTREMES: Final = ("min", "max")
TYPE_DEPENDENT: Final = ("//", "divide", "||", "concat", "concat_ws", "format", "printf", "hash", "typeof", "to_json")
"""The functions that have different results for 1 and 1.0."""


class Functions(NamedTuple):
    """The names of DuckDB's functions of some kinds."""

    aggregates: frozenset[str]
    volatile: frozenset[str]


@cache
def functions() -> Functions:
    """Classify DuckDB's functions. A macro is of the kind of the functions that it calls."""
    with connect() as database:
        query = "SELECT function_name, function_type, stability, macro_definition FROM duckdb_functions()"
        rows = database.execute(query).fetchall()

    aggregates = {name for name, kind, *_ in rows if kind == "aggregate"} | set(BY_OFFSET)
    volatile = {name for name, _, stability, _ in rows if stability == "VOLATILE"} - {"error"}
    macros = [(name, text) for name, kind, _, text in rows if kind == "macro"]
    volatile |= {name for name, text in macros if "current_timestamp" in text}
    for _ in range(2):  # a macro may call a macro
        aggregates |= {name for name, text in macros if aggregates & set(re.findall(r"(\w+)\(", text))}
    return Functions(frozenset(aggregates), frozenset(volatile))


def is_aggregate(part: Node) -> bool:
    """Return whether an expression is a call of an aggregate function."""
    return part["class"] == "FUNCTION" and part["function_name"] in functions().aggregates


def current_time() -> str:
    """Return the value of `now()` for a query that starts now."""
    return datetime.now(UTC).isoformat()


def as_literals(parameters: Parameters) -> dict[str, str]:
    """Return the SQL for each parameter, by name or number, so that a query can be stored. Raises `QueryError`."""
    by_name = parameters if isinstance(parameters, Mapping) else dict(enumerate(parameters, 1))
    if not by_name:
        return {}

    def literal(value: object) -> str:
        ((text, kind),) = database.execute("SELECT $1::VARCHAR, typeof($2)", [value, value]).fetchall()
        if text is None:
            return "NULL"
        if kind == "VARCHAR":
            return string_literal(text)
        return f"({string_literal(text)})::{kind}"

    with connect() as database:
        return Interruptible(database)(lambda: {str(name).lower(): literal(value) for name, value in by_name.items()})


class Plan:
    """A streaming SELECT that can keep the rule.

    Attributes:
        node: The syntax tree. Parameters, the clock and the columns of the window are replaced by their definitions.
        source: The topic that the query follows. If it is compacted, it is a table, and records are updates.
        topics: The source and the joined tables, by the query's names for them.
        words: The names that may be columns.
        has_star: Whether the query also uses columns that it does not name.
        uses_offsets: Whether its state depends on the order of the source's offsets.
    """

    def __init__(
        self,
        database: duckdb.DuckDBPyConnection,
        store: Store,
        select: Select,
        literals: Mapping[str, str],
        now: str,
        handles: Sequence[AnyTopic],
    ) -> None:
        """Raises `UnsupportedError`, `QueryError` or `UnknownTopicError`."""
        self.select = select
        self.window = select.window
        node = parse(database, select.text)
        self._refuse(self._unsupported_syntax(node))

        self.topics = {_alias(table): _open(store, table, handles) for table in _tables(node["from_table"])}
        self.alias, self.source = next(iter(self.topics.items()))
        is_grouped = node["group_sets"] or node["having"] or node["aggregate_handling"] != "STANDARD_HANDLING"
        self.is_aggregated = bool(is_grouped) or any(map(is_aggregate, walk(node)))
        self.aliases = [item["alias"] for item in node["select_list"]]

        self._refuse(self._unsupported_changes(node))
        self._misleading_clocks = list(self._frozen_clocks(node))

        self.uses_offsets = uses_offsets(node)
        node["select_list"] = with_aliases(database, node["select_list"])
        node = expanded(database, node, {topic.name.lower(): topic.is_compacted for topic in self.topics.values()})
        self.node: Node = replace(node, lambda part: self._defined(database, part, literals, now))
        self.words, _, self.has_star = usage(self.node, ())

    @property
    def is_copy(self) -> bool:
        """Whether the query is a plain `SELECT *` from one topic."""
        first, *others = self.node["select_list"]
        changes = ("exclude_list", "replace_list", "rename_list", "qualified_exclude_list", "expr", "columns")
        return first["class"] == "STAR" and not any(map(first.get, changes)) and not others and len(self.topics) == 1

    @property
    def is_updating(self) -> bool:
        """Whether rows of the result have a key, and a later row replaces an earlier one."""
        return (self.is_aggregated and not self.select.is_final) or self.source.is_compacted

    @property
    def may_retract(self) -> bool:
        """Whether a row can leave the result."""
        return self.source.is_compacted or (self.is_updating and self.node["having"] is not None)

    @property
    def is_stateful(self) -> bool:
        """Whether the result for a record depends on earlier records of the source."""
        return self.is_aggregated or self.source.is_compacted

    @property
    def type_dependent_names(self) -> set[str]:
        """The names, in lowercase, whose numeric type matters: those that become text, for example."""

        def names(tree: Any, *, matters: bool) -> Iterator[str]:
            """Yield the names whose type matters. `matters` says whether it does in the enclosing expression."""
            if isinstance(tree, dict):
                if tree.get("class") == "CAST":
                    matters = type_name(tree["type_expr"].get("type_name", "")) in ("VARCHAR", "JSON")
                elif tree.get("class") == "COMPARISON":
                    matters = False
                if tree.get("function_name") in TYPE_DEPENDENT:
                    matters = True
                if matters:
                    yield from map(str.lower, tree.get("column_names", ()))
            for part in children(tree):
                yield from names(part, matters=matters)

        return set(names(self.node, matters=False))

    def is_same(self, other: "Plan", *ignored: str) -> bool:
        """Return whether two queries differ at most in spacing, comments, case, and the `ignored` keys of the tree."""
        return _identity(self, self.node, ignored) == _identity(other, other.node, ignored)

    def is_corrected_by(self, other: "Plan") -> bool:
        """Return whether another query has the same result for all records that this one can process.

        It may have TRY_CAST in place of CAST. It may add `_error IS NULL` to WHERE, unless this one reads `_error`.
        """
        reads_error = "_error" in map(str.lower, self.words)

        def identity(plan: Plan) -> object:
            conditions = conjuncts(plan.node["where_clause"])
            if not reads_error:
                conditions = [part for part in conditions if not _skips_invalid(part)]
            return _identity(plan, plan.node | {"where_clause": conditions}, ["try_cast"])

        return identity(self) == identity(other)

    def _defined(
        self, database: duckdb.DuckDBPyConnection, part: Node, literals: Mapping[str, str], now: str
    ) -> Node | None:
        """Return the definition of a parameter, a reading of the clock or a column of the window, or else None."""
        column = part["column_names"][0] if len(part.get("column_names", ())) == 1 else ""
        if part["class"] == "PARAMETER":
            text = literals.get(part["identifier"].lower())
            if text is None:
                raise QueryError(f"there is no value for the parameter {part['identifier']}")
        elif clock := _clock_type(part):
            text = f"{string_literal(now)}::TIMESTAMPTZ::{clock}"
        elif self.window is not None:
            text = self.window.columns().get(column.lower())
        else:
            text = None

        if text is None:
            return None
        return expression(database, text) | {"alias": part["alias"] or column}

    # What is refused

    def check_new(self) -> None:
        """Raise `UnsupportedError` for what only a stored query may have, because an earlier release accepted it."""
        self._refuse(self._misleading_clocks)

    def _refuse(self, problems: Iterable[tuple[str, str]]) -> None:
        """Raise `UnsupportedError` for the first problem, if there is one."""
        for construct, alternative in problems:
            raise UnsupportedError(f"{construct} is not supported in a streaming query: {alternative}")

    def _text(self, part: Node) -> str:
        """Return the part of the query's text that a node was parsed from, quoted for a message."""
        start = part["query_location"]
        end = start + part["query_location_length"]
        return repr(self.select.text.encode()[start:end].decode(errors="replace"))

    def _unsupported_syntax(self, node: Node) -> Iterator[tuple[str, str]]:
        """Yield each construct that no streaming query can have, with an alternative."""
        if node["type"] != "SELECT_NODE":
            yield str(node.get("setop_type", "WITH")), "INSERT the result of each SELECT INTO the same topic"
        yield from (MODIFIERS.get(part["type"], (part["type"], PLAIN)) for part in node["modifiers"])
        if node["cte_map"]["map"]:
            yield "WITH", CHAIN
        yield from self._unsupported_source(node["from_table"])
        yield from ((name.upper(), PLAIN) for name in ("sample", "qualify") if node[name])
        if len(node["group_sets"]) > 1:
            yield "GROUP BY with ROLLUP, CUBE or GROUPING SETS", "use one query for each grouping"

        for part in walk(node):
            name = part.get("function_name")
            if part["class"] in CLASSES:
                construct, alternative = CLASSES[part["class"]]
                yield f"{construct} {self._text(part)}", alternative
            elif name in functions().volatile or (name == "age" and len(part["arguments"]) == 1):
                yield (
                    self._text(part),
                    "its result changes between runs; use _timestamp, hash(_offset) or WHERE _timestamp > now()",
                )

    def _unsupported_source(self, source: Node) -> Iterator[tuple[str, str]]:
        """Yield each part of FROM that is not a topic or a plain inner or left join, with an alternative."""
        if source["type"] == "EMPTY":
            yield "SELECT without FROM", "name the topic to follow"
        elif source["type"] == "BASE_TABLE":
            if source["sample"] or source["column_name_alias"] or source["at_clause"]:
                yield self._text(source), "write only the topic and its alias"
        elif source["type"] != "JOIN":
            yield f"{self._text(source)} in place of a topic", f"{CHAIN}; for a list, use SELECT unnest(…)"
        elif source["ref_type"] != "REGULAR" or source["join_type"] not in ("INNER", "LEFT"):
            yield self._text(source), f"use JOIN … ON or LEFT JOIN … ON, or {OTHER_SYSTEMS}"
        elif source["right"]["type"] == "JOIN":
            yield "a join in parentheses", "join one table after the other"
        else:
            yield from self._unsupported_source(source["left"])
            yield from self._unsupported_source(source["right"])

    def _unsupported_changes(self, node: Node) -> Iterator[tuple[str, str]]:
        """Yield each construct whose result could not be kept up to date, with an alternative."""
        source, *joined = self.topics.values()
        table = f"the compacted topic {source.name!r}"
        for topic in joined:
            if not topic.is_compacted:
                yield (
                    f"a stream-stream join (JOIN {topic.name}, which is not compacted)",
                    f"join a compacted topic, or {OTHER_SYSTEMS}",
                )
            if source.is_compacted:
                yield f"a join of two tables ({table} JOIN {topic.name})", f"{PLAIN}, or {OTHER_SYSTEMS}"

        if self.window is not None and source.is_compacted:
            yield f"WINDOW over {table}", "use GROUP BY time_bucket(INTERVAL 1 HOUR, _timestamp)"
        if self.window is not None and not self.is_aggregated:
            yield "WINDOW without an aggregate", "add one, such as count(*), or remove the window"

        if self.is_stateful:
            yield from self._unsupported_with_state(node)

    def _unsupported_with_state(self, node: Node) -> Iterator[tuple[str, str]]:
        """Yield each expression that a query with groups or over a table cannot have, with an alternative."""
        for part in walk(node):
            name = part.get("function_name")
            if name in ("unnest", "unlist", "generate_subscripts", "regexp_split_to_table"):
                yield f"{self._text(part)} with groups or over a table", "unnest a stream first, with CREATE STREAM"
            elif self.is_aggregated and part["class"] == "STAR":
                yield "SELECT * with groups", "name the columns"
            elif self.is_aggregated and part["class"] == "COLLATE":
                yield "COLLATE with groups", "use lower() or strip_accents()"
            elif is_aggregate(part):
                yield from self._unsupported_aggregate(part)

    def _unsupported_aggregate(self, part: Node) -> Iterator[tuple[str, str]]:
        """Yield an aggregate call with an alternative, if it cannot be updated incrementally."""
        name = part["function_name"]
        is_mergeable = (
            name in (*ADDITIVE, *EXTREMES) and not part["order_bys"]["orders"] and len(part["arguments"]) <= 1
        )
        if part["distinct"]:
            yield self._text(part), "create a table that also groups by that value, and aggregate over the table"
        elif name not in BY_OFFSET and not is_mergeable:
            yield self._text(part), f"only count, sum, avg, min, max, {' and '.join(BY_OFFSET)} are supported; {PLAIN}"
        elif name not in ADDITIVE and self.source.is_compacted:
            yield (
                f"{self._text(part)} over the compacted topic {self.source.name!r}",
                f"only count, sum and avg can be updated when a row is replaced or deleted; {PLAIN}",
            )

    def _frozen_clocks(self, node: Node) -> Iterator[tuple[str, str]]:
        """Yield each reading of the clock that does not merely say where the query starts.

        A total since `now() - INTERVAL 1 HOUR` or `today()` looks as if old records would leave it, but none does.
        """

        def is_start(condition: Node) -> bool:
            """Return whether a condition is a lower bound on `_timestamp` that a query may have."""
            column = condition.get("left", {})
            bound = condition.get("right", {})
            if "LESSTHAN" in condition["type"]:
                column, bound = bound, column

            names = [name.lower() for name in column.get("column_names", ())]
            if "THAN" not in condition["type"] or names not in (["_timestamp"], [self.alias.lower(), "_timestamp"]):
                return False
            if self.is_aggregated and self.window is None:
                return _clock_type(bound) in ("TIMESTAMPTZ", "TIMESTAMP")
            return all(part["class"] != "COLUMN_REF" or _clock_type(part) for part in walk(bound))

        conditions = [condition for condition in conjuncts(node["where_clause"]) if not is_start(condition)]
        for part in filter(_clock_type, walk(node | {"where_clause": conditions})):
            yield f"{self._text(part)} in this place", FROZEN_CLOCK


def _clock_type(part: Node) -> str | None:
    """Return the type of an expression that reads the clock, or else None."""
    column = ".".join(part.get("column_names", ())).lower()
    if column in CLOCK_KEYWORDS:
        return CLOCKS[column]
    return CLOCKS.get(part.get("function_name", ""))


def _identity(plan: Plan, node: Node, ignored: Sequence[str]) -> object:
    """Return a value that is equal for equal queries. `node` stands for the plan's syntax tree."""
    topics = [(alias.lower(), topic.name) for alias, topic in plan.topics.items()]
    return normalized(node, *ignored), plan.aliases, topics, plan.select._replace(text="")


def _skips_invalid(condition: Node) -> bool:
    """Return whether a condition is `_error IS NULL`."""
    if condition["type"] != "OPERATOR_IS_NULL":
        return False
    return bool(condition["children"][0].get("column_names", [""])[-1].lower() == "_error")


def _tables(source: Node) -> list[Node]:
    """Return the tables of a supported FROM clause, in order."""
    if source["type"] == "JOIN":
        return [*_tables(source["left"]), source["right"]]
    return [source]


def _alias(table: Node) -> str:
    return str(table["alias"] or table["table_name"])


def _open(store: Store, table: Node, handles: Sequence[AnyTopic]) -> SourceTopic:
    name = ".".join(table["qualified_name"]["path"])
    matches = referenced_topics(store, [name])
    if not matches:
        raise UnknownTopicError(f"there is no topic {name!r}: SHOW TABLES lists the topics")
    if table["schema_name"]:
        raise QueryError(f'put the topic name in double quotes: "{name}"')
    topic = SourceTopic(store, matches[0], handles)
    use_for_follower(topic.raw)
    return topic
