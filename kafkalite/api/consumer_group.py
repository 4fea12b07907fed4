"""ConsumerGroup: makes the calling thread a member of a group, and hands out the records of its partitions.

    asking the iterator for more   confirms the records that it handed out before
    break, an exception, leaving   confirm nothing: the next loop or member gets the record in hand again
    a callback that polls          has its records confirmed when the loop goes on that called it

The setting `on_error` decides what happens to a record that cannot be decoded. If its error is raised, the record is in
hand like any other. Any call that asks for more records confirms it, even in a new loop. So it is raised again only if
the member leaves the group at once.

Records are handed out in runs (`in_flight`). The member's file has a position for each of its partitions: all records
before it are confirmed. In the partition in flight, that is the offset of the record in hand. These positions are
committed

- by the background thread every `auto_commit_interval_ms`, and when the member begins to wait for records,
- by the member at the end of a loop, and when it leaves,
- by the process that takes a partition from the member, or removes it after it was killed, in the same step.

When the group changes, the background thread ends the run early. Before the next run, the member applies the group's
decision (`_reconcile`).
"""

import contextlib
import threading
import warnings
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import chain, repeat
from operator import itemgetter, setitem
from types import TracebackType
from typing import Any, Final, Generic, Literal, Self, TypeVar

from kafkalite.api.in_flight import Ending, InFlight, InFlightBatch, Write
from kafkalite.api.topic import Topic
from kafkalite.api.use import Use
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    CorruptRecordError,
    DeserializationError,
    FencedMemberError,
    OffsetOutOfRangeError,
    RecordTooLargeError,
    TransactionStateError,
    noted_on,
)
from kafkalite.formats.records.native import Columns
from kafkalite.formats.schemas.internal_records import check_group_id
from kafkalite.local.groups.assignment import Assignment
from kafkalite.local.groups.dead_letter import DeadLetters, check_dead_letter
from kafkalite.local.groups.heartbeat import members_of_store
from kafkalite.local.groups.member import Membership
from kafkalite.local.groups.step import fence, resolved
from kafkalite.local.groups.subscription import CHOICES, Subscription
from kafkalite.local.read import log_reader
from kafkalite.local.read.iterators import RecordBatch, Runs, decoded
from kafkalite.log import log
from kafkalite.model import Record, TopicPartition
from kafkalite.storage.engine import Engine
from kafkalite.system import background
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import Wait

K = TypeVar("K")
V = TypeVar("V")

Callback = Callable[["ConsumerGroup[Any, Any]", list[TopicPartition]], object]
CLOSE_PATIENCE: Final = 5.0
POLL: Final = "poll"
"""The asker of every `poll`: each call confirms what the call before gave."""
ANYBODY: Final = "anybody"
"""The asker after an error was raised: any request for more confirms the record, even by a new loop."""
_DEALT_WITH: Final = {"skip": "skipped", "dead_letter": "sent to the dead letter topic"}


class ConsumerGroup(Generic[K, V]):
    """A member of a group, from `Store.consumer_group`. For one `with` block and one thread, except `stop`."""

    def __init__(
        self,
        engine: Engine,
        group_id: str,
        subscription: Subscription,
        settings: Mapping[str, Any],
        callbacks: tuple[Callback | None, Callback | None, Callback | None] = (None, None, None),
        *,
        store: object = None,
        wait: Wait | None = None,
    ) -> None:
        check_group_id(group_id)
        self._wait = wait
        self._store = store
        """Held so that the store stays open as long as this group is in use."""
        self.group_id = group_id
        self.settings = dict(settings)
        self._engine = engine
        self._subscription = subscription
        self._on_assigned, self._on_revoked, self._on_lost = callbacks
        self._incarnation = engine.incarnation
        self._member: Membership | None = None
        self._assignment = Assignment(self._engine, self._subscription, self.settings)
        self._letters: DeadLetters | None = None
        self._in_flight: InFlight | InFlightBatch | None = None
        self._taking: int | None = None
        """The partition whose records are being taken. If that is interrupted, its reader is ahead of its position."""
        self._asker: object = None
        self._stops = False
        self._is_synced = False
        self._in_transaction = False
        self._is_worker = False
        self._given_up: set[int] = set()
        """Partitions that were taken away with uncommitted records handed out: a transaction must not rely on them."""
        self._thread = threading.RLock()  # callbacks may commit and seek

    def __del__(self) -> None:
        if getattr(self, "_member", None) is not None and self._incarnation == self._engine.incarnation:
            self._on_revoked = None  # a callback could block the background thread
            background.after(0, self.close)  # not here: the garbage collector may have interrupted a commit
            warnings.warn(
                f"{self!r} was not left: use `with`, or call close()", ResourceWarning, source=self, stacklevel=2
            )

    def __repr__(self) -> str:
        return f"<ConsumerGroup {self.group_id!r}{'' if self._member else ', not entered'}>"

    # Entering and leaving

    def __enter__(self) -> Self:
        self.join()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> None:
        with noted_on(error, f"leaving group {self.group_id!r}"):
            self.close()

    def join(self) -> None:
        """Become a member, as entering the block does; raises `UnknownTopicError`, `FencedMemberError`."""
        with self._use(joins=True):
            if self._member is None:
                self._stops = False
                try:
                    self._join()
                except BaseException:
                    self._withdraw()
                    raise

    def _join(self) -> None:
        names = tuple(sorted(self._subscription.serdes))
        for name in names:
            self._engine.topic(name)  # raises UnknownTopicError
        if (letters := self.settings["dead_letter"]) is not None:
            check_dead_letter(self._engine, letters, self._subscription)
            self._letters = DeadLetters(self._engine, self.group_id, letters)
        has_callbacks = any((self._on_assigned, self._on_revoked, self._on_lost))
        is_passive = not has_callbacks and bool(self.settings["enable_auto_commit"])
        members_of_store(self._engine).expel_dead()
        member = Membership(self._engine, self.group_id, self.settings, is_passive=is_passive)
        try:
            member.join(names, self._subscription.patterns)
        except BaseException:
            member.end()
            raise
        member.interrupts(self._cut)
        members_of_store(self._engine).add(member)
        self._member = member
        self._is_synced = False
        self._reconcile()

    def _withdraw(self) -> None:
        """Undo an entry that failed half way."""
        member, self._member = self._member, None
        self._forget()
        if member is not None:
            self._leave(member, is_final=True)

    def _leave(self, member: Membership, *, is_final: bool) -> None:
        members_of_store(self._engine).remove(member)
        member.leave(is_final=is_final)

    def close(self) -> None:
        """Leave the group: commit the confirmed offsets, give up all partitions. Idempotent; stops a waiting thread."""
        if self._incarnation != self._engine.incarnation or self._member is None or not self._engine.is_open:
            self._member = None
            return
        with self._use(joins=True, patience=CLOSE_PATIENCE) as member:
            if not self.member_id:  # another thread was faster
                return
            self._settle(confirms=False)
            try:
                self._commit_confirmed()
                if self._on_revoked is not None and self._assignment.positions:
                    self._on_revoked(self, self.assignment)
            finally:
                self._member = None
                self._forget()
                self._leave(member, is_final=self.settings["group_instance_id"] is None)

    def _forget(self) -> None:
        self._assignment = Assignment(self._engine, self._subscription, self.settings)
        self._in_flight = None

    def stop(self) -> None:
        """End the loop as if there were no more records. Any thread or signal handler may call it."""
        self._stops = True
        member = self._member
        self._cut()
        if member is not None and self._engine.is_open:
            self._engine.wakeup.poke([member.place])

    def _cut(self) -> None:
        run = self._in_flight
        if run is not None:
            run.cut()

    # Records

    def __iter__(self) -> Iterator[Record[K, V]]:
        """All records, without an end; waits while there are none. `stop()` ends it."""
        return self.records(until=None)

    def records(
        self, *, until: Literal["end"] | None = "end", max_records: int | None = None, timeout: float | None = None
    ) -> Iterator[Record[K, V]]:
        """Records of this member's partitions, each partition's in order.

        `until="end"` ends after the records that were visible at the call: those of this member that `isolation_level`
        shows. `None` continues. `timeout` ends it after so many seconds without a record, `max_records` after so many
        records.

        Raises `DeserializationError` in place of a record that cannot be decoded, unless `on_error` says otherwise. The
        next record, in this loop or another, is the one behind it. Also raises `OffsetOutOfRangeError`, `ClosedError`,
        `ForkedError`, `ConcurrentUseError`.
        """
        asker = object()
        found = chain.from_iterable(Runs(partial(self._next_run, asker, self._ends(until), timeout)))
        if max_records is None:
            return found
        some = map(itemgetter(1), zip(repeat(None, max_records), found, strict=False))  # `islice` ends at an error
        return chain(some, Ending(partial(self._confirm, asker)))

    def _confirm(self, asker: object) -> None:
        """Confirm the last record when a caller asks for more than `max_records`."""
        with self._use():
            if self._asker in (asker, ANYBODY):
                self._settle(confirms=True)

    def batches(
        self, *, until: Literal["end"] | None = None, timeout: float | None = None
    ) -> Iterator[RecordBatch[K, V]]:
        """As `records`, a batch at a time: asking for the next one confirms all of it."""
        asker, ends = object(), self._ends(until)
        return iter(lambda: self._next_batch(asker, ends, None, Deadline(timeout)), None)  # goes on after an error

    def poll(self, max_records: int | None = None, timeout: float | None = 1.0) -> list[Record[K, V]]:
        """Up to `max_records` (`max_poll_records`) of one partition; waits up to `timeout` seconds for the first.

        Confirms the records of the call before. Raises as `records`.
        """
        most = self.settings["max_poll_records"] if max_records is None else max_records
        if type(most) is not int or most < 1:
            raise ConfigError(f"max_records={max_records!r} is not valid: give 1 or more")
        batch = self._next_batch(POLL, None, most, Deadline(timeout))
        return [] if batch is None else list(batch)

    def _next_batch(
        self, asker: object, ends: dict[int, int] | None, most: int | None, deadline: Deadline
    ) -> RecordBatch[K, V] | None:
        with self._use():
            self._ask(asker)
            while (log_id := self._next_partition(ends, deadline)) is not None:
                batch = self._take(log_id, most)
                if batch is not None:
                    self._in_flight = InFlightBatch(log_id, batch.offsets)
                    return batch
            return None

    def _next_run(self, asker: object, ends: dict[int, int] | None, timeout: float | None) -> Iterator[Record[K, V]]:
        """The next run of records; raises StopIteration at the end."""
        with self._use():
            self._ask(asker)
            deadline = Deadline(timeout)
            while (log_id := self._next_partition(ends, deadline)) is not None:
                batch = self._take(log_id, None)
                if batch is not None:
                    self._in_flight = run = InFlight(log_id, batch, self._writer(log_id))
                    if self._stops:
                        run.cut()
                    return run.records
            raise StopIteration

    def _writer(self, _log_id: int) -> Write:
        """Keeps the offset of the record in hand, where it outlives this process."""
        file = self._entered().file
        return partial(setitem, file.words, file.at)

    def _ask(self, asker: object) -> None:
        """Confirm what this asker was given before, and note it as the present asker."""
        self._settle(confirms=self._asker in (asker, ANYBODY))
        self._asker = asker

    def _ends(self, until: object) -> dict[int, int] | None:
        """The present end of each subscribed partition, by log id; None to read without an end."""
        if until is None:
            return None
        if until != "end":
            raise ConfigError(f"until={until!r} is not valid: give 'end', or None to go on for ever")
        self._engine.use()
        member = self._member
        if member is not None and self._engine.positions().catalogue != member.catalogue:
            self._is_synced = False  # topics came or went: apply that before the next read
        ends: dict[int, int] = {}
        for name in resolved(self._engine, tuple(self._subscription.serdes), self._subscription.patterns):
            topic = self._engine.topic(name)
            found = log_reader.bounds(self._engine, topic, range(topic.partition_count))
            ends.update((topic.log_ids[number], end) for number, (_, end) in found.items())
        return ends

    # Runs

    def _hold(self, log_id: int, most: int | None) -> Columns | None:
        """Take a partition's next records; None if there are none, or the group has just changed."""
        member = self._entered()
        columns = self._assignment.next_columns(log_id, most)
        if columns is None:
            member.file.move(log_id, self._assignment.positions[log_id])  # behind control batches
            return None
        member.file.begin(log_id, columns.offsets[0])
        fence()
        if member.has_changed() or self._stops:
            member.file.end()
            self._assignment.go_to(log_id, self._assignment.positions[log_id])
            return None
        return columns

    def _take(self, log_id: int, most: int | None) -> RecordBatch[K, V] | None:
        """A partition's next records, held and decoded; None if there are none to hand out."""
        self._taking = log_id
        try:
            columns = self._hold(log_id, most)
        except CorruptRecordError:  # the reader has moved behind the damage
            self._taking = None
            raise
        if columns is None:
            self._taking = None
            return None
        return self._decoded(log_id, columns)

    def _decoded(self, log_id: int, columns: Columns) -> RecordBatch[K, V] | None:
        """These records up to the first that cannot be decoded. None if that is the first, which was dealt with."""
        reader = self._assignment.readers[log_id]
        assert reader.fetched is not None
        try:
            return decoded(reader, reader.fetched, columns)
        except DeserializationError as error:
            if error.record is None:  # one by one they can be decoded: the user's serde is not consistent
                raise
            good = bisect_left(columns.offsets, error.record.offset)
            if not good:
                self._refuse(log_id, self._assignment.shortened(log_id, columns, 1), error)
                return None
        return decoded(reader, reader.fetched, self._assignment.shortened(log_id, columns, good))

    def _refuse(self, log_id: int, columns: Columns, error: DeserializationError) -> None:
        """Do what `on_error` says with the partition's next record, which cannot be decoded."""
        policy, text = self.settings["on_error"], str(error)
        if policy == "dead_letter":
            try:
                self._send_letter(log_id, columns.offsets[0], f"cannot be decoded: {text}", 0)
            except FencedMemberError:  # the partition is another member's by now
                self._assignment.go_to(log_id, columns.offsets[0])
                self._is_synced = False
                return
            except RecordTooLargeError as too_large:
                policy, text = "raise", f"{text}; it does not fit the dead letter topic: {too_large}"
        self._in_flight = InFlightBatch(log_id, columns.offsets)
        if policy == "raise":
            self._asker = ANYBODY
            raise DeserializationError(
                f"{text}; the next record is the one behind it. To go on without an error give {CHOICES}", error.record
            ) from error
        log().warning("group %r: %s; %s", self.group_id, text, _DEALT_WITH[policy])
        self._settle(confirms=True)

    def _send_letter(self, log_id: int, offset: int, why: str, tries: int) -> None:
        """Send one of the records that were taken last to the dead letter topic, and commit its offset."""
        assert self._letters is not None
        self._letters.send(self._entered(), self._assignment.readers[log_id], offset, why, tries)

    def _settle(self, *, confirms: bool) -> None:
        """Write the position of the records in hand: behind the last one, or with `confirms=False` before it."""
        run, taking = self._in_flight, self._taking
        if run is None and taking in self._assignment.readers:
            self._assignment.go_to(taking, self._assignment.positions[taking])
        if run is not None and run.log_id in self._assignment.readers:
            position = run.position(confirms=confirms)
            if position > run.columns[-1]:
                self._assignment.positions[run.log_id] = position
            else:
                self._assignment.go_to(run.log_id, position)
            if self._member is not None:
                self._member.file.move(run.log_id, position)
                self._member.file.end()
        self._in_flight = self._taking = None  # last: if Ctrl-C interrupts this, the next call does it again

    # Turns

    def _next_partition(self, ends: dict[int, int] | None, deadline: Deadline) -> int | None:
        """The partition whose turn it is; waits for one. None at the end, or when the deadline passes."""
        asker = self._asker
        self._entered().works()  # the next record may have the last one's offset, and so show no progress
        while True:
            self._reconcile()
            if self._in_flight is not None:  # a callback asked for records, and now the loop asks for more
                self._settle(confirms=self._asker in (POLL, ANYBODY))
            self._asker = asker
            if self._stops:
                self._stops = False
                return None
            try:
                log_id = self._assignment.ready(ends)
            except OffsetOutOfRangeError:
                for lost in self._assignment.lost():
                    with contextlib.suppress(FencedMemberError):
                        self._assignment.reset(self._entered(), lost)
                continue
            if log_id is not None:
                return log_id
            if ends is not None and self._assignment.extend(ends):
                continue
            if (ends is not None and self._is_at(ends)) or deadline.passed():
                if self._commit_confirmed() or not self._entered().has_changed():  # the latter: a callback is asking
                    return None
            else:
                self._wait_for_more(self._entered(), ends, deadline)

    def _is_at(self, ends: Mapping[int, int]) -> bool:
        """Whether this member has read all its partitions, and does not wait for its first ones."""
        member = self._entered()
        return (bool(member.owned) or member.is_settled) and self._assignment.is_at(ends)

    def _wait_for_more(self, member: Membership, ends: Mapping[int, int] | None, deadline: Deadline) -> None:
        member.waits()
        logs = self._assignment.readable(ends)

        def ready() -> bool:
            try:
                return self._stops or member.has_changed() or any(map(self._assignment.has_next, logs))
            except OffsetOutOfRangeError:  # the next look for records handles it
                return True

        wait = self._wait or self._engine.wakeup.wait
        try:
            wait([*logs, member.place], ready, deadline)
        finally:
            member.works()

    # The group's changes

    def _entered(self) -> Membership:
        if (member := self._member) is None:
            raise ClosedError(f"group {self.group_id!r} is used outside of its block: enter it with `with`")
        return member

    def _reconcile(self) -> None:
        """Apply the group's decisions: give up partitions, begin new ones. A removed member joins again."""
        member = self._entered()
        if self._is_synced and not member.has_changed():
            return
        try:
            self._apply(member)
        except BaseException:  # a part may not be applied: the next call begins anew
            self._is_synced = False
            raise

    def _apply(self, member: Membership) -> None:
        epochs = dict.fromkeys(member.owned, member.applied_epoch)  # at which each position was up to date
        while True:
            try:
                assigned, revoked = member.sync()
            except FencedMemberError:
                self._lose()
                return
            if revoked:
                self._give_up(member, revoked)
                continue
            gained = assigned - member.owned.keys()
            if not gained:
                break
            epochs |= dict.fromkeys(gained, member.epoch)
            self._gain(member, gained)
        if self.settings["enable_auto_commit"]:  # only then can a partition go to another member and back unnoticed
            if kept := [log_id for log_id, epoch in epochs.items() if epoch != member.epoch]:
                self._assignment.catch_up(member, kept)
            member.file.keep(self._assignment.positions)
        member.applied()
        self._is_synced = True

    def _give_up(self, member: Membership, revoked: frozenset[int]) -> None:
        names = self._names(revoked)
        if self._on_revoked is not None and names:
            if self.settings["enable_auto_commit"]:
                offsets = self._assignment.uncommitted(member)
                with contextlib.suppress(FencedMemberError):
                    member.commit({log_id: offset for log_id, offset in offsets.items() if log_id in revoked})
            self._on_revoked(self, names)
        self._given_up |= revoked & self._assignment.uncommitted(member).keys()
        self._assignment.drop(revoked)
        member.release(revoked)

    def _gain(self, member: Membership, gained: frozenset[int]) -> None:
        with contextlib.suppress(FencedMemberError):  # a step has taken some away already: the next look notices
            self._assignment.begin(member, member.take(gained))
        if self._on_assigned is not None:
            self._on_assigned(self, self._names(gained))

    def _lose(self) -> None:
        """The group has removed this member, and its partitions belong to others: join again."""
        member, lost = self._entered(), self.assignment
        log().warning(
            "group %r has removed this member, which joins again; its unconfirmed records are repeated. If one record "
            "takes longer than max_poll_interval_ms=%d, raise that setting",
            self.group_id, self.settings["max_poll_interval_ms"],
        )  # fmt: skip
        members_of_store(self._engine).remove(member)
        self._cut()
        self._forget()
        member.end()
        callback = self._on_lost or self._on_revoked
        if callback is not None and lost:
            callback(self, lost)
        self._join()

    # Offsets

    def _commit_confirmed(self) -> bool:
        """Commit the confirmed positions; return False if the group has just changed, and must be looked at first."""
        return not self.settings["enable_auto_commit"] or self._entered().commit_confirmed()

    def commit(
        self,
        offsets: Mapping[TopicPartition, int] | None = None,
        *,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> None:
        """Commit `offsets`, the *next* ones, or all records that were handed out, the one in hand included.

        `metadata` is kept with the given offsets. Raises `FencedMemberError`, committing nothing, unless this member
        owns all these partitions, and has owned them since it got its last record. Raises `TransactionStateError` while
        a transaction holds them, and `OffsetOutOfRangeError` for an offset from before a repartition.
        """
        with self._use() as member:
            self._refuse_transaction("commit()")
            if offsets is not None:
                said = {self._log_of(one): text for one, text in (metadata or {}).items()}
                wanted = {self._log_of(one): offset for one, offset in offsets.items()}
                member.commit(wanted, said, is_given=True)
                return
            member.commit(self._handed_out(), is_handed_out=True)
            self._given_up.clear()
            if self._in_flight is not None:
                self._in_flight.commit()

    def _refuse_transaction(self, call: str) -> None:
        if self._in_transaction:
            raise TransactionStateError(f"{call} of {self!r} while a transaction holds its offsets: end that first")

    def _handed_out(self) -> dict[int, int]:
        """The offsets behind the uncommitted records that were handed out, by log id."""
        wanted = self._assignment.uncommitted(self._entered())
        if self._in_flight is not None:
            wanted[self._in_flight.log_id] = self._in_flight.position(confirms=True)
        return wanted

    def committed(self) -> dict[TopicPartition, int | None]:
        """The group's committed offsets of this member's partitions; None where there is none."""
        with self._use() as member:
            owned = [member.owned[log_id] for log_id in self._assignment.positions]
            return {TopicPartition(topic.name, number): member.committed(topic, number) for topic, number in owned}

    def position(self) -> dict[TopicPartition, int]:
        """The next offset of each of this member's partitions. If a record is in hand, its offset."""
        with self._use() as member:
            found = dict(self._assignment.positions)
            if self._in_flight is not None:
                found[self._in_flight.log_id] = self._in_flight.position(confirms=False)
            owned = [(log_id, member.owned[log_id]) for log_id in self._assignment.positions]
            return {TopicPartition(topic.name, number): found[log_id] for log_id, (topic, number) in owned}

    @property
    def member_id(self) -> str:
        """This member's id in the group; "" outside of the block."""
        return self._member.member_id if self._member is not None else ""

    @property
    def assignment(self) -> list[TopicPartition]:
        """This member's partitions, sorted."""
        return self._names(self._assignment.positions)

    def seek(self, partition: TopicPartition, offset: int | Literal["earliest", "latest"]) -> None:
        """Continue at another offset of a partition, despite a record in hand; raises `OffsetOutOfRangeError`."""
        with self._use() as member:
            self._refuse_transaction("seek()")
            log_id = self._log_of(partition)
            first, end = self._assignment.bounds(log_id)
            wanted: Any = {"earliest": first, "latest": end}.get(offset, offset) if isinstance(offset, str) else offset
            if type(wanted) is not int or not first <= wanted <= end:
                raise OffsetOutOfRangeError(
                    f"offset {offset!r} is outside of {partition[0]!r}, partition {partition[1]}, which has offsets "
                    f"{first} to {end}"
                )
            if self._in_flight is not None and self._in_flight.log_id == log_id:
                self._in_flight.cut()
                self._in_flight = None
                member.file.end()
            self._assignment.go_to(log_id, wanted)
            member.moved(log_id, wanted)
            if self.settings["enable_auto_commit"]:  # at once: `catch_up` takes the group's offset if that is ahead
                with contextlib.suppress(FencedMemberError):  # it is another member's by now: the next look notices
                    member.commit({log_id: wanted})

    def pause(self, partitions: Iterable[TopicPartition]) -> None:
        """Hand out no records of these partitions until `resume`."""
        with self._use():
            self._assignment.paused.update(map(self._log_of, partitions))
            if self._in_flight is not None and self._in_flight.log_id in self._assignment.paused:
                self._in_flight.cut()

    def resume(self, partitions: Iterable[TopicPartition]) -> None:
        """Hand out records of these partitions again."""
        with self._use():
            self._assignment.paused.difference_update(map(self._log_of, partitions))

    def lag(self) -> dict[TopicPartition, int]:
        """How many offsets this member has still to read in each of its partitions."""
        positions = self.position()
        with self._use():
            return {one: self._assignment.lag(self._log_of(one), position) for one, position in positions.items()}

    def members(self) -> dict[str, list[TopicPartition]]:
        """All members of the group, with their partitions."""
        with self._use() as member:
            return member.everybody()

    def _log_of(self, partition: TopicPartition) -> int:
        if not isinstance(partition, tuple) or len(partition) != 2:
            raise ConfigError(
                f"{partition!r} is not a partition: give its topic too, as in TopicPartition('orders', 0)"
            )
        for log_id, (topic, number) in self._entered().owned.items():
            if (topic.name, number) == tuple(partition):
                return log_id
        raise FencedMemberError(
            f"{partition[0]!r}, partition {partition[1]}, is not this member's: its partitions are {self.assignment}"
        )

    def _names(self, logs: Iterable[int]) -> list[TopicPartition]:
        owned = self._member.owned if self._member is not None else {}
        found = [owned[log_id] for log_id in logs if log_id in owned]
        return sorted(TopicPartition(topic.name, number) for topic, number in found)

    def _use(self, *, joins: bool = False, patience: float = 0) -> Use:
        return Use(self, joins=joins, patience=patience)

    # Workers

    def run(
        self,
        handler: Callable[[Record[K, V]], object],
        *,
        workers: int = 1,
        retries: int = 3,
        job_timeout: float | None = None,
        on_error: Literal["raise", "skip", "dead_letter"] | None = None,
        dead_letter: "str | Topic[Any, Any] | None" = None,
        until: Literal["end"] | None = None,
    ) -> None:
        """Handle the group's records in `workers` spawned processes, until SIGTERM, Ctrl-C or `stop()`. Do not enter
        the group.

        `handler` is importable (defined at the top of a module) and takes a record; returning confirms it. If it
        raises, the record is tried `retries` times more, with growing delays. A record is given up if all tries failed,
        if it killed its worker three times, or if it cannot be decoded. Then `on_error` decides: "raise" ends the pool
        with a `WorkerError` that names the record, "skip" logs it, "dead_letter" sends it to the topic `dead_letter` in
        the commit of its offset. Without either argument the group's own settings apply.

        A worker stays in the group for as long as its handler runs: `max_poll_interval_ms` does not apply. With
        `job_timeout` (seconds), a worker whose handler takes longer is killed: that is logged, and counts as a try.

        Crashed workers are restarted. On a signal, workers finish the records in hand; a second signal ends them at
        once. `until="end"` ends after the records that existed at the start.

        Raises `ConfigError`, `ConcurrentUseError`, `UnknownTopicError`, `WorkerError`.
        """
        from kafkalite.api.workers import pool  # noqa: PLC0415  (which makes members itself, in its processes)

        pool.run(
            self,
            handler,
            workers=workers,
            retries=retries,
            job_timeout=job_timeout,
            on_error=on_error,
            dead_letter=dead_letter,
            until=until,
        )

    def _opener(self) -> Callable[[], object]:
        """A function with which a worker opens the first argument of this class."""
        return self._engine.opener()

    def _log_id_in_hand(self) -> int:
        """The number by which all workers know the partition of the record in hand."""
        assert self._in_flight is not None
        return self._in_flight.log_id
