"""Converts the arguments of `consumer_group` to topic names, patterns, serdes and validated settings."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from kafkalite import config
from kafkalite.api.topic import Topic
from kafkalite.backend.protocols import Backend, Subscription
from kafkalite.backend.topic_state import check_name
from kafkalite.config import ConfigMapping
from kafkalite.errors import ConfigError, StorePermissionError, UnknownTopicError
from kafkalite.formats.records.dead_letter import check_target
from kafkalite.formats.serde import BatchSerde
from kafkalite.runtime.log import log

CHOICES: Final = "on_error='skip', or dead_letter=TOPIC"
"""The alternatives that an error about a record suggests."""
_INLINE_FLAGS: Final = (("i", re.IGNORECASE), ("m", re.MULTILINE), ("s", re.DOTALL), ("x", re.VERBOSE))
_LEADING_FLAGS: Final = r"\(\?[aimsux]+\)|\(\?#[^)]*\)"
"""Global flags such as `(?i)`, and the comments that may precede them."""
_VERBOSE_FILLER: Final = r"\s|#.*"
"""What a verbose pattern ignores."""


def given_group_settings(settings: Mapping[str, Any], dotted: ConfigMapping | None) -> dict[str, Any]:
    """Validate a member's settings, and add the defaults. `dotted` has those that were passed under Kafka's names."""
    overrides = config.given("group", settings, dotted)
    all_settings = config.defaults("group") | overrides
    all_settings |= error_settings(overrides.get("on_error"), overrides.get("dead_letter"))

    config.check_assignor(all_settings["partition_assignment_strategy"])
    if all_settings["dead_letter"] is not None and not all_settings["enable_auto_commit"]:
        raise ConfigError(
            "dead_letter= commits offsets, so it cannot be used with enable_auto_commit=False: pass on_error='skip', "
            "or catch DeserializationError and send its .record yourself"
        )
    return all_settings


def subscription(topics: Any, key: BatchSerde[Any], value: BatchSerde[Any]) -> Subscription:
    """Build a subscription from a user's arguments. Raises `ConfigError`.

    A `Topic` brings its own serdes. `key` and `value` are the serdes for names and patterns.
    """
    is_single = isinstance(topics, str | re.Pattern | Topic) or not isinstance(topics, Iterable)
    topic_list = [topics] if is_single else list(topics)

    serdes: dict[str, tuple[BatchSerde[Any], BatchSerde[Any]]] = {}
    patterns: list[str] = []
    for topic in topic_list:
        if isinstance(topic, Topic):
            serdes[topic.name] = (topic.key_serde, topic.value_serde)
        elif isinstance(topic, str):
            check_name(topic)
            serdes[topic] = (key, value)
        elif isinstance(topic, re.Pattern) and isinstance(topic.pattern, str):
            patterns.append(_pattern_source(topic))
        else:
            raise ConfigError(f"topics={topic!r} is not valid: pass names, topics, or compiled str patterns")

    if not serdes and not patterns:
        raise ConfigError("topics= is empty: a group reads at least one topic or pattern")
    if patterns:
        # If a `Subscription` has patterns, they must match its named topics too.
        patterns += [re.escape(name) for name in sorted(serdes)]
    return Subscription(serdes, tuple(patterns), key, value)


def check_topics(backend: Backend, topics: Subscription, dead_letter: str | None, *, is_worker: bool = False) -> None:
    """Raise `UnknownTopicError` for a missing topic, and `ConfigError` for an unsuitable dead letter topic.

    A worker skips the second check. Its pool made it at the start, and a later change of the dead letter topic must not
    keep the pool from replacing a worker.
    """
    for name in topics.serdes:
        backend.topics.get(name)
    if dead_letter:
        backend.topics.get(dead_letter)

    if dead_letter is not None and not is_worker:
        check_dead_letter(backend, dead_letter, topics.names(backend.topics.names))


def check_dead_letter(backend: Backend, name: str, sources: Collection[str]) -> None:
    """Raise `ConfigError` unless a topic can take the dead letters of a group that reads the sources."""
    if name in sources:
        raise ConfigError(f"dead_letter={name!r} is a topic that the group itself reads: use a different topic")

    settings_by_topic = {}
    for topic_name in (name, *sources):
        try:
            topic = backend.topics.get(topic_name)
            # `overrides` has the settings that were set explicitly. If there are none, they may just be hidden from
            # this user, so the backend is asked.
            if topic.overrides:
                # A kafkalite server reveals these settings to every client of the topic.
                settings_by_topic[topic_name] = topic.settings
            else:
                settings_by_topic[topic_name] = backend.topics.settings(topic)
        except UnknownTopicError:
            # The topic was deleted after the caller looked it up.
            continue
        except StorePermissionError:
            log().warning(
                "cannot check that the settings of topic %r allow it to keep dead letters: allow DESCRIBE_CONFIGS on "
                "the topic %r",
                name,
                topic_name,
            )

    if name in settings_by_topic:
        target_settings = settings_by_topic.pop(name)
        # This refuses a topic that is compacted, retains nothing, or has a lower `max_message_bytes` than a source.
        check_target(name, target_settings, settings_by_topic)


def _pattern_source(pattern: "re.Pattern[str]") -> str:
    """Return a pattern's source with its flags scoped to it, so that it can be combined with others."""
    flags = "".join(letter for letter, flag in _INLINE_FLAGS if pattern.flags & flag)

    # Global flags are not valid inside a group. They can be removed, because `pattern.flags` includes them.
    if pattern.flags & re.VERBOSE:
        source = re.sub(f"^(?:{_LEADING_FLAGS}|{_VERBOSE_FILLER})+", "", pattern.pattern)
        source += "\n"  # A comment in the last line would hide the closing parenthesis.
    else:
        source = re.sub(f"^(?:{_LEADING_FLAGS})+", "", pattern.pattern)
    return f"(?{flags}:{source})"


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
