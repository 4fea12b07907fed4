"""The `ShareMember` of an engine. A server runs the same class for each member that connects through kafka://.

An exchange is one commit that writes acknowledgements and acquires records. More commits follow only for acquired
offsets that cannot be delivered, and for the dead letters of records that the member does not hold.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from kafkalite.backend import Acknowledgement, AcknowledgeType, Exchange, ShareConfig, ShareEnds
from kafkalite.common.dead_letter import dead_letter
from kafkalite.common.encoder import TopicEncoder
from kafkalite.common.operation import Append
from kafkalite.errors import ConfigError, CorruptRecordError, KafkaliteError, UnknownTopicError
from kafkalite.formats.records.budget import is_budget_spent
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.local.share_groups import membership
from kafkalite.local.share_groups.membership import Client
from kafkalite.local.share_groups.records import HeldRecords, SharePartitionReader, letter_size, max_letter_bytes
from kafkalite.local.share_groups.retries import forget_deleted
from kafkalite.local.share_groups.state import (
    CAUSES,
    LOCAL_PREFIX,
    PartitionScan,
    SharePartitionKey,
    ShareState,
    ShareStep,
    overlapping,
)
from kafkalite.local.share_groups.state_machine import MAX_OFFSET, AcquisitionLock
from kafkalite.log import rarely
from kafkalite.model import TopicPartition
from kafkalite.storage import group_config
from kafkalite.storage.commit import InternalWrite
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.internal_logs import SHARE_LOG
from kafkalite.storage.prepared import prepare_all, stored_bytes
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.system.member_file import MemberFile, new_name
from kafkalite.system.wakeup import Interest, Wait

MAX_LETTERS_PER_COMMIT: Final = 250
UNDECIDED_MS: Final = 200
"""How long a member acquires nothing at or after a record of an open transaction before it tries again."""


class LocalShareMember:
    """A `ShareMember` whose locks are valid as long as its member file exists."""

    def __init__(
        self,
        engine: Engine,
        config: ShareConfig,
        client_id: str | None = None,
        charge: Callable[[int], None] | None = None,
    ) -> None:
        """A server passes the `client_id` of the client that it acts for, and gets the bytes of its dead letters."""
        self._charge = charge
        self._timeout: float = DEFAULT_TIMEOUT
        self._engine = engine
        self._config = config
        self._file_name = new_name()
        self._file: MemberFile | None = None
        self.member_id = (LOCAL_PREFIX if client_id is None else "remote-") + self._file_name
        self._state = ShareState(
            engine, config.group_id,
            max_delivery_count=config.max_delivery_count, acquire_timeout_ms=config.acquire_timeout_ms,
            has_dead_letter=config.dead_letter is not None, client=Client(client_id or ""),
        )  # fmt: skip
        self._partition_counts = [0] * len(config.sources)
        self._keys: dict[TopicPartition, SharePartitionKey] = {}
        self._readers: dict[SharePartitionKey, SharePartitionReader] = {}
        self._undecided: dict[SharePartitionKey, tuple[int, int]] = {}
        """The first offset of an open transaction, and when to try it again (ms of the awake clock)."""
        self._touched: set[SharePartitionKey] = set()
        """The partitions in which the member may hold locks."""
        self._held = HeldRecords()
        self._caching: set[SharePartitionKey] = set()
        """The partitions whose readers may have a batch."""
        self._watched_count = 0
        self._found: Sequence[SharePartitionKey] = ()
        """The candidates that ended the last wait. Like any others, they may have no work by the time of the step."""
        self._ranks = {source.topic.name: rank for rank, source in enumerate(config.sources)}

    def join(self) -> None:
        self._engine.check_open()  # a forked child reopens the store, with member files of its own
        self._check_group_config()
        names = [source.topic.name for source in self._config.sources]

        def enter(snapshot: WritableSnapshot) -> list[Append]:
            assignment = membership.assign(snapshot, self._config.group_id, filter(None, map(snapshot.topic, names)))
            return [*self._state.enter(snapshot, self.member_id, names), *assignment]

        file = self._engine.member_files.create(self._file_name)
        try:
            self._engine.decide(enter)
        except BaseException:
            self._engine.member_files.end(file)
            raise
        self._file = file
        try:
            self._watch()
        except BaseException:
            self.abandon()
            raise

    def _check_group_config(self) -> None:
        """Raise `ConfigError` if a limit was set on the group, and this member has another one."""
        overrides = self._engine.read(group_config.overrides, self._config.group_id)
        for argument, setting, value in (
            ("max_delivery_count", "share_delivery_count_limit", self._config.max_delivery_count),
            ("acquire_timeout_ms", "share_record_lock_duration_ms", self._config.acquire_timeout_ms),
        ):
            if overrides.get(setting, value) != value:
                raise ConfigError(
                    f"share group {self._config.group_id!r} has {setting.replace('_', '.')}={overrides[setting]}, not "
                    f"{value}: pass {argument}={overrides[setting]}, or change the group's setting"
                )

    def abandon(self) -> None:
        """Leave the group for a client that has disconnected, unless it has left. Its deliveries count."""
        if self._file is not None:
            self.exchange(Exchange({}, is_last=True))

    def check_delay(self) -> None:
        """A store supports delays."""

    def renew(self, member_ids: Collection[str], timeout: float) -> None:
        keys = self._all_keys()

        def decide(snapshot: WritableSnapshot) -> Sequence[Append]:
            self._state.renew(snapshot, keys, member_ids)
            return ()

        self._engine.decide(decide, timeout, waits=False)

    def acknowledge_for(self, member_id: str, exchange: Exchange, timeout: float) -> None:
        other = LocalShareMember(self._engine, self._config, charge=self._charge)
        other._state.owner, other._timeout = member_id, timeout
        other._add_partitions()
        other.exchange(exchange)

    # Partitions

    def end_offsets(self) -> dict[TopicPartition, int]:
        return {_partition(key): end for key, end in self._state.ends(self._all_keys()).items()}

    def lag(self) -> dict[TopicPartition, int]:
        return {_partition(key): one.unfinished for key, one in self._state.progress(self._all_keys()).items()}

    def describe(self) -> list[dict[str, Any]]:
        return self._state.describe(self._all_keys())

    def _all_keys(self) -> list[SharePartitionKey]:
        """Return all partitions of the topics, including new ones."""
        self._add_partitions()
        return list(self._readers)

    def _watch(self) -> None:
        """Start reading the partitions that are new."""
        self._add_partitions()
        if self._watched_count != len(self._readers):
            keys = list(self._readers)
            self._state.start(keys)
            self._state.watch(keys)
            self._watched_count = len(keys)

    def _add_partitions(self) -> None:
        for index, source in enumerate(self._config.sources):
            topic = self._engine.current(source.topic)
            count = topic.partition_count
            for number in range(self._partition_counts[index], count):
                new = SharePartitionKey(self._config.group_id, topic, number)
                key = self._keys.setdefault(_partition(new), new)  # another thread may be here too
                self._readers.setdefault(key, SharePartitionReader(self._engine, key, source))
            self._partition_counts[index] = count

    def _has_new_partitions(self) -> bool:
        counts = zip(self._config.sources, self._partition_counts, strict=True)
        return any(source.topic.partition_count > count for source, count in counts)

    def _scan(self, snapshot: Snapshot, ends: ShareEnds) -> PartitionScan:
        """Scan the active partitions."""
        keys = self._state.active(snapshot, with_retries=ends is not None)
        if self._config.has_priority:
            keys.sort(key=self._rank)
        return self._state.scan_partitions(snapshot, keys, self._readable(keys, ends))

    def _rank(self, key: SharePartitionKey) -> int:
        return self._ranks[key.topic.name]

    def _most_urgent(self, step: ShareStep) -> list[SharePartitionKey]:
        """Return the candidates of one topic. The scan has not seen the records that this step makes available."""
        keys = [*step.candidates]
        for key, some in step.acknowledgements.items():
            if any(one.type in (AcknowledgeType.RELEASE, AcknowledgeType.RETURN) and not one.delay_ms for one in some):
                keys.append(key)
        first = min(map(self._rank, keys), default=0)
        return [key for key in keys if self._rank(key) == first]

    def _readable(self, keys: Iterable[SharePartitionKey], ends: ShareEnds) -> dict[SharePartitionKey, int] | None:
        """Return these ends, lowered to the open transactions that the member has met recently."""
        first = {key: at for key, (at, until_ms) in list(self._undecided.items()) if until_ms > clock.awake_ms()}
        if ends is None and not first:
            return None
        return {
            key: min(MAX_OFFSET if ends is None else ends.get(_partition(key), 0), first.get(key, MAX_OFFSET))
            for key in keys
        }

    # Waiting

    def wait(self, ends: ShareEnds, deadline: Deadline, is_stopping: Callable[[], bool], sleep: Wait | None) -> bool:
        """Sleep until a record is appended or released, a lock or delay expires, or a lock's owner may have exited."""
        self._watch()
        scan = self._engine.read(self._scan, ends)
        if scan.candidates:
            return True
        if (ends is not None and scan.is_finished) or deadline.passed():
            return False
        interest = self._state.interest
        if ends is not None:  # only a wait for the end depends on what other members finish
            interest = Interest([*interest.slots, SHARE_LOG])
        seconds = deadline.timeout()
        if scan.recheck_ms is not None:
            seconds = min(deadline.left(), max(0, scan.recheck_ms - clock.awake_ms() + 1) / 1000)

        def is_ready() -> bool:
            if is_stopping():
                return True
            now = self._engine.read(self._scan, ends)
            self._found = now.candidates
            if now.candidates or (ends is not None and now.is_finished) or self._has_new_partitions():
                return True
            return now.recheck_ms is not None and now.recheck_ms < (scan.recheck_ms or MAX_OFFSET) - 1

        (sleep or partial(self._engine.wakeup.wait, keeps=True))(interest, is_ready, Deadline(seconds))
        return True

    def wake(self) -> None:
        self._engine.wakeup.notify([source.topic.log_ids[0] for source in self._config.sources[:1]])

    # Exchanging

    def exchange(self, exchange: Exchange, max_bytes: int | None = None) -> None:
        """A server passes `max_bytes`, which limits the acquired records and the batches that the member caches."""
        step = ShareStep(max_records=exchange.max_records, is_last=exchange.is_last)
        try:
            self._plan(exchange, step)
            if step.is_last or step.candidates or step.acknowledgements:
                self._commit(step, exchange)
            exchange.is_acknowledged = True
            if step.taken:
                self._read(step, exchange, max_bytes)
                if not exchange.acquired:
                    key, acquired = step.taken[-1]
                    self._skip_gap(key, acquired.last + 1, exchange)
            if step.archiving:
                self._send_dead_letters(step, exchange)
        finally:
            if exchange.is_last and self._file is not None:  # this frees the records even if the commit failed
                file, self._file = self._file, None
                self._engine.member_files.end(file)
                self._engine.wakeup.close_kept()

    def _plan(self, exchange: Exchange, step: ShareStep) -> None:
        """Choose the partitions of a step. Each acquisition starts at another one."""
        known = self._keys
        step.acknowledgements = {known[one]: some for one, some in exchange.acknowledgements.items() if one in known}
        if self._config.dead_letter is not None:
            with suppress(UnknownTopicError):  # raised after the acknowledgements are written
                self._add_letters(step)
        if exchange.max_records:
            self._watch()
            self._state.next_turn()
            step.candidates, self._found = self._found, ()
            if len(self._readers) == len(step.acknowledgements) == 1:  # the only partition is stepped in any case
                step.candidates = list(step.acknowledgements)
            elif self._config.has_priority or not step.candidates:
                step.candidates = self._engine.read(self._scan, exchange.ends).candidates
            if self._config.has_priority:
                step.candidates = self._most_urgent(step)
            step.ends = self._readable(step.candidates, exchange.ends)
            self._touched.update(step.candidates)
        if exchange.is_last:
            step.leaves = list(self._touched)

    def _commit(self, step: ShareStep, exchange: Exchange, *, waits: bool = True) -> None:
        """Commit a step, add its results to the exchange, and wake other members for released records."""
        operation = InternalWrite(decide=self._state.decide(step))
        try:
            self._engine.commit(operation, self._timeout, waits=waits)
        finally:
            if operation.is_done and operation.error is None:
                exchange.is_acknowledged = True
                for key, some in step.acknowledgements.items():
                    self._held.remove(key, some)
                exchange.refused += [
                    (_partition(key), Acknowledgement(one.first, one.last, one.type)) for key, one in step.refused
                ]
                if self._charge and step.letters:
                    self._charge(sum(stored_bytes(one) for one in operation.appends if one.topic is not None))
                exchange.archived_count += report_archived(self._config.group_id, step)
                if step.freed:
                    self._engine.wakeup.notify([key.log_id for key in step.freed])
        for key, rows in step.retries.items():
            with suppress(KafkaliteError):  # the step is committed, and a retry that is left finds no record
                forget_deleted(self._engine, self._config.group_id, key.topic, key.partition, rows)

    def _read(self, step: ShareStep, exchange: Exchange, max_bytes: int | None) -> None:
        """Read the acquired records, and acknowledge the offsets that are not delivered. Raises the first damage."""
        failure: CorruptRecordError | None = None
        undelivered: dict[SharePartitionKey, list[Acknowledgement]] = {}
        self._held.trim()
        for key, one in step.taken:
            if max_bytes is not None and (max_bytes <= 0 or is_budget_spent()) and exchange.acquired:
                undelivered.setdefault(key, []).append(Acknowledgement(one.first, one.last, AcknowledgeType.RETURN))
                continue
            self._caching.add(key)
            result = self._readers[key].read(one, max_bytes)
            exchange.acquired += result.batches
            if self._config.dead_letter is not None:
                self._held.add(key, result.batches)
            max_bytes = None if max_bytes is None else max_bytes - result.size
            found = [Acknowledgement(first, last, AcknowledgeType.SKIP) for first, last in result.gaps]
            if result.unread_from is not None:
                failure = failure or result.error
                kind = AcknowledgeType.RETURN if result.error is None else AcknowledgeType.RELEASE
                found.append(Acknowledgement(result.unread_from, one.last, kind))
                if result.is_undecided:
                    self._undecided[key] = result.unread_from, clock.awake_ms() + UNDECIDED_MS
            if found:
                undelivered.setdefault(key, []).extend(found)
        if max_bytes is not None:
            for key in self._caching.difference(step.candidates):
                self._readers[key].clear()
            self._caching = self._caching.intersection(step.candidates)
        if undelivered:
            self._commit(ShareStep(undelivered), exchange, waits=False)
        if failure is not None:
            raise failure

    def _skip_gap(self, key: SharePartitionKey, start: int, exchange: Exchange) -> None:
        """Finish the rest of a gap at once. A member that acquires one offset at a time would never catch up."""
        gap = self._readers[key].gap_at(start)
        if len(gap) <= exchange.max_records:
            return
        step = ShareStep(candidates=[key], max_records=len(gap), ends={key: gap.stop})
        self._commit(step, exchange, waits=False)

        acknowledgements = []
        for _, acquired in step.taken:
            # Another member may just have released records before the gap.
            kind = AcknowledgeType.SKIP if acquired.first in gap else AcknowledgeType.RETURN
            acknowledgements.append(Acknowledgement(acquired.first, acquired.last, kind))
        if acknowledgements:
            self._commit(ShareStep({key: acknowledgements}), exchange, waits=False)

    # Dead letters

    def _letter_topic(self) -> TopicEncoder[Any, Any]:
        """Return the topic that has the name of the dead letter topic now. Raises `UnknownTopicError`."""
        topic = self._config.dead_letter
        assert topic is not None, "only a group with a dead letter topic has records to send there"
        topic = self._engine.read(Snapshot.topic, topic.name) or topic
        return TopicEncoder(self._engine.current(topic), resolve_key(None), resolve(None), self._engine.current)

    def _add_letters(self, step: ShareStep) -> None:
        """Commit letters with their rejections. Later, the error message would be lost, and perhaps the record."""
        size, target, limit = 0, None, 1
        for key, some in step.acknowledgements.items():
            failures = (one for one in some if one.type in (AcknowledgeType.REJECT, AcknowledgeType.RELEASE))
            for offset, one in self._held.matching(key, failures):
                count = self._held.delivery_count(key, offset)
                is_exhausted = count >= self._config.max_delivery_count
                is_full = len(step.delivery_counts) >= MAX_LETTERS_PER_COMMIT and self._charge is not None
                if size < limit and not is_full and (is_exhausted or one.type is AcknowledgeType.REJECT):
                    if target is None:
                        target, limit = self._letter_topic(), max_letter_bytes(self._engine)
                    columns = self._held.columns(key, offset)
                    message = one.message or CAUSES[one.type]
                    letter = dead_letter(target, _partition(key), columns, 0, self._config.group_id, count, message)
                    step.letters.setdefault(key, []).append((offset, offset, prepare_all([letter])))
                    step.delivery_counts[key, offset] = count
                    size += letter_size(letter, columns, 0)

    def _send_dead_letters(self, step: ShareStep, exchange: Exchange) -> None:
        """Copy archived records to the dead letter topic. A copy and its record's new state are one commit.

        No budget stops this, which could lose letters. Each record has been charged to the request that acquired it.
        """
        group_id, target = self._config.group_id, self._letter_topic()
        for key, spans in step.archiving.items():
            reader = SharePartitionReader(self._engine, key, self._readers[key].source)
            acknowledged = exchange.acknowledgements.get(_partition(key), ())
            explained = sorted((one for one in acknowledged if one.message), key=lambda one: one.first)
            for span in spans:
                start, count = span.first, span.delivery_count
                default = "it reached the delivery limit" if count >= self._config.max_delivery_count else None
                while start <= span.last:
                    last = min(span.last, start + MAX_LETTERS_PER_COMMIT - 1)
                    reasons = {
                        one: _message(explained, step.causes[key], one) or default for one in range(start, last + 1)
                    }
                    letters = reader.letters(start, last, count, target, group_id, reasons)
                    self._commit(ShareStep(letters={key: letters}), exchange)
                    start = letters[-1][1] + 1


def _message(explained: Sequence[Acknowledgement], causes: Sequence[AcquisitionLock], offset: int) -> str | None:
    own, cause = overlapping(explained, offset, offset), overlapping(causes, offset, offset)
    return own.message if own else cause.owner if cause else None


def report_archived(group_id: str, step: ShareStep) -> int:
    """Log the records that a committed step archived, and return their number."""
    for key, letters in step.letters.items():
        for first, last, _ in (one for one in letters if not one[2]):
            what = f"offsets {first} to {last} of {_name(key)}"
            rarely.error("share group %r: %s have no dead letter: they are unreadable", group_id, what)
    total = 0
    for key, archived in step.archived:
        count = archived.last - archived.first + 1
        total += count
        what = f"{count} records from offset {archived.first} of {_name(key)}"
        rarely.warning("share group %r archived %s, after %d deliveries", group_id, what, archived.delivery_count)
    return total


def _partition(key: SharePartitionKey) -> TopicPartition:
    return TopicPartition(key.topic.name, key.partition)


def _name(key: SharePartitionKey) -> str:
    return f"topic {key.topic.name!r}, partition {key.partition}"
