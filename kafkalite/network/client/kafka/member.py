"""`KafkaMember`: a member of a consumer group of a Kafka cluster. The key of a partition is its topic and number.

A *replaced topic* is one that was deleted, perhaps to be created again with the same name and another id.

The member commits confirmed positions itself: at intervals, and before a partition is revoked. The client library's
auto-commit is off, because it would commit the offsets of a deleted topic for a new one with the same name. The library
runs its callbacks only while it is polled. So a run of records ends after `SERVE_SECONDS`, and the next run delivers
the rest.

Fetched records are delivered once the ids of their topics are checked. While the cluster is down they stay queued.

The library always fetches partitions in the same order. So a new member chooses which one has the first turn, and waits
for its records (`_FirstTurn`).

While its buffer is full, the member does not poll, so the library's queue fills and it stops fetching. But the member
must poll for callbacks, and for other partitions if it can deliver none of its records. Then it discards the newest
records of a partition, which is *suspended*: not fetched until those records are the next to deliver.

The member also applies `auto_offset_reset` itself, because the library would not tell what it skips. At an offset that
is out of range, the library sends an event and stops the partition. It then refuses seeks, until that is assigned
again.

The member of a pool's worker has lower limits on its memory. `backend.protocols.Member` documents the public methods.
"""

import re
import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

from confluent_kafka import ConsumerGroupState, KafkaError, TopicPartition

from kafkalite import model
from kafkalite.backend import calls
from kafkalite.backend.partition_order import initial_order
from kafkalite.backend.protocols import Admin, Backlog, Commit, Fetched, MemberConfig, MemberOffsets, Topics, Writer
from kafkalite.backend.read_limits import MAX_KEPT_BYTES, MAX_TAKEN_BYTES, count_to_take
from kafkalite.backend.skips import reset_offset
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import INT64_MAX, SETTINGS
from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    FencedMemberError,
    GroupNotFoundError,
    KafkaliteError,
    KafkaTimeoutError,
    NotEnoughReplicasError,
    OffsetOutOfRangeError,
    OutcomeUnknownError,
    UnknownPartitionError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.network.client.connection import LEADER_CHECK_SECONDS, MIN_TIMEOUT
from kafkalite.network.client.dead_members import JOINING
from kafkalite.network.client.failure import client_code, code_of, failure
from kafkalite.network.client.kafka.cluster import (
    CALL_SECONDS,
    KICK_SECONDS,
    POLL_SECONDS,
    ConsumerClient,
    KafkaCluster,
)
from kafkalite.network.client.kafka.fetch_buffer import FetchBuffer
from kafkalite.network.client.kafka.fetch_size import worker_settings
from kafkalite.network.client.kafka.reader import (
    GROWTH_SECONDS,
    READ_AHEAD_BYTES,
    READ_AHEAD_RECORDS,
    PartitionKey,
    by_partition,
    fetched,
    is_id_check_due,
    read_ahead,
    refuse_replaced,
    run_of,
)
from kafkalite.network.client.native import extensions
from kafkalite.network.protocol.apis.api_versions import WORKER_SOFTWARE
from kafkalite.runtime.log import log, rarely
from kafkalite.runtime.noop import never
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS

SERVE_SECONDS: Final = 1.0
MAX_BUFFERED_BYTES: Final = 256 << 20
"""The size of the buffer outside a pool, where the application may ask for large batches."""
MAX_POLL_INTERVAL_MS: Final = 86_400_000
"""The maximum that librdkafka accepts."""
HEARTBEAT_MS: Final = 1000
"""The heartbeat interval. With Kafka's default of 3000, a new member would wait longer for partitions."""
JOIN_SECONDS: Final = 2.0
JOIN_POLL_SECONDS: Final = 0.005
WAIT_SECONDS: Final = 0.1
"""The longest single wait for records. After it, `stop` and a closed store are noticed."""
FIRST_TURN_PAUSE_SECONDS: Final = 0.5
FIRST_TURN_SECONDS: Final = 5.0
AUTO_COMMIT_SECONDS: Final = 1.0
"""How long an automatic commit waits for a kafkalite server."""
_TRANSIENT: Final = FencedMemberError, KafkaTimeoutError, NotEnoughReplicasError, UnknownTopicError
"""Errors of an automatic commit that are only logged. The next commit covers its offsets."""
_DELETED: Final = UnknownPartitionError, UnknownTopicError
_TRUNCATED: Final = re.compile(r"log truncation detected .* broker end offset is (\d+)")
"""The library's event for a log that a new leader has truncated (KIP-320). Only its text has the offset."""


class _FirstTurn(NamedTuple):
    """The partition whose records a new member delivers first, until they have arrived."""

    key: PartitionKey
    pause_others: Deadline
    """When to stop fetching the other partitions. Resuming them is slow, so that is only for large backlogs."""
    give_up: Deadline


class KafkaMember:
    """A `Member` on a Kafka cluster."""

    def __init__(self, cluster: KafkaCluster, topics: Topics, config: MemberConfig, writer: Writer | None) -> None:  # noqa: PLR0915
        """`writer` commits offsets on a kafkalite server: atomically, and with their exact metadata."""
        group_id = config.group_id
        settings = config.settings
        protocol_settings = _protocol_settings(cluster, settings)
        self._writer = writer
        self.group_id = group_id
        self._name = f"{cluster.name}: group {group_id!r}"
        self._cluster = cluster
        self._catalog = topics
        self._config = config
        self.has_forfeited = False
        """Whether a partition was revoked while it had an uncommitted position."""
        self._is_leaving = False
        self._is_polling = False
        self._has_tried = False
        """Whether `wait` has fetched once after its deadline."""
        self._subscription = config.subscription
        self._reset = settings["auto_offset_reset"]
        self._look_up_bounds = (
            topics.stable_bounds if settings["isolation_level"] == "read_committed" else topics.bounds
        )
        self._commits = settings["enable_auto_commit"]
        """Whether auto-commit is on."""
        self._max_poll_records = settings["max_poll_records"]
        self._is_cooperative = protocol_settings.get("partition_assignment_strategy") not in ("range", "roundrobin")
        """Whether an assignment lists only the added partitions, and not all of them."""

        self.owned: dict[PartitionKey, tuple[TopicState, int]] = {}
        self.positions: dict[PartitionKey, int] = {}
        self.paused: set[PartitionKey] = set()
        self.busy: set[PartitionKey] = set()
        self.seek_offsets: dict[PartitionKey, int] = {}
        self.sought: set[PartitionKey] = set()
        self._moving: dict[PartitionKey, int] = {}
        """The offsets to which the library has yet to move partitions. Their messages are dropped until then."""
        self._suspended: set[PartitionKey] = set()
        """The partitions in `_moving` that wait until their discarded records are needed."""
        self._out_of_range: set[PartitionKey] = set()
        """The partitions that the library has stopped. They are reset once their fetched records are delivered."""
        self._requested_ends: Mapping[PartitionKey, int] | None = None
        """The `ends` with which the caller last asked for records."""

        self._committed: dict[PartitionKey, int] = {}
        """The offset that each partition was last known to have committed, or at which it started."""
        self._pending_starts: dict[PartitionKey, int] = {}
        """Starting offsets to commit. Until then a partition has no lag, and a restart at "latest" skips records."""
        self._next_commit = Deadline(settings["auto_commit_interval_ms"] / 1000)
        self._ends: dict[PartitionKey, int] = {}
        """The offset at which each partition reached its end, after all fetched records."""
        self._end_ids: dict[str, bytes] = {}
        """The ids of the topics of the last `end_offsets`, unless they were replaced since."""

        self._buffer = FetchBuffer(MAX_KEPT_BYTES if config.is_worker else MAX_BUFFERED_BYTES)
        self._delivered: dict[PartitionKey, Fetched | None] = {}
        """The most recently delivered records of each partition, unless they were freed. They can save a seek."""
        self._delivered_bytes = 0
        """The memory of the records that were delivered since `_free_confirmed`."""

        self._topics: dict[str, TopicState] = {}
        """Each topic as it was when the member began to read it, so that its id reveals a replacement."""
        self._names: tuple[str, ...] = ()
        """The topics to which the library is subscribed."""
        self._applied_pauses: set[PartitionKey] = set()
        """The partitions that are paused in the library. `paused` has those that the application has paused."""
        self._error: BaseException | None = None
        """A failure in a callback or an event, which the next `_fetch` raises."""
        self._corrupt: CorruptRecordError | None = None
        """Why fetched records were dropped. No later ones may be delivered."""
        self._unstarted: list[TopicPartition] = []
        """Partitions whose starting offset could not be looked up. The next fetch retries."""
        self._first_fetch = Deadline(0)
        """Until then, a timeout does not end the wait for the first response about a new partition."""
        self._first_turn: _FirstTurn | None = None
        self.epoch = 0
        """How many assignments the cluster has sent."""

        self._polled_at = self._subscribed_at = clock.monotonic()
        self._ids_checked_at: float | None = None
        self._unchecked: dict[PartitionKey, int] = {}
        """The offset at which the last fetch began in each partition, until `_check_ids` has succeeded."""
        self._poll_lock = threading.RLock()
        self._member_id = JOINING
        self._id_check = calls.Resumable()
        """Continues a comparison of topic ids in a thread if the caller runs out of time."""

        self._consumer: Any = _new_consumer(cluster, topics, config, protocol_settings)
        self._first_assignment = Deadline(JOIN_SECONDS if "group_protocol" in protocol_settings else 0)
        """Until then, `sync` waits for the member's first assignment."""
        self._trimmed_additions: set[PartitionKey] = set()
        """Partitions that were added, and lost records, after the group last read their topic."""
        self._subscribe()
        self._original = {
            (name, number) for name, topic in self._topics.items() for number in range(topic.partition_count)
        }
        """The partitions that existed when the member joined."""

    def _subscribe(self) -> None:
        """Subscribe to the topics; the cluster assigns partitions during a poll.

        Raises `UnknownTopicError`.
        """
        self._subscribed_at = clock.monotonic()
        names = self._subscription.names(self._catalog.names)
        if names == self._names:
            return
        for name in set(names) - self._topics.keys():
            topic = self._catalog.get(name)
            self._trimmed_additions |= self._find_trimmed_additions(topic)
            self._topics[name] = topic
        self._names = names
        if names:
            self._consumer.subscribe(
                list(names), on_assign=self._on_assign, on_revoke=self._on_revoke, on_lost=self._on_lost
            )

    def _find_trimmed_additions(self, topic: TopicState) -> set[PartitionKey]:
        """Return the partitions with removed records that follow the last one in which the group has an offset.

        Members commit where they start, so these were added later. That holds only before this member subscribes:
        afterward, the others in a new group may just have committed sooner.
        """
        if topic.partition_count == 1 or self._reset == "latest":
            return set()
        numbers = range(topic.partition_count)
        trimmed = [number for number, (log_start, _) in self._catalog.bounds(topic, numbers).items() if log_start]
        if not trimmed:
            return set()

        offsets = self._committed_offsets([(topic.name, number) for number in numbers], CALL_SECONDS)
        started = [committed.partition for committed in offsets if committed.offset >= 0]
        last_started = max(started, default=topic.partition_count)
        return {(topic.name, number) for number in trimmed if number > last_started}

    def leave(self, *, is_final: bool) -> None:
        """Leave the group, once the poll in progress has returned. The client knows whether it is a static member."""
        self._is_leaving = True
        if not self._is_polling:
            self._consumer.close()

    @property
    def member_id(self) -> str:
        """The member id that the cluster assigned, or a placeholder until then."""
        self._refresh_member_id()
        return self._member_id

    def _refresh_member_id(self) -> None:
        """Ask the library for the member id, unless another thread is polling.

        The library would make this thread wait for that poll, whose callback may be waiting for this thread's loop.
        """
        if self._poll_lock.acquire(blocking=False):
            try:
                self._member_id = self._consumer.memberid() or JOINING
            finally:
                self._poll_lock.release()

    def group_metadata(self) -> object:
        """Return the member's identity, for a Kafka transaction that commits its offsets."""
        return self._consumer.consumer_group_metadata()

    # Rebalance callbacks, which the library calls in the polling thread

    def _on_assign(self, consumer: Any, partitions: list[TopicPartition]) -> None:
        """Start new partitions at their starting offsets, and report them to the listener.

        If the offsets cannot be looked up, the partitions go into `_unstarted`, for `_prepare_to_poll` to retry.
        """
        if self._is_leaving:  # a client that is closing never answers a request for offsets
            return
        self.epoch += 1
        self._refresh_member_id()
        assign = consumer.incremental_assign if self._is_cooperative else consumer.assign
        try:
            starts = self._starts(partitions)
        except Exception as error:  # noqa: BLE001  (`_fetch` raises it, so that it does not pass through the library)
            if not isinstance(error, KafkaTimeoutError):
                self._error = error
            self._unstarted += partitions
            assign([])  # otherwise the library would start them itself
            return

        self._first_fetch = Deadline(JOIN_SECONDS)
        try:
            for partition in partitions:
                partition.offset = starts[partition.topic, partition.partition]
            assign(partitions)
            for key, offset in starts.items():
                name, number = key
                self.owned[key] = (self._topics[name], number)
                self.positions[key] = offset
                self._committed[key] = offset
            self._config.listener.on_assigned(_names(starts))
        except Exception as error:  # noqa: BLE001  (`_fetch` raises it)
            self._error = error

    def _starts(self, partitions: Iterable[TopicPartition]) -> dict[PartitionKey, int]:
        """Return the starting offsets: the committed ones, or else according to `auto_offset_reset`."""
        keys = sorted((partition.topic, partition.partition) for partition in partitions)
        committed_offsets = self._committed_offsets(keys, CALL_SECONDS)
        bounds = self._visible_bounds(keys)

        starts: dict[PartitionKey, int] = {}
        resets: dict[PartitionKey, int] = {}
        for committed in committed_offsets:
            key = (committed.topic, committed.partition)
            starts[key] = self._start_of(key, committed.offset, bounds[key])
            if starts[key] != committed.offset:
                resets[key] = starts[key]

        for key, offset in resets.items():
            self._record_start(key, offset)
        backlogged = [key for key in initial_order(starts) if starts[key] < bounds[key][1]]
        if len(backlogged) > 1 and not self.owned:
            self._first_turn = _FirstTurn(
                backlogged[0], Deadline(FIRST_TURN_PAUSE_SECONDS), Deadline(FIRST_TURN_SECONDS)
            )
        return starts

    def _start_of(self, key: PartitionKey, committed: int, bounds: tuple[int, int]) -> int:
        """Return a partition's starting offset. `committed` is negative if the group has none."""
        log_start, end = bounds
        if committed < 0 and key in self._original and key not in self._trimmed_additions:
            return end if self._reset == "latest" else log_start

        offset = committed
        if committed < 0:  # All records of an added partition are new.
            name, _ = key
            offset = min(log_start, self._topics[name].added_start_offset)
        if offset < log_start and self._reset == "error":
            return offset  # Only reading raises for removed records, so that the user can seek past them.
        return self._valid_offset(key, offset, bounds, "earliest" if committed < 0 else self._reset)

    def _valid_offset(self, key: PartitionKey, offset: int, bounds: tuple[int, int], policy: str) -> int:
        """Return an offset, or its replacement if it is out of range. May raise `OffsetOutOfRangeError`."""
        log_start, end = bounds
        # An offset within an open transaction is valid too, but the high watermark takes another request.
        if offset >= log_start and (offset <= end or offset <= self.bounds(key)[1]):
            return offset
        return reset_offset(self.group_id, model.TopicPartition(*key), offset, bounds, policy)

    def _record_start(self, key: PartitionKey, offset: int) -> None:
        """Have `sync` commit where a partition without a valid offset starts, even if auto-commit is off."""
        self.seek_offsets[key] = self._pending_starts[key] = offset
        self._next_commit = Deadline(0)

    def _visible_bounds(self, keys: Iterable[PartitionKey]) -> dict[PartitionKey, tuple[int, int]]:
        """Return each partition's log start offset, and its end according to `isolation_level`."""
        numbers: dict[str, list[int]] = {}
        for name, number in keys:
            numbers.setdefault(name, []).append(number)
        return {
            (name, number): bounds
            for name in numbers
            for number, bounds in self._look_up_bounds(self._topics[name], numbers[name]).items()
        }

    def _on_revoke(self, _: Any, partitions: list[TopicPartition]) -> None:
        """Commit what is confirmed in partitions while they are still this member's, and then release them."""
        keys = [(partition.topic, partition.partition) for partition in partitions]
        if not self._is_leaving:
            with suppress(KafkaliteError):  # already reassigned
                confirmed = calls.patiently(calls.allowance(), self._confirmed)
                offsets = {key: offset for key, offset in confirmed.items() if key in keys}
                calls.patiently(calls.allowance(), self._commit_existing, offsets)
        self._release(self._config.listener.on_revoked, keys)

    def _on_lost(self, _: Any, partitions: list[TopicPartition]) -> None:
        keys = [(partition.topic, partition.partition) for partition in partitions]
        self._release(self._config.listener.on_lost, keys)

    def _release(self, report: Callable[[list[model.TopicPartition]], None], keys: list[PartitionKey]) -> None:
        """Call the listener's `report` for partitions that were revoked or lost, and then forget their state.

        The listener comes first, because it may still commit their positions.
        """
        try:
            if keys and not self._is_leaving:
                report(_names(keys))
        except Exception as error:  # noqa: BLE001  (`_fetch` raises it, so that it does not pass through the library)
            self._error = error

        if not self.uncommitted(self.positions).keys().isdisjoint(keys):
            self.has_forfeited = True

        # This order matters, because `_apply_pauses` resumes only the partitions that are still in `owned`.
        self._end_pauses(keys)
        self._forget(keys)

    def _end_pauses(self, keys: list[PartitionKey]) -> None:
        """Resume released partitions in the library, where they could otherwise still be paused when they come back."""
        self.paused.difference_update(keys)
        self._suspended.difference_update(keys)
        self._out_of_range.difference_update(keys)
        self._first_turn = None
        if not self._is_leaving:
            self._apply_pauses()

    def _forget(self, keys: list[PartitionKey]) -> None:
        """Drop the positions and the fetched records of released partitions.

        They stay in `busy` and `sought`, which a pool's worker empties when it is done with them. They also stay in
        `_unchecked`, so that `_check_ids` still finds out whether their topics were replaced, and then empties it.
        """
        for key in keys:
            for table in (self.owned, self.positions, self.seek_offsets, self._committed, self._ends, self._delivered):
                table.pop(key, None)
            self._pending_starts.pop(key, None)
            self._moving.pop(key, None)
            self._buffer.drop(key)
        self._unstarted = [
            partition for partition in self._unstarted if (partition.topic, partition.partition) not in keys
        ]

    # Records

    def sync(self) -> None:
        """Poll the library and commit, if either is due. A new member waits briefly for its first partitions."""
        while self._names and not self.epoch and not self._first_assignment.passed():
            with suppress(KafkaTimeoutError):  # the next fetch retries
                self._fetch(JOIN_POLL_SECONDS)
        if clock.monotonic() - self._polled_at > SERVE_SECONDS:
            # A slow consumer must not get records faster than it takes them.
            self._fetch(0, reads_ahead=self._buffer.total_bytes < READ_AHEAD_BYTES)
        if self._next_commit.passed():
            self._auto_commit()

    def _fetch(self, seconds: float, *, reads_ahead: bool = True) -> None:
        """Queue the library's fetched messages, waiting at most `seconds` for the first."""
        self._cluster.check_open()
        if self._corrupt is not None:
            raise self._corrupt
        if not self._check_ids():
            return
        if self._buffer.is_full and not self._must_poll():
            if seconds and self.ready(self._requested_ends) is None:
                clock.sleep(seconds)
            return

        self._prepare_to_poll()
        room = 1
        if reads_ahead:
            room = max(self._max_poll_records, READ_AHEAD_RECORDS - self._buffer.total_count())
        has_messages = False
        for messages in read_ahead(self._poll, room, seconds):
            if messages:
                has_messages = True
            for key, partition_messages in by_partition(messages).items():
                self._receive(key, partition_messages)  # before the next poll, which may revoke the partition
        if not has_messages:
            self._follow_leader()
        self._polled_at = clock.monotonic()
        self._check_first_turn()

        if self._check_ids():
            self._skip_control_records()
        if self._error is not None:  # last, so that no record is lost
            error = self._error
            self._error = None
            raise error

    def _prepare_to_poll(self) -> None:
        """Make room in the buffer, and tell the library which partitions to fetch, and from where."""
        self._make_room()
        self._suspended = {key for key in self._suspended if not self._is_starved(key)}
        self._apply_pauses()
        if self._out_of_range:
            self._reset_out_of_range()
        if stopped := self._apply_seeks():
            self._reassign(stopped)

        if self._unstarted:
            unstarted = self._unstarted
            self._unstarted = []
            self._on_assign(self._consumer, unstarted)
        if self._subscription.patterns and clock.monotonic() - self._subscribed_at > GROWTH_SECONDS:
            with suppress(KafkaTimeoutError):
                self._subscribe()

    def _reset_out_of_range(self) -> None:
        """Apply `auto_offset_reset` to the stopped partitions that have no records buffered or in flight."""
        for key in sorted(self._out_of_range.difference(self._buffer, self.paused)):
            try:
                self._reset_partition(key)
            except KafkaTimeoutError:  # The next fetch retries.
                return
            except _DELETED:
                self._go_to(key, self.positions[key])
            except OffsetOutOfRangeError as error:
                if self._error is None:
                    self._error = error

    def _reset_partition(self, key: PartitionKey) -> None:
        name, _ = key
        self._restart_replaced(self._replaced([self._topics[name]]))
        offset = self._next_to_fetch(key)
        new_offset = self._valid_offset(key, offset, self._visible_bounds([key])[key], self._reset)

        self._out_of_range.discard(key)
        if new_offset == offset:
            self._moving[key] = offset
            return
        self._delivered.pop(key, None)
        self._go_to(key, new_offset)
        self._record_start(key, new_offset)

    def _next_to_fetch(self, key: PartitionKey) -> int:
        """Return the offset after a partition's records that are buffered or were delivered."""
        if key in self._moving:
            return self._moving[key]

        offsets = [self.positions[key], self._ends.get(key, 0)]
        if key in self._buffer:
            offsets.append(self._buffer.end_offset(key))
        delivered = self._delivered.get(key)
        if delivered is not None:
            offsets.append(delivered.columns.offsets[-1] + 1)
        return max(offsets)

    def _reassign(self, stopped: Collection[PartitionKey]) -> None:
        """Restart the partitions in which the library has just refused a seek. This causes no rebalance."""
        keys = stopped if self._is_cooperative else self.owned.keys()
        partitions = [TopicPartition(*key, self._next_to_fetch(key)) for key in keys]
        if self._is_cooperative:
            self._consumer.incremental_unassign(partitions)
            self._consumer.incremental_assign(partitions)
        else:
            self._consumer.assign(partitions)
        for key in stopped:
            del self._moving[key]

    def _must_poll(self) -> bool:
        """Return whether the library must be polled although the buffer is full."""
        if self._first_turn is not None or clock.monotonic() - self._polled_at > SERVE_SECONDS:
            return True
        return self.ready(self._requested_ends) is None and any(map(self._is_starved, self.positions))

    def _is_starved(self, key: PartitionKey) -> bool:
        """Return whether the caller would take a partition's next records, and none of them is buffered."""
        if key in self._buffer or key in self.paused:
            return False
        next_offset = self._moving.get(key, self.positions[key])
        return next_offset < self._deliverable_end(key, self._requested_ends)

    def _make_room(self) -> None:
        """Discard records until the buffer is not full, first those that cannot be delivered now."""
        while self._buffer.is_full:
            blocked = [key for key in self._buffer if not self._is_ready(key, self._requested_ends)]
            key = max(blocked or self._buffer, key=self._buffer.memory_bytes)
            self._moving[key] = self._buffer.drop_newest(key)
            self._suspended.add(key)
            self._ends.pop(key, None)

    def _check_first_turn(self) -> None:
        """Stop waiting for the partition with the first turn if it has records, or is not going to have any."""
        if self._first_turn is None:
            return
        key = self._first_turn.key
        is_expected = key in self.owned and key not in self.paused and key not in self._ends
        if key in self._buffer:
            self._buffer.move_to_front(key)
        elif is_expected and not self._first_turn.give_up.passed():
            return
        self._first_turn = None
        self._apply_pauses()

    def _receive(self, key: PartitionKey, messages: list[Any]) -> None:
        """Add a partition's records to the buffer, and handle its events."""
        name, number = key
        if name in self._topics and is_id_check_due(self._cluster, self._ids_checked_at):
            first = next(filter(_is_from_log, messages), None)
            if first is not None:
                self._unchecked.setdefault(key, first.offset())

        records = [message for message in messages if message.error() is None]
        if records and key in self.positions and key not in self._moving:
            try:
                self._buffer.add(key, run_of(self._subscription.source(self._topics[name]), number, records))
            except CorruptRecordError as corrupt:
                self._corrupt = corrupt
                raise
        if len(records) < len(messages):
            self._handle_events(key, [message for message in messages if message.error() is not None])

    def _poll(self, max_records: int, seconds: float) -> list[Any]:
        """Poll the library, which runs the rebalance callbacks. If one of them closed it, it would use freed memory."""
        was_polling = self._is_polling
        self._is_polling = True  # No call may come between this and the `try`, or an interrupt could leave it set.
        try:
            with self._poll_lock:
                messages = fetched(self._consumer, max_records, seconds)
        finally:
            self._is_polling = was_polling
            if self._is_leaving:
                self.leave(is_final=True)
        if self._is_leaving and self._error is not None:
            raise self._error
        return messages

    def _follow_leader(self) -> None:
        """Make the library drop its connections to a replicated store's former leader, if there is a new one."""
        if self._names and self._cluster.follow_leader(self._consumer, (self._names[0], 0)):
            with suppress(KafkaliteError):  # the same for the library's connection to the coordinator
                self._consumer.committed([TopicPartition(self._names[0], 0)], KICK_SECONDS)

    def _check_ids(self) -> bool:
        """Check the topics of the last fetch, and return whether the cluster has responded in time."""
        if self._unchecked:
            topics = {self._topics[name] for name, _ in self._unchecked}
            try:
                self._restart_replaced(self._id_check.run(partial(self._replaced, topics), is_repeatable=True))
            except KafkaTimeoutError:
                return False
            self._unchecked.clear()
            self._ids_checked_at = clock.monotonic()
        return True

    def _replaced(self, topics: Iterable[TopicState]) -> list[TopicState]:
        """Return those of these topics that were deleted. This may run in another thread."""
        replaced = []
        for topic in topics:
            try:
                refuse_replaced(self._cluster, self._catalog, topic)
            except UnknownTopicError:
                replaced.append(topic)
        return replaced

    def _restart_replaced(self, topics: Iterable[TopicState]) -> None:
        """Start at the beginning of topics that were created again: the library would keep its old offsets."""
        for topic in topics:
            with suppress(UnknownTopicError):  # only deleted
                if self._topics[topic.name] is topic:
                    self._restart(self._catalog.get(topic.name))

    def _restart(self, topic: TopicState) -> None:
        """Move the member's partitions to the log start offsets of `topic`, which has replaced one with its name."""
        numbers = [number for name, number in self.owned if name == topic.name and number < topic.partition_count]
        for number, (first, _) in self._catalog.stable_bounds(topic, numbers).items():
            key = topic.name, number
            self.owned[key] = topic, number
            self._delivered.pop(key, None)
            self._go_to(key, first)
            self._record_start(key, first)
            self._committed[key] = first
        self._topics[topic.name] = topic
        if self._end_ids.get(topic.name) != topic.topic_id:
            self._end_ids.pop(topic.name, None)

    def _handle_events(self, key: PartitionKey, events: Collection[Any]) -> None:
        """Record a partition's end, or keep an error for `_fetch` to raise. Events are messages with an `error()`."""
        for event in events:
            error: KafkaError = event.error()
            if error.code() == client_code("PARTITION_EOF"):
                if key not in self._moving:
                    self._ends[key] = event.offset()
            elif error.code() == client_code("AUTO_OFFSET_RESET"):
                self._on_stopped(key, error)
            elif error.code() == client_code("MAX_POLL_EXCEEDED"):
                self._on_poll_interval_exceeded()
            else:
                failed = _member_failure(error, self._name)
                if self._error is None and not isinstance(failed, KafkaTimeoutError):  # The library retries a timeout.
                    self._error = failed

    def _on_poll_interval_exceeded(self) -> None:
        """Report that the library has left the group. It rejoins by itself, and the in-flight records come again.

        Unless the user has chosen that limit, this is an error: the slow record could otherwise repeat forever.
        """
        is_chosen = 0 < self._config.settings["max_poll_interval_ms"] <= MAX_POLL_INTERVAL_MS
        if is_chosen or self._config.is_worker:
            rarely.warning("group %r: this member did not poll in time, and is rejoining", self.group_id)
            return
        self._error = FencedMemberError(
            f"{self._name}: this member has not asked for records within {MAX_POLL_INTERVAL_MS} ms, which is the limit "
            "over kafka://, so its unconfirmed records are delivered again: split the work, or use a job queue"
        )

    def _on_stopped(self, key: PartitionKey, error: KafkaError) -> None:
        """Handle the event with which the library stops a partition."""
        if key not in self.positions:
            return
        truncation = _TRUNCATED.search(error.str())
        if truncation is None:
            self._out_of_range.add(key)
        elif self._reset == "error":
            self._error = failure(error, self._name)
        else:
            self._delivered.pop(key, None)
            self._go_to(key, min(self.positions[key], int(truncation[1])))

    def _skip_control_records(self) -> None:
        """Advance the positions of fully read partitions past records that are never delivered."""
        waiting = self.paused.union(self._buffer)  # a paused one may have a record in flight
        for key, end in self._ends.items():
            if key not in waiting and self.positions.get(key, end) < end:
                self.positions[key] = end

    def _apply_pauses(self) -> None:
        """Pause partitions in the library once `max_poll_records` of them are queued here.

        Pausing sooner would slow down a brief pause: the library drops what it has fetched, and is slow to resume.
        """
        full = self._suspended | (self.paused & self._applied_pauses)
        for key in self.paused - full:
            if self._buffer.count(key) >= self._max_poll_records:
                full.add(key)

        if self._first_turn is not None and self._first_turn.pause_others.passed() and self._buffer.total_count():
            full |= self.owned.keys() - {self._first_turn.key}
        if full != self._applied_pauses:
            # A seek follows each pause. Without one, the library takes up to a second to notice that a partition is
            # resumed. A pause may also drop the event of a stopped partition, which a refused seek then reveals.
            for key in full - self._applied_pauses:
                self._moving[key] = self._next_to_fetch(key)
            self._consumer.pause([TopicPartition(*key) for key in full - self._applied_pauses])
            self._consumer.resume([TopicPartition(*key) for key in (self._applied_pauses - full) & self.owned.keys()])
            self._applied_pauses = full

    def ready(self, ends: Mapping[PartitionKey, int] | None) -> PartitionKey | None:
        """Return the next partition with fetched records before its end in `ends`, or None."""
        self._requested_ends = ends
        if self._first_turn is not None:
            return None
        for key in self._buffer:
            if self._is_ready(key, ends):
                return key
        return None

    def _is_ready(self, key: PartitionKey, ends: Mapping[PartitionKey, int] | None) -> bool:
        return key not in self.paused and self._buffer.next_offset(key) < self._deliverable_end(key, ends)

    def _deliverable_end(self, key: PartitionKey, ends: Mapping[PartitionKey, int] | None) -> int:
        """Return the offset before which a partition's fetched records may be delivered."""
        checked_end = self._unchecked.get(key, INT64_MAX)
        return checked_end if ends is None else min(checked_end, ends.get(key, 0))

    def end_offsets(self) -> dict[PartitionKey, int]:
        topics = [self._catalog.get(name) for name in self._subscription.names(self._catalog.names)]
        if any(topic.name not in self._names for topic in topics):
            self._subscribe()
        self._end_ids = {topic.name: topic.topic_id for topic in topics}
        known = self._original | self.owned.keys()
        # An unknown last partition may have been added since the member joined.
        if any((topic.name, topic.partition_count - 1) not in known for topic in topics):
            with suppress(KafkaliteError):  # in a classic group, only new metadata starts the rebalance
                self._consumer.list_topics(timeout=JOIN_SECONDS)
        return {
            (topic.name, number): end
            for topic in topics
            for number, (_, end) in self._look_up_bounds(topic, range(topic.partition_count)).items()
        }

    def wait(self, ends: Mapping[PartitionKey, int] | None, deadline: Deadline) -> bool:
        self._requested_ends = ends
        try:
            if ends is not None and self._is_at(ends):
                self._has_tried = False
                if self._config.is_worker:
                    self._skip_to(ends)
                self.commit_confirmed()
                return False
        except KafkaTimeoutError:
            if not deadline.passed():
                raise

        # A short timeout is extended until new partitions have responded, or it would end a read that has records.
        is_starting = not self._first_fetch.passed() and not self._has_fetched_all() and calls.allowance() > 0
        if deadline.passed() and self._has_tried and not is_starting:
            if self._first_turn is not None and self._buffer.total_count():  # any records are better than none
                self._first_turn = None
                return True
            self._has_tried = False
            self._auto_commit()
            return False

        self._has_tried = deadline.passed()  # even a timeout of 0 takes what the library has fetched
        self._fetch(JOIN_POLL_SECONDS if is_starting else min(WAIT_SECONDS, deadline.left()))
        if self._config.wait is not None and self.ready(ends) is None and not deadline.passed():
            self._config.wait(NO_LOGS, never, Deadline(0))  # lets asyncio notice a canceled task
        return True

    def _skip_to(self, ends: Mapping[PartitionKey, int]) -> None:
        """Pass the offsets without records before the ends. A pool waits until the group has committed its ends."""
        for key in self.positions.keys() - self.paused:
            if key[0] in self._end_ids:
                self.positions[key] = max(self.positions[key], ends.get(key, 0))

    def _has_fetched_all(self) -> bool:
        """Return whether every partition that is not paused has sent records or its end."""
        return self.owned.keys() <= self._ends.keys() | self._delivered.keys() | self.paused

    def wake(self) -> None:
        """No wait takes longer than `WAIT_SECONDS`."""

    def _is_at(self, ends: Mapping[PartitionKey, int]) -> bool:
        """Return whether all records before these ends were delivered, and no partition is still to come."""
        ends = {key: end for key, end in ends.items() if key[0] in self._end_ids}
        # Unlike the positions, the offsets of fetched records are past transaction markers.
        queued = {key: self._moving[key] for key in self._suspended}
        queued |= {key: self._buffer.next_offset(key) for key in self._buffer}
        if self._unstarted:
            return False
        if any(queued.get(key, position) < ends.get(key, 0) for key, position in self.positions.items()):
            return False

        is_complete = ends.keys() <= self._original | self.owned.keys()
        if self.owned and is_complete and not self._config.is_worker:
            return True
        return self._is_rest_assigned(ends)

    def _is_rest_assigned(self, ends: Iterable[PartitionKey]) -> bool:
        """Return whether the other members have all partitions that this one has not started."""
        if not self._names:
            return True
        try:
            is_stable, members = self._described()
        except GroupNotFoundError:  # this is its first member, and it has not joined yet
            return False
        has_joined = members.pop(self.member_id, None) is not None
        taken = {*self.owned, *chain.from_iterable(members.values())}
        missing = {key[0] for key in ends if key[0] in self._names and key not in taken}
        return has_joined and is_stable and all(map(self._is_deleted, missing))

    def _is_deleted(self, name: str) -> bool:
        """Return whether a topic was deleted since `end_offsets`, even if a new one has its name."""
        try:
            return self._catalog.get(name).topic_id != self._end_ids[name]
        except UnknownTopicError:
            return True

    def take(
        self, partition: PartitionKey, max_records: int | None, ends: Mapping[PartitionKey, int] | None
    ) -> Fetched | None:
        if max_records is None:
            max_records = self._max_poll_records
        if self._delivered_bytes > READ_AHEAD_BYTES:
            self._free_confirmed()

        # The buffer keeps count of its memory, so the records need not be measured again.
        bytes_before = self._buffer.total_bytes
        taken = self._buffer.take(partition, max_records, self._deliverable_end(partition, ends))
        taken_bytes = bytes_before - self._buffer.total_bytes
        self._delivered[partition] = taken
        self._delivered_bytes += taken_bytes

        if taken_bytes > MAX_TAKEN_BYTES and self._config.is_worker:
            taken = self.shorten(partition, taken, count_to_take(taken.columns))
            if partition in self._buffer:
                self._buffer.move_to_back(partition)
        return taken

    def _free_confirmed(self) -> None:
        """Free the delivered records that were confirmed. Otherwise each of many partitions would keep a batch."""
        for key, delivered in self._delivered.items():
            if delivered is not None and delivered.columns.offsets[-1] < self.positions[key]:
                self._delivered[key] = None
        self._delivered_bytes = 0

    def backlogs(self, ends: Mapping[PartitionKey, int] | None, max_records: int) -> dict[PartitionKey, Backlog]:
        self._requested_ends = ends
        # Only the buffered records can be counted, so empty the library's queue unless a batch is complete before that.
        backlogs = self._buffered_backlogs(ends, max_records)
        while not any(backlog.is_complete for backlog in backlogs.values()):
            self._fetch(0)
            previous = backlogs
            backlogs = self._buffered_backlogs(ends, max_records)
            if backlogs == previous:
                break
        return backlogs

    def _buffered_backlogs(
        self, ends: Mapping[PartitionKey, int] | None, max_records: int
    ) -> dict[PartitionKey, Backlog]:
        """Return how many records each ready partition has buffered, and whether that batch cannot grow."""
        backlogs = {}
        for key in self._buffer:
            if self._is_ready(key, ends):
                size = self._buffer.count(key)
                fetched_end = max(self._buffer.end_offset(key), self._ends.get(key, 0))
                is_at_end = ends is not None and fetched_end >= ends[key]
                backlogs[key] = Backlog(size, size >= max_records or is_at_end or self._is_full(key))
        return backlogs

    def _is_full(self, key: PartitionKey) -> bool:
        """Return whether a limit in bytes keeps a partition's next batch from growing."""
        if self._buffer.is_full or key in self._suspended:
            return True
        return self._config.is_worker and self._buffer.memory_bytes(key) >= MAX_TAKEN_BYTES

    def take_batch(
        self, partition: PartitionKey, max_records: int, ends: Mapping[PartitionKey, int] | None
    ) -> Fetched | None:
        return self.take(partition, max_records, ends)

    def shorten(self, partition: PartitionKey, fetched: Fetched, count: int) -> Fetched:
        if count >= len(fetched.columns.offsets):
            return fetched
        self._buffer.put_back(partition, fetched.part(count, None))
        shortened = fetched.part(0, count)
        self._delivered[partition] = shortened
        return shortened

    def tracker(self, partition: PartitionKey) -> Callable[[int], None]:
        def track(_: int) -> None:
            if clock.monotonic() - self._polled_at > SERVE_SECONDS:
                self._config.listener.interrupt()

        return track

    # Positions

    def confirm_up_to(self, partition: PartitionKey, position: int, *, is_consumed: bool) -> None:
        if is_consumed:
            self.positions[partition] = position
        else:
            self._go_to(partition, position)

    def seek(self, partition: PartitionKey, offset: int) -> None:
        self._go_to(partition, offset)
        self.seek_offsets[partition] = offset
        self.sought.add(partition)
        self._committed.pop(partition, None)
        if self._commits:
            with suppress(FencedMemberError):  # already reassigned
                self._commit({partition: offset})

    def hold(self, is_held: bool) -> None:
        """Kafka's protocol cannot postpone a revocation. It sets `has_forfeited`, which fails the transaction."""

    def rewind(self, timeout: float) -> None:
        committed = self._committed_offsets(self.positions.keys() - self.seek_offsets.keys(), max(timeout, MIN_TIMEOUT))
        self.record_commit({(entry.topic, entry.partition): entry.offset for entry in committed if entry.offset >= 0})
        for key in list(self.positions):
            self._go_to(key, self.seek_offsets[key] if key in self.seek_offsets else self._committed[key])

    def _go_to(self, key: PartitionKey, offset: int) -> None:
        """Continue a partition at another offset."""
        delivered = self._delivered.pop(key, None)
        self.positions[key] = offset
        offsets = delivered.columns.offsets if delivered is not None else ()
        if delivered is not None and offset in offsets:  # the fetched records are still valid
            self._buffer.put_back(key, delivered.part(offsets.index(offset), None))
            return

        self._buffer.drop(key)
        self._ends.pop(key, None)
        self._suspended.discard(key)
        self._out_of_range.discard(key)
        self._moving[key] = offset
        self._apply_seeks()

    def _apply_seeks(self) -> list[PartitionKey]:
        """Seek the partitions in `_moving`. Return those that stay there because they are stopped or not started."""
        stopped = []
        for key in self._moving.keys() - self._suspended - self._applied_pauses:
            try:
                self._consumer.seek(TopicPartition(*key, self._moving[key]))
                del self._moving[key]
            except KafkaliteError as error:
                if code_of(error) == client_code("STATE"):
                    stopped.append(key)
                elif code_of(error) != client_code("UNKNOWN_PARTITION"):  # The library has just lost that partition.
                    raise
        return stopped

    def bounds(self, partition: PartitionKey) -> tuple[int, int]:
        name, number = partition
        return self._catalog.bounds(self._topics[name], [number])[number]

    # Offsets

    def uncommitted(self, offsets: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        return {key: offset for key, offset in offsets.items() if self._committed.get(key) != offset}

    def commit(
        self, offsets: Mapping[PartitionKey, int], metadata: Mapping[PartitionKey, str], *, is_explicit: bool
    ) -> None:
        self._commit(offsets, metadata)

    def _confirmed(self) -> dict[PartitionKey, int]:
        """Return the offsets that the member commits without being asked, after storing the sends before them."""
        positions = self.uncommitted(self.positions) if self._commits else {}
        if positions and self._config.sends.try_flush():
            return self._pending_starts | positions
        return dict(self._pending_starts)

    def _auto_commit(self) -> None:
        """Commit the confirmed positions, if the cluster can do that now."""
        try:
            self._commit_existing(self._confirmed(), AUTO_COMMIT_SECONDS)
        except _TRANSIENT as error:
            rarely.warning("group %r: an automatic commit failed: %s", self.group_id, error)
        self._next_commit = Deadline(self._config.settings["auto_commit_interval_ms"] / 1000)

    def commit_confirmed(self) -> bool:
        try:
            self._commit_existing(self._confirmed())
        except FencedMemberError as error:
            log().warning("%s; the records since the last commit are delivered again", error)
            return False
        return True

    def _commit_existing(self, offsets: Mapping[PartitionKey, int], timeout: float = CALL_SECONDS) -> None:
        """Commit offsets, except those of topics that were deleted."""
        try:
            self._commit(offsets, {}, timeout)
        except UnknownTopicError:
            deleted = {topic.name for topic in self._replaced({self._topics[name] for name, _ in offsets})}
            self._commit({key: offset for key, offset in offsets.items() if key[0] not in deleted}, {}, timeout)

    def _commit(
        self, offsets: Mapping[PartitionKey, int], texts: Mapping[PartitionKey, str] = {}, timeout: float = CALL_SECONDS
    ) -> None:
        """Commit offsets. Only the writer keeps to a timeout, and notices a silent leader."""
        if offsets and self._writer is not None:
            commit = Commit()
            commit.member_offsets = MemberOffsets(self, offsets, texts)
            try:
                self._writer.commit_transaction(commit, timeout)
            except OutcomeUnknownError as error:  # unlike records, offsets may simply be committed again
                raise KafkaTimeoutError(f"{self._name}: committing offsets: {error.__cause__ or error}") from error
        elif offsets:
            self.refuse_replaced(offsets)
            requested = [TopicPartition(*key, offset, texts.get(key, "")) for key, offset in offsets.items()]
            for result in self._consumer.commit(offsets=requested, asynchronous=False):
                if result.error is not None:
                    raise failure(result.error, f"{self._name}: committing offsets")
        self.record_commit(offsets)

    def refuse_replaced(self, keys: Iterable[PartitionKey]) -> None:
        """Raise `FencedMemberError` if a topic was recreated since it was read. Kafka would accept stale offsets."""
        read = {name: self._topics[name] for name, _ in keys if name in self._topics}
        self._restart_replaced(self._replaced(read.values()))
        for name, topic in read.items():
            if self._topics[name] is not topic:
                raise FencedMemberError(
                    f"topic {name!r} was deleted and created again since group {self.group_id!r} read it: nothing "
                    "was committed, and the group continues at the beginning of the new topic"
                )

    def record_commit(self, offsets: Mapping[PartitionKey, int]) -> None:
        """Record that offsets were committed."""
        self._committed |= offsets
        for key, offset in offsets.items():
            if self._pending_starts.pop(key, None) != offset:  # the start must not replace a seek
                self.seek_offsets.pop(key, None)

    def committed(self, partition: PartitionKey) -> int | None:
        """Return the group's committed offset for a partition."""
        (committed,) = self._committed_offsets([partition], CALL_SECONDS)
        return committed.offset if committed.offset >= 0 else None

    def committed_metadata(self, partition: PartitionKey) -> tuple[int, str]:
        (committed,) = self._committed_offsets([partition], CALL_SECONDS)
        try:
            return committed.offset, committed.metadata or ""
        except UnicodeDecodeError as error:
            # The library does not terminate the metadata, so arbitrary bytes may follow it.
            return committed.offset, error.object[: error.start].decode()

    def _committed_offsets(self, keys: Iterable[PartitionKey], timeout: float) -> list[TopicPartition]:
        """Look up the group's offsets, which are negative where it has none."""
        partitions = [TopicPartition(*key) for key in keys]
        deadline = Deadline(min(timeout, calls.allowance()))
        # A replicated store may have a new leader, which the library has to be told about between short attempts.
        limit = LEADER_CHECK_SECONDS if self._cluster.server and self._cluster.server.is_replicated else timeout

        results: list[TopicPartition] = []
        while partitions and not results:
            try:
                results = self._consumer.committed(partitions, min(deadline.left(), limit))
            except KafkaTimeoutError as late:
                if deadline.passed():
                    raise calls.timed_out(str(late)) from late
                self._follow_leader()
                clock.sleep(POLL_SECONDS)

        for result in results:
            if result.error is not None:
                error = failure(result.error, self._name)
                if not isinstance(error, _DELETED):
                    raise error
        return results

    def members(self) -> dict[str, list[model.TopicPartition]]:
        """Return all members, with their partitions."""
        _, members = self._described()
        return members

    def _described(self) -> tuple[bool, dict[str, list[model.TopicPartition]]]:
        """Return whether the group is stable, and its members. The library may abort if its request times out."""
        name = self.group_id
        if self._cluster.server is not None:
            (info,) = extensions.call(self._cluster.server, Admin.groups, [name])
            return info.state == "Stable", {member.member_id: sorted(member.partitions) for member in info.members}

        group = self._cluster.request(f"group {name!r}", "describe_consumer_groups", [name])[name]
        members = {
            member.member_id: _names((entry.topic, entry.partition) for entry in member.assignment.topic_partitions)
            for member in group.members
        }
        return group.state is ConsumerGroupState.STABLE, members


def _new_consumer(
    cluster: KafkaCluster, topics: Topics, config: MemberConfig, protocol_settings: dict[str, Any]
) -> ConsumerClient:
    """Create the library's consumer. It reports the ends of partitions, and commits nothing by itself."""
    settings = config.settings
    values = {name: settings[name] for name in ("client_id", "isolation_level")} | protocol_settings
    if settings["group_instance_id"] is not None:
        values["group_instance_id"] = settings["group_instance_id"]
    if config.is_worker:
        values["client_software_name"] = WORKER_SOFTWARE
        values |= worker_settings(cluster, topics, config.group_id, config.subscription)

    poll_interval_ms = settings["max_poll_interval_ms"]
    if poll_interval_ms == -1:
        poll_interval_ms = MAX_POLL_INTERVAL_MS
    poll_interval_ms = max(poll_interval_ms, protocol_settings.get("session_timeout_ms", 0))
    return cluster.client(
        ConsumerClient,
        group_id=config.group_id,
        enable_auto_commit=False,
        enable_partition_eof=True,
        auto_offset_reset="error",
        max_poll_interval_ms=min(poll_interval_ms, MAX_POLL_INTERVAL_MS),
        **values,
    )


def _protocol_settings(cluster: KafkaCluster, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Choose the rebalance protocol, and return librdkafka's settings for it.

    The consumer protocol (KIP-848) has no round-robin assignor, the broker sets its session timeout, and a static
    member that crashed cannot rejoin before that timeout. So on Kafka, those settings select the classic protocol. A
    kafkalite server prefers the consumer protocol, because only then can its local processes be in the same group.
    """
    strategy = settings["partition_assignment_strategy"]
    protocol = settings["group_protocol"]
    has_timeout = settings["session_timeout_ms"] != SETTINGS["group"]["session_timeout_ms"].default
    if callable(strategy):
        raise UnsupportedError("a function cannot assign partitions over kafka://: pass the name of a strategy")

    if protocol is None:
        is_static = settings["group_instance_id"] is not None
        needs_classic = strategy == "roundrobin" or ((has_timeout or is_static) and not cluster.is_kafkalite)
        protocol = "consumer" if cluster.offers_consumer_protocol and not needs_classic else "classic"
    if protocol == "classic":
        return {
            "partition_assignment_strategy": "cooperative-sticky" if strategy == "sticky" else strategy,
            "session_timeout_ms": settings["session_timeout_ms"],
            "heartbeat_interval_ms": HEARTBEAT_MS,
        }

    if not cluster.offers_consumer_protocol or strategy == "roundrobin":
        raise UnsupportedError(
            f"{cluster.name} does not offer group_protocol='consumer' with partition_assignment_strategy={strategy!r}: "
            "omit group_protocol"
        )
    if has_timeout:
        log().warning(
            "session_timeout_ms has no effect with the consumer protocol: the broker's "
            "group.consumer.session.timeout.ms applies. Pass group_protocol='classic' to use it"
        )
    return {"group_protocol": "consumer", "group_remote_assignor": "range" if strategy == "range" else "uniform"}


def _member_failure(error: KafkaError, what: str) -> KafkaliteError:
    """Return the error for an event of the library. A fatal one has its cause only in its text."""
    if error.code() != client_code("FATAL") and not error.fatal():
        return failure(error, what)
    kind = FencedMemberError if "instance" in error.str().lower() else ConfigError
    return kind(f"{what}: {error.str()}")


def _is_from_log(message: Any) -> bool:
    """Return whether this is a record or a partition's end. Other events may mean that the cluster is unreachable."""
    return message.error() is None or bool(message.error().code() == client_code("PARTITION_EOF"))


def _names(keys: Iterable[PartitionKey]) -> list[model.TopicPartition]:
    return sorted(model.TopicPartition(*key) for key in keys)
