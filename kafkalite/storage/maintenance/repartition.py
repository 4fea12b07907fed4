"""Repartition: a topic gets more partitions, and each key keeps its order.

The records are copied into new logs, in the order in which they were appended, each to the partition where its key
belongs now. Other processes continue writing and reading. The last commit copies what is left, gives the topic the new
logs in place of the old ones, and writes for each consumer group the offsets of the first records that it has not
processed.

The new logs start at a *base offset*, far above the ends of all old ones. So an offset from before the repartition is
never valid after it: a fetch is out of range, and a commit is refused (`TopicState.refuse_stale`).

One offset for each new partition cannot express every position in the old ones. A group that is lagging may receive
some records again. Then its offsets have the metadata `REPEATS`, and a warning is logged.

Before the last commit nothing changes for other processes. The new logs belong to a topic of their own, named
`unfinished-copy.ID.N`. Its last partition has a `Step` for each commit, so an interrupted copy can resume.

Producers need not stop. If a batch was made for an old log, its commit splits it (`storage.commit`). A Kafka client
may send a batch again that it sent before the last commit. So that commit also appends, for the last batches of each
such producer, batches without records, with the same sequences. These let the new logs detect the duplicates.

The last commit waits until no transaction of a Kafka client is open that involves the topic.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import chain, islice
from operator import gt
from typing import Any, Final, NamedTuple

import lmdb
import msgpack

from kafkalite.errors import (
    GroupNotEmptyError,
    OffsetConflictError,
    TopicSettingsError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.formats.records import native
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import DELETE_HORIZON
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.formats.records.split import Part, split
from kafkalite.formats.schemas.group_records import (
    LOCAL_HOST,
    ConsumerGroupCurrentMemberAssignment,
    ConsumerGroupMemberMetadata,
    GroupMetadata,
)
from kafkalite.formats.schemas.internal_records import (
    NO_TOPIC_ID,
    OffsetCommit,
    OffsetCommits,
    ShareSnapshot,
    TransactionLog,
    decode,
)
from kafkalite.log import log
from kafkalite.model import REPARTITION_GAP, REPEATS
from kafkalite.storage import catalog, index, internal
from kafkalite.storage.catalog import CATALOG_LOG, UNFINISHED, TopicState
from kafkalite.storage.commit import Append
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.internal import OFFSETS_LOG, SHARE_LOG, TRANSACTION_LOG, KeyedRecord
from kafkalite.storage.maintenance import transfer
from kafkalite.storage.maintenance.copy_topics import Progress, commit_size
from kafkalite.storage.producers import next_sequence
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import CleanerLock
from kafkalite.system.shared_page import ARMED_MASK, epoch_slot

BASE_UNIT: Final = 2 * REPARTITION_GAP
"""Base offsets are multiples of this. Millions of repartitions stay below 2^53, the limit of JavaScript's integers."""
MAX_SEARCHED_STEPS: Final = 4
"""Steps that are decoded to translate a group's offsets, while all writers wait."""


class CopiedRange(NamedTuple):
    """Consecutive records of one partition that were copied together: from an offset to an end offset."""

    partition: int
    start: int
    end: int


class Step(NamedTuple):
    """What one commit copied."""

    runs: Sequence[CopiedRange]
    """The runs, in the order of the copy."""
    ends: Sequence[int]
    """The new partitions' ends after this commit."""
    firsts: Sequence[int]
    """The start offsets of the topic's partitions: earlier records were removed."""

    @classmethod
    def decode(cls, value: bytes) -> "Step":
        runs, ends, firsts = msgpack.unpackb(value)
        return cls([CopiedRange(*run) for run in runs], ends, firsts)


Cut = Mapping[int, int]
"""For each partition, the offset of the first record that a group has not processed."""


class _Group(NamedTuple):
    """A group's position in the old partitions, and the metadata of its offsets."""

    cut: dict[int, int]
    metadata: set[str]


def repartition(
    engine: Engine,
    topic: TopicState,
    partitions: int,
    progress: Progress | None,
    abort_abandoned: transfer.AbortAbandoned,
) -> None:
    """Grow a topic to `partitions`, and move records to the partition of their key; see `Topic.repartition`."""
    if engine.current(topic).partition_count == partitions:  # an earlier call was killed after its last commit
        return
    topic.missing(partitions)
    with engine.reading, engine.snapshot() as transaction:
        _refuse_groups(transaction, topic)
    log_ids = topic.log_ids
    with CleanerLock(engine.here().file, shared=True, timeout=DEFAULT_TIMEOUT):
        engine.flush()  # makes an earlier copy's records visible
        try:
            copy = _Copy(engine, topic, partitions, progress, abort_abandoned)
            deadline = Deadline(transfer.TRANSACTION_TIMEOUT)
            while not copy.finish(is_last_try=deadline.passed()):
                transfer.pause(engine, abort_abandoned)
            for group_id in copy.repeating:
                log().warning(
                    "group %r was lagging when topic %r was repartitioned, and may receive some records again",
                    group_id, topic.name,
                )  # fmt: skip
        except (_ChangedError, OffsetConflictError, UnknownTopicError) as error:
            if engine.current(topic).partition_count != partitions:
                raise TopicSettingsError(
                    f"topic {topic.name!r} was altered, records of it were removed, or another process repartitions "
                    "it. This call changed nothing: try again"
                ) from error
    engine.current(topic)
    engine.wakeup.poke(log_ids[: ARMED_MASK + 1])  # wake readers of the old logs, which then notice


class _ChangedError(Exception):
    """The topic has changed since the copy began."""


class _Copy:
    """The copy of one topic, perhaps unfinished."""

    def __init__(
        self,
        engine: Engine,
        topic: TopicState,
        partitions: int,
        progress: Progress | None,
        abort_abandoned: transfer.AbortAbandoned,
    ) -> None:
        self._engine = engine
        self._abort_abandoned = abort_abandoned
        self._topic = topic
        self._log_ids = topic.log_ids
        self._partitions = KeyPartitions(partitions)
        self._progress = progress
        self._most = commit_size(engine)
        (bounds,) = transfer.ends(engine, [topic])
        self._firsts = [first for first, _ in bounds]
        self._ends_before = [end for _, end in bounds]
        self._superseded = (
            _superseded(engine, topic, bounds, abort_abandoned) if topic.is_compacted else [set()] * len(bounds)
        )
        self._prefix = f"{UNFINISHED}{topic.topic_id.hex()}."
        self._target = self._begun() or engine.create_topic(
            f"{self._prefix}{partitions}", partitions + 1, {"key_index": topic.settings["key_index"]}
        )
        self._reached = list(self._firsts)
        engine.decide(self._start_logs)
        self._base = self._base_of(self._target)
        self._ends: Sequence[int] = [self._base] * partitions
        self.repeating: list[str] = []
        """The groups that may get records again."""
        self._history: list[Sequence[int]] = []
        """For each step, the offsets up to which the topic's partitions were copied by then."""
        for step in self._steps():
            self._record_step(step)

    def _start_logs(self, snapshot: Snapshot) -> list[Append]:
        """Under WRITE: start the new logs at their base offset, unless another call has done so."""
        log_ids = self._target.log_ids[:-1]
        if index.log_end(snapshot.lmdb_transaction, log_ids[0])[0]:
            return []
        base = (max(self._ends_before) // BASE_UNIT + 2) * BASE_UNIT
        return [Append(CATALOG_LOG, catalog.batch_of([catalog.start_fact(one, base) for one in log_ids]))]

    def _base_of(self, target: TopicState) -> int:
        with self._engine.reading, self._engine.snapshot() as transaction:
            return index.log_bounds(transaction, target.log_ids[0])[0]

    def _begun(self) -> TopicState | None:
        """Return the unfinished copy, if it still matches the topic; other copies are deleted.

        The copy of a compacted topic is always deleted: it may have a key whose deletion was compacted away since.
        """
        found = None
        for name in self._engine.topic_names():
            if name.startswith(self._prefix):
                self._target = self._engine.topic(name)
                step = next(self._steps(), None)
                is_same = (
                    not self._topic.is_compacted
                    and name == f"{self._prefix}{self._partitions.partition_count}"
                    and self._target.settings["key_index"] == self._topic.settings["key_index"]
                    and (step is None or step.firsts == self._firsts)
                    and (step is None or self._base_of(self._target) >= max(self._ends_before) + REPARTITION_GAP)
                )
                if is_same:
                    found = self._target
                else:
                    self._engine.delete_topic(name)
        return found

    def _steps(self, first: int = 0) -> Iterator[Step]:
        """Yield all steps so far, including those of earlier calls, or those from a number on."""
        number = self._target.partition_count - 1
        (bounds,) = transfer.ends(self._engine, [self._target])
        for taken in transfer.batches(self._engine, self._target, number, first, bounds[number][1]):
            yield from map(Step.decode, filter(None, opened(taken.batch)[1].values))

    def _record_step(self, step: Step) -> None:
        self._ends = step.ends
        for run in step.runs:
            self._reached[run.partition] = run.end
        self._history.append(tuple(self._reached))

    # Copying

    def advance(self) -> bool:
        """Copy the current records; return False if there were so few that the last commit can copy the rest."""
        (bounds,) = transfer.ends(self._engine, [self._topic])
        self._refuse_changed([first for first, _ in bounds])
        total = sum(end - first for first, end in bounds)
        copied = 0
        found: list[tuple[int, transfer.Taken]] = []
        size = 0
        for one in self._batches([end for _, end in bounds]):
            found.append(one)
            size += one[1].batch.size
            if size >= self._most:
                self._commit(found, total)
                copied += size
                found, size = [], 0
        if found:
            self._commit(found, total)
        return copied > 0

    def finish(self, *, is_last_try: bool) -> bool:
        """Copy everything and switch the topic over; return False if a transaction is open. Then the last try raises
        its error.
        """
        while self.advance():
            pass
        try:
            self._engine.decide(self.last_commit)
        except transfer.OpenTransactionError:
            if is_last_try:
                raise
            return False
        return True

    def _batches(self, ends: Sequence[int], patience: float | None = None) -> Iterator[tuple[int, transfer.Taken]]:
        """Yield the batches that are not copied yet, with their partitions, in append order."""

        def of(partition: int, end: int) -> Iterator[tuple[int, transfer.Taken]]:
            start = self._reached[partition]
            found = transfer.batches(
                self._engine,
                self._topic,
                partition,
                start,
                end,
                patience=patience,
                abort_abandoned=self._abort_abandoned,
            )
            return ((partition, taken) for taken in found)

        def order(one: tuple[int, transfer.Taken]) -> tuple[int, transfer.Order]:
            return _generation(self._topic, one[0], one[1].base_offset), one[1].order

        return merge(*(of(*one) for one in enumerate(ends)), key=order)

    def _commit(self, found: Sequence[tuple[int, transfer.Taken]], total: int) -> None:
        step, appends = self._step(found)
        self._engine.append(appends)
        self._record_step(step)
        if self._progress is not None:
            self._progress(sum(self._reached) - sum(self._firsts), total)

    def _step(self, found: Iterable[tuple[int, transfer.Taken]]) -> tuple[Step, list[Append]]:
        """Return the appends that copy these batches: their parts for the new partitions, and the step itself."""
        appends: list[Append] = []
        runs: list[CopiedRange] = []
        ends = list(self._ends)
        for partition, taken in found:
            end = taken.base_offset + taken.batch.last_offset_delta + 1
            if runs and runs[-1].partition == partition:
                runs[-1] = runs[-1]._replace(end=end)
            else:
                runs.append(CopiedRange(partition, max(taken.base_offset, self._firsts[partition]), end))
            for part in self._parts(partition, taken):
                appends.append(Append(self._target.log_ids[part.partition], part.batch, self._target))
                ends[part.partition] += part.batch.count
        step = Step(runs, ends, self._firsts)
        record = native.encode([msgpack.packb(step)], base_timestamp=clock.now_ms())
        return step, [*appends, Append(self._target.log_ids[-1], record, self._target, len(self._history))]

    def _parts(self, partition: int, taken: transfer.Taken) -> Sequence[Part]:
        is_new = taken.base_offset >= self._ends_before[partition]
        return split(
            taken.batch,
            partition,
            self._partitions,
            base_offset=taken.base_offset,
            start=self._firsts[partition],
            left_out=() if is_new else self._superseded[partition],
        )

    # The last commit

    def last_commit(self, snapshot: Snapshot) -> list[Append]:
        """Under WRITE: copy the rest, give the topic its new logs, and move its groups' offsets there."""
        transaction = snapshot.lmdb_transaction
        topic, target = self._topic, self._target
        catalog.revalidate(transaction, topic, -1)
        self._refuse_changed([index.log_bounds(transaction, log_id)[0] for log_id in topic.log_ids])
        _refuse_groups(transaction, topic)
        _refuse_transactions(transaction, topic)
        ends = [index.log_end(transaction, log_id)[0] for log_id in topic.log_ids]
        if max(ends) + REPARTITION_GAP > self._base:
            raise _ChangedError
        step, appends = self._step(self._batches(ends, patience=0))
        known = self._known_batches(transaction, appends)
        behind = Counter(dict(enumerate(step.ends)))
        for append in known:
            behind[target.log_ids.index(append.log_id)] += append.batch.last_offset_delta + 1
        self.repeating = []
        moved = [
            record
            for group in _groups(transaction, topic, self._engine).items()
            for record in self._moved(*group, step, behind)
        ]
        first, count = target.log_ids[0], self._partitions.partition_count
        history: dict[str, Any] = {"former": [*topic.former, topic.extents], "base": [self._base, count], "grown": []}
        facts = [
            (("topic", target.name), None),
            catalog.topic_fact(topic.name, [[first, count]], topic.overrides, topic, **history),
        ]
        if moved:
            appends.append(Append(OFFSETS_LOG, internal.batch_of(moved)))
        return [*appends, *known, Append(CATALOG_LOG, catalog.batch_of(facts))]

    def _known_batches(self, transaction: lmdb.Transaction, rest: Iterable[Append]) -> list[Append]:
        """Return empty batches that carry the last sequences of Kafka client producers over to the new logs.

        They come after `rest`. None has a greater timestamp than the records before it.
        """
        latest = dict[int, int]()
        for log_id, batch, *_ in rest:
            latest[log_id] = max(batch.max_timestamp, latest.get(log_id, -1))
        appends = []
        for partition, log_id in enumerate(self._topic.log_ids):
            target = self._target.log_ids[partition]
            timestamp = max(index.log_end(transaction, target)[1], latest.get(target, -1))
            for key, value in index.rows(transaction, index.LOG_KEY.pack(index.PRODUCER, log_id)):
                _, _, producer_id = index.PRODUCER_KEY.unpack(key)
                state, kept = index.ProducerState.decode(value), list[tuple[int, int, int]]()
                for one in state.batches:
                    if kept and next_sequence(kept[-1][1], 1) != one[0]:
                        kept.clear()  # a gap, which the new log would refuse
                    kept.append(one)
                for first, last, _ in kept:
                    batch = native.encode(
                        [], base_timestamp=timestamp, last_offset_delta=next_sequence(last, -first),
                        attributes=DELETE_HORIZON, producer_id=producer_id, producer_epoch=state.epoch,
                        base_sequence=first,
                    )  # fmt: skip
                    appends.append(Append(target, batch, self._target))
        return appends

    def _refuse_changed(self, firsts: Sequence[int]) -> None:
        now = self._topic
        is_same = now.log_ids == self._log_ids and now.settings["key_index"] == self._target.settings["key_index"]
        if not is_same or firsts != self._firsts:
            raise _ChangedError

    def _moved(self, group_id: str, group: _Group, last: Step, behind: Mapping[int, int]) -> list[KeyedRecord]:
        """Return a group's offsets in the new partitions, replacing those in the old ones. `behind` holds the
        partitions' ends: the last batches have no records. Metadata that is the same for all partitions is kept.
        """
        topic, encoder, stamp = self._topic, OffsetCommits(group_id), clock.now_ms()
        offsets, is_exact = self._translated(group.cut, last)
        metadata = next(iter(group.metadata)) if len(group.metadata) == 1 else ""
        if not is_exact:
            self.repeating.append(group_id)
            metadata = REPEATS
        return [
            (
                encoder.key(topic.name, partition),
                encoder.value(behind[partition] if offset == end else offset, stamp, metadata, topic_id=topic.topic_id),
            )
            for partition, (offset, end) in enumerate(zip(offsets, last.ends, strict=True))
        ]

    def _translated(self, cut: Cut, last: Step) -> tuple[Sequence[int], bool]:
        """Return, for each new partition, the offset of the first record that the group has not processed; and whether
        it is certain that no processed record follows.
        """
        copied = {run.partition: run.end for run in last.runs}
        history = [*self._history, [copied.get(one, end) for one, end in enumerate(self._reached)]]
        read = [self._next_record(one, cut.get(one, 0), end) for one, end in enumerate(history[-1])]
        number = bisect_left(history, True, key=lambda reached: any(map(gt, reached, read)))
        if number == len(history):
            return last.ends, True
        steps = chain(islice(self._steps(max(0, number - 1)), len(self._history) - max(0, number - 1)), [last])
        ends = list(next(steps).ends) if number else [self._base] * len(last.ends)
        found: dict[int, int] = {}
        is_exact = False
        for reached, step in zip(history[number : number + MAX_SEARCHED_STEPS], steps, strict=False):
            repeats = self._search(step, read, ends, found)
            is_exact = not repeats and not any(map(gt, read, reached))
            if is_exact or repeats:
                break
        return [found.get(partition, end) for partition, end in enumerate(ends)], is_exact

    def _next_record(self, partition: int, offset: int, end: int) -> int:
        """Return an offset of an old partition, moved past transaction markers and other offsets without records."""
        offset = max(offset, self._firsts[partition])
        for taken in transfer.batches(self._engine, self._topic, partition, offset, end, patience=0):
            is_full = taken.batch.count > taken.batch.last_offset_delta and not self._superseded[partition]
            if is_full or any(part.offsets[-1] >= offset for part in self._parts(partition, taken)):
                return max(offset, taken.base_offset)
        return end

    def _search(self, step: Step, read: Sequence[int], ends: list[int], found: dict[int, int]) -> bool:
        """Advance `ends`, those of the new partitions, through a step, and add the offsets of the first records that
        are not `read` to `found`. Return whether a record that was read follows one of them.
        """
        repeats = False
        for run in step.runs:
            for taken in transfer.batches(self._engine, self._topic, run.partition, run.start, run.end, patience=0):
                for part in self._parts(run.partition, taken):
                    count = bisect_left(part.offsets, read[run.partition])
                    repeats |= count > 0 and part.partition in found
                    if count < len(part.offsets):
                        found.setdefault(part.partition, ends[part.partition] + count)
                    ends[part.partition] += len(part.offsets)
        return repeats


def _generation(topic: TopicState, partition: int, offset: int) -> int:
    """Return how many times partitions were added before a record was appended.

    A key changes its partition only then, and this order is exact even for batches that the cleaner has moved.
    """
    return sum(partition >= len(ends) or offset >= ends[partition] for ends in topic.grown)


def _superseded(
    engine: Engine, topic: TopicState, bounds: Sequence[tuple[int, int]], abort_abandoned: transfer.AbortAbandoned
) -> list[set[bytes]]:
    """Return, for each partition of a compacted topic, the keys that have their last record in another one.

    There are such keys if partitions were added, or a sender chose one. Compaction joins batches of different times. So
    the order of batches does not tell which record of such a key is the last; their generations and timestamps do.
    """
    home = KeyPartitions(len(bounds))

    def records() -> Iterator[tuple[int, bytes, tuple[int, int]]]:
        for partition, (first, end) in enumerate(bounds):
            for taken in transfer.batches(engine, topic, partition, first, end, abort_abandoned=abort_abandoned):
                _, columns = opened(taken.batch, taken.base_offset)
                for offset, key, stamp in zip(columns.offsets, columns.keys, columns.timestamps_ms, strict=True):
                    if key is not None and offset >= first:
                        yield partition, key, (_generation(topic, partition, offset), stamp)

    strays: dict[bytes, dict[int, tuple[int, int]]] = {
        key: {} for partition, key, _ in records() if home[key] != partition
    }
    for partition, key, stamp in records() if strays else ():
        if key in strays:
            strays[key][partition] = stamp
    superseded: list[set[bytes]] = [set() for _ in bounds]
    for key, stamps in strays.items():
        last = max(stamps, key=lambda partition: (stamps[partition], partition == home[key]))
        for partition in stamps.keys() - {last}:
            superseded[partition].add(key)
    return superseded


def _groups(transaction: lmdb.Transaction, topic: TopicState, engine: Engine) -> dict[str, _Group]:
    """Under WRITE: how far each group has read, by its committed offsets and what its members have confirmed since.

    Raises the groups' epochs, so that their members take no further batch from the old logs.
    """
    groups: dict[str, _Group] = {}
    topic_ids = NO_TOPIC_ID, topic.topic_id
    for key, value in internal.states(transaction, OFFSETS_LOG, OffsetCommit.KIND.to_bytes(2)):
        found = decode(OFFSETS_LOG, key, value)
        if isinstance(found, OffsetCommit) and found.topic == topic.name and found.topic_id in topic_ids:
            group = groups.setdefault(found.group_id, _Group({}, set()))
            group.cut[found.partition] = found.offset
            group.metadata.add(found.metadata)
    epochs = engine.wakeup.page.epochs
    for place in map(epoch_slot, groups):
        epochs[place] = max(epochs[place] + 1, transaction.id())
    for key, value in internal.states(transaction, OFFSETS_LOG, ConsumerGroupCurrentMemberAssignment.KIND.to_bytes(2)):
        member = decode(OFFSETS_LOG, key, value)
        if isinstance(member, ConsumerGroupCurrentMemberAssignment) and member.group_id in groups:
            file, cut = engine.member_files.find(member.member_id), groups[member.group_id].cut
            confirmed = file.confirmed() if file is not None else {}
            for owned in (member.assigned_partitions, member.partitions_pending_revocation):
                for partition in owned.get(topic.topic_id, ()):
                    cut[partition] = max(confirmed.get(topic.log_id(partition), 0), cut.get(partition, 0))
    return groups


def _refuse_transactions(transaction: lmdb.Transaction, topic: TopicState) -> None:
    """Raise `OpenTransactionError` if one is open that has partitions of this topic, or will commit offsets there."""
    for key, value in internal.states(transaction, TRANSACTION_LOG, b""):
        found = decode(TRANSACTION_LOG, key, value)
        if isinstance(found, TransactionLog) and (
            topic.name in (found.partitions or ()) or any(topic.name == one.topic for one in found.offsets)
        ):
            raise transfer.OpenTransactionError(
                f"topic {topic.name!r} is in an open transaction of transactional_id={found.transactional_id!r}: "
                "commit or abort it, or stop its producer, then retry"
            )


def _refuse_groups(transaction: lmdb.Transaction, topic: TopicState) -> None:
    """Refuse a topic that share groups, or Kafka clients, are reading: their offsets cannot be moved."""
    for key, value in internal.states(transaction, SHARE_LOG, b""):
        found = decode(SHARE_LOG, key, value)
        if isinstance(found, ShareSnapshot) and found.topic_id == topic.topic_id:
            raise UnsupportedError(
                f"topic {topic.name!r} is read by the share group {found.group_id!r}, which tracks its records by "
                "their offsets: let it finish, delete it with `kafkalite group delete`, then retry"
            )
    if any(topic.topic_id in key for key, _ in index.rows(transaction, index.LOCKS)):  # nothing acknowledged yet
        raise UnsupportedError(
            f"a share group has acquired records of topic {topic.name!r}: let it finish, delete it with `kafkalite "
            "group delete`, then try again"
        )
    for group_id in _read_by_clients(transaction, topic.name):
        raise GroupNotEmptyError(
            f"topic {topic.name!r} is read by Kafka clients of the group {group_id!r}, which would continue at their "
            "old offsets: stop them, then retry"
        )


def _read_by_clients(transaction: lmdb.Transaction, topic: str) -> Iterator[str]:
    """Yield the groups, of both protocols, in which Kafka clients read a topic."""
    for kind in (GroupMetadata, ConsumerGroupMemberMetadata):
        for key, value in internal.states(transaction, OFFSETS_LOG, kind.KIND.to_bytes(2)):
            match decode(OFFSETS_LOG, key, value):
                case GroupMetadata(group_id=group_id, members=members):
                    if any(topic.encode() in one.subscription for one in members):
                        yield group_id
                case ConsumerGroupMemberMetadata(group_id=group_id, client_host=host, subscribed_topic_names=names):
                    if host != LOCAL_HOST and topic in names:
                        yield group_id
