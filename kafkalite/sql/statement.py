"""Parses the statements that DuckDB does not know. Their syntax is ksqlDB's.

    query  =  SELECT … FROM topic [[LEFT] JOIN table ON …] [window] [WHERE …] [GROUP BY …] [HAVING …] EMIT CHANGES|FINAL
    window =  WINDOW TUMBLING|HOPPING (SIZE n unit [, ADVANCE BY n unit], GRACE PERIOD n unit)

    query [LIMIT n]
    INSERT INTO topic [WITH (…)] query
    CREATE [OR REPLACE] STREAM|TABLE [IF NOT EXISTS] topic [WITH (…)] AS query
    CREATE [OR REPLACE] STREAM|TABLE [IF NOT EXISTS] topic (column type, …) [WITH (…)]
    DROP STREAM|TABLE|QUERY [IF EXISTS] name [DELETE TOPIC]
    SHOW QUERIES|TABLES

The SELECT itself stays text, without the window and EMIT: `plan` has DuckDB parse it.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

import duckdb

from kafkalite.errors import QueryError, UnsupportedError
from kafkalite.sql.ksql import check_tokens
from kafkalite.sql.window import DAY_MS, Window

Parameters = Sequence[object] | Mapping[str, object]
"""The values for `?`, or for names such as `$item`."""

OTHER_SYSTEMS: Final = "use kafkalite.streams (see `examples/stream_processing`)"
UNITS_MS: Final = {"MILLISECOND": 1, "SECOND": 1000, "MINUTE": 60_000, "HOUR": 3_600_000, "DAY": DAY_MS}
MAX_DURATION_MS: Final = 36_500 * DAY_MS
MAX_OVERLAP: Final = 10_000
"""The maximum number of hopping windows that contain one record."""
ALTERNATIVES: Final = {
    "TERMINATE": "use DROP QUERY name",
    "PAUSE": "stop the process that runs the query; it continues where it stopped",
    "RESUME": "start `kafkalite sql STORE --run`",
    "PRINT": "use SELECT * FROM topic EMIT CHANGES",
    "UPDATE": "records are immutable; append a new record with the same key to a compacted topic",
    "DELETE": "append a tombstone to a compacted topic, or use Topic.delete_records()",
    "TRUNCATE": "use Topic.delete_records()",
    "ALTER": "use CREATE OR REPLACE, or `kafkalite topic alter` for a topic's settings",
    "SET": "there are no session settings; to skip existing records, add WHERE _timestamp > now()",
    "COPY": "use QueryResult.to_parquet() or to_csv(), or `kafkalite sql --output`",
    "SHOW STREAMS": "SHOW TABLES lists all topics",
}
"""Statements that people know from other systems, and what to use instead."""


class StatementToken(NamedTuple):
    """A token of a query, and its byte offset."""

    start: int
    text: str


class Select(NamedTuple):
    """A streaming SELECT. `text` is what DuckDB can parse."""

    text: str
    window: Window | None = None
    is_final: bool = False
    limit: int | None = None


class Create(NamedTuple):
    """INSERT INTO, or CREATE. The body is a query, or the text of a column list."""

    kind: Literal["INSERT", "STREAM", "TABLE"]
    name: str
    options: dict[str, str]
    body: Select | str
    if_exists: Literal["fail", "replace", "keep"] = "fail"


class Drop(NamedTuple):
    """DROP. `kind` is STREAM, TABLE or QUERY."""

    kind: str
    name: str
    may_be_missing: bool
    deletes_topic: bool


class ShowQueries(NamedTuple):
    """SHOW QUERIES."""


class ShowTables(NamedTuple):
    """SHOW TABLES."""


Statement = Select | Create | Drop | ShowQueries | ShowTables


def tokenize(query: str) -> list[StatementToken]:
    """Return the tokens of a query, without comments."""
    try:
        data = query.encode()
    except UnicodeEncodeError as error:
        raise QueryError(f"the query is not valid text: {error}") from error
    marks = duckdb.tokenize(query)

    if not marks:
        return []
    ends = [start for start, _ in marks[1:]] + [len(data)]
    return [
        StatementToken(start, data[start:end].decode().strip())
        for (start, kind), end in zip(marks, ends, strict=True)
        if kind != duckdb.token_type.comment
    ]


def unquoted(text: str) -> str:
    """Return the content of a quoted identifier or a string literal, and any other token unchanged."""
    quote = text[:1]
    if quote in ("'", '"') and len(text) > 1:
        return text[1:-1].replace(quote * 2, quote)
    return text


def parse_statement(query: str) -> Statement | None:
    """Parse a statement, or return None if it is DuckDB's to parse. Raises `QueryError`, `UnsupportedError`."""
    parser = _Parser(query)
    check_tokens([token.text for token in tokenize(query)])
    for words, alternative in ALTERNATIVES.items():
        if parser.accept(words):
            raise UnsupportedError(f"{words} is not supported: {alternative}")

    statement: Statement
    if parser.accept("SHOW QUERIES") or parser.accept("LIST QUERIES"):
        parser.accept("EXTENDED")
        statement = ShowQueries()
    elif any(parser.accept(f"SHOW {what}") for what in ("TABLES", "TOPICS", "ALL TABLES")):
        statement = ShowTables()
    elif parser.accept("CREATE"):
        statement = parser.create()
    elif parser.accept("DROP"):
        statement = parser.drop()
    elif parser.accept("INSERT"):
        statement = parser.insert()
    elif parser.find("EMIT CHANGES", "EMIT FINAL", nested=True) is not None:
        statement = parser.select()
    elif parser.find("WINDOW TUMBLING (", "WINDOW HOPPING (", "WINDOW SESSION (", nested=True) is not None:
        raise UnsupportedError(
            "WINDOW needs EMIT CHANGES or EMIT FINAL: in a plain query, use GROUP BY time_bucket(INTERVAL 1 HOUR, "
            "_timestamp)"
        )
    else:
        return None

    parser.expect_end()
    return statement


class _Parser:
    """A position in the tokens of a statement."""

    def __init__(self, query: str) -> None:
        self._tokens = tokenize(query)
        self._data = query.encode()
        while self._tokens and self._tokens[-1].text == ";":
            self._data = self._data[: self._tokens.pop().start]
        self._words = [token.text.upper() for token in self._tokens]
        self._next = 0

    def _is_at(self, index: int, words: str) -> bool:
        expected = words.split()
        return self._words[index : index + len(expected)] == expected

    def _offset(self, index: int) -> int:
        """Return the byte offset of the token at an index, or the end of the statement after the last one."""
        if index < len(self._tokens):
            return self._tokens[index].start
        return len(self._data)

    def _syntax_error(self, expected: str) -> QueryError:
        actual = "the end of the statement"
        if self._next < len(self._tokens):
            actual = repr(self._tokens[self._next].text)
        return QueryError(f"syntax error: expected {expected}, but found {actual}")

    def _bytes_until(self, end: int) -> bytes:
        """Return the statement from the next token up to the one at the index `end`."""
        return self._data[self._offset(self._next) : self._offset(end)]

    def accept(self, words: str) -> bool:
        """Skip these keywords if they come next, and return whether they did."""
        if not self._is_at(self._next, words):
            return False
        self._next += len(words.split())
        return True

    def _expect(self, *choices: str) -> str:
        """Skip the phrase that comes next, and return it. Raise unless it is one of these."""
        for words in choices:
            if self.accept(words):
                return words
        raise self._syntax_error(" or ".join(choices))

    def expect_end(self) -> None:
        """Raise unless all tokens were consumed."""
        if ";" in self._words:
            raise QueryError("there are several statements: pass exactly one")
        if self._next < len(self._tokens):
            raise self._syntax_error("the end of the statement")

    def find(self, *choices: str, nested: bool = False) -> int | None:
        """Return the index of the next of these phrases. Unless `nested`, those in parentheses do not count."""
        depth = 0
        for index in range(self._next, len(self._words)):
            if (nested or not depth) and any(self._is_at(index, words) for words in choices):
                return index
            depth += {"(": 1, ")": -1}.get(self._words[index], 0)
        return None

    def _value(self, what: str) -> str:
        """Consume a word, a number or a quoted token, and return its content. `what` is for the syntax error."""
        text = self._tokens[self._next].text if self._next < len(self._tokens) else ""
        if not (text[:1] in ("'", '"', "_") or text[:1].isalnum()):
            raise self._syntax_error(what)
        self._next += 1
        return unquoted(text)

    def _name(self) -> str:
        name = self._value("a name")
        if self._words[self._next : self._next + 1] in (["-"], ["."]):
            raise QueryError(f"the name that starts with {name!r} contains '-' or '.': put it in double quotes")
        return name

    def _options(self) -> dict[str, str]:
        """Parse `WITH (name = value, …)` if it comes next. A name such as `retention.ms` becomes `retention_ms`."""
        options: dict[str, str] = {}
        if self.accept("WITH ("):
            while True:
                name = self._value("the name of an option").lower().replace(".", "_")
                # The sign of a negative number is a token of its own, or part of the operator's token.
                operator = self._expect("= -", "=-", "=")
                sign = "" if operator == "=" else "-"
                options[name] = sign + self._value(f"a value for {name}")
                if self._expect(",", ")") == ")":
                    break
        return options

    def create(self) -> Create:
        """Parse what follows CREATE."""
        replaces = self.accept("OR REPLACE")
        self.accept("SOURCE")
        if not self._is_at(self._next, "STREAM") and not self._is_at(self._next, "TABLE"):
            what = " ".join(["CREATE", *self._words[self._next : self._next + 1]])
            raise UnsupportedError(f"{what} is not supported: use CREATE STREAM or CREATE TABLE name AS SELECT …")

        kind: Literal["STREAM", "TABLE"] = "STREAM" if self._expect("STREAM", "TABLE") == "STREAM" else "TABLE"
        keeps = self.accept("IF NOT EXISTS")
        name = self._name()

        body: Select | str
        if self.accept("("):
            end = self.find(")")
            if end is None:
                raise self._syntax_error("a list of columns that ends with )")
            body = self._bytes_until(end).decode()
            self._next = end + 1
            options = self._options()
        else:
            options = self._options()
            if not self.accept("AS"):
                raise self._syntax_error("AS SELECT … or a list of columns (a topic can be queried without either)")
            body = self.select()

        if replaces:
            return Create(kind, name, options, body, if_exists="replace")
        return Create(kind, name, options, body, if_exists="keep" if keeps else "fail")

    def insert(self) -> Create:
        """Parse what follows INSERT."""
        self._expect("INTO")
        name = self._name()
        options = self._options()
        if self.find("VALUES") is not None:
            raise UnsupportedError("INSERT … VALUES is not supported: use Topic.append() or `kafkalite produce`")
        if self.accept("("):
            raise UnsupportedError("INSERT INTO with a list of columns is not supported: name the columns with AS")
        if self.find("EMIT CHANGES", "EMIT FINAL") is None:
            raise UnsupportedError(
                "INSERT INTO topic SELECT … is supported if it ends in EMIT CHANGES (`kafkalite sql --once` stops it)"
            )
        return Create("INSERT", name, options, self.select())

    def drop(self) -> Drop:
        """Parse what follows DROP."""
        kind = self._expect("STREAM", "TABLE", "QUERY")
        may_be_missing = self.accept("IF EXISTS")
        name = self._name()
        deletes_topic = kind != "QUERY" and self.accept("DELETE TOPIC")
        return Drop(kind, name, may_be_missing, deletes_topic)

    def select(self) -> Select:
        """Parse a query. After CREATE … AS, EMIT CHANGES is the default."""
        if self.find("PARTITION BY") is not None:
            raise UnsupportedError("PARTITION BY is not supported: select the new key AS _key")
        within = self.find("WITHIN")
        if within is not None and self.find("JOIN") is not None and not self._is_at(within, "WITHIN GROUP"):
            raise UnsupportedError(f"a stream-stream join (JOIN … WITHIN) is not supported: {OTHER_SYSTEMS}")

        emit = self.find("EMIT CHANGES", "EMIT FINAL")
        if emit is None and self.find("EMIT CHANGES", "EMIT FINAL", nested=True) is not None:
            raise UnsupportedError("EMIT in a subquery is not supported: create a stream from it, and query that")
        if emit == self._next:
            raise QueryError("there is no SELECT before EMIT")
        end = len(self._tokens) if emit is None else emit
        is_final = self._is_at(end, "EMIT FINAL")

        # DuckDB gets the text up to EMIT, without the window.
        text = self._bytes_until(end)
        window = None
        clause = self.find("WINDOW TUMBLING", "WINDOW HOPPING", "WINDOW SESSION")
        if clause is not None and clause < end:
            before = self._bytes_until(clause)
            self._next = clause + 1
            window = self._window(is_final=is_final)
            text = before + self._bytes_until(end)
        elif is_final:
            raise UnsupportedError(
                "EMIT FINAL needs a WINDOW, which says when a row is final: add one, or use EMIT CHANGES"
            )

        self._next = min(end + 2, len(self._tokens))
        limit = self._number() if self.accept("LIMIT") else None
        return Select(text.decode(), window, is_final, limit)

    def _number(self) -> int:
        text = "".join(self._words[self._next : self._next + 1])
        if not text.isdecimal():
            raise self._syntax_error("a whole number")
        self._next += 1
        return int(text)

    def _window(self, *, is_final: bool) -> Window:
        """Parse what follows WINDOW. A stored query is not parsed again, so it keeps its grace period."""
        kind = self._expect("TUMBLING", "HOPPING", "SESSION")
        if kind == "SESSION":
            raise UnsupportedError(f"session windows are not supported: {OTHER_SYSTEMS}")

        self._expect("( SIZE")
        size_ms = advance_ms = self._duration_ms()
        if kind == "HOPPING":
            self._expect(", ADVANCE BY")
            advance_ms = self._duration_ms()
        if self.accept(", RETENTION"):
            raise UnsupportedError("RETENTION is not supported: use WITH (retention_ms = …) for the target topic")
        has_grace = self.accept(", GRACE PERIOD")
        grace_ms = self._duration_ms() if has_grace else 0
        self._expect(")")

        if not 0 < advance_ms <= size_ms <= advance_ms * MAX_OVERLAP:
            raise QueryError(
                f"a window of {size_ms} ms that advances by {advance_ms} ms is not valid: SIZE must be positive, and "
                f"1 to {MAX_OVERLAP} times ADVANCE BY"
            )
        if not has_grace:
            earlier_default = "0 SECONDS" if is_final else "1 DAY"
            raise QueryError(
                "a window needs a GRACE PERIOD, which says how long it waits for records that arrive out of order. "
                "Later ones are left out. Add one, as in WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 1 MINUTE). A "
                f"stored query that names none has GRACE PERIOD {earlier_default}"
            )
        return Window(size_ms, advance_ms, grace_ms)

    def _duration_ms(self) -> int:
        number = self._number()
        for unit, unit_ms in UNITS_MS.items():
            if self.accept(unit) or self.accept(f"{unit}S"):
                if number * unit_ms > MAX_DURATION_MS:
                    raise QueryError(f"{number} {unit}S is too long: the limit is {MAX_DURATION_MS // DAY_MS} DAYS")
                return number * unit_ms
        raise self._syntax_error(", ".join(f"{unit}S" for unit in UNITS_MS))
