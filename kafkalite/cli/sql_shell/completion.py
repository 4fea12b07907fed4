"""Completion and highlighting for the SQL shell."""

import asyncio
import re
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.formatted_text import StyleAndTextTuples
from prompt_toolkit.formatted_text.utils import split_lines
from prompt_toolkit.lexers import Lexer

from kafkalite import KafkaliteError, Store
from kafkalite.cli.sql_shell.text import ShellToken, code_tokens, split, tokenize
from kafkalite.runtime.log import printable

KEYWORDS: Final = """
    ADVANCE ALL AND AS ASC BETWEEN BIGINT BLOB BOOLEAN BY CASE CAST CHANGES COPY CREATE CROSS DATE DAY DAYS DECIMAL DESC
    DESCRIBE DISTINCT DOUBLE DROP ELSE EMIT END EXCEPT EXCLUDE EXISTS EXPLAIN FALSE FILTER FINAL FORMAT FROM FULL GRACE
    GROUP HAVING HOPPING HOUR HOURS IF ILIKE IN INNER INSERT INTEGER INTERSECT INTERVAL INTO IS JOIN JSON LEFT LIKE
    LIMIT MINUTE MINUTES NOT NULL OFFSET ON OR ORDER OVER PARTITION PERIOD QUALIFY QUERIES QUERY REPLACE RIGHT SECOND
    SECONDS SELECT SHOW SIZE STREAM SUMMARIZE TABLE TABLES THEN TIMESTAMP TIMESTAMPTZ TO TRUE TRY_CAST TUMBLING UNION
    USING VARCHAR WHEN WHERE WINDOW WITH
""".split()  # noqa: SIM905
BEFORE_TOPIC: Final = ("FROM", "JOIN", "INTO", "DESCRIBE", "SUMMARIZE", "COPY", "STREAM", "TABLE")
RESERVED_WORDS: Final = "SELECT keyword_name FROM duckdb_keywords() WHERE keyword_category <> 'unreserved'"
MAX_GUESSED_TOPICS: Final = 20
"""How many topics provide columns while the statement names none."""
STYLES: Final = {"comment": "italic ansibrightblack", "string": "ansigreen", "number": "ansimagenta"}
KEYWORD_STYLE: Final = "bold ansiblue"


class SqlLexer(Lexer):
    """Highlights keywords, strings, numbers and comments."""

    def lex_document(self, document: Document) -> Callable[[int], StyleAndTextTuples]:
        """Return a function from a line number to the styled parts of that line."""
        parts: StyleAndTextTuples = []
        end = 0
        for token in tokenize(document.text):
            style = KEYWORD_STYLE if token.text.upper() in KEYWORDS else STYLES.get(token.kind, "")
            parts += [("", document.text[end : token.start]), (style, token.text)]
            end = token.end
        lines = list(split_lines([*parts, ("", document.text[end:])]))
        return lambda number: lines[number] if number < len(lines) else []


class SqlCompleter(Completer):
    """Completes keywords, topics and columns. It reads the store in its own thread, so typing never waits.

    prompt_toolkit's `ThreadedCompleter` would make Enter wait for a slow lookup.
    """

    def __init__(self, connect: Callable[[], Store]) -> None:
        self._connect = connect
        self._columns: dict[str, Sequence[str]] = {}
        self._thread = ThreadPoolExecutor(1, "kafkalite-completion")
        with connect() as store:
            self._reserved = {word for (word,) in store.sql(RESERVED_WORDS)}

    def clear_cache(self) -> None:
        """Look up columns again, because new records may have new fields."""
        self._columns = {}

    def close(self) -> None:
        """Stop the thread."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    async def get_completions_async(
        self, document: Document, complete_event: CompleteEvent
    ) -> AsyncGenerator[Completion]:
        """Yield the completions without blocking the event loop."""
        loop = asyncio.get_running_loop()
        for completion in await loop.run_in_executor(self._thread, self.get_completions, document, complete_event):
            yield completion

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> list[Completion]:  # noqa: ARG002
        """Return the completions at the cursor, or none if the store is unavailable."""
        _, before = split(document.text_before_cursor)
        # A letter typed at the cursor shows whether the cursor is inside a string or a comment.
        *_, token_at_cursor = tokenize(f"{before}x")
        if token_at_cursor.kind in ("string", "comment"):
            return []

        text = before + document.text_after_cursor
        statement_end = next((token.start for token in tokenize(text) if token.text == ";"), len(text))
        statement = text[:statement_end]
        try:
            with self._connect() as store:
                return list(self._completions(store, before, statement))
        except KafkaliteError, OSError:  # running the statement reports the error
            return []

    def _completions(self, store: Store, before: str, statement: str) -> Iterator[Completion]:
        """Yield the completions. `before` is the part of the statement that precedes the cursor."""
        typed = _name_being_typed(before)
        previous = code_tokens(before[: len(before) - len(typed)])
        if typed.startswith('"'):
            # The name's quote is still open, and would extend to the end of the statement, so the name is left out.
            statement = before[: -len(typed)] + statement[len(before) :].removeprefix('"')

        topics = store.topics()
        if not previous:
            yield from _keywords(typed)
        elif previous[-1].text.upper() in BEFORE_TOPIC:
            yield from self._names(topics, typed, "topic")
        elif previous[-1].text == "." and len(previous) > 1:
            if topic := _sources(statement, topics).get(previous[-2].name.lower()):
                yield from self._names(self._columns_of(store, topic), typed, topic)
            elif not code_tokens(statement[len(before) :]):  # the alias is not defined yet
                yield from self._all_columns(store, topics[:MAX_GUESSED_TOPICS], typed)
        else:
            named = list(dict.fromkeys(_sources(statement, topics).values()))
            yield from self._all_columns(store, named or topics[:MAX_GUESSED_TOPICS], typed)
            if typed:
                yield from self._names(topics, typed, "topic")
                yield from _keywords(typed)

    def _all_columns(self, store: Store, topics: Sequence[str], typed: str) -> Iterator[Completion]:
        seen: set[str] = set()
        for topic in topics:
            columns = self._columns_of(store, topic)
            yield from self._names([column for column in columns if column not in seen], typed, topic)
            seen.update(columns)

    def _columns_of(self, store: Store, topic: str) -> Sequence[str]:
        cache = self._columns
        if topic not in cache:
            try:  # unlike DESCRIBE, this does not read the whole topic
                cache[topic] = store.sql(f"SELECT * FROM {_quoted(topic)} LIMIT 0").columns  # noqa: S608
            except KafkaliteError:
                cache[topic] = ()
        return cache[topic]

    def _names(self, names: Sequence[str], typed: str, description: str) -> Iterator[Completion]:
        prefix = typed.removeprefix('"').lower()
        for name in names:
            if name.lower().startswith(prefix):
                is_plain = re.fullmatch(r"[A-Za-z_]\w*", name, re.ASCII) and name.lower() not in self._reserved
                text = name if is_plain and not typed.startswith('"') else _quoted(name)
                yield Completion(text, -len(typed), display=printable(text), display_meta=description)


def _name_being_typed(before: str) -> str:
    """Return the unfinished name at the end of the text. That of a topic may contain `-` and `.` without quotes."""
    tokens = code_tokens(before)
    if tokens and tokens[-1].kind == "quoted" and tokens[-1].text.count('"') % 2:
        return tokens[-1].text
    topic_pattern = rf"(?i)\b(?:{'|'.join(BEFORE_TOPIC)})\s+([\w.-]*)\Z"
    match = re.search(topic_pattern, before) or re.search(r"(\w*)\Z", before)
    assert match is not None
    return match[1]


def _sources(statement: str, topics: Sequence[str]) -> dict[str, str]:
    """Return the topics that a statement reads, by their names and aliases in lowercase."""
    by_name = {topic.lower(): topic for topic in topics}
    tokens = [token for token in code_tokens(statement) if token.text.upper() != "AS"]

    sources = {}
    is_after_from = False
    for previous, token, following in zip(tokens, tokens[1:], [*tokens[2:], None], strict=False):
        keyword = previous.text.upper()
        if keyword == "FROM":
            is_after_from = True
        elif keyword in ("SELECT", "WHERE", "BY"):
            is_after_from = False

        topic = by_name.get(token.name.lower())
        if topic and (keyword in ("FROM", "JOIN") or (keyword == "," and is_after_from)):
            sources[topic.lower()] = topic
            if following is not None and _is_alias(following):
                sources[following.name.lower()] = topic
    return sources


def _is_alias(token: ShellToken) -> bool:
    return token.kind in ("word", "quoted") and token.text.upper() not in KEYWORDS


def _keywords(typed: str) -> Iterator[Completion]:
    for keyword in KEYWORDS:
        if keyword.startswith(typed.upper()):
            yield Completion(keyword.lower() if typed.islower() else keyword, -len(typed))


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
