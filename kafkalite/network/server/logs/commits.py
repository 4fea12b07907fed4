"""Applies the commits of the Commit API exactly once. `protocol.apis.commit` describes the protocol.

A stored commit leaves a receipt in the index. A refused one leaves nothing, so an earlier attempt that is still in the
network could be stored after the client has reported the refusal. The server therefore remembers each retry, and
ignores attempts that precede it. Memory is enough for that: an attempt cannot outlive its connection, and a deposed
leader cannot commit.

Readers see the producer id of a receipt, and some logs are shared by all users. So that id is a digest of the principal
and of the id that the client chose, in a range that Produce refuses: nobody can write another client's receipt.
"""

from collections import OrderedDict
from collections.abc import Sequence
from hashlib import blake2b
from itertools import chain
from typing import Final, NamedTuple

from kafkalite.common.operation import (
    FIRST_RECEIPT_ID,
    Append,
    Cancellation,
    Expectation,
    Operation,
    Priority,
    new_producer_id,
)
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import (
    FencedMemberError,
    KafkaliteError,
    NotEnoughReplicasError,
    NotLeaderError,
    OutcomeUnknownError,
    SequenceError,
    StaleMemberEpochError,
    StoreBusyError,
    StoreFullError,
)
from kafkalite.formats.codec.group_records import GroupMetadata
from kafkalite.formats.records.envelope import with_producer
from kafkalite.local.groups.classic_log import assigned, last_record, refuse_other_type, served_members
from kafkalite.local.groups.events import GroupError
from kafkalite.local.groups.group_log import Committed, belongs_to, committed, load, offset_records
from kafkalite.local.transactions.state_machine import Claim, Whole
from kafkalite.local.transactions.transaction_log import read, step
from kafkalite.local.transactions.transactional_id import TIMEOUT_MS
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.commit import CommitData, CommitGroup, Status, TransactionalClaim
from kafkalite.network.server.logs.dead_letters import Letter
from kafkalite.storage import delayed, internal_logs
from kafkalite.storage.commit import InternalWrite
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import DELAYED_LOG, OFFSETS_LOG, TRANSACTION_LOG, KeyedRecord
from kafkalite.storage.preconditions import check_expectation
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.system import clock

MAX_RETRIES_KEPT: Final = 100_000
"""Producer ids whose latest retry is remembered."""
_BEFORE_WRITING: Final = (NotLeaderError, NotEnoughReplicasError, StoreFullError, StoreBusyError)


class Target(NamedTuple):
    """Where a batch goes, and how many records it has. That is enough to find its receipt."""

    topic: TopicState
    log_id: int
    size: int


class Offsets(NamedTuple):
    """A group's offsets, with the topic of each."""

    group: CommitGroup
    topics: Sequence[TopicState]


class PendingCommit:
    """An authorized commit, and then its outcome. If it is invalid, `refusal` says why, but a receipt comes first."""

    def __init__(self, engine: Engine, data: CommitData, principal: str) -> None:
        self._engine = engine
        self.data = data
        self.receipt_id = FIRST_RECEIPT_ID | _digest(data.producer_id, principal)
        self.targets: Sequence[Target] = ()
        self.appends: Sequence[Append] = ()
        self.expectations: Sequence[Expectation] = ()
        self.cancellations: Sequence[Cancellation] = ()
        self.offsets: Sequence[Offsets] = ()
        self.letter: Letter | None = None
        self.refusal: KafkaliteError | None = None
        self.status = Status.NOT_TRIED
        self.error: KafkaliteError | None = None
        self.base_offsets: Sequence[int] = ()
        self.claim: TransactionalClaim | None = None
        self.is_repeat = False
        self.is_empty = False
        """Whether it succeeded without anything to write."""
        self.added_bytes = 0
        """The size of its scheduled records and its key index entries, which count against the quota too."""
        self._is_absent = not data.attempt
        """Whether it is certain that no earlier attempt was stored."""

    def operation(self) -> Operation:
        """Return the engine's operation. Plain appends need no `decide`, so they share an index transaction."""
        data = self.data
        is_plain = not (
            data.attempt or data.claim or self.refusal or self.expectations or self.offsets or self.cancellations
        )
        if is_plain and len({one.log_id for one in self.appends if not one.schedule_ids}) == len(self.appends):
            operation = Operation(self._stamped(self.appends))
        else:
            priority = Priority.of_transaction(has_records=self.targets, has_state=self.offsets or data.claim)
            operation = (InternalWrite if self._is_lone_letter() else Operation)((), self._decide, priority)
        operation.min_free = data.min_free
        return operation

    def _is_lone_letter(self) -> bool:
        """Return whether this is a marked dead letter with its owner's offset, and nothing else."""
        data = self.data
        is_alone = len(data.batches) == 1 and not (data.cancellations or data.claim)
        has_one_offset = [(one.is_owner, len(one.offsets)) for one in data.groups] == [(True, 1)]
        return data.is_dead_letter and self.letter is not None and is_alone and has_one_offset

    def _passes_record(self, snapshot: Snapshot) -> bool:
        """Return whether a lone letter moves its group past its record."""
        if self.letter is None or self.letter.origin is None:
            return False
        (topic, partition, offset), (group,) = self.letter.origin, self.data.groups
        old, (new,) = committed(snapshot, group.group_id, topic.name, partition), group.offsets
        start = old.offset if old is not None and belongs_to(old, topic) else 0
        return new.partition == partition and start <= offset < new.offset

    def record_outcome(self, operation: Operation, failure: KafkaliteError | None) -> None:
        """Record the outcome of the operation. `failure` is what the engine raised for the whole batch."""
        error = operation.error
        if operation.is_done and isinstance(error, KafkaliteError) and not isinstance(error, OutcomeUnknownError):
            self.status, self.error = Status.REFUSED if self._is_absent else Status.NOT_TRIED, error
        elif failure is not None or isinstance(error, KafkaliteError):
            self.error = error if isinstance(error, KafkaliteError) else failure
            is_withdrawn = failure is not None and not isinstance(failure.__cause__, OutcomeUnknownError)
            is_untried = not operation.is_done and isinstance(failure, _BEFORE_WRITING) and is_withdrawn
            self.status = Status.NOT_TRIED if is_untried else Status.UNKNOWN
        else:
            self.status = Status.STORED
            if not self.is_repeat:
                self.base_offsets, self.is_empty = operation.offsets[: len(self.appends)], not operation.appends

    def validate(self, snapshot: Snapshot) -> list[Append]:
        """Check the preconditions and the fencing, and return the records for the internal logs."""
        for expectation in self.expectations:  # first, so that keys that were routed by a stale read are a conflict
            check_expectation(snapshot, expectation)
        if self.refusal is not None:
            raise self.refusal
        records = [record for one in self.offsets for record in _offset_records(self._engine, snapshot, one)]
        appends = [Append(OFFSETS_LOG, internal_logs.batch_of(records))] if records else []
        if (claim := self.data.claim) is not None:
            name, now_ms = claim.transactional_id, clock.now_ms()
            is_new, producer_id = claim.producer_id < 0, claim.producer_id
            if read(snapshot, name).producer_id != producer_id:  # a forgotten id adopts it: it must not be another's
                producer_id = _digest(producer_id, name)
            event = (
                Claim(new_producer_id(), TIMEOUT_MS, now_ms)
                if is_new
                else Whole(producer_id, claim.producer_epoch, now_ms)
            )
            state, changes = step(self._engine, snapshot, name, event)
            self.claim = TransactionalClaim(
                transactional_id=name, producer_id=state.producer_id, producer_epoch=state.epoch
            )
            appends += changes
        return appends

    def _decide(self, snapshot: WritableSnapshot) -> list[Append]:
        is_claim = self.data.claim is not None and self.data.claim.producer_id < 0
        if is_claim:  # claiming twice is harmless, and the last claim is the one that the client learns
            self._is_absent = True
            return self.validate(snapshot)
        self.is_repeat = self._find_receipt(snapshot)
        if self.is_repeat:
            return []
        internal_appends = self.validate(snapshot)
        if self._is_lone_letter():
            snapshot.priority = Priority.COPYING if self._passes_record(snapshot) else Priority.APPEND
        appends = delayed.schedule(self._engine, snapshot, self.appends, self.cancellations, replicas=None)
        return self._stamped(appends) + internal_appends if appends else self._stamped(internal_appends)

    def _stamped(self, appends: Sequence[Append]) -> list[Append]:
        """Make the first batch of each log the receipt. The others follow it without a gap."""
        stamped, seen = [], set()
        for append in appends:
            if append.log_id in seen:
                stamped.append(append)
            else:
                seen.add(append.log_id)
                batch = with_producer(append.batch, self.receipt_id, self.data.producer_epoch, 0)
                stamped.append(append._replace(batch=batch))
        return stamped

    def _find_receipt(self, snapshot: Snapshot) -> bool:
        """Return whether an earlier attempt was stored, and if so, set `base_offsets`."""
        log_ids = {one.log_id for one in self.targets} or {OFFSETS_LOG, TRANSACTION_LOG, DELAYED_LOG}
        states = {log_id: snapshot.producer(log_id, self.receipt_id) for log_id in log_ids}
        ends = {
            key: base_offset
            for key, one in states.items()
            if one and one.epoch == self.data.producer_epoch
            for _, _, base_offset in one.batches[:1]
        }
        if ends and (not self.targets or ends.keys() == log_ids):
            offsets = []
            for _, log_id, size in self.targets:
                offsets.append(ends[log_id])
                ends[log_id] += size
            self.base_offsets = offsets
            return True
        for topic in {one.topic for one in self.targets}:
            snapshot.refresh(topic)
        self._is_absent = not ends
        if ends:
            raise SequenceError("a part of this commit's receipt has expired: read its topics to learn the outcome")
        return False


def _digest(producer_id: int, owner: str) -> int:
    """Return 60 bits that stand for a producer id that a client has chosen, and that no other owner can choose."""
    return int.from_bytes(blake2b(f"{producer_id} {owner}".encode(), digest_size=8).digest()) >> 4


def _classic_owners(engine: Engine, snapshot: Snapshot, group_id: str) -> GroupMetadata | None:
    """Return the record of a classic group whose members own the partitions, as they do until an upgrade."""
    return last_record(snapshot, group_id) if served_members(engine, snapshot, group_id) else None


def _offset_records(engine: Engine, snapshot: Snapshot, offsets: Offsets) -> list[KeyedRecord]:
    """Return the records that commit a group's offsets. Raises `FencedMemberError` if the member may not."""
    requested, topics = offsets
    for topic in set(topics):
        snapshot.refresh(topic)
    wanted = {TopicPartition(one.name, one.partition): Committed(one.offset, one.metadata) for one in requested.offsets}
    if requested.is_owner and (classic := _classic_owners(engine, snapshot, requested.group_id)) is not None:
        members = {one.member_id: assigned(classic, one.assignment) for one in classic.members}
        if not wanted.keys() <= set(members.get(requested.member_id, ())):
            raise FencedMemberError(
                f"a partition of group {requested.group_id!r} is no longer assigned to {requested.member_id}, and "
                "nothing was committed: iterate again"
            )
        return offset_records(snapshot, requested.group_id, wanted)
    refuse_other_type(engine, snapshot, requested.group_id)
    if requested.is_owner or (requested.member_id, requested.member_epoch) != ("", -1):
        group = load(snapshot, requested.group_id, engine.member_files).group
        if not requested.is_owner:
            try:
                group.refuse_stale(requested.member_id, requested.member_epoch)
            except GroupError as error:
                kind = StaleMemberEpochError if error.reason == "stale_member_epoch" else FencedMemberError
                raise kind(f"{error}: nothing of the transaction was committed") from error
        elif (member := group.members.get(requested.member_id)) is None:
            raise FencedMemberError(
                f"{requested.member_id} is no longer a member of group {requested.group_id!r}, and nothing was "
                "committed: iterate again to rejoin"
            )
        else:
            owned = member.owned
            for topic, one in zip(topics, requested.offsets, strict=True):
                if topic.log_id(one.partition) not in owned:
                    raise FencedMemberError(
                        f"{topic.name}-{one.partition} of group {requested.group_id!r} is not assigned to this "
                        "member: nothing was committed"
                    )
    return offset_records(snapshot, requested.group_id, wanted)


class Commits:
    """The commits of all connections. Single-threaded, so that attempts are applied in the order they are admitted."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._retries: OrderedDict[int, tuple[int, int]] = OrderedDict()
        """The epoch and the attempt of the latest retry, by the id of its receipt."""

    def apply(self, requests: Sequence[Sequence[PendingCommit]]) -> list[None]:
        """Apply the commits of several requests with a shared flush, and record the outcome in each commit."""
        commits = [one for one in chain.from_iterable(requests) if self._admit(one)]
        operations = [one.operation() for one in commits]
        failure = None
        try:
            if operations:
                self._engine.commit_all(operations)
        except KafkaliteError as error:
            failure = error
        for commit, operation in zip(commits, operations, strict=True):
            commit.record_outcome(operation, failure)
        return [None] * len(requests)

    def _admit(self, commit: PendingCommit) -> bool:
        data = commit.data
        key, attempt = commit.receipt_id, (data.producer_epoch, data.attempt)
        if attempt < self._retries.get(key, attempt):
            commit.error = SequenceError(f"producer {data.producer_id} has already sent a later attempt")
            return False
        if data.attempt:
            self._retries[key] = attempt
            self._retries.move_to_end(key)
            if len(self._retries) > MAX_RETRIES_KEPT:
                self._retries.popitem(last=False)
        return True
