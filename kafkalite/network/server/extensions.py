"""Helpers for the handlers of kafkalite's own APIs: errors as `ErrorDetails`, and topics by name and id."""

from collections.abc import Callable
from typing import Final

from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    KafkaliteError,
    NotLeaderError,
    OffsetConflictError,
    StorePermissionError,
    UnknownTopicError,
)
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.model import AclOperation
from kafkalite.network.protocol.extension import ErrorDetails
from kafkalite.network.server.call import Call
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.runtime.log import rarely
from kafkalite.version import __version__

MAX_MESSAGE_LENGTH: Final = 2000
"""Characters of an error message, which may quote a key."""


async def on_leader[R](
    call: Call, work: Callable[[], R], pool: str | None = None, *, verifies_leadership: bool = True
) -> R | ErrorDetails:
    """Run `work` in a thread if this broker is the leader, and return its result or its error.

    `work` sees all commits that were acknowledged before. Work that commits can pass `verifies_leadership=False`,
    because only the leader can store a commit.
    """

    def verified() -> R:
        call.broker.verify_leadership()
        return work()

    try:
        if not call.broker.is_coordinator:
            raise NotLeaderError("this broker is not the leader: request the metadata again")
        return await call.broker.threads.call(verified if verifies_leadership else work, pool or call.pool)
    except KafkaliteError as error:
        return failure_of(error, call)


def failure_of(error: KafkaliteError, call: Call) -> ErrorDetails:
    """Describe an error to a client, without the store's path."""
    error_class = type(error)
    if isinstance(error, RefusalError):
        error_class = StorePermissionError if error.kafka_code in AUTHORIZATION_ERRORS.values() else ConfigError
    elif isinstance(error, CorruptRecordError):
        error_class = CorruptRecordError  # Clients do not know its internal subclasses.

    expected = actual = -1
    if isinstance(error, OffsetConflictError):
        expected = error.expected
        actual = error.actual

    message = str(error).replace(str(call.broker.engine.place.path), "<store>")[:MAX_MESSAGE_LENGTH]
    return ErrorDetails(
        error_code=code_of(error),
        error_class=error_class.__name__,
        expected=expected,
        actual=actual,
        error_message=message.encode(errors="replace").decode(),
    )


def log_other_release(host: str, release: str, side_to_upgrade: str) -> None:
    """Warn of a `kafka://` client that cannot use this server. `side_to_upgrade` is "client" or "server"."""
    rarely.warning(
        "a client at %s runs %s, which cannot work with this server's kafkalite %s: upgrade the %s",
        host,
        release,
        __version__,
        side_to_upgrade,
    )


def authorized_topic(call: Call, name: str, topic_id: bytes, operation: AclOperation | None = None) -> TopicState:
    """Return a topic if the client is authorized, and if it still has the id that the client knows."""
    call.check("TOPIC", name, operation)
    return identified_topic(call, name, topic_id)


def identified_topic(call: Call, name: str, topic_id: bytes) -> TopicState:
    """Return a topic if it still has the id that the client knows. The caller has checked the permission."""
    topic = call.broker.topics.find(name)
    if topic_id not in (NO_UUID, topic.topic_id):
        raise UnknownTopicError(f"topic {name!r} was deleted and created again: get it again with store.topic()")
    return topic
