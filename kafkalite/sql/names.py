"""Which topics a query means, and the handles to read them with."""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from typing import Any, Final

import duckdb

from kafkalite.api.topic import Topic
from kafkalite.errors import QueryError, UnsupportedError
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.storage.handle import StoreHandle

AnyTopic = Topic[Any, Any]

NO_TABLE: Final = re.compile(r"Table with name (\S+) does not exist!")
"""What DuckDB says about a table that the query names, and that is no topic."""


def mentioned(store: StoreHandle, words: Iterable[str]) -> list[str]:
    """The topics whose names are among these words. Case matters only where topics differ in nothing else."""
    exact = {word.strip('"') for word in words}
    in_lower_case = {word.lower() for word in exact}
    found: dict[str, list[str]] = defaultdict(list)
    for name in store._engine.topic_names():
        if name.lower() in in_lower_case:
            found[name.lower()].append(name)
    for lower, names in found.items():
        found[lower] = names if len(names) == 1 else [name for name in names if name in exact]
        if len(found[lower]) != 1:
            raise UnsupportedError(f"topics whose names differ only in case cannot be in one query: {', '.join(names)}")
    return [name for (name,) in found.values()]


def handle(store: StoreHandle, name: str, topics: Sequence[AnyTopic]) -> AnyTopic:
    """The handle for a topic among those given, or else one without types."""
    given = next((topic for topic in topics if topic.name == name), None)
    return given or Topic(store, store._engine.topic(name), resolve_key(None), resolve(None))


def explained(store: StoreHandle, query: str, error: QueryError, unknown: Sequence[str]) -> QueryError:
    """The error of a query, with the topic that it probably means. DuckDB knows only those that the query names.

    `unknown` are the topics that it names and whose fields are not known.
    """
    said, topics = str(error), store._engine.topic_names()
    if unknown and said.startswith("Binder Error"):
        return QueryError(
            f"{said}\nTopic {unknown[0]!r} is empty, so its fields are not known: append a record, or give topics= a "
            "handle with its type"
        )
    if missing := NO_TABLE.search(said):
        if missing[1] in topics:
            return QueryError(f'a name in single quotes is a text: put it into double quotes: "{missing[1]}"')
        near = get_close_matches(missing[1], topics, n=1)
        hint = f"did you mean {near[0]!r}?" if near else "SHOW TABLES lists the topics"
        return QueryError(f"topic {missing[1]} does not exist: {hint}")
    if "syntax error" in said or "because schema" in said:
        for name in topics:
            is_word = re.fullmatch(r"\w+", name) is not None
            is_keyword = is_word and duckdb.tokenize(name)[0][1] == duckdb.token_type.keyword
            is_refused = (is_keyword and f'near "{name}"' in said) or not is_word
            if is_refused and re.search(rf'(?<![\w."-]){re.escape(name)}(?![\w."-])', query):
                return QueryError(f'{said}\nPut the name of the topic into double quotes: "{name}"')
    return error
