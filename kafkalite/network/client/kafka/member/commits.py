"""Commits a member's offsets: on request, at intervals, and before a partition is revoked.

The client library's auto-commit is off, because it would commit the offsets of a deleted topic for a new one with the
same name.
"""

from collections.abc import Mapping
from typing import Final

from confluent_kafka import TopicPartition

from kafkalite.backend.protocols import (
    Commit,
    Member,
    MemberOffsets,
    Writer,
)
from kafkalite.errors import (
    FencedMemberError,
    KafkaTimeoutError,
    NotEnoughReplicasError,
    OutcomeUnknownError,
    UnknownTopicError,
)
from kafkalite.network.client.failure import failure
from kafkalite.network.client.kafka.cluster import (
    CALL_SECONDS,
)
from kafkalite.network.client.kafka.member.client import GroupClient
from kafkalite.network.client.kafka.member.partitions import OwnedPartitions
from kafkalite.network.client.kafka.member.resets import Resets
from kafkalite.network.client.kafka.member.topics import SubscribedTopics
from kafkalite.network.client.kafka.reader import (
    PartitionKey,
)
from kafkalite.runtime.log import rarely
from kafkalite.system.clock import Deadline

AUTO_COMMIT_SECONDS: Final = 1.0
"""How long an automatic commit waits for a kafkalite server."""
_TRANSIENT: Final = FencedMemberError, KafkaTimeoutError, NotEnoughReplicasError, UnknownTopicError
"""Errors of an automatic commit that are only logged. The next commit covers its offsets."""


class Commits:
    """The commits of one member."""

    def __init__(
        self,
        member: Member[PartitionKey],
        client: GroupClient,
        topics: SubscribedTopics,
        partitions: OwnedPartitions,
        resets: Resets,
        writer: Writer | None,
    ) -> None:
        """`writer` commits offsets on a kafkalite server: atomically, and with their exact metadata."""
        self._member = member
        self._client = client
        self._topics = topics
        self._partitions = partitions
        self._resets = resets
        self._writer = writer
        self.is_automatic: bool = client.config.settings["enable_auto_commit"]
        self._interval_seconds = client.config.settings["auto_commit_interval_ms"] / 1000
        self._next_commit = Deadline(self._interval_seconds)

    def is_due(self) -> bool:
        """Return whether it is time for `auto_commit`."""
        return self._partitions.has_new_starts or self._next_commit.passed()

    def confirmed(self) -> dict[PartitionKey, int]:
        """Return the offsets that the member commits without being asked, after storing the sends before them."""
        positions = self._partitions.uncommitted(self._partitions.positions()) if self.is_automatic else {}
        if positions and self._client.config.sends.try_flush():
            return self._partitions.pending_starts() | positions
        return self._partitions.pending_starts()

    def auto_commit(self) -> None:
        """Commit the confirmed positions, if the cluster can do that now."""
        try:
            self.commit_existing(self.confirmed(), AUTO_COMMIT_SECONDS)
        except _TRANSIENT as error:
            rarely.warning("group %r: an automatic commit failed: %s", self._member.group_id, error)
        self._partitions.has_new_starts = False
        self._next_commit = Deadline(self._interval_seconds)

    def commit_existing(self, offsets: Mapping[PartitionKey, int], timeout: float = CALL_SECONDS) -> None:
        """Commit offsets, except those of topics that were deleted."""
        try:
            self.commit(offsets, {}, timeout)
        except UnknownTopicError:
            topics = {self._topics.states[name] for name, _ in offsets}
            deleted = {topic.name for topic in self._topics.find_replaced(topics)}
            self.commit({key: offset for key, offset in offsets.items() if key[0] not in deleted}, {}, timeout)

    def commit(
        self, offsets: Mapping[PartitionKey, int], texts: Mapping[PartitionKey, str], timeout: float = CALL_SECONDS
    ) -> None:
        """Commit offsets. Only the writer keeps to a timeout, and notices a silent leader."""
        if offsets and self._writer is not None:
            commit = Commit()
            commit.member_offsets = MemberOffsets(self._member, offsets, texts)
            try:
                self._writer.commit_transaction(commit, timeout)
            except OutcomeUnknownError as error:  # unlike records, offsets may simply be committed again
                raise KafkaTimeoutError(
                    f"{self._client.name}: committing offsets: {error.__cause__ or error}"
                ) from error
        elif offsets:
            self._resets.refuse_replaced(offsets)
            requested = [TopicPartition(*key, offset, texts.get(key, "")) for key, offset in offsets.items()]
            for result in self._client.consumer.commit(offsets=requested, asynchronous=False):
                if result.error is not None:
                    raise failure(result.error, f"{self._client.name}: committing offsets")
        self._partitions.record_commit(offsets)
