"""Topics by name or by id. Newer versions of Produce, Fetch and others name a topic by its id (KIP-516)."""

import contextlib
import threading
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from kafkalite import config
from kafkalite.api.store import Store, engine_of
from kafkalite.backend.topic_state import MAX_CACHED_TOPICS, TopicState, check_name, check_partitions
from kafkalite.errors import (
    InvalidRequestError,
    InvalidTopicError,
    KafkaliteError,
    TopicSettingsError,
    UnknownTopicError,
    UnknownTopicIdError,
)
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.model import INTERNAL_TOPICS
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.storage import catalog_changes
from kafkalite.storage.snapshot import Snapshot

MAX_PARTITIONS_PER_REQUEST: Final = 10_000
"""The maximum number of partitions that a client may request for a topic, or add in one request, as in Kafka."""
MAX_TOTAL_PARTITIONS: Final = 200_000
"""Clients cannot add partitions to a store that has this many: metadata requests list them all."""
MAX_QUOTED: Final = 251
"""The maximum length of a name quoted in an error message, which a response may repeat for each partition."""
MAX_SUBSCRIPTION_LENGTH: Final = 256 * 1024
"""The maximum total length of a member's subscribed topic names. Each change of the group reads them again."""


def check_partition_count(count: int) -> int:
    """Return a number of partitions that a client may choose; raises `InvalidPartitionsError`, `RefusalError`."""
    if count > MAX_PARTITIONS_PER_REQUEST:
        raise RefusalError(
            ErrorCode.POLICY_VIOLATION,
            f"{count} partitions are more than the {MAX_PARTITIONS_PER_REQUEST} that a client may request",
        )
    return check_partitions(count)


def check_subscription(names: Sequence[str]) -> None:
    """Raise `RefusalError` if a client's subscription is too large."""
    if sum(map(len, names)) + len(names) > MAX_SUBSCRIPTION_LENGTH:
        raise RefusalError(
            ErrorCode.INVALID_REQUEST,
            f"{len(names)} topic names are too many for one subscription: subscribe to a pattern",
        )


def check_replicas(assignments: Iterable[Sequence[int]], brokers: Collection[int]) -> None:
    """Raise `RefusalError` unless each partition is assigned to different brokers that exist."""
    if not all(ids and len({*ids} & {*brokers}) == len(ids) for ids in assignments):
        raise RefusalError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"the brokers are {', '.join(map(str, brokers))}: assign partitions to these",
        )


def duplicates[T](names: Iterable[T]) -> set[T]:
    """Return what a request names more than once."""
    return {name for name, count in Counter(names).items() if count > 1}


def duplicate_topic_error(name: str | None) -> InvalidRequestError:
    """Return the error for a topic that a request names twice."""
    return InvalidRequestError(f"the request names topic {repr(name)[:MAX_QUOTED]} twice: name it once")


def lookup_code_of(error: KafkaliteError, name: str | None) -> int:
    """Return the code for a topic that cannot be described. Kafka distinguishes a name that no topic can have."""
    if type(error) is UnknownTopicError and name is not None and name not in INTERNAL_TOPICS:
        try:
            check_name(name)
        except InvalidTopicError as invalid:
            return code_of(invalid)
    return code_of(error)


class ServedTopics:
    """The topics of a store. Thread-safe."""

    def __init__(self, store: Store) -> None:
        self._engine = engine_of(store)
        self._creating = threading.Lock()
        self._names: dict[bytes, str] = {}
        """The names of recently used topic ids."""

    def find(self, name: str | None, topic_id: bytes = NO_UUID) -> TopicState:
        """Return a topic by id if there is one, or else by name. Raises `UnknownTopicError`, `UnknownTopicIdError`."""
        if topic_id == NO_UUID:
            with contextlib.suppress(UnknownTopicError):  # its message has the store's path
                return self._engine.topic(name or "")
            raise UnknownTopicError(f"topic {repr(name)[:MAX_QUOTED]} does not exist: create it, or check the name")

        topic_name = self._names.get(topic_id)
        if not topic_name:
            topic_name = self._look_up(topic_id)
        with contextlib.suppress(UnknownTopicError):
            topic = self._engine.topic(topic_name)
            if topic.topic_id == topic_id:
                return topic
        self._names.pop(topic_id, None)
        raise _unknown(topic_id)

    def _look_up(self, topic_id: bytes) -> str:
        """Find a topic's name by its id."""
        topic = self._engine.read(Snapshot.topic_by_id, topic_id)
        if topic is None:
            raise _unknown(topic_id)
        if len(self._names) >= MAX_CACHED_TOPICS:
            self._names.clear()
        self._names[topic_id] = topic.name
        return topic.name

    def partition_error(self, name: str, partition: int) -> tuple[int, str] | None:
        """Return an error code and a message unless a partition exists."""
        try:
            self.find(name).log_id(partition)
        except KafkaliteError as error:
            return code_of(error), str(error)
        return None

    def create(self, name: str, partitions: int, settings: Mapping[str, Any]) -> TopicState:
        """Create a Kafka client's topic; raises `TopicSettingsError` if the name is taken, `InvalidTopicError`."""
        with self._creating:
            self.check_absent(name)
            checked = config.given("topic", {}, settings)
            return catalog_changes.create_topic(self._engine, name, check_partitions(partitions), checked)

    def check_absent(self, name: str) -> None:
        """Raise `TopicSettingsError` if there is a topic of that name."""
        with contextlib.suppress(UnknownTopicError):
            self._engine.topic(name)
            raise TopicSettingsError(f"there is a topic {name!r} already: use it, or choose another name")

    def names(self) -> list[str]:
        """Return the names of all topics, sorted."""
        return self._engine.topic_names()

    def partition_count(self) -> int:
        """Return the number of partitions of all topics."""
        return self._engine.read(Snapshot.partition_count)

    def all(self) -> list[TopicState]:
        """Return all topics, sorted by name."""
        topics = []
        for name in self.names():
            with contextlib.suppress(UnknownTopicError):  # just deleted
                topics.append(self._engine.topic(name))
        return topics


class PartitionBudget:
    """The partitions that one request may add to the store."""

    def __init__(self, topics: ServedTopics) -> None:
        self._topics = topics
        self._existing: int | None = None
        self._added = 0

    def take(self, count: int) -> None:
        """Count new partitions; raises `RefusalError` if they are too many. The first topic may have any number."""
        if self._existing is None:
            self._existing = self._topics.partition_count()
        self.check_request(count)
        if self._existing + self._added + count > MAX_TOTAL_PARTITIONS:
            raise RefusalError(
                ErrorCode.POLICY_VIOLATION,
                f"clients may create at most {MAX_TOTAL_PARTITIONS} partitions: delete unused topics",
            )
        self._added += count

    def check_request(self, count: int) -> None:
        """Raise `RefusalError` if this request may not add that many more. This reads nothing."""
        if self._added and self._added + count > MAX_PARTITIONS_PER_REQUEST:
            raise RefusalError(
                ErrorCode.POLICY_VIOLATION,
                f"one request may add {MAX_PARTITIONS_PER_REQUEST} partitions: send the rest in another one",
            )


def check_may_trim(topic: TopicState) -> None:
    """Refuse a client's deletion of records from a topic that is only compacted, as Kafka does."""
    if "delete" not in topic.settings["cleanup_policy"]:
        raise RefusalError(
            ErrorCode.POLICY_VIOLATION,
            f"topic {topic.name!r} is only compacted, so clients cannot delete its records: add delete to its "
            "cleanup.policy",
        )


def _unknown(topic_id: bytes) -> UnknownTopicIdError:
    return UnknownTopicIdError(f"there is no topic with id {topic_id.hex()}: it was deleted, or is in another store")
