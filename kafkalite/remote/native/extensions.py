"""The extension APIs Lookup and Admin as functions. They raise the same errors as a local store.

A `TopicState` from here has the server's log ids, not partition numbers. A commit names its batches' logs.
"""

from collections.abc import Callable, Mapping
from typing import Any, TypeVar, cast

from kafkalite import config
from kafkalite.backend import Fetched, Source, Topics
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import RecordTooLargeError
from kafkalite.formats.records import batch
from kafkalite.protocol.apis.admin import ADMIN, AdminRequest
from kafkalite.protocol.apis.lookup import LOOKUP, MAX_KEY_BYTES, LookupRequest, LookupResponse
from kafkalite.protocol.signatures import TopicDescription, signature_of
from kafkalite.remote.connection import DEFAULT_TIMEOUT, SILENCE_TIMEOUT, ClusterConnection

R = TypeVar("R")


# Lookup


def get(
    connection: ClusterConnection, source: Source, key: bytes, partition_of: Callable[[bytes], int]
) -> Fetched | None:
    """Return the last record of a key, unless it is a tombstone. The topic is refreshed if it has more partitions."""
    partition, response = _lookup(connection, source.topic, key, partition_of, include_record=True)
    if response.records is None:
        return None
    header, columns = batch.decode(response.records)
    return Fetched(source, partition, columns, header.leader_epoch, header.is_log_append_time)


def key_end_offset(connection: ClusterConnection, topic: TopicState, partition: int, key: bytes) -> int | None:
    """Return the offset after a key's last record, even a tombstone.

    None means that the index lacks the key. The partition may still have records of it, if the key was deleted.
    """
    end = _lookup(connection, topic, key, lambda _: partition, include_record=False)[1].end_offset
    return None if end < 0 else end


def _lookup(
    connection: ClusterConnection,
    topic: TopicState,
    key: bytes,
    partition_of: Callable[[bytes], int],
    *,
    include_record: bool,
) -> tuple[int, LookupResponse]:
    if len(key) > MAX_KEY_BYTES:
        raise RecordTooLargeError(f"a key of {len(key)} bytes cannot be looked up remotely: at most {MAX_KEY_BYTES}")
    while True:
        count = topic.partition_count
        partition = partition_of(key)
        if type(partition) is not int or not 0 <= partition < count:
            refresh(connection, topic).log_id(partition)  # raises UnknownPartitionError
            continue
        request = LookupRequest(
            name=topic.name, topic_id=topic.topic_id, partition=partition, record_key=key, include_record=include_record
        )
        response: LookupResponse = connection.call(LOOKUP, request)
        if response.partition_count == count:
            return partition, response
        refresh(connection, topic)


# Admin


def call(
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
    silence = silence or (SILENCE_TIMEOUT if is_idempotent else DEFAULT_TIMEOUT)
    response = connection.call(ADMIN, request, timeout, is_idempotent=is_idempotent, silence=silence)
    result = signature.decode_result(response.result)
    if isinstance(result, TopicDescription):
        value = result._asdict() | {"settings": known_settings("topic", result.settings)}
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
