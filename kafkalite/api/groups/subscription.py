"""Converts the arguments of `consumer_group` to topic names, patterns, serdes and validated settings."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from kafkalite import config
from kafkalite.api.topic import Topic
from kafkalite.backend import Backend, Subscription
from kafkalite.common.topic_state import check_name
from kafkalite.config import ConfigMapping
from kafkalite.errors import ConfigError, StorePermissionError, UnknownTopicError
from kafkalite.formats.records.dead_letter import check_target
from kafkalite.formats.serde import BatchSerde
from kafkalite.log import log

CHOICES: Final = "on_error='skip', or dead_letter=TOPIC"
"""The alternatives that an error about a record suggests."""
_FLAGS = (("i", re.IGNORECASE), ("m", re.MULTILINE), ("s", re.DOTALL), ("x", re.VERBOSE))


def given_group_settings(settings: Mapping[str, Any], dotted: ConfigMapping | None) -> dict[str, Any]:
    """Validate a member's settings, and add the defaults."""
    given = config.given("group", settings, dotted)
    found = config.defaults("group") | given | error_settings(given.get("on_error"), given.get("dead_letter"))
    config.check_assignor(found["partition_assignment_strategy"])
    if found["dead_letter"] is not None and not found["enable_auto_commit"]:
        raise ConfigError(
            "dead_letter= commits offsets, and enable_auto_commit=False leaves that to you: pass on_error='skip', or "
            "catch DeserializationError and send its .record yourself"
        )
    return found


def subscription(topics: Any, key: BatchSerde[Any], value: BatchSerde[Any]) -> Subscription:
    """Build a subscription from a user's arguments. Raises `ConfigError`."""
    given = (
        [topics] if isinstance(topics, str | re.Pattern | Topic) or not isinstance(topics, Iterable) else list(topics)
    )
    serdes: dict[str, tuple[BatchSerde[Any], BatchSerde[Any]]] = {}
    patterns: list[str] = []
    for one in given:
        if isinstance(one, Topic):
            serdes[one.name] = (one.key_serde, one.value_serde)
        elif isinstance(one, str):
            check_name(one)
            serdes[one] = (key, value)
        elif isinstance(one, re.Pattern) and isinstance(one.pattern, str):
            patterns.append(_text(one))
        else:
            raise ConfigError(f"topics={one!r} is not valid: pass names, topics, or compiled str patterns")
    if not serdes and not patterns:
        raise ConfigError("topics= is empty: a group reads at least one topic or pattern")
    if patterns:
        patterns += [re.escape(name) for name in sorted(serdes)]
    return Subscription(serdes, tuple(patterns), key, value)


def check_topics(backend: Backend, wanted: Subscription, dead_letter: str | None, *, is_worker: bool = False) -> None:
    """Raise `UnknownTopicError` for a missing topic, and `ConfigError` for an unsuitable dead letter topic.

    A pool checks that topic when it starts, so a later change does not keep it from replacing a worker.
    """
    for name in (*wanted.serdes, *filter(None, [dead_letter])):
        backend.topics.get(name)
    if dead_letter is not None and not is_worker:
        check_dead_letter(backend, dead_letter, wanted.names(backend.topics.names))


def check_dead_letter(backend: Backend, name: str, sources: Collection[str]) -> None:
    """Raise `ConfigError` unless a topic can take the dead letters of a group that reads the sources."""
    if name in sources:
        raise ConfigError(f"dead_letter={name!r} is a topic that the group itself reads: use a different topic")
    found = {}
    for one in (name, *sources):
        try:
            topic = backend.topics.get(one)  # a kafkalite server reveals these settings to every client of the topic
            found[one] = topic.settings if topic.overrides else backend.topics.settings(topic)
        except UnknownTopicError:  # it was just deleted
            continue
        except StorePermissionError:
            log().warning("cannot check that %r keeps dead letters: allow DESCRIBE_CONFIGS on the topic %r", name, one)
    if name in found:
        check_target(name, found.pop(name), found)


def _text(pattern: "re.Pattern[str]") -> str:
    """Return a pattern's source with its flags scoped to it, so that it can be combined with others."""
    flags = "".join(letter for letter, flag in _FLAGS if pattern.flags & flag)
    return f"(?{flags}:{pattern.pattern})"


def error_settings(on_error: str | None, topic: Any) -> dict[str, Any]:
    """Convert `on_error` and `dead_letter` to settings. A topic implies the policy. Raises `ConfigError`."""
    name = getattr(topic, "name", topic)
    if name is None:
        if on_error == "dead_letter":
            raise ConfigError("on_error='dead_letter' needs a topic: also pass dead_letter=TOPIC")
        return {"on_error": on_error or "raise", "dead_letter": None}
    if not isinstance(name, str):
        raise ConfigError(f"dead_letter={topic!r} is not valid: pass a topic or its name")
    if on_error not in (None, "dead_letter"):
        raise ConfigError(f"on_error={on_error!r} sends nothing to dead_letter={name!r}: omit one of them")
    return {"on_error": "dead_letter", "dead_letter": name}
