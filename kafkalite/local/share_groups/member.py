"""A member of a share group: which records it has acquired and handed out, and how it acknowledges them.

    acquired, `_ready`  --take-->  in hand, `hand`  --accept, release, reject-->  noted, `_noted`  --visit-->  written

`share_group` has the public class. The next acquisition commits the noted acknowledgements; without one, the background
thread does so within 100 ms. A member acquires as many records as it processes in about `BATCH_SECONDS`, so slow work
is shared evenly and fast work costs little. Acquired records that were never handed out return to the group, and that
delivery is not counted.

`_visiting` lets one thread at a time step the store: a user's thread or the background thread. `_lock` guards the lists
above, briefly. `_visiting` is taken before `_lock`.
"""

import threading
import weakref
from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kafkalite.errors import ClosedError, CorruptRecordError, InvalidRecordStateError
from kafkalite.formats.serde import BatchSerde, resolve, resolve_key
from kafkalite.local.share_groups.records import Item, SharePartitionReader
from kafkalite.local.share_groups.state import Letters, SharePartitionKey, ShareState, Survey, Visit
from kafkalite.local.share_groups.state_machine import MAX_OFFSET, Acknowledgement, Span, Verb
from kafkalite.log import log
from kafkalite.model import Record
from kafkalite.storage.catalogue import TopicState
from kafkalite.storage.commit import Append, Operation
from kafkalite.storage.encoder import TopicEncoder
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal import SHARE_LOG
from kafkalite.storage.snapshot import WritableSnapshot
from kafkalite.system import background, clock, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.member_file import new_name
from kafkalite.system.wakeup import Wait

MAX_ACQUIRED: Final = 4096
MAX_ACQUIRED_BYTES: Final = 4 << 20
BATCH_SECONDS: Final = 0.1
PREFETCH_SECONDS: Final = 0.5
"""How long a pool's worker keeps records that it has not started. After that, other workers may take them."""
WRITE_SECONDS: Final = 0.1
RETRY_SECONDS: Final = 1.0
LETTERS_AT_ONCE: Final = 500
UNDECIDED_MS: Final = 200
"""How long a member takes no records behind one that belongs to an open transaction."""


Ends = Mapping[SharePartitionKey, int] | None


class ShareSource(NamedTuple):
    """A topic of a share group: its state, and the serdes of its handle."""

    topic: TopicState
    key: BatchSerde[Any]
    value: BatchSerde[Any]


class Hand:
    """The records that one iterator, or the last `poll`, handed out and nobody has acknowledged yet."""

    __slots__ = ("held", "is_poll")

    def __init__(self, *, is_poll: bool = False) -> None:
        self.held: dict[tuple[str, int, int], Item] = {}
        self.is_poll = is_poll


class ShareMember:
    """One member, from entering to leaving. `stop` and the acknowledging methods may be called from any thread."""

    def __init__(
        self,
        engine: Engine,
        group_id: str,
        sources: Sequence[ShareSource],
        *,
        max_delivery_count: int,
        acquire_timeout_ms: int,
        dead_letter: TopicState | None,
    ) -> None:
        self.engine = engine
        self.group_id = group_id
        self.forks = lifecycle.forks
        self.archived_count = 0
        self.is_stopped = self.is_closed = False
        self.is_worker = False
        """Whether this is a pool's worker, whose locks the supervisor renews."""
        self.hand = Hand()
        self.pace = Pace()
        self.wait: Wait = engine.wakeup.wait
        self._sources = list(sources)
        self._known = [0] * len(self._sources)
        self._dead_letter = (
            None if dead_letter is None
            else TopicEncoder(dead_letter, resolve_key(None), resolve(None), engine.current)
        )  # fmt: skip
        self._state = ShareState(
            engine, group_id,
            max_delivery_count=max_delivery_count, acquire_timeout_ms=acquire_timeout_ms,
            has_dead_letter=dead_letter is not None,
        )  # fmt: skip
        self._readers: dict[SharePartitionKey, SharePartitionReader] = {}
        self._undecided: dict[SharePartitionKey, tuple[int, int]] = {}
        """Where a record of an open transaction is the first that cannot be read yet, and when to look again (ms since
        boot).
        """
        self._touched: set[SharePartitionKey] = set()
        self._turn = 0
        self._visiting = threading.RLock()
        self._lock = threading.RLock()
        lifecycle.register_lock(self._visiting)
        lifecycle.register_lock(self._lock)
        self._ready: deque[Item] = deque()
        self._noted: dict[SharePartitionKey, list[Acknowledgement]] = {}
        self._messages: dict[SharePartitionKey, dict[int, str]] = {}
        """Why records are rejected, by offset, for their dead letters."""
        self._refused: list[str] = []
        self._is_due = False

    @property
    def is_here(self) -> bool:
        """Whether this is the process that entered the group, with the store still open."""
        return self.forks == lifecycle.forks and self.engine.is_open

    @property
    def member_id(self) -> str:
        """The name under which this member holds locks, once it has entered."""
        return self._state.owner

    def renew_for(self, member_ids: Container[str], timeout: float) -> None:
        """Renew the locks of other members of this group. This member need not have entered."""
        keys = self.keys()

        def decide(transaction: WritableSnapshot) -> Sequence[Append]:
            self._state.renew(transaction, keys, member_ids)
            return ()

        self.engine.decide(decide, timeout, waits=False)

    def enter(self) -> None:
        """Join the group, and make it a share group. Raises `ConfigError` when it is a consumer group with members."""
        self.engine.use()  # in a forked child this opens the store again, with member files of its own
        topics = [source.topic.name for source in self._sources]
        self._file = self.engine.member_files.create(new_name())
        try:
            self.engine.decide(lambda transaction: self._state.enter(transaction, f"share-{self._file.name}", topics))
        except BaseException:
            self.engine.member_files.end(self._file)
            raise

    def leave(self) -> None:
        """Write the acknowledgements, release the records in hand, and return those never handed out."""
        self.is_closed = True
        self.poke()  # wakes a thread that waits
        with self._lock:
            for item in self.hand.held.values():
                self._note(item, Verb.RELEASE)
            self.hand.held.clear()
            self._give_back()
        try:
            self._visit(leaves=list(self._touched), is_last=True)
        finally:  # if that failed, the records in hand are free as if this process had ended
            self.engine.member_files.end(self._file)

    def stop(self) -> None:
        """End the running loop. Takes no lock, so a signal handler may call it."""
        self.is_stopped = True
        self.poke()

    def poke(self) -> None:
        """Wake everybody who waits for records of these topics, this member included."""
        self.engine.wakeup.poke([key.log_id for key in list(self._readers)])

    # In hand

    def new_hand(self, hand: Hand) -> None:
        """Begin an iterator or a poll: the records that the former one left in hand are handed out again, first.

        A record that could not be decoded is rejected instead, or else the new loop would raise it again.
        """
        with self._lock:
            for item in reversed(self.hand.held.values()):
                if item.error is None:
                    self._ready.appendleft(item._replace(was_handed_out=True))
                else:
                    self._note(item, Verb.REJECT)
            self.hand.held.clear()
            self.hand = hand
        if self._noted:
            self._write_later()

    def confirm(self, *, is_poll: bool) -> None:
        """Accept what was handed out, as more is asked for; reject records that could not be decoded."""
        hand = self.hand
        if hand.held and hand.is_poll is is_poll:
            with self._lock:
                for item in hand.held.values():
                    self._note(item, Verb.ACCEPT if item.error is None else Verb.REJECT)
                hand.held.clear()
            self._write_later()

    def take(self) -> Item | None:
        """Take the next record that is ready in hand. Skips those whose locks have ended: other members may have
        them.
        """
        now_ms = clock.boot_ms()
        with self._lock:
            while self._ready:
                item = self._ready.popleft()
                if item.until_ms > now_ms:
                    record = item.record
                    self.hand.held[record.topic, record.partition, record.offset] = item
                    return item
                if self.is_worker:  # its lock was probably renewed
                    self._note(item, Verb.RETURN)
        return None

    def put_back(self, item: Item) -> None:
        """Take a record out of the hand again; it is the next one that is ready."""
        record = item.record
        with self._lock:
            del self.hand.held[record.topic, record.partition, record.offset]
            self._ready.appendleft(item)

    def withdraw(self) -> None:
        """Return all records to the group, those in hand too: they were taken for a task that never got them."""
        with self._lock:
            self._ready.extendleft(reversed(self.hand.held.values()))
            self.hand.held.clear()
            self._give_back()
        self._visit()

    def give_back(self) -> None:
        """Return the records that are ready to the group, and write the acknowledgements."""
        with self._lock:
            self._give_back()
        self._visit()

    def _give_back(self) -> None:
        """Under `_lock`."""
        for item in self._ready:
            self._note(item, Verb.RELEASE if item.was_handed_out else Verb.RETURN)
        self._ready.clear()

    # Acknowledging

    def acknowledge(self, record: Record[Any, Any], verb: Verb, delay: float = 0.0, message: str | None = None) -> None:
        """Acknowledge a record; raises `InvalidRecordStateError` unless it is in hand, and still locked.

        `message` goes into its dead letter.
        """
        with self._lock:
            item = self.hand.held.pop((record.topic, record.partition, record.offset), None)
            if item is None or (item.until_ms <= clock.boot_ms() and not self.is_worker):
                why = "is not in hand" if item is None else "was in hand for so long that its lock has ended"
                raise InvalidRecordStateError(
                    f"offset {record.offset} of topic {record.topic!r}, partition {record.partition}, {why}: it is "
                    "finished already, or delivered again; allow more time with acquire_timeout_ms="
                )
            self._note(item, verb, -int(-delay * 1000 // 1))
            if message is not None and self._dead_letter is not None:
                self._messages.setdefault(item.key.share_partition, {})[record.offset] = message
        self._write_later()

    def commit(self) -> None:
        """Write the acknowledgements now; raises `InvalidRecordStateError` for those that came too late since the last
        call.
        """
        self._visit()
        with self._lock:
            refused, self._refused = self._refused, []
        if refused:
            raise InvalidRecordStateError(
                f"the share group {self.group_id!r} refused late acknowledgements ({'; '.join(refused)}): the "
                "records are delivered again; allow more time with acquire_timeout_ms="
            )

    def _note(self, item: Item, verb: Verb, delay_ms: int = 0) -> None:
        """Note an acknowledgement, to be written with the next visit. Under `_lock`."""
        offset = item.record.offset
        _add(self._noted.setdefault(item.key.share_partition, []), Acknowledgement(offset, offset, verb, delay_ms))

    def _write_later(self) -> None:
        """Have the background thread write the acknowledgements, unless a visit does so first."""
        if not self._is_due:
            self._is_due = True
            background.after(WRITE_SECONDS, self._task(self._write_now))

    @staticmethod
    def _task(method: Callable[..., None], *arguments: object) -> Callable[[], None]:
        """A background task that does not keep this member alive."""
        reference = weakref.WeakMethod(method)

        def task() -> None:
            alive = reference()
            if alive is not None:
                alive(*arguments)

        return task

    def _end_prefetch(self, until_ms: int) -> None:
        """Return the records of an acquisition that are still waiting, so that a slow job does not hold them up."""
        with self._lock:
            if not self._ready or self._ready[0].until_ms > until_ms:
                return
            self._give_back()
        self._write_later()

    def _write_now(self) -> None:
        self._is_due = False
        if self.is_closed or not self.is_here or not self._noted:
            return
        try:
            self._visit()
        except ClosedError:
            return
        except Exception as error:  # noqa: BLE001  (they stay noted; `commit` and `close` raise the error)
            log().warning("share group %r cannot acknowledge yet: %s", self.group_id, str(error))
            self._is_due = True
            background.after(RETRY_SECONDS, self._task(self._write_now))

    # Acquiring

    def keys(self) -> list[SharePartitionKey]:
        """All partitions of the topics, including new ones. Each call begins with another partition."""
        for number, source in enumerate(self._sources):
            topic = self.engine.current(source.topic)
            for partition in range(self._known[number], topic.partition_count):
                key = SharePartitionKey(self.group_id, topic, partition)
                self._readers[key] = SharePartitionReader(self.engine, key, source.key, source.value)
            self._known[number] = topic.partition_count
        keys = list(self._readers)
        self._turn = (self._turn + 1) % len(keys)
        return keys[self._turn :] + keys[: self._turn]

    def _has_grown(self) -> bool:
        """Whether the topics have, as of the last look, partitions that are not yet among `keys`."""
        return any(
            source.topic.partition_count > known for source, known in zip(self._sources, self._known, strict=True)
        )

    def ends(self) -> Ends:
        """The visible end of every partition."""
        return self._state.ends(self.keys())

    def unfinished(self) -> dict[SharePartitionKey, int]:
        """How many records of each partition are not finished."""
        return {key: one.unfinished for key, one in self._state.progress(self.keys()).items()}

    def describe(self) -> list[dict[str, object]]:
        """The state of the partitions, as plain data."""
        return self._state.describe(self.keys())

    def fetch(self, want: int, ends: Ends, deadline: Deadline) -> bool:
        """Acquire and read records, or wait until there may be some. False if there is nothing more to wait for."""
        keys, readable = self.keys(), self._readable(ends)
        survey = self._state.survey(keys, readable)
        if survey.candidates or self._noted:
            visit = self._visit(survey.candidates, want, readable)
            if visit.taken:
                return True
            survey = self._state.survey(keys, readable)
        if survey.candidates:
            return True
        if (ends is not None and not survey.unfinished) or deadline.passed():
            return False
        self._wait(survey, ends, deadline)
        return True

    def _readable(self, ends: Ends) -> Ends:
        """These ends, but none behind a record of an open transaction, as of the last look."""
        now_ms = clock.boot_ms()
        first = {key: offset for key, (offset, until_ms) in self._undecided.items() if until_ms > now_ms}
        if not first:
            return ends
        known = dict.fromkeys(self._readers, MAX_OFFSET) if ends is None else ends
        return {key: min(end, first.get(key, MAX_OFFSET)) for key, end in known.items()}

    def next_count(self) -> int:
        """How many records to acquire next, by the member's pace and the size of records."""
        size = max((reader.average_size for reader in self._readers.values()), default=0)
        return max(1, min(self.pace.next(), MAX_ACQUIRED_BYTES // max(1, size)))

    def _wait(self, survey: Survey, ends: Ends, deadline: Deadline) -> None:
        """Sleep until a record is published or released, a lock or its owner's process ends, or the deadline passes."""
        keys = list(self._readers)
        log_ids = [key.log_id for key in keys]
        if ends is not None:
            log_ids.append(SHARE_LOG)  # only a wait for the end depends on what others finish
        seconds = deadline.timeout()
        if survey.look_again is not None:
            soon = max(0, survey.look_again - clock.boot_ms() + 1) / 1000
            seconds = soon if seconds is None else min(seconds, soon)

        def ready() -> bool:
            if self.is_stopped or self.is_closed:
                return True
            now = self._state.survey(keys, self._readable(ends))
            return bool(now.candidates) or (ends is not None and not now.unfinished) or self._has_grown()

        self.wait(log_ids, ready, Deadline(seconds))

    # Visiting the store

    def _visit(
        self,
        candidates: Sequence[SharePartitionKey] = (),
        max_records: int = 0,
        ends: Ends = None,
        *,
        leaves: Sequence[SharePartitionKey] = (),
        is_last: bool = False,
    ) -> Visit:
        """Write acknowledgements, acquire and read records, and send archived ones to the dead letter topic."""
        with self._visiting:
            if self.is_closed and not is_last:
                raise ClosedError(f"the share group {self.group_id!r} was closed meanwhile: enter it again")
            with self._lock:
                noted, self._noted = self._noted, {}
                messages, self._messages = self._messages, {}
            visit = Visit(noted, candidates, max_records, ends, leaves, is_last)
            self._touched.update(candidates)
            if is_last or visit.partitions():
                self._commit(visit)
            if visit.taken:
                self._read(visit)
            if visit.archiving:
                self._bury(visit.archiving, messages)
        return visit

    def _commit(self, visit: Visit) -> None:
        operation = Operation(decide=self._state.decide(visit))
        try:
            self.engine.commit(operation)
        finally:
            if operation.is_done and operation.error is None:
                self._settle(visit)
            else:
                self._note_again(dict(visit.acknowledgements))

    def _note_again(self, noted: dict[SharePartitionKey, Sequence[Acknowledgement]]) -> None:
        """Note acknowledgements again whose commit failed."""
        with self._lock:
            for key, earlier in noted.items():
                self._noted[key] = [*earlier, *self._noted.get(key, ())]

    def _settle(self, visit: Visit) -> None:
        """Report what a committed visit refused and archived, and wake members for released records."""
        for key, refused in visit.refused:
            if refused.verb not in (Verb.RETURN, Verb.SKIP):
                what = f"{refused.verb} offsets {refused.first} to {refused.last} of {_name(key)}"
                log().warning("share group %r: too late to %s", self.group_id, what)
                with self._lock:
                    self._refused.append(what)
        self.archived_count += report_archived(self.group_id, visit)
        if visit.freed:
            self.engine.wakeup.poke([key.log_id for key in visit.freed])

    def _read(self, visit: Visit) -> None:
        """Read the acquired records. Raises the first damage, and releases the records behind it."""
        failure: CorruptRecordError | None = None
        items: list[Item] = []
        noted: list[tuple[SharePartitionKey, Acknowledgement]] = []
        for key, one in visit.taken:
            run = self._readers[key].read(one.first, one.last, one.delivery_count, one.until_ms)
            items += run.items
            noted += [(key, Acknowledgement(first, last, Verb.SKIP)) for first, last in run.gaps]
            if run.unread_from is not None:
                failure = failure or run.error
                verb = Verb.RELEASE if run.error is not None else Verb.RETURN
                noted.append((key, Acknowledgement(run.unread_from, one.last, verb)))
                if run.error is None:
                    self._undecided[key] = run.unread_from, clock.boot_ms() + UNDECIDED_MS
        self.pace.begin(len(items))
        with self._lock:
            self._ready.extend(items)
            for key, acknowledgement in noted:
                _add(self._noted.setdefault(key, []), acknowledgement)
        if self.is_worker and len(items) > 1:
            background.after(PREFETCH_SECONDS, self._task(self._end_prefetch, items[-1].until_ms))
        if failure is not None:
            raise failure

    # Dead letters

    def _bury(
        self,
        archiving: Mapping[SharePartitionKey, Iterable[Span]],
        messages: Mapping[SharePartitionKey, Mapping[int, str]],
    ) -> None:
        """Send archived records to the dead letter topic; each record and its new state are one commit."""
        target = self._dead_letter
        assert target is not None, "only a group with a dead letter topic has records to send there"
        self.engine.current(target.state)
        for key, spans in archiving.items():
            source = next(source for source in self._sources if source.topic is key.topic)
            reader = SharePartitionReader(self.engine, key, source.key, source.value)
            for span in spans:
                last = min(span.last, span.first + LETTERS_AT_ONCE - 1)
                why = messages.get(key, {})
                letters = reader.letters(span.first, last, span.delivery_count, target, self.group_id, why)
                self._commit(Visit(letters={key: letters}))
                self._report_unsent(key, letters)

    def _report_unsent(self, key: SharePartitionKey, letters: Letters) -> None:
        for first, last, appends in letters:
            if not appends:
                what = f"offsets {first} to {last} of {_name(key)}"
                log().error("share group %r: %s have no dead letter: unreadable, or too large", self.group_id, what)


def report_archived(group_id: str, visit: Visit) -> int:
    """Log the records that a committed visit archived, and return how many there are."""
    total = 0
    for key, archived in visit.archived:
        count = archived.last - archived.first + 1
        total += count
        what = f"{count} records from offset {archived.first} of {_name(key)}"
        log().warning("share group %r gave up %s, after %d deliveries", group_id, what, archived.delivery_count)
    return total


class Pace:
    """How many records to acquire at a time: as many as the member processes in `BATCH_SECONDS`, found by doubling."""

    __slots__ = ("_began", "_count", "_want")

    def __init__(self) -> None:
        self._want = 1
        self._count = 0
        self._began = 0.0

    def begin(self, count: int) -> None:
        """Start the time for records that were just acquired."""
        self._count = count
        self._began = clock.monotonic()

    def next(self) -> int:
        """How many to acquire next, now that those are processed."""
        if self._count:
            seconds = clock.monotonic() - self._began
            if seconds > 2 * BATCH_SECONDS:
                self._want = max(1, int(self._count * BATCH_SECONDS / seconds))
            elif seconds < BATCH_SECONDS / 2 and self._count >= self._want:
                self._want = min(MAX_ACQUIRED, self._want * 2)
            self._count = 0
        return self._want


def _add(noted: list[Acknowledgement], one: Acknowledgement) -> None:
    """Add an acknowledgement; join it to the one before if it continues it."""
    if noted and noted[-1].last + 1 == one.first and noted[-1][2:] == one[2:]:
        noted[-1] = noted[-1]._replace(last=one.last)
    else:
        noted.append(one)


def _name(key: SharePartitionKey) -> str:
    return f"topic {key.topic.name!r}, partition {key.partition}"
