"""Finds the topics that a query refers to, and opens them."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from difflib import get_close_matches
from functools import partial
from itertools import takewhile
from typing import Any, Final

import duckdb

from kafkalite import Store, Topic
from kafkalite.errors import InvalidTopicError, QueryError, StorePermissionError, UnknownTopicError, UnsupportedError
from kafkalite.formats.serde import recorded
from kafkalite.formats.tables.chunk import Chunk, from_batches
from kafkalite.formats.tables.declared import TOPIC, read_declaration
from kafkalite.formats.tables.layout import Layout, sample, table_serdes
from kafkalite.formats.tables.loading import Loader
from kafkalite.formats.tables.registered import Schemas
from kafkalite.sql.ksql import spelling_hint

AnyTopic = Topic[Any, Any]
RawTopic = Topic[bytes, bytes | None]

NO_TABLE: Final = re.compile(r"Table with name (\S+) does not exist!")
"""DuckDB's message for a table name that is not a topic."""


class SourceTopic:
    """A topic that a query reads. Records are read as raw bytes; the caller's serdes or its formats decode them."""

    def __init__(self, store: Store, name: str, handles: Sequence[AnyTopic]) -> None:
        self.name = name
        self.raw: RawTopic = store.topic(name, create=False)
        self.store = store
        self._typed: AnyTopic = next((topic for topic in handles if topic.name == name), self.raw)
        settings = self._typed.settings  # raises if the caller's handle is for a deleted topic
        self.is_compacted: bool = "compact" in settings["cleanup_policy"]
        self.has_key_index = bool(settings.get("key_index"))
        self._declaration = read_declaration(store, name, self.raw.topic_id)
        self.key_format, self.value_format = self.raw.formats

    @property
    def declares_fields(self) -> bool:
        """Whether the value type or stored types give the columns, so that no record is needed to infer them."""
        return bool(self._declaration and self._declaration.types) or self.initial_layout(()).is_declared

    @property
    def needs_handle(self) -> bool:
        """Whether the records cannot be decoded without the caller's serdes. `Layout.types` has the key's format."""
        key_format = Loader(self._typed.key_serde, Schemas(self.store)).format
        value_format = Loader(self._typed.value_serde, Schemas(self.store)).format
        if key_format == "custom" or self.has_upcast:
            return True
        if self.value_format != recorded.RAW and self.value_format == recorded.format_of(self._typed.value_serde):
            return False
        return value_format not in ("bytes", "json")

    @property
    def has_upcast(self) -> bool:
        """Whether the caller's handle converts old values."""
        return Loader(self._typed.value_serde, Schemas(self.store)).upcast is not None

    def check_lookup(self) -> None:
        """Raise `TopicSettingsError` if the caller's handle has another key format than the topic."""
        recorded.check_lookup(self.name, self.key_format, recorded.format_of(self._typed.key_serde))

    def has_values(self) -> bool:
        """Return whether there is a record from which to infer columns."""
        batches = self.raw.batches()
        return any(value is not None for batch in batches for value in batch.values)

    def initial_layout(self, words: Collection[str], known: Mapping[str, str] | None = None) -> Layout:
        """Return the columns that are known without reading a record."""
        # A stored query keeps the key's format in `known`, because its state depends on it.
        formats = (recorded.RAW if known else self.key_format, self.value_format)
        serdes = table_serdes(self._typed.key_serde, self._typed.value_serde, formats, self._declaration)
        return Layout(self.store, self.name, serdes, self._declaration, words, known)

    def layout(self, words: Collection[str], known: Mapping[str, str] | None = None) -> Layout:
        """Infer the columns for a query with these words. `known`, from `Layout.types`, replaces the inference."""
        layout = self.initial_layout(words, known)
        if known is None:
            infer(layout, sample(self.raw), self._chunks())
        return layout

    def scan_fields(self, layout: Layout, names: Sequence[str] | None = None) -> None:
        """Read the whole topic, to add the fields that the sample missed, or only to widen these columns."""
        for chunk in self._chunks():
            layout.learn(chunk, names)

    def _chunks(self) -> Iterator[Chunk]:
        yield from from_batches(self.raw.batches())


def infer(layout: Layout, sampled: Iterable[Chunk], chunks: Iterable[Chunk]) -> None:
    """Guess the columns from a sample. Then read `chunks` until every column that the query names has had a value.

    DuckDB folds an expression over a column of type NULL to a constant, so that type must not be a guess.
    """
    for chunk in sampled:
        layout.learn(chunk)
    remaining = iter(chunks)
    while names := layout.unknown.intersection(layout.named):
        next_chunk = next(remaining, None)
        if next_chunk is None:
            break
        layout.learn(next_chunk, names)


def visible_topics(store: Store) -> list[str]:
    """Return the topics that SHOW TABLES lists: all except those that keep the state of queries."""
    return [name for name in store.topics() if name != TOPIC and not name.startswith(f"{TOPIC}-")]


def referenced_topics(store: Store, tokens: Iterable[str]) -> list[str]:
    """Return the topics whose names are among these tokens. Case matters only if topics differ in nothing else."""
    exact = {token.strip('"') for token in tokens}
    lowercase = {token.lower() for token in exact}

    # Listing all topics is necessary only if a token is not the exact name of one.
    existing = list(takewhile(partial(_exists, store), sorted(exact)))
    candidates = existing if len(existing) == len(exact) else store.topics()
    matches: dict[str, list[str]] = defaultdict(list)
    for name in candidates:
        if name.lower() in lowercase:
            matches[name.lower()].append(name)

    for lower, names in matches.items():
        if len(names) > 1:
            matches[lower] = [name for name in names if name in exact]
        if len(matches[lower]) != 1:
            raise UnsupportedError(f"topics whose names differ only in case cannot be in one query: {', '.join(names)}")
    return [name for (name,) in matches.values()]


def _exists(store: Store, name: str) -> bool:
    try:
        store.topic(name, create=False)
    except UnknownTopicError, InvalidTopicError, StorePermissionError:
        return False
    return True


def with_hint(store: Store, query: str, error: QueryError, empty_topics: Sequence[str]) -> QueryError:
    """Add a hint about topics to a query's error: DuckDB knows only the topics that the query refers to.

    `empty_topics` are the referenced topics whose fields are unknown.
    """
    message = str(error)
    topics = store.topics()
    if hint := spelling_hint(message):
        return QueryError(f"{message.splitlines()[0]}\n{hint}")

    if empty_topics and message.startswith("Binder Error"):
        return QueryError(
            f"{message}\nTopic {empty_topics[0]!r} is empty, so its fields are not known: append a record, or pass a "
            "typed handle in topics="
        )

    if missing := NO_TABLE.search(message):
        if missing[1] in topics:
            return QueryError(f'a name in single quotes is a string literal: use double quotes: "{missing[1]}"')
        similar = get_close_matches(missing[1], topics, n=1)
        hint = f"did you mean {similar[0]!r}?" if similar else "SHOW TABLES lists the topics"
        return QueryError(f"topic {missing[1]} does not exist: {hint}")

    if "syntax error" in message or "because schema" in message:
        for name in topics:
            is_word = re.fullmatch(r"\w+", name) is not None
            is_keyword = is_word and duckdb.tokenize(name)[0][1] == duckdb.token_type.keyword
            needs_quotes = (is_keyword and f'near "{name}"' in message) or not is_word
            if needs_quotes and re.search(rf'(?<![\w."-]){re.escape(name)}(?![\w."-])', query):
                return QueryError(f'{message}\nPut the topic name in double quotes: "{name}"')
    return error
