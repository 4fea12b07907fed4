"""Where a job queue keeps the records that have failed permanently.

If no dead letter topic is named, a pool or a loop uses `<group>.dead-letters`, and creates that if necessary, with
unlimited retention. An existing topic keeps its settings.

If that topic is unusable, a pool refuses to start, unless it has `on_error="skip"`. A loop has no such option, and must
still be able to drain a full store, or to run with only the right to read. So it warns, and continues without a topic.
"""

from typing import Final

from kafkalite.api.groups.subscription import check_dead_letter, error_settings
from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.backend.protocols import Backend, ShareConfig
from kafkalite.backend.topic_state import TopicState, check_name
from kafkalite.errors import (
    ConfigError,
    InvalidTopicError,
    StoreFullError,
    StorePermissionError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.formats.records.dead_letter import AUTOMATIC_SUFFIX
from kafkalite.runtime.log import log

_UNUSABLE: Final = (ConfigError, InvalidTopicError, StoreFullError, StorePermissionError)


def dead_letter_topic(
    backend: Backend, config: ShareConfig, on_error: str | None, dead_letter: object
) -> TopicState | None:
    """Return the topic for a pool's failed jobs, or None if it has to discard them. Raises `ConfigError`."""
    if on_error not in (None, "dead_letter", "skip"):
        raise ConfigError(
            f"on_error={on_error!r} cannot be used with a share group, which continues after a failed job: omit it to "
            "keep such jobs in a dead letter topic, or pass 'skip' to discard them"
        )

    if dead_letter is not None:
        name = error_settings(on_error, dead_letter)["dead_letter"]
        topic = backend.topics.get(name)
        check_dead_letter(backend, name, [source.topic.name for source in config.sources])
        return topic
    if on_error == "skip":
        return None
    if config.dead_letter is not None:
        return config.dead_letter

    name = config.group_id + AUTOMATIC_SUFFIX
    try:
        return _open_default_topic(backend, config, name)
    except _UNUSABLE as error:
        raise ConfigError(
            f"the pool cannot keep its failed jobs in the topic {name!r}: {error}. Pass dead_letter=TOPIC "
            "(--dead-letter) to keep them in another topic, or on_error='skip' (--on-error skip) to discard them"
        ) from error


def default_topic_of_loop(backend: Backend, config: ShareConfig) -> TopicState | None:
    """Return the topic for the failed jobs of a member that names none, or None if it cannot have one."""
    try:
        backend.topics.validate({"key_index": True})
    except UnsupportedError:
        # Only Apache Kafka lacks key indexes, and its share groups have no dead letter topics either.
        return None

    name = config.group_id + AUTOMATIC_SUFFIX
    try:
        return _open_default_topic(backend, config, name)
    except _UNUSABLE as error:
        log().warning(
            f"share group {config.group_id!r} will discard its failed jobs, because it cannot keep them in the topic "
            f"{name!r}: {error}. Pass dead_letter=TOPIC to keep them in another topic"
        )
        return None


def _open_default_topic(backend: Backend, config: ShareConfig, name: str) -> TopicState:
    """Return the topic, after creating it if necessary, and checking that workers can keep their letters there."""
    check_name(name)
    sources = [source.topic for source in config.sources]
    if any(source.name == name for source in sources):
        raise ConfigError("the group itself reads that topic")

    try:
        topic = backend.topics.get(name)
    except UnknownTopicError:
        max_message_bytes = max(source.settings["max_message_bytes"] for source in sources)
        # If another pool has just created the topic, this returns it.
        topic = backend.topics.create(name, 1, {"retention_ms": -1, "max_message_bytes": max_message_bytes})

    # The size limits are not compared: a dead letter is exempt from its topic's, and raising that of a source must not
    # keep the pool from starting.
    check_dead_letter(backend, name, sources=())
    if backend.is_remote:
        # A server authorizes all topics of a member in each request, even in one that renews no lock.
        backend.share_member(config._replace(dead_letter=topic)).renew((), DEFAULT_TIMEOUT)
    return topic
