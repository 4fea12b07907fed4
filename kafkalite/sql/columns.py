"""Checks how a query uses columns, and explains errors that their types cause.

DuckDB would run these queries, with a result that the user does not expect:

    SELECT t …                   if there are fields `t` and `T`
    SELECT max(amount) …         if `amount` has numbers and strings, and is therefore text: '9' > '10'
    SELECT max(item->>'price') … if `price` is a decimal
    SELECT max(item.count) …    if `item` is JSON and not a struct, so that its parts are text with quotes

A topic's `Layout` maps the fields of its values to columns. `fold` makes names equal that SQL does not tell apart.

The check does not repeat all of DuckDB's rules for expanding `*`, `COLUMNS` and joins. Where it cannot determine the
columns, it lists the candidates as *uncertain*: each stands for any number of columns, including none. A position or a
name that may refer to several candidates is refused if one of them would be.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from kafkalite.errors import QueryError
from kafkalite.formats.tables.columns import Column, fold
from kafkalite.formats.tables.declared import parse_columns, parse_type, unquoted
from kafkalite.formats.tables.kinds import quoted
from kafkalite.formats.tables.layout import MAX_FIELDS, METADATA_COLUMNS, Layout
from kafkalite.sql.ksql import BY_OFFSET
from kafkalite.sql.syntax import Node, children, objects

TYPE_ERRORS: Final = ("Binder Error", "Conversion Error", "Invalid Input Error", "Out of Range Error", "Mismatch Type")
"""How DuckDB's messages start if a column's type, or a missing column, can be the cause."""
MISSING_COLUMN: Final = re.compile(r"Referenced column .* not found|does not have a column named")
"""DuckDB's messages for an unknown column, without and with a table's name before it."""

ORDERED_ARGUMENTS: Final[Mapping[str, slice]] = {
    **dict.fromkeys(("least", "greatest"), slice(None)),
    **dict.fromkeys(
        ("min", "max", "median", "quantile", "quantile_disc", "list_sort", "list_min", "list_max"), slice(1)
    ),
    **dict.fromkeys(("arg_min", "arg_max", "argmin", "argmax", "min_by", "max_by"), slice(1, 2)),
    **dict.fromkeys(("arg_min_null", "arg_max_null"), slice(1, 2)),
}
"""The arguments that each function orders by."""
SELECTING: Final = {
    *("any_value", "arbitrary", "first", "last", "mode", "first_value", "last_value", "nth_value", "lag", "lead"),
    *("arg_min", "arg_max", "argmin", "argmax", "min_by", "max_by", "nullif", "ifnull", "list", "array_agg", "unnest"),
    *("->", "->>", "json_extract", "json_extract_string", "json_extract_path", "json_extract_path_text", "json_value"),
    *BY_OFFSET,
}
"""Functions that return their first argument, or a part of it."""
NUMERIC: Final = {"+", "-", "*", "/", "//", "%", "abs", "round", "sum", "avg", "count", "count_star", "length"}
LIST_FUNCTIONS: Final = ("len", "length", "contains", "array_extract", "list_extract", "array_slice", "list_slice")
"""Functions for lists that would treat JSON as text."""
EQUALITIES: Final = {"EQUAL", "NOTEQUAL", "DISTINCT_FROM", "NOT_DISTINCT_FROM", "IN", "NOT_IN"}
PLAIN_PATTERN: Final = re.compile(r"[\w^$|]+", re.ASCII)
"""The patterns of `COLUMNS` that are evaluated here. They mean the same in Python as in DuckDB, and cannot be slow."""
ANY_NAME: Final = "*"
"""The name of an uncertain column whose real name is unknown."""


def declared_types(column_list: str) -> dict[str, str]:
    """Parse the columns of CREATE STREAM or CREATE TABLE into the types to store. Raises `QueryError`."""
    types = {name: kind.name for name, kind in parse_columns(column_list).items()}
    for name in map(unquoted, types):
        if fold(name) in METADATA_COLUMNS:
            raise QueryError(
                f"{name} cannot be declared, because every topic has it. Read a field as _value->>'{name}'"
            )
    return types


def type_name(sql_type: str) -> str | None:
    """Return the type that reads a result column of this DuckDB type back from JSON, or None to infer it."""
    try:
        return parse_type(sql_type).name
    except QueryError:
        return None


class ColumnUsage(NamedTuple):
    """What a query refers to."""

    names: set[str]
    """The names that may be columns."""
    tables: list[str]
    """The table names in lowercase, once for each reference."""
    has_star: bool
    """Whether the query depends on fields that it does not name."""


def usage(tree: Node | None, tokens: Iterable[str]) -> ColumnUsage:
    """Return what a query refers to. Without a syntax tree, any token may be a column."""
    if tree is None:
        return ColumnUsage({token.strip('"') for token in tokens}, [], has_star=False)

    names: set[str] = set()
    tables: list[str] = []
    aliases: set[str] = set()
    has_star = False
    parts = list(objects(tree))
    sort_keys = [part["expression"] for part in parts if "null_order" in part]
    for part in parts:
        kind = part.get("type")
        if kind == "STAR" and any(part is sort_key for sort_key in sort_keys):  # ORDER BY ALL uses only the result
            continue

        names.update(part.get("column_names") or (), part.get("using_columns") or (), part.get("exclude_list") or ())
        if kind in ("BASE_TABLE", "SHOW_REF") and part.get("table_name"):
            tables.append(part["table_name"].strip('"').lower())
            aliases.add(fold(part["alias"] or part["table_name"]))
        has_star |= kind in ("STAR", "PIVOT", "POSITIONAL_REFERENCE") or part.get("ref_type") == "NATURAL"
        has_star |= kind == "BASE_TABLE" and bool(part["column_name_alias"])

    # In `SELECT t FROM orders t`, the name of the table stands for its whole row.
    paths = (part["column_names"] for part in parts if part.get("class") == "COLUMN_REF")
    uses_whole_row = any(len(path) == 1 and fold(path[0]) in aliases for path in paths)
    return ColumnUsage(names, tables, has_star or uses_whole_row)


def explain(error: QueryError, words: Collection[str], layouts: Mapping[str, Layout]) -> QueryError:
    """Add to an error of DuckDB why the columns that the query names have their types, and what to do."""
    if not str(error).startswith(TYPE_ERRORS):
        return error

    notes = []
    for layout in layouts.values():
        named = dict.fromkeys(filter(None, map(layout.column, sorted(words))))
        notes += [
            f"{_why(layout, column)}. {_remedy(layout, column)}" for column in named if column.kind.family == "mixed"
        ]
        notes += [
            f"Column {quoted(name)} of topic {layout.topic!r} is null in every record, so it has no type: cast it"
            for name in sorted(layout.unknown.intersection(column.name for column in named))
        ]
        if layout.is_declared and not layout.columns and MISSING_COLUMN.search(str(error)):
            notes.append(
                f"The values of topic {layout.topic!r} have a type without fields, such as str or int, so they are not "
                "split into columns: select _value, or _value->>'name' for a field of JSON text"
            )
        if layout.first_unreadable:
            notes.append(f"Columns may be missing because of topic {layout.topic!r}, {layout.first_unreadable}")
    if notes:
        return QueryError("\n".join([str(error), *notes]))
    return error


def _why(layout: Layout, column: Column) -> str:
    reasons = "; ".join(column.evidence)
    if column.kind.family == "json":
        return f"Column {quoted(column.name)} of topic {layout.topic!r} is JSON, so the decimals in it are text"
    return f"Column {quoted(column.name)} of topic {layout.topic!r} is VARCHAR because it has mixed types: {reasons}"


def _remedy(layout: Layout, column: Column) -> str:
    name = quoted(column.name)
    if column.kind.family == "json":
        return f"Cast the part that you use, as in ({name}->>'price')::DECIMAL(18,2), or to VARCHAR if it is text"
    return (
        f"Use TRY_CAST({name} AS DOUBLE) for the numbers or {name}::VARCHAR for text, or declare the type: "
        f"CREATE STREAM {quoted(layout.topic)} ({name} DOUBLE, …)"
    )


def check(tree: Node, layouts: Mapping[str, Layout], parameters: Sequence[object] | Mapping[str, object] = ()) -> None:
    """Raise `QueryError` if a query uses an ambiguous name, or treats numbers that are stored as text as numbers."""
    values = parameters if isinstance(parameters, Mapping) else dict(enumerate(parameters, 1))
    numbers = {str(name).lower() for name, value in values.items() if hasattr(value, "as_integer_ratio")}
    tables = {fold(name): list(_topic_columns(layout)) for name, layout in layouts.items()}
    columns = chain.from_iterable(tables.values())
    if any(column.problem or column.ambiguity or column.json_column for column in columns):
        _Scope(tables, numbers, []).query(tree)

    for layout in layouts.values():
        if layout.omitted_field is not None and usage(tree, ()).has_star:
            raise QueryError(
                f"topic {layout.topic!r} has more than {MAX_FIELDS} fields, such as {layout.omitted_field!r}, so * "
                "would omit some: name the columns, or select _value"
            )


class _Value(NamedTuple):
    """What is known about a column or an expression."""

    name: str = ""
    table: str = ""
    is_number: bool = False
    problem: str | None = None
    """Why its numbers are text, and what to do."""
    ambiguity: str | None = None
    json_column: str | None = None
    """The JSON column that it is, or is a part of."""
    is_member: bool = False
    """Whether it was taken from that column with the syntax for structs, as in `address.city`."""
    is_uncertain: bool = False


_UNKNOWN_COLUMNS: Final = _Value(ANY_NAME, is_uncertain=True)
"""Columns that do not come from a topic, such as those of a table function."""


def _topic_columns(layout: Layout) -> Iterator[_Value]:
    """Yield what is known about each column of a topic, including the metadata columns."""
    fields: dict[str, list[str]] = {}
    for field in layout.columns:
        fields.setdefault(fold(field), []).append(field)

    for name in layout.schema.names:
        value = _Value(fold(name), is_number=name in ("_partition", "_offset"))
        column = layout.column(name)
        if column is not None and column.kind.has_numbers:
            if column.kind.family in ("mixed", "json"):
                value = value._replace(is_number=False, problem=f"{_why(layout, column)}. {_remedy(layout, column)}")
            else:
                value = value._replace(is_number=True)
        if column is not None and column.kind.family == "json" and name in layout.named:
            value = value._replace(json_column=name)

        same_name = fields.get(fold(name), [])
        if len(same_name) > 1 or (same_name and name in METADATA_COLUMNS):
            value = value._replace(ambiguity=_ambiguity(layout, name, same_name))
        yield value


def _ambiguity(layout: Layout, name: str, fields: Sequence[str]) -> str:
    """Return the error message for a column name that matches several fields, or a field and a metadata column."""
    meanings = [f"the field {field!r}" for field in fields]
    remedy = "Read a field as " + " or ".join(f"_value->>'{field}'" for field in fields)
    if name in METADATA_COLUMNS:
        meanings.append(f"the metadata column {name}")
        remedy += f" or {quoted(layout.columns[fields[0]].name)}, and the metadata as COLUMNS('^{name}$')"
    return (
        f"the column name {quoted(name)} is ambiguous in topic {layout.topic!r}: it can mean {' or '.join(meanings)}, "
        f"and SQL names ignore case. {remedy}"
    )


class _Scope(NamedTuple):
    """The names that an expression can refer to. Follows columns through aliases, subqueries and WITH."""

    tables: Mapping[str, list[_Value]]
    numeric_parameters: Collection[str]
    values: list[_Value]
    """The columns that are in scope, those of the innermost query first."""

    def extended(self, values: Iterable[_Value]) -> "_Scope":
        return self._replace(values=[*values, *self.values])

    def query(self, node: Node) -> list[_Value]:
        """Check a query, and return its result columns."""
        scope = self
        for entry in node["cte_map"]["map"]:
            result = _renamed(scope.query(entry["value"]["query_node"]), entry["value"]["aliases"])
            scope = scope._replace(tables={**scope.tables, fold(entry["key"]): result})

        result = []
        if node["type"] == "SELECT_NODE":
            sources = scope.source(node["from_table"])
            for item in node["select_list"]:
                result += scope.extended([*sources, *result]).result_columns(item, sources)
            scope = scope.extended([*sources, *result])
            scope.visit([node[key] for key in ("where_clause", "group_expressions", "having", "qualify")])
        else:
            result = scope.set_operation(node)

        for modifier in node["modifiers"]:
            scope.extended(result).visit({key: part for key, part in modifier.items() if key != "orders"})
            for order in modifier.get("orders", ()):
                _refuse_order(scope.sort_keys(order["expression"], result))
        return result

    def set_operation(self, node: Node) -> list[_Value]:
        """Check a query that combines others, such as UNION, and return its result columns."""
        operands = node.get("children") or [node.get("left"), node.get("right")]
        branches = [self.query(operand) for operand in operands if operand]
        candidates = list(chain.from_iterable(branches))
        if any(value.is_uncertain for value in candidates):  # Any column may be combined with any other.
            return [_merged(candidates)._replace(name=value.name, is_uncertain=True) for value in candidates]

        is_by_name = "BY_NAME" in node.get("setop_type", "")

        columns: dict[str | int, list[_Value]] = {}
        for branch in branches:
            for position, value in enumerate(branch):
                columns.setdefault(value.name if is_by_name else position, []).append(value)
        return [_merged(values)._replace(name=values[0].name) for values in columns.values()]

    def sort_keys(self, expression: Node, result: list[_Value]) -> list[_Value]:
        """Return what an item of ORDER BY refers to: all result columns, one by position or name, or an expression."""
        if expression["class"] == "STAR" and expression["expr"] is None:
            return result
        if expression["class"] == "POSITIONAL_REFERENCE":
            return _at_index(result, expression["index"] - 1)
        position = expression.get("literal", {}).get("text", "")
        if position.isdecimal():
            return _at_index(result, int(position) - 1)
        scope = self.extended(result) if expression["class"] == "COLUMN_REF" else self
        return [scope.value(expression)]

    def source(self, source: Node) -> list[_Value]:
        """Check an item of FROM, and return its columns."""
        if source["type"] == "JOIN":
            return self.join(source)

        values = [_UNKNOWN_COLUMNS]
        if source["type"] == "BASE_TABLE":
            values = self.tables.get(fold(source["table_name"]), values)
        elif source["type"] == "SUBQUERY":
            values = self.query(source["subquery"]["node"])
        elif source["type"] == "SHOW_REF" and source["query"]:
            described = self.query(source["query"])
            if source["show_type"] == "SUMMARY":  # it shows each column's minimum and maximum
                _refuse_order(described)
        elif source["type"] == "PIVOT":
            values = [value._replace(is_uncertain=True) for value in self.source(source["source"])]
            self.extended(values).visit([source["aggregates"], source["pivots"]])
        else:
            self.visit(source.get("function") or source.get("values"))

        table = fold(source.get("alias") or source.get("table_name", ""))
        return [value._replace(table=table) for value in _renamed(values, source.get("column_name_alias", ()))]

    def join(self, join: Node) -> list[_Value]:
        """Check a join, and return its columns."""
        left = self.source(join["left"])
        right = self.extended(left).source(join["right"])
        self.extended(left + right).visit(join["condition"])

        shared_names = set(map(fold, join["using_columns"]))
        if join["ref_type"] == "NATURAL":
            shared_names = {column.name for column in left} & {column.name for column in right}
        for name in sorted(shared_names):
            _refuse_comparison("EQUAL", [_unambiguous(column) for column in left + right if column.name == name])

        if join["join_type"] in ("SEMI", "ANTI"):
            return left
        if join["join_type"] in ("RIGHT", "FULL"):  # A shared column may have the value of the right side.
            left = [_coalesced(column, right) if column.name in shared_names else column for column in left]
        # `*` omits the right side's copy of a shared column, but `right.*` has it.
        right = [column._replace(is_uncertain=True) if column.name in shared_names else column for column in right]
        return left + right

    def result_columns(self, item: Node, sources: list[_Value]) -> list[_Value]:
        """Check an item of SELECT, and return the columns that it adds to the result."""
        if item["class"] == "STAR":
            return self.expand_star(item, sources)

        value = self.value(item)._replace(table="")
        stars = list(_stars(item))
        if any(star["columns"] for star in stars):  # The expression is repeated for each column of `COLUMNS`.
            return [value._replace(name=ANY_NAME, is_uncertain=True)]
        if stars and item.get("function_name") != "count":  # A filter of names, such as `* LIKE 'a%'`.
            return _candidates(self.expand_star(stars[0], sources), item["alias"])

        name = item["alias"] or item.get("column_names", [""])[-1]
        # `unnest` makes a column of each field of a struct.
        return [value._replace(name=fold(name), is_uncertain=item.get("function_name") == "unnest")]

    def expand_star(self, star: Node, sources: list[_Value]) -> list[_Value]:
        """Return the columns that `*` or `COLUMNS(…)` selects from `sources`."""
        table = fold(star["relation_name"])
        columns = [column for column in sources if table in ("", column.table)]
        if not columns:  # The fields of a struct, as in `address.*`.
            return [_UNKNOWN_COLUMNS]
        if star["expr"] is not None:
            return _candidates(_matching(columns, star["expr"]), star["alias"])

        excluded = [{"table": "", "column": name} for name in star["exclude_list"]] + star["qualified_exclude_list"]
        columns = [column for column in columns if not any(_refers_to(key, column) for key in excluded)]
        for entry in star["replace_list"]:
            columns = _replaced(columns, fold(entry["key"]), self.value(entry["value"]))
        columns = [column._replace(name=_new_name(column, star["rename_list"])) for column in columns]
        return _candidates(columns, star["alias"]) if star["alias"] else columns

    def visit(self, tree: Any) -> list[_Value]:
        """Check the outermost expressions in a tree, and return their values."""
        if isinstance(tree, list):
            return [value for part in tree for value in self.visit(part)]
        if not isinstance(tree, dict):
            return []
        if "class" in tree:
            return [self.value(tree)]
        values = self.visit(list(tree.values()))
        if "null_order" in tree:  # ORDER BY in a window or an aggregate
            _refuse_order(values)
        return values

    def value(self, node: Node) -> _Value:
        """Check an expression."""
        match node["class"]:
            case "COLUMN_REF":
                return self.column([fold(name) for name in node["column_names"]])
            case "STAR":
                return _merged(self.expand_star(node, self.values))
            case "POSITIONAL_REFERENCE":
                return _merged(_at_index(self.values, node["index"] - 1))
            case "CONSTANT":
                return _Value(is_number=node.get("literal", {}).get("kind") in ("INTEGER", "NUMERIC"))
            case "PARAMETER":
                return _Value(is_number=node["identifier"].lower() in self.numeric_parameters)
            case "SUBQUERY":
                return self.subquery(node)
            case "FUNCTION" | "WINDOW":
                return self.call(node)
        return self.operation(node)

    def subquery(self, node: Node) -> _Value:
        """Check a subquery that is used as an expression."""
        result = _at_index(self.query(node["subquery"]["node"]), 0)
        if node["child"]:
            _refuse_comparison(node["comparison_type"], [self.value(node["child"]), *result])
        if node["subquery_type"] == "SCALAR":
            return _merged(result)
        return _Value()

    def call(self, node: Node) -> _Value:
        """Check a function call."""
        name = node["function_name"].lower()
        arguments = self.visit(node["arguments"])
        self.visit([part for key, part in node.items() if key != "arguments"])

        _refuse_order(arguments[ORDERED_ARGUMENTS.get(name, slice(0))])
        if not name.startswith(("json", "to_json", "from_json", "->")):
            _refuse_json([argument for argument in arguments if argument.is_member or name in LIST_FUNCTIONS])
        if name in SELECTING:
            return _merged(arguments[:1])
        return _Value(is_number=name in NUMERIC)

    def operation(self, node: Node) -> _Value:
        """Check an operator, a cast or a CASE expression."""
        values = self.visit(list(node.values()))
        if node["type"] in ("ARRAY_EXTRACT", "STRUCT_EXTRACT", "ARRAY_SLICE") and values[0].json_column:
            if any(value.is_number for value in values[1:]):  # Indexes start at 0 in JSON, but at 1 in a list.
                _refuse_json(values[:1])
            return values[0]._replace(is_member=True)

        if node["class"] not in ("CAST", "LAMBDA"):
            _refuse_json([value for value in values if value.is_member])
        if node["type"].startswith("COMPARE_"):
            _refuse_comparison(node["type"], values)
        elif node["class"] == "CAST":
            target = type_name(node["type_expr"].get("type_name", ""))
            return _Value(is_number=target is not None and parse_type(target).has_numbers)
        elif node["type"] in ("OPERATOR_COALESCE", "CASE_EXPR", "ARRAY_EXTRACT", "STRUCT_EXTRACT", "LAMBDA"):
            return _merged(values)  # DuckDB parses `->` as a lambda
        return _Value()

    def column(self, path: list[str]) -> _Value:
        """Resolve a name such as `amount`, `orders.amount` or `address.city`."""
        candidates = []
        members = path[2:]
        if len(path) > 1:
            candidates = _named([column for column in self.values if column.table == path[0]], path[1])
        if not candidates:
            candidates = _named(self.values, path[0])
            members = path[1:]

        value = _unambiguous(_most_restricted(candidates))
        if value.json_column and members:
            return value._replace(is_member=True)
        return value


def _unambiguous(value: _Value) -> _Value:
    if value.ambiguity:
        raise QueryError(value.ambiguity)
    return value


def _renamed(values: list[_Value], names: Sequence[str]) -> list[_Value]:
    """Apply a list of column aliases, as in `t(a, b)`. It may be shorter than the list of columns."""
    renamed = [
        _most_restricted(candidates)._replace(name=fold(name), ambiguity=None, is_uncertain=False)
        for index, name in enumerate(names)
        if (candidates := _at_index(values, index))
    ]
    return renamed + values[min(len(names), _certain_count(values)) :]


def _certain_count(columns: Sequence[_Value]) -> int:
    """Return how many columns precede the first uncertain one. Only their positions are known."""
    return next((index for index, column in enumerate(columns) if column.is_uncertain), len(columns))


def _at_index(columns: list[_Value], index: int) -> list[_Value]:
    """Return the columns that may be at an index, which starts at 0."""
    certain_count = _certain_count(columns)
    return columns[index : index + 1] if index < certain_count else columns[certain_count:]


def _named(columns: Iterable[_Value], name: str) -> list[_Value]:
    """Return the columns that a name may refer to. The first certain one hides those after it."""
    candidates = []
    for column in columns:
        if column.name in (name, ANY_NAME):
            candidates.append(column)
            if not column.is_uncertain:
                break
    return candidates


def _most_restricted(candidates: Sequence[_Value]) -> _Value:
    """Return the candidate with the most uses that are refused."""
    restricted = [value for value in candidates if value.problem or value.ambiguity or value.json_column]
    numbers = [value for value in candidates if value.is_number]  # They must not be compared with text.
    return next(chain(restricted, numbers, candidates), _Value())


def _coalesced(column: _Value, others: Iterable[_Value]) -> _Value:
    """Return a column that may also have the values of the one with its name among `others`."""
    either = _merged([column, *_named(others, column.name)])
    return column._replace(is_number=either.is_number, problem=either.problem)


def _stars(tree: Any) -> Iterator[Node]:
    """Yield each outermost `*` or `COLUMNS(…)` of an expression, except those of its subqueries."""
    if isinstance(tree, dict) and tree.get("class") == "STAR":
        yield tree
    elif isinstance(tree, dict) and tree.get("class") == "SUBQUERY":
        yield from _stars(tree["child"])
    else:
        for part in children(tree):
            yield from _stars(part)


def _matching(columns: list[_Value], selector: Node) -> list[_Value]:
    """Return the columns that `COLUMNS(selector)` may select: all of them, unless the selector is a plain pattern."""
    pattern = selector.get("literal", {}).get("text", "")
    if not PLAIN_PATTERN.fullmatch(pattern):
        return columns
    # An expression without an alias has no name here, but DuckDB gives it one.
    return [column for column in columns if column.name in ("", ANY_NAME) or re.search(fold(pattern), column.name)]


def _candidates(columns: Iterable[_Value], alias: str) -> list[_Value]:
    """Mark columns as uncertain. An alias is a template for their new names, which are then unknown."""
    return [column._replace(name=ANY_NAME if alias else column.name, is_uncertain=True) for column in columns]


def _refers_to(key: Node, column: _Value) -> bool:
    """Return whether a name in EXCLUDE or RENAME, with or without a table, refers to a column."""
    return fold(key["column"]) == column.name and fold(key["table"]) in ("", column.table)


def _new_name(column: _Value, rename_list: Iterable[Node]) -> str:
    return next((fold(entry["value"]) for entry in rename_list if _refers_to(entry["key"], column)), column.name)


def _replaced(columns: list[_Value], name: str, value: _Value) -> list[_Value]:
    """Apply `REPLACE (value AS name)` to the columns of a star."""
    candidates = [column for column in columns if column.name in (name, ANY_NAME)]
    # Of several columns with that name, DuckDB keeps only one.
    is_uncertain = len(candidates) > 1 or any(column.is_uncertain for column in candidates)
    replacement = value._replace(name=name, is_uncertain=is_uncertain)

    replaced = []
    for column in columns:
        if column.name in (name, ANY_NAME):
            replaced.append(replacement)
        if column.name != name:
            replaced.append(column)
    return replaced


def _merged(values: Sequence[_Value]) -> _Value:
    """Return what is known about a value that is one of these."""
    problem = next((value.problem for value in values if value.problem), None)
    return _Value(is_number=not problem and bool(values) and all(value.is_number for value in values), problem=problem)


def _refuse_json(values: Sequence[_Value]) -> None:
    if name := next((quoted(value.json_column) for value in values if value.json_column), None):
        raise QueryError(
            f"column {name} is JSON, so it does not behave like a struct or a list. Use JSON's functions and a cast, "
            f"as in ({name}->>'price')::DOUBLE, {name}->>0 or json_array_length({name}); or declare it as a STRUCT "
            "or an ARRAY with CREATE STREAM"
        )


def _refuse_order(values: Sequence[_Value]) -> None:
    if problem := _merged(values).problem:
        raise QueryError(f"the query would order numbers as text, where '9' is greater than '10'. {problem}")
    _refuse_json([value for value in values if value.is_member])


def _refuse_comparison(operator: str, values: Sequence[_Value]) -> None:
    if any(value.is_number for value in values) and (problem := _merged(values).problem):
        raise QueryError(f"the query compares text with a number. {problem}")
    if operator.removeprefix("COMPARE_") not in EQUALITIES:
        _refuse_order(values)
