"""The client library's consumer of one member: polling it, leaving the group, and lookups in the group."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from confluent_kafka import ConsumerGroupState, TopicPartition

from kafkalite import model
from kafkalite.backend import calls
from kafkalite.backend.protocols import (
    Admin,
    MemberConfig,
    Topics,
)
from kafkalite.errors import (
    KafkaliteError,
    KafkaTimeoutError,
    UnknownPartitionError,
    UnknownTopicError,
)
from kafkalite.network.client.connection import LEADER_CHECK_SECONDS, ClusterConnection
from kafkalite.network.client.dead_members import JOINING
from kafkalite.network.client.failure import failure
from kafkalite.network.client.kafka.cluster import (
    CALL_SECONDS,
    KICK_SECONDS,
    POLL_SECONDS,
    KafkaCluster,
)
from kafkalite.network.client.kafka.member.partitions import public_names
from kafkalite.network.client.kafka.member.settings import new_consumer, protocol_settings
from kafkalite.network.client.kafka.reader import (
    PartitionKey,
    fetched,
)
from kafkalite.network.client.native import extensions
from kafkalite.runtime import mutex
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

SERVE_SECONDS: Final = 1.0
"""How long the library may go without a poll. It runs its rebalance callbacks only while it is polled."""
JOIN_SECONDS: Final = 2.0
"""How long a member waits for its first assignment, and for the first response about a new partition."""
DELETED_ERRORS: Final = UnknownPartitionError, UnknownTopicError


class GroupClient:
    """The consumer of a member. Only `member_id` may be used by another thread than the member's."""

    def __init__(
        self, cluster: KafkaCluster, connection: ClusterConnection, topics: Topics, config: MemberConfig
    ) -> None:
        protocol = protocol_settings(cluster, connection, config)
        self.cluster = cluster
        self.config = config
        self.name = f"{cluster.name}: group {config.group_id!r}"
        self.uses_consumer_protocol = "group_protocol" in protocol
        self.is_cooperative = protocol.get("partition_assignment_strategy") not in ("range", "roundrobin")
        """Whether an assignment lists only the added partitions, and not all of them."""
        self.consumer: Any = new_consumer(cluster, topics, config, protocol)

        self.error: BaseException | None = None
        """A failure in a callback or an event. It must not pass through the library, so the fetch raises it later."""
        self.is_leaving = False
        self._is_polling = False
        self._poll_lock = mutex.RLock()
        self._member_id = JOINING

    def poll(self, max_records: int, seconds: float) -> list[Any]:
        """Poll the library, which runs the rebalance callbacks. If one of them closed it, it would use freed memory."""
        was_polling = self._is_polling
        self._is_polling = True  # No call may come between this and the `try`, or an interrupt could leave it set.
        try:
            with self._poll_lock:
                messages = fetched(self.consumer, max_records, seconds)
        finally:
            self._is_polling = was_polling
            if self.is_leaving:
                self.leave()
        if self.is_leaving and self.error is not None:
            raise self.error
        return messages

    def leave(self) -> None:
        """Leave the group, once the poll in progress has returned."""
        self.is_leaving = True
        if not self._is_polling:
            self.consumer.close()

    def report(self, error: BaseException) -> None:
        """Keep an error for the fetch to raise, unless there is an earlier one."""
        if self.error is None:
            self.error = error

    def raise_reported(self) -> None:
        """Raise `error`, once."""
        if self.error is not None:
            error = self.error
            self.error = None
            raise error

    def member_id(self) -> str:
        """Return the id that the cluster assigned, or a placeholder until then.

        While another thread is polling, this is the last known id. The library would make this thread wait for that
        poll, whose callback may be waiting for this thread's loop.
        """
        if self._poll_lock.acquire(blocking=False):
            try:
                self._member_id = self.consumer.memberid() or JOINING
            finally:
                self._poll_lock.release()
        return self._member_id

    def follow_leader(self, topic: str) -> None:
        """Make the library drop its connections to a replicated store's former leader, if there is a new one."""
        if self.cluster.follow_leader(self.consumer, (topic, 0)):
            with suppress(KafkaliteError):  # the same for the library's connection to the coordinator
                self.consumer.committed([TopicPartition(topic, 0)], KICK_SECONDS)

    def committed_offsets(self, keys: Iterable[PartitionKey], timeout: float = CALL_SECONDS) -> list[TopicPartition]:
        """Look up the group's offsets, which are negative where it has none."""
        partitions = [TopicPartition(*key) for key in keys]
        deadline = Deadline(min(timeout, calls.allowance()))
        # A replicated store may have a new leader, which the library has to be told about between short attempts.
        limit = LEADER_CHECK_SECONDS if self.cluster.server and self.cluster.server.is_replicated else timeout

        results: list[TopicPartition] = []
        while partitions and not results:
            try:
                results = self.consumer.committed(partitions, min(deadline.left(), limit))
            except KafkaTimeoutError as late:
                if deadline.passed():
                    raise calls.timed_out(str(late)) from late
                self.follow_leader(partitions[0].topic)
                clock.sleep(POLL_SECONDS)

        for result in results:
            if result.error is not None:
                error = failure(result.error, self.name)
                if not isinstance(error, DELETED_ERRORS):
                    raise error
        return results

    def describe_group(self) -> tuple[bool, dict[str, list[model.TopicPartition]]]:
        """Return whether the group is stable, and its members. The library may abort if its request times out."""
        name = self.config.group_id
        if self.cluster.server is not None:
            (info,) = extensions.call(self.cluster.server, Admin.groups, [name])
            return info.state == "Stable", {member.member_id: sorted(member.partitions) for member in info.members}

        group = self.cluster.request(f"group {name!r}", "describe_consumer_groups", [name])[name]
        members = {
            member.member_id: public_names(
                (entry.topic, entry.partition) for entry in member.assignment.topic_partitions
            )
            for member in group.members
        }
        return group.state is ConsumerGroupState.STABLE, members
