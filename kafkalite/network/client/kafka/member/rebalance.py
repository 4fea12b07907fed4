"""Subscribes a member to its topics, starts the partitions that it is assigned, and releases those that it loses.

The client library runs the callbacks in the thread that polls it.
"""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Any

from confluent_kafka import TopicPartition

from kafkalite import model
from kafkalite.backend import calls
from kafkalite.backend.partition_order import initial_order
from kafkalite.errors import (
    KafkaliteError,
    KafkaTimeoutError,
)
from kafkalite.network.client.kafka.member.client import JOIN_SECONDS, GroupClient
from kafkalite.network.client.kafka.member.commits import Commits
from kafkalite.network.client.kafka.member.delivery import Delivery
from kafkalite.network.client.kafka.member.flow import FlowControl
from kafkalite.network.client.kafka.member.partitions import OwnedPartition, OwnedPartitions, public_names
from kafkalite.network.client.kafka.member.topics import SubscribedTopics
from kafkalite.network.client.kafka.reader import (
    GROWTH_SECONDS,
    PartitionKey,
)
from kafkalite.system import clock
from kafkalite.system.clock import Deadline


class Rebalances:
    """The assignments of one member. Creating this subscribes; the cluster assigns partitions during a poll."""

    def __init__(
        self,
        client: GroupClient,
        topics: SubscribedTopics,
        partitions: OwnedPartitions,
        delivery: Delivery,
        flow: FlowControl,
        commits: Commits,
    ) -> None:
        self._client = client
        self._topics = topics
        self._partitions = partitions
        self._delivery = delivery
        self._flow = flow
        self._commits = commits
        self._listener = client.config.listener

        self.epoch = 0
        """How many assignments the cluster has sent."""
        self.has_forfeited = False
        """Whether a partition was revoked while it had an uncommitted position."""
        self.unstarted: list[PartitionKey] = []
        """Assigned partitions whose starting offsets could not be looked up. `catch_up` retries."""
        self.first_fetch = Deadline(0)
        """Until then, a timeout does not end the wait for the first response about a new partition."""
        self._refreshed_at = clock.monotonic()
        self._subscribe()

    def refresh_subscription(self) -> None:
        """Subscribe to the topics that match now. Raises `UnknownTopicError`."""
        self._refreshed_at = clock.monotonic()
        if self._topics.refresh():
            self._subscribe()

    def _subscribe(self) -> None:
        if self._topics.names:
            self._client.consumer.subscribe(
                list(self._topics.names), on_assign=self._on_assign, on_revoke=self._on_revoke, on_lost=self._on_lost
            )

    def catch_up(self) -> None:
        """Retry the unstarted partitions, and look for new topics that match a pattern if that is due."""
        if self.unstarted:
            unstarted = self.unstarted
            self.unstarted = []
            self._start(unstarted)
        if self._topics.subscription.patterns and clock.monotonic() - self._refreshed_at > GROWTH_SECONDS:
            with suppress(KafkaTimeoutError):
                self.refresh_subscription()

    def _on_assign(self, _: Any, assigned: list[TopicPartition]) -> None:
        self._start(_keys(assigned))

    def _start(self, keys: list[PartitionKey]) -> None:
        """Start new partitions at their starting offsets, and report them to the listener."""
        client = self._client
        if client.is_leaving:  # a client that is closing never answers a request for offsets
            return
        self.epoch += 1
        client.member_id()  # Other threads get the last known id during a poll.
        assign = client.consumer.incremental_assign if client.is_cooperative else client.consumer.assign
        try:
            added = self._new_partitions(keys)
        except Exception as error:  # noqa: BLE001  (the fetch raises it)
            if not isinstance(error, KafkaTimeoutError):
                client.error = error
            self.unstarted += keys
            assign([])  # otherwise the library would start them itself
            return

        self.first_fetch = Deadline(JOIN_SECONDS)
        try:
            assign([TopicPartition(*partition.key, partition.position) for partition in added])
            self._partitions.add(added)
            self._listener.on_assigned(public_names(keys))
        except Exception as error:  # noqa: BLE001  (the fetch raises it)
            client.error = error

    def _new_partitions(self, keys: list[PartitionKey]) -> list[OwnedPartition]:
        """Return partitions at their starting offsets: the committed ones, or else according to `auto_offset_reset`."""
        committed_offsets = self._client.committed_offsets(sorted(keys))
        bounds = self._topics.visible_bounds(keys)

        added = {}
        for committed in committed_offsets:
            key = (committed.topic, committed.partition)
            start = self._topics.start_of(key, committed.offset, bounds[key])
            added[key] = OwnedPartition(key, self._topics.states[committed.topic], position=start, committed=start)
            if start != committed.offset:
                self._partitions.record_start(added[key])

        starts = {key: partition.position for key, partition in added.items()}
        backlogged = [key for key in initial_order(starts) if starts[key] < bounds[key][1]]
        if len(backlogged) > 1 and not self._partitions.by_key:
            self._delivery.give_first_turn(backlogged[0])
        return list(added.values())

    def _on_revoke(self, _: Any, revoked: list[TopicPartition]) -> None:
        """Commit what is confirmed in partitions while they are still this member's, and then release them."""
        keys = set(_keys(revoked))
        if not self._client.is_leaving:
            with suppress(KafkaliteError):  # already reassigned
                confirmed = calls.patiently(calls.allowance(), self._commits.confirmed)
                offsets = {key: offset for key, offset in confirmed.items() if key in keys}
                calls.patiently(calls.allowance(), self._commits.commit_existing, offsets)
        self._release(self._listener.on_revoked, keys)

    def _on_lost(self, _: Any, lost: list[TopicPartition]) -> None:
        self._release(self._listener.on_lost, set(_keys(lost)))

    def _release(self, report: Callable[[list[model.TopicPartition]], None], keys: Collection[PartitionKey]) -> None:
        """Call the listener's `report` for partitions that were revoked or lost, and then forget their state.

        The listener comes first, because it may still commit their positions.
        """
        try:
            if keys and not self._client.is_leaving:
                report(public_names(keys))
        except Exception as error:  # noqa: BLE001  (the fetch raises it)
            self._client.error = error

        if any(partition.position != partition.committed for partition in self._partitions.among(keys)):
            self.has_forfeited = True
        self.unstarted = [key for key in self.unstarted if key not in keys]
        self._flow.release(keys)


def _keys(partitions: Iterable[TopicPartition]) -> list[PartitionKey]:
    return [(partition.topic, partition.partition) for partition in partitions]
