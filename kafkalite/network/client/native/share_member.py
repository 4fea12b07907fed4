"""The `ShareMember` of a kafkalite server: each call is a request of the Share API.

The member exists on the server as long as its own link does. When that link fails, or the leader changes, the group
delivers the member's records again. The member then reports its acknowledgements as refused instead of resending them,
and joins under a new id when it next needs records.
"""

import math
from collections.abc import Callable, Collection
from typing import Any, Final

from kafkalite.backend.protocols import (
    Acknowledgement,
    AcknowledgeType,
    AcquiredBatch,
    Exchange,
    Fetched,
    ShareConfig,
    ShareEnds,
)
from kafkalite.backend.skips import warn_of_removed_jobs
from kafkalite.errors import FencedMemberError, KafkaTimeoutError, NotLeaderError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.formats.records import batch
from kafkalite.formats.shapes import require
from kafkalite.model import TopicPartition
from kafkalite.network.client.connection import DEFAULT_TIMEOUT, MIN_TIMEOUT, BrokerLink, ClusterConnection, Retries
from kafkalite.network.client.native.extensions import validating
from kafkalite.network.protocol.apis.share import (
    ACKNOWLEDGE_TYPES,
    MAX_MESSAGE_BYTES,
    SHARE,
    OffsetRange,
    PartitionNumber,
    PartitionState,
    ShareAction,
    ShareRequest,
    ShareResponse,
    ShareSettings,
    ShareTopic,
)
from kafkalite.network.protocol.extension import error_of
from kafkalite.runtime.noop import never
from kafkalite.system import clock, forking, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS, Wait

WAIT_SECONDS: Final = 0.2
"""The longest single wait for records. After it, `stop` and a canceled task are noticed."""
MAX_RENEW_SECONDS: Final = 5.0
DEFAULT_LOCK_MS: Final = 30_000
"""The least time for which any server keeps the locks of a member without a time limit, unless they are renewed."""


class ServerShareMember:
    """A `ShareMember` that runs on a kafkalite server."""

    has_imposed_limit = False

    def __init__(self, connection: ClusterConnection, config: ShareConfig) -> None:
        self.member_id = ""
        self.has_time_limit = config.acquire_timeout_ms is not None
        self._lock_ms = DEFAULT_LOCK_MS if config.acquire_timeout_ms is None else config.acquire_timeout_ms
        self._connection = connection
        self._group_id = config.group_id
        self._sources = {source.topic.name: source for source in config.sources}

        dead_letter = None
        if config.dead_letter is not None:
            dead_letter = ShareTopic(name=config.dead_letter.name, topic_id=NO_UUID)
        self._settings = ShareSettings(
            topics=[ShareTopic(name=source.topic.name, topic_id=source.topic.topic_id) for source in config.sources],
            max_delivery_count=config.max_delivery_count,
            acquire_timeout_ms=self._lock_ms,
            dead_letter=dead_letter,
            has_priority=config.has_priority,
            has_no_time_limit=not self.has_time_limit,
            isolates_retries=config.isolates_retries,
        )

        self._link: BrokerLink | None = None
        self._outage: Retries | None = None
        """The attempts since the server stopped responding."""
        forking.reset_in_child(self._disconnect)

    def join(self) -> None:
        Retries(self._connection, DEFAULT_TIMEOUT).run(self._join)

    def _join(self, deadline: Deadline) -> None:
        """Open the member's own link to the leader, and join on it. The server chooses the member id."""
        link = self._connection.open_leader(deadline)
        self._link = link
        try:
            response = link.call(SHARE, self._request(ShareAction.JOIN), deadline, SHARE.last)
            if response.failure is not None:
                raise error_of(response.failure)
            self.member_id = response.member_id
            if self._settings.has_no_time_limit:
                self.has_time_limit = response.time_limit_ms > 0
                self._lock_ms = response.time_limit_ms if self.has_time_limit else DEFAULT_LOCK_MS
        except BaseException:
            self._disconnect()
            raise

    def _disconnect(self) -> None:
        """Close the member's link. A forked child calls this too, so that the member ends with the parent."""
        link = self._link
        self._link = None
        if link is not None:
            link.close()

    def check_delay(self) -> None:
        """The server supports delays."""

    # Exchanging

    def exchange(self, exchange: Exchange) -> None:
        """Make one attempt. If no leader responds, `wait` backs off."""
        retries = Retries(self._connection, DEFAULT_TIMEOUT)
        try:
            with retries:
                self._attempt(exchange, retries.deadline)
                self._outage = None
                return
            # `retries` has suppressed the error of a lost link or leader.
            if self._outage is None:
                self._outage = retries
            self._lose_locks(exchange)
        finally:
            if exchange.is_last:
                self._disconnect()

    def _attempt(self, exchange: Exchange, deadline: Deadline) -> None:
        """Send an exchange on the member's link, and store the outcome in it.

        Without a link, the earlier locks are lost, and the member joins again only if it needs records. Being fenced
        is raised as `NotLeaderError`, which `exchange` handles like a lost link.
        """
        if self._link is None:
            self._lose_locks(exchange)
            if exchange.max_records:
                self._join(deadline)

        acknowledgements = [] if exchange.is_acknowledged else _ranges(exchange)
        if self._link is None or not (acknowledgements or exchange.max_records or exchange.is_last):
            exchange.is_acknowledged = True
            return

        request = ShareRequest(
            action=ShareAction.EXCHANGE,
            group_id=self._group_id,
            member_id=self.member_id,
            is_last=exchange.is_last,
            acknowledgements=acknowledgements,
            max_records=min(exchange.max_records, 2**31 - 1),
            ends=_numbers(exchange.ends),
        )
        until_ms = clock.boot_ms() + self._lock_ms  # the server's lock starts later

        try:
            self._connection.renew_login(self._link, deadline)
            # Giving up on this link loses the member's locks, so it may be silent for longer than others.
            response = self._link.call(SHARE, request, deadline, SHARE.last, DEFAULT_TIMEOUT)
            failure = None if response.failure is None else error_of(response.failure)
            if isinstance(failure, NotLeaderError | FencedMemberError):
                raise NotLeaderError(str(failure))
            with validating(self._connection):
                self._apply(response, exchange, until_ms)
        except BaseException:
            self._disconnect()
            raise
        if failure is not None:
            raise failure

    def _apply(self, response: ShareResponse, exchange: Exchange, until_ms: int) -> None:
        """Copy a response's outcome into the exchange. `until_ms` is when the locks of its records expire."""
        if response.is_acknowledged:
            exchange.is_acknowledged = True
        exchange.archived_count += response.archived_count
        if response.removed:
            self._warn_of_removed(response)
        for span in response.refused:
            refused = Acknowledgement(span.first, span.last, AcknowledgeType(ACKNOWLEDGE_TYPES[span.type]))
            exchange.refused.append((TopicPartition(span.topic, span.partition), refused))
        for data in response.acquired:
            header, columns = batch.decode(data.records)
            require("batch", header.count and data.partition >= 0)
            fetched = Fetched(self._sources[data.topic], data.partition, columns, header.leader_epoch, False)
            record_bytes = len(data.records) // header.count
            exchange.acquired.append(AcquiredBatch(fetched, data.delivery_count, until_ms, record_bytes))

    def _warn_of_removed(self, response: ShareResponse) -> None:
        for span in response.removed:
            warn_of_removed_jobs(self._group_id, TopicPartition(span.topic, span.partition), span.first, span.last)

    @staticmethod
    def _lose_locks(exchange: Exchange) -> None:
        """Report that the member no longer holds any records, and that unconfirmed acknowledgements are refused."""
        exchange.has_lost_locks = True
        if not exchange.is_acknowledged:
            exchange.is_acknowledged = True
            for partition, acknowledgements in exchange.acknowledgements.items():
                exchange.refused += [(partition, acknowledgement) for acknowledgement in acknowledgements]

    # Requests on any link

    def wait(self, ends: ShareEnds, deadline: Deadline, is_stopping: Callable[[], bool], sleep: Wait | None) -> bool:
        while not is_stopping():
            lifecycle.before_waiting()
            is_ready, is_finished = self._wait_once(ends, deadline)
            if is_ready:
                break
            if is_finished or deadline.passed():
                return False
            if sleep is not None:
                sleep(NO_LOGS, never, Deadline(0))  # lets asyncio notice a canceled task
        return True

    def _wait_once(self, ends: ShareEnds, deadline: Deadline) -> tuple[bool, bool]:
        """Return whether to try an exchange, and whether all records before the ends are finished."""
        if self._outage is not None:
            outage = self._outage
            self._outage = None  # If the wait raises `KafkaTimeoutError`, the next call starts over.
            try:
                outage.wait()
                self._outage = outage
            except KafkaTimeoutError:
                if ends is not None:  # Only a read with an end gives up.
                    raise
            return not deadline.passed(), False

        request = ShareRequest(
            action=ShareAction.WAIT,
            group_id=self._group_id,
            member_id=self.member_id,
            ends=_numbers(ends),
            timeout_ms=math.ceil(1000 * min(WAIT_SECONDS, deadline.left())),
        )
        try:
            response = self._connection.call(SHARE, request, WAIT_SECONDS + MIN_TIMEOUT)
        except FencedMemberError:  # the next exchange joins again
            return True, False
        except KafkaTimeoutError:
            return not deadline.passed(), False
        return response.is_ready, response.is_finished

    def wake(self) -> None:
        """No wait takes longer than `WAIT_SECONDS`."""

    def renew(self, member_ids: Collection[str], timeout: float) -> None:
        timeout_ms = math.ceil(1000 * min(timeout, MAX_RENEW_SECONDS))
        request = self._request(ShareAction.RENEW, renewed_ids=list(member_ids), timeout_ms=timeout_ms)
        self._connection.call(SHARE, request, timeout)

    def acknowledge_for(self, member_id: str, exchange: Exchange, timeout: float) -> None:
        fields = {"member_id": member_id, "acknowledgements": _ranges(exchange), "timeout_ms": int(1000 * timeout)}
        response = self._connection.call(SHARE, self._request(ShareAction.ACKNOWLEDGE, **fields), timeout)
        exchange.archived_count += response.archived_count
        self._warn_of_removed(response)

    def end_offsets(self) -> dict[TopicPartition, int]:
        return self._by_partition(ShareAction.END_OFFSETS)

    def lag(self) -> dict[TopicPartition, int]:
        return self._by_partition(ShareAction.LAG)

    def describe(self) -> list[dict[str, Any]]:
        response = self._connection.call(SHARE, self._request(ShareAction.DESCRIBE))
        return [_described(state) for state in response.partitions]

    def _by_partition(self, action: ShareAction) -> dict[TopicPartition, int]:
        response = self._connection.call(SHARE, self._request(action))
        return {TopicPartition(entry.topic, entry.partition): entry.number for entry in response.numbers}

    def _request(self, action: ShareAction, **fields: Any) -> ShareRequest:
        return ShareRequest(action=action, group_id=self._group_id, settings=self._settings, **fields)


def _numbers(ends: ShareEnds) -> list[PartitionNumber] | None:
    if ends is None:
        return None
    return [PartitionNumber(topic=topic, partition=number, number=end) for (topic, number), end in ends.items()]


def _ranges(exchange: Exchange) -> list[OffsetRange]:
    """Return an exchange's acknowledgements in the form of the Share API."""
    return [
        OffsetRange(
            topic=topic,
            partition=number,
            first=span.first,
            last=span.last,
            type=ACKNOWLEDGE_TYPES.index(span.type),
            delay_ms=span.delay_ms,
            message=None if span.message is None else span.message.encode()[:MAX_MESSAGE_BYTES],
        )
        for (topic, number), spans in exchange.acknowledgements.items()
        for span in spans
    ]


def _described(state: PartitionState) -> dict[str, Any]:
    """Convert a partition's state to the form that `ShareGroup.describe` returns."""
    spans = []
    for span in state.spans:
        described = {"first": span.first, "last": span.last, "state": span.state, "deliveries": span.deliveries}
        if span.owner:
            described["owner"] = span.owner
        if span.until_ms:
            described["until"] = span.until_ms
        spans.append(described)

    return {
        "topic": state.topic,
        "partition": state.partition,
        "start offset": state.start_offset,
        "end offset": state.end_offset,
        "spans": spans,
        "delayed": state.delayed,
    }
