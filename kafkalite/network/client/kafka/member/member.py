"""`KafkaMember`: a member of a consumer group of a Kafka cluster. `backend.protocols.Member` documents its methods.

The client library runs its rebalance callbacks only while it is polled. So a run of records ends when a poll is
overdue, and the next run delivers the rest.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from kafkalite import model
from kafkalite.backend import calls
from kafkalite.backend.protocols import Backlog, Fetched, Topics, Writer
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    FencedMemberError,
    KafkaliteError,
    KafkaTimeoutError,
)
from kafkalite.network.client.connection import MIN_TIMEOUT
from kafkalite.network.client.kafka.member.client import JOIN_SECONDS, GroupClient
from kafkalite.network.client.kafka.member.commits import Commits
from kafkalite.network.client.kafka.member.delivery import Delivery
from kafkalite.network.client.kafka.member.ends import is_at_ends
from kafkalite.network.client.kafka.member.fetcher import Fetcher
from kafkalite.network.client.kafka.member.flow import FlowControl
from kafkalite.network.client.kafka.member.partitions import OwnedPartitions
from kafkalite.network.client.kafka.member.rebalance import Rebalances
from kafkalite.network.client.kafka.member.resets import Resets
from kafkalite.network.client.kafka.member.topics import SubscribedTopics
from kafkalite.network.client.kafka.reader import (
    READ_AHEAD_BYTES,
    PartitionKey,
)
from kafkalite.runtime.log import log
from kafkalite.runtime.noop import never
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS

JOIN_POLL_SECONDS: Final = 0.005
SEARCH_SECONDS: Final = 1.0
"""How often a member looks for partitions whose records wait in the library's queue."""
WAIT_SECONDS: Final = 0.1
"""The longest single wait for records. After it, `stop` and a closed store are noticed."""


class KafkaMember:
    """A `Member` on a Kafka cluster."""

    def __init__(self, client: GroupClient, catalog: Topics, writer: Writer | None) -> None:
        """`writer` commits offsets on a kafkalite server. Raises `UnknownTopicError`."""
        self._client = client
        self.group_id = client.config.group_id
        self._first_assignment = Deadline(JOIN_SECONDS if client.uses_consumer_protocol else 0)
        """Until then, `sync` waits for the member's first assignment."""
        self._next_search = Deadline(SEARCH_SECONDS)
        self._has_tried = False
        """Whether `wait` has fetched once after its deadline."""

        # A pool's worker empties these sets when it is done with a partition, which may be after its revocation.
        self.busy: set[PartitionKey] = set()
        self.sought: set[PartitionKey] = set()

        self._topics = topics = SubscribedTopics(client, catalog)
        self._partitions = partitions = OwnedPartitions()
        self._delivery = delivery = Delivery(partitions, client.config)
        self._flow = flow = FlowControl(client, partitions, delivery)
        self._resets = resets = Resets(client, topics, partitions, flow)
        self._commits = Commits(self, client, topics, partitions, resets, writer)
        self._rebalances = Rebalances(client, topics, partitions, delivery, flow, self._commits)
        self._fetcher = Fetcher(client, topics, partitions, delivery, flow, resets, self._rebalances)

    # Membership

    @property
    def member_id(self) -> str:
        return self._client.member_id()

    @property
    def epoch(self) -> int:
        return self._rebalances.epoch

    @property
    def has_forfeited(self) -> bool:
        return self._rebalances.has_forfeited

    @has_forfeited.setter
    def has_forfeited(self, has_forfeited: bool) -> None:
        self._rebalances.has_forfeited = has_forfeited

    @property
    def owned(self) -> Mapping[PartitionKey, tuple[TopicState, int]]:
        return self._partitions.owners()

    @property
    def paused(self) -> set[PartitionKey]:
        return self._partitions.paused

    def members(self) -> dict[str, list[model.TopicPartition]]:
        _, members = self._client.describe_group()
        return members

    def group_metadata(self) -> object:
        """Return the member's identity, for a Kafka transaction that commits its offsets."""
        return self._client.consumer.consumer_group_metadata()

    def hold(self, is_held: bool) -> None:
        """Kafka's protocol cannot postpone a revocation. It sets `has_forfeited`, which fails the transaction."""

    def leave(self, *, is_final: bool) -> None:
        """Leave the group. The library knows whether it is a static member."""
        self._client.leave()

    def sync(self) -> None:
        """Poll the library and commit, if either is due. A new member waits briefly for its first partitions."""
        while self._topics.names and not self.epoch and not self._first_assignment.passed():
            with suppress(KafkaTimeoutError):  # the next fetch retries
                self._fetcher.fetch(JOIN_POLL_SECONDS)
        if self._fetcher.is_overdue():
            # A slow consumer must not get records faster than it takes them.
            self._fetcher.fetch(0, reads_ahead=self._delivery.buffer.total_bytes < READ_AHEAD_BYTES)
        if self._commits.is_due():
            self._commits.auto_commit()

    # Waiting for records

    def end_offsets(self) -> dict[PartitionKey, int]:
        topics = self._topics.current()
        if any(topic.name not in self._topics.names for topic in topics):
            self._rebalances.refresh_subscription()

        # An unknown last partition may have been added since the member joined.
        known = self._topics.original | self._partitions.by_key.keys()
        if any((topic.name, topic.partition_count - 1) not in known for topic in topics):
            with suppress(KafkaliteError):  # in a classic group, only new metadata starts the rebalance
                self._client.consumer.list_topics(timeout=JOIN_SECONDS)
        return self._topics.end_offsets(topics)

    def ready(self, ends: Mapping[PartitionKey, int] | None) -> PartitionKey | None:
        self._delivery.ends = ends
        if self._next_search.passed():
            self._fetch_missing_partitions()
            self._next_search = Deadline(SEARCH_SECONDS)
        return self._delivery.next_in_turn()

    def _fetch_missing_partitions(self) -> None:
        """Empty the library's queue until each partition of a backlog has records, as far as the buffer allows.

        That queue may have a megabyte of one partition before the first record of the next.
        """
        delivery = self._delivery
        previous_bytes = None
        while delivery.buffer.total_bytes != previous_bytes and not delivery.buffer.is_full:
            if delivery.ready() is None or not delivery.lacks_backlog():
                return
            previous_bytes = delivery.buffer.total_bytes
            self._fetcher.fetch(0)

    def wait(self, ends: Mapping[PartitionKey, int] | None, deadline: Deadline) -> bool:
        delivery = self._delivery
        delivery.ends = ends
        try:
            if ends is not None and self._is_at(ends):
                self._finish_at(ends)
                return False
        except KafkaTimeoutError:
            if not deadline.passed():
                raise

        # A short timeout is extended until new partitions have responded, or it would end a read that has records.
        is_starting = (
            not self._rebalances.first_fetch.passed() and not delivery.has_fetched_all() and calls.allowance() > 0
        )
        if deadline.passed() and self._has_tried and not is_starting:
            if delivery.first_turn is not None and delivery.buffer.total_count():  # any records are better than none
                delivery.first_turn = None
                return True
            self._has_tried = False
            self._commits.auto_commit()
            return False

        self._has_tried = deadline.passed()  # even a timeout of 0 takes what the library has fetched
        self._fetcher.fetch(JOIN_POLL_SECONDS if is_starting else min(WAIT_SECONDS, deadline.left()))
        wait = self._client.config.wait
        if wait is not None and self.ready(ends) is None and not deadline.passed():
            wait(NO_LOGS, never, Deadline(0))  # lets asyncio notice a canceled task
        return True

    def _is_at(self, ends: Mapping[PartitionKey, int]) -> bool:
        if self._rebalances.unstarted:
            return False
        return is_at_ends(ends, self._client, self._topics, self._partitions, self._delivery.buffer)

    def _finish_at(self, ends: Mapping[PartitionKey, int]) -> None:
        """Commit at the end of a read."""
        self._has_tried = False
        if self._client.config.is_worker:
            # A pool waits until the group has committed its ends, so pass the offsets without records before them.
            for partition in self._partitions:
                if partition.key not in self.paused and partition.topic.name in self._topics.end_ids:
                    partition.position = max(partition.position, ends.get(partition.key, 0))
        self.commit_confirmed()

    def wake(self) -> None:
        """No wait takes longer than `WAIT_SECONDS`."""

    # Taking records

    def take(
        self, partition: PartitionKey, max_records: int | None, ends: Mapping[PartitionKey, int] | None
    ) -> Fetched | None:
        self._delivery.ends = ends
        return self._delivery.take(self._partitions.by_key[partition], max_records)

    def take_batch(
        self, partition: PartitionKey, max_records: int, ends: Mapping[PartitionKey, int] | None
    ) -> Fetched | None:
        return self.take(partition, max_records, ends)

    def backlogs(self, ends: Mapping[PartitionKey, int] | None, max_records: int) -> dict[PartitionKey, Backlog]:
        self._delivery.ends = ends
        # Only the buffered records can be counted, so empty the library's queue unless a batch is complete before that.
        backlogs = self._delivery.backlogs(max_records)
        while not any(backlog.is_complete for backlog in backlogs.values()):
            self._fetcher.fetch(0)
            previous = backlogs
            backlogs = self._delivery.backlogs(max_records)
            if backlogs == previous:
                break
        return backlogs

    def shorten(self, partition: PartitionKey, fetched: Fetched, count: int) -> Fetched:
        return self._delivery.shorten(self._partitions.by_key[partition], fetched, count)

    def tracker(self, partition: PartitionKey) -> Callable[[int], None]:
        is_overdue = self._fetcher.is_overdue

        def track(_: int) -> None:
            if is_overdue():
                self._client.config.listener.interrupt()

        return track

    # Positions

    @property
    def positions(self) -> Mapping[PartitionKey, int]:
        return self._partitions.positions()

    @property
    def seek_offsets(self) -> Mapping[PartitionKey, int]:
        return self._partitions.seek_offsets()

    def bounds(self, partition: PartitionKey) -> tuple[int, int]:
        return self._topics.bounds(partition)

    def confirm_up_to(self, partition: PartitionKey, position: int, *, is_consumed: bool) -> None:
        owned = self._partitions.by_key[partition]
        if is_consumed:
            owned.position = position
        else:
            self._flow.go_to(owned, position)

    def seek(self, partition: PartitionKey, offset: int) -> None:
        owned = self._partitions.by_key[partition]
        self._flow.go_to(owned, offset)
        owned.seek_offset = offset
        owned.committed = None
        self.sought.add(partition)
        if self._commits.is_automatic:
            with suppress(FencedMemberError):  # already reassigned
                self._commits.commit({partition: offset}, {})

    def rewind(self, timeout: float) -> None:
        keys = [partition.key for partition in self._partitions if partition.seek_offset is None]
        committed = self._client.committed_offsets(keys, max(timeout, MIN_TIMEOUT))
        self.record_commit({(entry.topic, entry.partition): entry.offset for entry in committed if entry.offset >= 0})
        for partition in self._partitions:
            offset = partition.committed if partition.seek_offset is None else partition.seek_offset
            assert offset is not None, "only a seek clears the committed offset"
            self._flow.go_to(partition, offset)

    # Offsets

    def uncommitted(self, offsets: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        return self._partitions.uncommitted(offsets)

    def commit(
        self, offsets: Mapping[PartitionKey, int], metadata: Mapping[PartitionKey, str], *, is_explicit: bool
    ) -> None:
        self._commits.commit(offsets, metadata)

    def commit_confirmed(self) -> bool:
        try:
            self._commits.commit_existing(self._commits.confirmed())
        except FencedMemberError as error:
            log().warning("%s; the records since the last commit are delivered again", error)
            return False
        return True

    def record_commit(self, offsets: Mapping[PartitionKey, int]) -> None:
        self._partitions.record_commit(offsets)

    def refuse_replaced(self, keys: Iterable[PartitionKey]) -> None:
        """Raise `FencedMemberError` if a topic was recreated since it was read."""
        self._resets.refuse_replaced(keys)

    def committed(self, partition: PartitionKey) -> int | None:
        (committed,) = self._client.committed_offsets([partition])
        return committed.offset if committed.offset >= 0 else None

    def committed_metadata(self, partition: PartitionKey) -> tuple[int, str]:
        (committed,) = self._client.committed_offsets([partition])
        try:
            return committed.offset, committed.metadata or ""
        except UnicodeDecodeError as error:
            # The library does not terminate the metadata, so arbitrary bytes may follow it.
            return committed.offset, error.object[: error.start].decode()
