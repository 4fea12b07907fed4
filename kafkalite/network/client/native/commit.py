"""The `Writer` for kafkalite servers, on the Commit API (`protocol.apis.commit`).

Each commit borrows a producer id, with that id's next epoch, and keeps both until its outcome is known. So an id has
one commit in flight, and the server's receipt for that commit is never displaced. The id of a commit whose outcome
stays unknown is never used for another one.

Such a commit is in doubt: it may still be in the network, or in the server's queue. So before any later commit of the
connection, an empty attempt fences it: the server ignores earlier attempts from then on, and responds when all that it
has admitted are published.

A *flight* is a commit as it is sent, from its first attempt until its outcome is known. Its `data.attempt` counts the
attempts that the server may have stored, so 0 means that the commit is certainly not stored.

A producer's batch is *postponed* if the server's store is too full or too busy to try it. No later batch is sent then,
and `commit_all` raises the error as a local store does, so that the producer retries them all in order.
"""

import contextlib
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import takewhile
from typing import Any, Final

from kafkalite.backend.commit_limit import describe_store_limit
from kafkalite.backend.operation import Precondition, ScanExpectation, new_producer_id
from kafkalite.backend.protocols import Commit, GroupOffsets, LetterCommit, MemberOffsets
from kafkalite.errors import (
    ConfigError,
    FencedMemberError,
    KafkaliteError,
    KafkaTimeoutError,
    NotEnoughReplicasError,
    NotLeaderError,
    OffsetConflictError,
    OutcomeUnknownError,
    ProducerFencedError,
    RecordTooLargeError,
    SequenceError,
    StoreBusyError,
    StoreFullError,
    UnknownPartitionError,
    UnknownTopicError,
)
from kafkalite.formats.codec.encoder import MAX_STRING_SIZE
from kafkalite.formats.codec.message import encode
from kafkalite.formats.records import compression
from kafkalite.formats.records.native import HeaderTuple
from kafkalite.network.client.connection import DEFAULT_TIMEOUT, BrokerLink, ClusterConnection, LeaderInfo, Retries
from kafkalite.network.client.kafka.member.member import KafkaMember
from kafkalite.network.client.native import extensions
from kafkalite.network.client.native.batches import MAX_OFFSET, batches_of
from kafkalite.network.protocol.apis.commit import (
    COMMIT,
    MAX_COMMITS,
    MAX_ITEMS,
    NO_OFFSET,
    CommitCancellation,
    CommitData,
    CommitGroup,
    CommitOffset,
    CommitRequest,
    CommitResult,
    KeyExpectation,
    Status,
    TransactionalClaim,
)
from kafkalite.network.protocol.extension import ErrorDetails, error_of
from kafkalite.system import disk
from kafkalite.system.clock import Deadline

MAX_EPOCH: Final = 2**15 - 1
REQUEST_OVERHEAD: Final = 512
"""Bytes reserved for a request's header."""
TARGET_REQUEST_BYTES: Final = 16 * 1024 * 1024
"""Several commits share a request up to this size."""


class _InFlightCommit:
    """A commit whose outcome is not known yet, as it is sent."""

    def __init__(self, data: CommitData, places: Sequence[slice]) -> None:
        self.data = data
        self.places = places
        """The batches of each of the commit's appends."""
        self.size = sum(map(len, encode(data, COMMIT.last, is_flexible=True)))
        offsets = sum(len(group.offsets) for group in data.groups)
        self.items = (
            1 + len(data.batches) + len(data.expectations) + len(data.cancellations) + len(data.groups) + offsets
        )
        self.leader_epoch = -1
        """The latest leader that may have stored it. An earlier one cannot know the outcome."""
        self.pid = disk.process_id()


class _Claiming(Commit):
    """A commit that claims the transactional id."""

    granted: TransactionalClaim | None = None


class SharedClaim:
    """A store handle's claim of a transactional id, which its producers share until another handle claims the id."""

    def __init__(self) -> None:
        self.by_process: dict[int, TransactionalClaim] = {}
        self.is_fenced = False


class CommitWriter:
    """Commits to a kafkalite server; see `backend.Writer`. `settings` are a producer's."""

    def __init__(
        self, connection: ClusterConnection, settings: Mapping[str, Any], claim: SharedClaim | None = None
    ) -> None:
        self._connection = connection
        self.codec: int = compression.CODECS[settings["compression_type"]]
        self._transactional_id: str | None = settings["transactional_id"]
        self._claim = claim or SharedClaim()
        self._claims = self._claim.by_process
        self._has_claimed = False
        self._free: dict[int, list[tuple[int, int]]] = {}
        """Unused producer ids with their next epochs, by process id: a forked child needs its own."""
        self._flights: weakref.WeakKeyDictionary[Commit, _InFlightCommit] = weakref.WeakKeyDictionary()
        self._refitted: weakref.WeakSet[Commit] = weakref.WeakSet()
        """Commits that were refused as too large once: see `batches`."""
        self._postponed: weakref.WeakKeyDictionary[Commit, ErrorDetails] = weakref.WeakKeyDictionary()
        """The postponed commits, each with its reason."""

    def max_commit_bytes(self) -> int:
        """Return the maximum size of one commit. This blocks only if no request has been sent yet."""
        leader = self._leader()
        return min(leader.max_commit_bytes, leader.max_request_bytes - REQUEST_OVERHEAD)

    def describe_commit_limit(self) -> str:
        """Name the lower of the store's limit and the server's, and the remedy."""
        leader = self._leader()
        if self.max_commit_bytes() == leader.max_commit_bytes:
            return describe_store_limit(leader.max_commit_bytes)
        return (
            f"the server's socket_request_max_bytes={leader.max_request_bytes}: commit it in parts, or restart the "
            "server with a higher limit"
        )

    def _leader(self) -> LeaderInfo:
        retries = Retries(self._connection, DEFAULT_TIMEOUT)
        while (leader := self._connection.leader) is None:
            with retries, self._connection.link(retries.deadline):
                continue
            retries.wait()
        return leader

    def validate(self, timestamps_ms: Collection[int], headers: Iterable[HeaderTuple], is_conditional: bool) -> None:
        """Accept everything: the server stores whatever a local store does."""

    def check_delay(self) -> None:
        """A kafkalite server supports delays."""

    def commit_all(self, commits: Sequence[Commit], timeout: float | None) -> None:
        """Commit in order, and retry until each outcome is known or `timeout` seconds have passed."""
        if self._postponed and commits[0] in self._postponed:
            # The store is probably still full. One batch finds that out, without sending the producer's whole buffer.
            self._run_unless_postponed(commits[:1], timeout)
        self._run_unless_postponed(commits, timeout)

    def _run_unless_postponed(self, commits: Sequence[Commit], timeout: float | None) -> None:
        """Send commits, including those postponed earlier. Raise the reason if the server postpones one now."""
        for commit in commits:
            self._postponed.pop(commit, None)
        self._run(commits, timeout, None)
        for commit in commits:
            if not commit.is_done:
                raise error_of(self._postponed[commit])

    def claim(self, timeout: float) -> None:
        """Claim the transactional id, if there is one and this process has not claimed it yet."""
        pid = disk.process_id()
        if self._transactional_id is None or (self._has_claimed and pid in self._claims):
            return
        commit = _Claiming()
        self._run([commit], timeout, TransactionalClaim(transactional_id=self._transactional_id))
        if commit.error is not None:
            raise commit.error
        if commit.granted is not None:
            self._claims[pid] = commit.granted
            self._has_claimed = True

    def check_offsets(self, offsets: GroupOffsets) -> None:
        """Raise the error, if any, that committing these offsets would raise now."""
        data = CommitData(producer_id=0, producer_epoch=0, validate_only=True, groups=[_group(offsets)])
        for result in self._connection.call(COMMIT, CommitRequest(commits=[data])).results:
            if result.failure is not None:
                raise error_of(result.failure)

    def commit_transaction(self, commit: Commit, timeout: float) -> None:
        """Commit a transaction, under the transactional id if there is one."""
        self.claim(timeout)
        self._run([commit], timeout, self._claims.get(disk.process_id()))
        if isinstance(commit.error, ProducerFencedError):
            self._claim.is_fenced = True
        if isinstance(commit.error, UnknownTopicError) and commit.member_offsets is not None:
            member, offsets, _ = commit.member_offsets
            assert isinstance(member, KafkaMember)
            member.refuse_replaced(offsets)  # restarts the member in a recreated topic, and raises as a store does
        if commit.error is not None:
            raise commit.error

    def resolve_in_doubt(self, timeout: float | None) -> None:
        """Fence the commits of this connection whose outcome is unknown."""
        retries = Retries(self._connection, timeout)
        while self._connection.in_doubt:
            _attempt(retries, self._fence)

    def close(self) -> None:
        """Do nothing: the connection belongs to the store."""

    def _run(self, commits: Sequence[Commit], timeout: float | None, claim: TransactionalClaim | None) -> None:
        """Send commits while any is ready. If some may be stored when this fails, raise `OutcomeUnknownError`."""
        retries = Retries(self._connection, timeout)
        try:
            while pending := self._ready(commits):
                if self._connection.in_doubt:
                    _attempt(retries, self._fence)
                else:
                    _attempt(retries, partial(self._send, pending, claim))
        except BaseException as error:
            flights = [
                flight for flight in map(self._flights.get, commits) if flight is not None and flight.data.attempt
            ]
            if not flights and not any(commit.is_done and not commit.error for commit in commits):
                raise

            reason = error if isinstance(error, KafkaliteError) else "the call was interrupted"
            unknown = self._mark_in_doubt(flights, reason)
            if not isinstance(error, KafkaliteError):
                raise error from unknown
            raise unknown from error

    def _ready(self, commits: Sequence[Commit]) -> list[Commit]:
        """Return the commits that have no outcome, up to the first one that is postponed."""
        pending = [commit for commit in commits if not commit.is_done]
        return list(takewhile(lambda commit: commit not in self._postponed, pending))

    def _fence(self, deadline: Deadline) -> KafkaliteError | None:
        """Send an empty attempt for commits that are in doubt. Return an error if that must be repeated."""
        in_doubt = self._connection.in_doubt
        chosen = list(in_doubt.copy().items())[:MAX_COMMITS]
        commits = [
            CommitData(producer_id=producer_id, producer_epoch=producer_epoch, attempt=attempts)
            for (producer_id, producer_epoch), (attempts, _) in chosen
        ]

        with self._connection.link(deadline) as link:
            _refuse_deposed(link, (leader_epoch for _, (_, leader_epoch) in chosen))
            response = link.call(COMMIT, CommitRequest(commits=commits), deadline, COMMIT.last)
            for failure in filter(None, [response.failure, *(result.failure for result in response.results)]):
                error = error_of(failure)
                if isinstance(error, OutcomeUnknownError | NotEnoughReplicasError):
                    return error
                if not isinstance(error, SequenceError):  # a later attempt has fenced it
                    raise error

        for key, sent in chosen:
            if in_doubt.get(key) is sent:
                in_doubt.pop(key, None)
        return None

    def _send(
        self, pending: Sequence[Commit], claim: TransactionalClaim | None, deadline: Deadline
    ) -> KafkaliteError | None:
        """Send one request with the first commits. Return an error if some must be sent again after a backoff."""
        with self._connection.link(deadline) as link:
            chosen = list(self._fitting(pending, claim, link.leader))
            if not chosen:
                return None
            _refuse_deposed(link, (flight.leader_epoch for _, flight in chosen))

            request = CommitRequest(commits=[CommitData(**vars(flight.data)) for _, flight in chosen])
            for _, flight in chosen:  # in doubt until the response says otherwise
                flight.data.attempt += 1
                flight.leader_epoch = link.leader.epoch
            response = link.call(COMMIT, request, deadline, COMMIT.last)
            if response.failure is not None:
                for _, flight in chosen:
                    flight.data.attempt -= 1
                raise error_of(response.failure)

            if len(response.results) != len(chosen):
                raise ConnectionError(f"the broker returned {len(response.results)} results for {len(chosen)} commits")
            self._connection.leader = link.leader._replace(max_commit_bytes=response.max_commit_bytes)
            tried_indexes = [
                index for index, result in enumerate(response.results) if result.status != Status.NOT_TRIED
            ]
            last_tried = max(tried_indexes, default=-1)
            errors = [
                self._record(commit, flight, response.results[index], is_first=index == 0, can_wait=index > last_tried)
                for index, (commit, flight) in enumerate(chosen)
            ]
            for error in errors:
                if isinstance(error, NotLeaderError):
                    raise error

        self._refresh_topics([(commit, error) for (commit, _), error in zip(chosen, errors, strict=True)])
        # A commit that was too large is split, and sent again without a backoff.
        for error in errors:
            if error is not None and not isinstance(error, RecordTooLargeError):
                return error
        return None

    def _fitting(
        self, pending: Sequence[Commit], claim: TransactionalClaim | None, leader: LeaderInfo
    ) -> Iterator[tuple[Commit, _InFlightCommit]]:
        """Yield the first commits that fit into one request. Those that can never be sent fail."""
        limit = leader.max_request_bytes - REQUEST_OVERHEAD
        size = 0
        items = 0
        for commit in pending[:MAX_COMMITS]:
            uncompressed_room = limit // 2 if commit in self._refitted else 0
            try:
                flight = self._flight(commit, claim, uncompressed_room)
            except KafkaliteError as error:
                commit.error = error
                commit.is_done = True
                continue

            if flight.size > limit or flight.items > MAX_ITEMS:
                too_large = RecordTooLargeError(
                    f"a commit of {flight.size} bytes, with {flight.items} batches, offsets, cancellations and keys "
                    f"read, exceeds the server's socket_request_max_bytes={leader.max_request_bytes} or its limit of "
                    f"{MAX_ITEMS} items: split it"
                )
                self._fail(commit, flight, too_large)
                continue

            if size and (size + flight.size > min(limit, TARGET_REQUEST_BYTES) or items + flight.items > MAX_ITEMS):
                return
            size += flight.size
            items += flight.items
            yield commit, flight

    def _flight(self, commit: Commit, claim: TransactionalClaim | None, room: int) -> _InFlightCommit:
        """Return a commit's flight. A new one borrows a producer id, and has up to `room` bytes uncompressed."""
        flight = self._flights.get(commit)
        if flight is not None:
            return flight

        groups = [_group(offsets) for offsets in commit.group_offsets]
        if commit.member_offsets is not None and commit.member_offsets.offsets:
            groups.append(_member_group(commit.member_offsets))
        expectations = list(map(_expectation, commit.expectations))
        cancellations = [
            CommitCancellation(name=topic.name, topic_id=topic.topic_id, schedule_id=schedule_id, missing_ok=missing_ok)
            for topic, schedule_id, missing_ok in commit.cancellations
        ]

        batches, places = batches_of(commit.appends, room)
        try:
            producer_id, epoch = self._free.setdefault(disk.process_id(), []).pop()
        except IndexError:
            producer_id = new_producer_id()
            epoch = 0
        data = CommitData(
            producer_id=producer_id,
            producer_epoch=epoch,
            batches=batches,
            expectations=expectations,
            groups=groups,
            claim=claim,
            cancellations=cancellations,
            is_dead_letter=isinstance(commit, LetterCommit),
            min_free=commit.min_free,
        )
        flight = _InFlightCommit(data, places)
        self._flights[commit] = flight
        return flight

    def _record(
        self, commit: Commit, flight: _InFlightCommit, result: CommitResult, *, is_first: bool, can_wait: bool
    ) -> KafkaliteError | None:
        """Record an attempt's result. Return its error if this call must send the commit again.

        A commit `can_wait` if the server has tried neither it nor a later one, so that postponing it keeps the order.
        """
        if result.failure is None:
            self._record_success(commit, flight, result)
            return None

        error = error_of(result.failure)
        if result.status == Status.UNKNOWN:
            return error if isinstance(error, NotLeaderError) else OutcomeUnknownError(str(error))
        if result.status == Status.REFUSED:
            flight.data.attempt = 0  # No attempt was stored.
        else:
            flight.data.attempt -= 1  # This attempt was not stored, but an earlier one may have been.

        if isinstance(error, NotLeaderError | NotEnoughReplicasError) or (error.retriable and flight.data.attempt):
            return error
        if isinstance(error, RecordTooLargeError) and result.status == Status.NOT_TRIED and not is_first:
            return error
        if isinstance(error, RecordTooLargeError) and not flight.data.attempt and commit not in self._refitted:
            self._refitted.add(commit)
            self._release(commit, flight)
            return error

        if isinstance(error, StoreFullError | StoreBusyError) and can_wait and not commit.is_atomic:
            self._postponed[commit] = result.failure
        else:
            self._fail(commit, flight, error)
        return None

    def _record_success(self, commit: Commit, flight: _InFlightCommit, result: CommitResult) -> None:
        """Give a stored commit its offsets, and the timestamps that the server has set."""
        if not len(result.base_offsets) == len(result.timestamps_ms) == len(flight.data.batches):
            raise ConnectionError("the broker's result violates the protocol: it lacks an offset for each batch")

        commit.offsets = [result.base_offsets[place.start] for place in flight.places]
        appends = []
        for append, place in zip(commit.appends, flight.places, strict=True):
            timestamp_ms = max(result.timestamps_ms[place])
            if timestamp_ms in (-1, append.batch.max_timestamp):
                appends.append(append)
            else:
                appends.append(append._replace(batch=append.batch._replace(max_timestamp=timestamp_ms)))
        commit.appends = appends
        if isinstance(commit, _Claiming):
            commit.granted = result.claim

        commit.error = None
        commit.is_done = True
        self._release(commit, flight)

    def _refresh_topics(self, outcomes: Sequence[tuple[Commit, KafkaliteError | None]]) -> None:
        """Refresh the topics whose partitions or limits may have changed."""
        suspects = [
            commit
            for commit, error in outcomes
            if isinstance(error, RecordTooLargeError)
            or isinstance(commit.error, UnknownPartitionError)
            or (isinstance(commit.error, OffsetConflictError) and commit.error.actual < 0)
        ]
        topics = {append.topic for commit in suspects for append in commit.appends if append.topic is not None}
        for topic in topics | {expectation.topic for commit in suspects for expectation in commit.expectations}:
            with contextlib.suppress(KafkaliteError):
                extensions.refresh(self._connection, topic)

    def _fail(self, commit: Commit, flight: _InFlightCommit, error: KafkaliteError) -> None:
        """Give up on a commit. If an attempt may have been stored, its error is `OutcomeUnknownError` instead."""
        if flight.data.attempt:
            error = self._mark_in_doubt([flight], error)
        commit.error = error
        commit.is_done = True
        if not flight.data.attempt:
            self._release(commit, flight)

    def _release(self, commit: Commit, flight: _InFlightCommit) -> None:
        """Forget the flight of a commit whose outcome is known, so that its producer id can be used again."""
        del self._flights[commit]
        if flight.data.producer_epoch < MAX_EPOCH:
            self._free.setdefault(flight.pid, []).append((flight.data.producer_id, flight.data.producer_epoch + 1))

    def _mark_in_doubt(self, flights: Sequence[_InFlightCommit], reason: object) -> OutcomeUnknownError:
        """Mark commits as in doubt, and return the error for their caller."""
        for flight in flights:
            data = flight.data
            self._connection.in_doubt[data.producer_id, data.producer_epoch] = data.attempt, flight.leader_epoch
        return OutcomeUnknownError(
            f"it is unknown whether {self._connection.bootstrap} stored the commit ({reason}): call store.flush(), and "
            "read the topic before you send the records again"
        )


def _attempt(retries: Retries, send: Callable[[Deadline], KafkaliteError | None]) -> None:
    """Call `send`, and back off if it returns an error or loses its connection. Raises at the deadline."""
    with retries:
        retries.error = send(retries.deadline)
    if retries.error is not None:
        try:
            retries.wait()
        except KafkaTimeoutError:
            if isinstance(retries.error, NotEnoughReplicasError):
                raise retries.error from None
            raise


def _refuse_deposed(link: BrokerLink, leader_epochs: Iterable[int]) -> None:
    """Raise `NotLeaderError` if an earlier attempt went to a later leader than this one."""
    if any(epoch > link.leader.epoch for epoch in leader_epochs):
        raise NotLeaderError(f"the broker at {link.address} is no longer the leader")


def _expectation(expected: Precondition) -> KeyExpectation:
    """Convert a precondition to the form of the Commit API."""
    scan_start = NO_OFFSET
    scan_position = 0
    if isinstance(expected, ScanExpectation):
        scan_start = expected.start
        scan_position = expected.position

    return KeyExpectation(
        name=expected.topic.name,
        topic_id=expected.topic.topic_id,
        log_id=expected.log_id,
        record_key=expected.key,
        offset=min(expected.offset, MAX_OFFSET),
        partition_count=expected.partition_count,
        scan_start=scan_start,
        scan_position=scan_position,
    )


def _group(sent: GroupOffsets) -> CommitGroup:
    """Convert the offsets of `Transaction.send_offsets` to the form of the Commit API."""
    if any(len(text.encode(errors="replace")) > MAX_STRING_SIZE for text in sent.metadata.values()):
        raise ConfigError(f"the metadata of an offset is too long: use at most {MAX_STRING_SIZE} bytes")
    offsets = [
        CommitOffset(
            name=topic_partition.topic,
            topic_id=sent.topics[topic_partition.topic].topic_id,
            partition=topic_partition.partition,
            offset=offset,
            metadata=sent.metadata.get(topic_partition, ""),
        )
        for topic_partition, offset in sent.offsets.items()
    ]
    group_id, member_id, epoch = sent.group
    return CommitGroup(group_id=group_id, member_id=member_id, member_epoch=epoch, offsets=offsets)


def _member_group(own: MemberOffsets) -> CommitGroup:
    """Convert the offsets of a member's own partitions. With `is_owner`, the server checks that it still has them."""
    member = own.member
    offsets = []
    for key, offset in own.offsets.items():
        if key not in member.owned:
            raise FencedMemberError(
                f"a partition of group {member.group_id!r} is no longer assigned to this member: nothing was committed"
            )
        topic, partition = member.owned[key]
        metadata = (own.metadata or {}).get(key, "")
        offsets.append(
            CommitOffset(
                name=topic.name, topic_id=topic.topic_id, partition=partition, offset=offset, metadata=metadata
            )
        )
    return CommitGroup(group_id=member.group_id, member_id=member.member_id, is_owner=True, offsets=offsets)
