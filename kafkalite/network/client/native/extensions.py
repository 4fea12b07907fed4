"""The extension APIs Lookup and Admin as functions. They raise the same errors as a local store.

A `TopicState` from here has the server's log ids, not partition numbers. A commit names its batches' logs.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, cast

from kafkalite import config
from kafkalite.backend.protocols import Fetched, KeyPage, KeyRange, Source, Topics
from kafkalite.backend.topic_state import TopicState, check_description
from kafkalite.errors import RecordTooLargeError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.formats.shapes import require
from kafkalite.network.client.connection import DEFAULT_TIMEOUT, SILENCE_TIMEOUT, ClusterConnection
from kafkalite.network.client.native.batches import MAX_OFFSET
from kafkalite.network.protocol.apis.admin import ADMIN, AdminRequest
from kafkalite.network.protocol.apis.lookup import LOOKUP, MAX_KEY_BYTES, LookupRequest, LookupResponse
from kafkalite.network.protocol.signatures import TopicDescription, signature_of


@contextmanager
def validating(connection: ClusterConnection) -> Iterator[None]:
    """Report what the block finds wrong with a response as `UnsupportedError`, like one that cannot be decoded."""
    try:
        yield
    except (ValueError, LookupError) as error:
        raise UnsupportedError(
            f"the response of {connection.bootstrap} violates the protocol ({error!r:.200}): check the address, and "
            "that the server's version matches this client's"
        ) from error


# Lookup


def history(connection: ClusterConnection, source: Source, key_range: KeyRange) -> KeyPage:
    """Return the first records of a key. The topic is refreshed if it has more partitions."""
    topic = source.topic
    key, partition_of, *bounds = key_range
    if len(key) > MAX_KEY_BYTES:
        raise RecordTooLargeError(
            f"a key of {len(key)} bytes cannot be looked up remotely: the limit is {MAX_KEY_BYTES} bytes"
        )
    start, end, last = (-1 if bound is None else min(bound, MAX_OFFSET) for bound in bounds)

    while True:
        count = topic.partition_count
        partition = partition_of(key)
        if type(partition) is not int or not 0 <= partition < count:
            refresh(connection, topic).log_id(partition)  # raises UnknownPartitionError
            continue

        request = LookupRequest(
            name=topic.name,
            topic_id=topic.topic_id,
            partition=partition,
            record_key=key,
            start=start,
            end=end,
            last=last,
        )
        response: LookupResponse = connection.call(LOOKUP, request)
        if response.partition_count == count:
            batches = (batch.decode(sent.records) for sent in response.batches)
            fetched = [
                Fetched(source, partition, columns, header.leader_epoch, header.is_log_append_time)
                for header, columns in batches
            ]
            with validating(connection):
                require("page", response.start >= response.end or response.start > start)
                require("batch", all(part.columns.values for part in fetched))
            return KeyPage(partition, fetched, response.start, response.end, response.damage)

        refresh(connection, topic)
        with validating(connection):
            require("partition count", topic.partition_count != count)


# Admin


def call[R](
    connection: ClusterConnection,
    method: Callable[..., R],
    *arguments: Any,
    keywords: Mapping[str, Any] | None = None,
    timeout: float | None = DEFAULT_TIMEOUT,
    silence: float | None = None,
) -> R:
    """Call a method of the backend protocols on the leader. A topic that it returns or changes is updated in place.

    Unless the method is marked `idempotent`, a lost response raises `OutcomeUnknownError`. `silence`
    is how long the server may take to respond, in seconds.
    """
    signature = signature_of(method)
    request = AdminRequest(method=signature.name, arguments=signature.encode_arguments(arguments, keywords or {}))
    is_idempotent = hasattr(method, "is_idempotent")
    if not silence:
        silence = SILENCE_TIMEOUT if is_idempotent else DEFAULT_TIMEOUT
    response = connection.call(ADMIN, request, timeout, is_idempotent=is_idempotent, silence=silence)

    result = signature.decode_result(response.result)
    if isinstance(result, TopicDescription):
        with validating(connection):
            value = result._asdict() | {"settings": known_settings("topic", result.settings)}
            check_description(result.name, value)
        if isinstance(arguments[0], TopicState):
            arguments[0].update(value)
            result = None if signature.changes_topic else arguments[0]
        else:
            result = TopicState(result.name, value, 0)
    return cast("R", result)


def refresh(connection: ClusterConnection, topic: TopicState) -> TopicState:
    """Update a topic's state in place. Without DESCRIBE_CONFIGS, the settings that are not public are defaults."""
    return call(connection, Topics.current, topic)


def known_settings(scope: config.Scope, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of a server's settings that this version knows."""
    return config.given(scope, {}, {name: value for name, value in settings.items() if name in config.SETTINGS[scope]})
