"""The `ShareMember` of an engine. A server runs the same class for each member that connects through kafka://.

An exchange is one commit that writes acknowledgements and acquires records. More commits follow only for acquired
offsets that cannot be delivered, and for the dead letters of records that the member does not hold.

Each commit is one step of the partitions' state machines (`state`). Before it, a scan without the write lock finds the
partitions that seem to have work.

If the group has a dead letter topic, a record is archived only after its dead letter is written.
"""

import re
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import Any, Final

from kafkalite.backend.dead_letter import dead_letter
from kafkalite.backend.encoder import TopicEncoder
from kafkalite.backend.operation import Append
from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType, Exchange, ShareConfig, ShareEnds
from kafkalite.backend.read_limits import MAX_KEPT_BYTES, MAX_TAKEN_BYTES
from kafkalite.backend.skips import warn_of_removed_jobs
from kafkalite.errors import ConfigError, CorruptRecordError, KafkaliteError, UnknownTopicError
from kafkalite.formats.records.budget import is_budget_spent
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.local.groups import leftovers
from kafkalite.local.share_groups import membership
from kafkalite.local.share_groups.membership import EMBEDDED, Client
from kafkalite.local.share_groups.records import HeldRecords, SharePartitionReader, letter_size, max_letter_bytes
from kafkalite.local.share_groups.retries import forget_deleted
from kafkalite.local.share_groups.state import (
    CAUSES,
    LOCAL_PREFIX,
    Letters,
    PartitionScan,
    SharePartitionKey,
    ShareState,
    ShareStep,
    overlapping,
)
from kafkalite.local.share_groups.state_machine import MAX_OFFSET, Acquired, AcquisitionLock
from kafkalite.model import TopicPartition
from kafkalite.runtime.log import plural, rarely
from kafkalite.storage import group_config
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.internal_logs import SHARE_LOG
from kafkalite.storage.operations import InternalWrite
from kafkalite.storage.prepared import prepare_all, stored_bytes
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.system.member_file import MemberFile, new_name
from kafkalite.system.wakeup import NO_LOGS, Interest, Wait

MAX_LETTERS_PER_COMMIT: Final = 250
REMOTE_PREFIX: Final = "remote-"
OWN_MEMBER_ID: Final = re.compile(f"({LOCAL_PREFIX}|{REMOTE_PREFIX})[0-9a-f]+")
"""The ids of kafkalite's own members. That of a Kafka share consumer starts with the id that the client chose."""
SESSION_MS: Final = 45_000
"""How long the locks of a member without a time limit outlast its last renewal. It is a consumer's default session."""
UNDECIDED_MS: Final = 200
"""How long a member acquires nothing at or after a record of an open transaction before it tries again."""


class LocalShareMember:
    """A `ShareMember` whose locks end, at the latest, with its member file."""

    has_imposed_limit = False

    def __init__(
        self,
        engine: Engine,
        config: ShareConfig,
        client: Client = EMBEDDED,
        charge: Callable[[int], None] | None = None,
    ) -> None:
        """A server passes the `client` that it acts for.

        It also passes `charge`, which is called with the bytes of the dead letters in each commit.
        """
        self._charge = charge
        self._timeout: float = DEFAULT_TIMEOUT
        self._engine = engine
        self._config = config

        self._file_name = new_name()
        self._file: MemberFile | None = None
        id_prefix = LOCAL_PREFIX if client is EMBEDDED else REMOTE_PREFIX
        self.member_id = id_prefix + self._file_name
        self._state = ShareState(
            engine,
            config.group_id,
            max_delivery_count=config.max_delivery_count,
            acquire_timeout_ms=SESSION_MS if config.acquire_timeout_ms is None else config.acquire_timeout_ms,
            has_dead_letter=config.dead_letter is not None,
            client=client,
            has_time_limit=config.acquire_timeout_ms is not None,
            isolates_retries=config.isolates_retries,
        )

        self._partition_counts = [0] * len(config.sources)
        """For each topic, how many of its partitions are in `_keys` and `_readers`."""
        self._keys: dict[TopicPartition, SharePartitionKey] = {}
        self._readers: dict[SharePartitionKey, SharePartitionReader] = {}
        self._open_transactions: dict[SharePartitionKey, tuple[int, int]] = {}
        """The first offset of an open transaction, and when to try it again (ms of the awake clock)."""
        self._keys_with_locks: set[SharePartitionKey] = set()
        """The partitions in which the member may hold locks."""
        self._held = HeldRecords()
        """The unacknowledged records, kept for their dead letters: the log may lose one while it is processed."""
        self._keys_with_batches: set[SharePartitionKey] = set()
        """The partitions whose readers may have a batch."""
        self._watched_count = 0
        self._interest = NO_LOGS
        """What the last wait was for. The member's named pipe is kept as long as this is."""
        self._wait_candidates: Sequence[SharePartitionKey] = ()
        """The candidates that ended the last wait. Like any others, they may have no work by the time of the step."""
        self._ranks = {source.topic.name: rank for rank, source in enumerate(config.sources)}
        """Each topic's place in the order of priority. The most urgent one has 0."""

    @property
    def has_time_limit(self) -> bool:
        return self._state.has_time_limit

    @property
    def lock_ms(self) -> int:
        """How long a lock lasts without a renewal."""
        return self._state.acquire_timeout_ms

    def join(self) -> None:
        # In a forked child this reopens the store, which then has member files of its own.
        self._engine.check_open()
        self._apply_group_config()
        names = [source.topic.name for source in self._config.sources]

        def enter(snapshot: WritableSnapshot) -> list[Append]:
            existing_topics = filter(None, map(snapshot.topic, names))
            assignment = membership.assign(snapshot, self._config.group_id, existing_topics)
            return [*self._state.enter(snapshot, self.member_id, names), *assignment]

        leftovers.remove_once(self._engine)
        # The file comes first, because other processes consider a member without one dead.
        file = self._engine.member_files.create(self._file_name)
        try:
            self._engine.decide(enter)
        except BaseException:
            # `end` deletes and unlocks the file.
            self._engine.member_files.end(file)
            raise
        self._file = file

        try:
            self._watch()
        except BaseException:
            self.abandon()
            raise

    def _apply_group_config(self) -> None:
        """Adopt a time limit that was set on the group. Raises `ConfigError` if this member has other limits."""
        overrides = self._engine.read(group_config.overrides, self._config.group_id)
        if not self.has_time_limit and "share_record_lock_duration_ms" in overrides:
            self._state.acquire_timeout_ms = overrides["share_record_lock_duration_ms"]
            self._state.has_time_limit = True

        for argument, setting, value in (
            ("max_delivery_count", "share_delivery_count_limit", self._config.max_delivery_count),
            ("acquire_timeout_ms", "share_record_lock_duration_ms", self.lock_ms),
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
        """Do nothing: a local store supports delays."""

    def renew(self, member_ids: Collection[str], timeout: float) -> None:
        """Extend the unexpired locks of other members. Locks are only in the index, so nothing is appended."""
        keys = self._all_keys()

        def decide(snapshot: WritableSnapshot) -> Sequence[Append]:
            self._state.renew(snapshot, keys, member_ids)
            return ()

        self._engine.decide(decide, timeout, waits=False)

    def acknowledge_for(self, member_id: str, exchange: Exchange, timeout: float) -> None:
        # A temporary member acts under the other member's id, without joining the group.
        proxy = LocalShareMember(self._engine, self._config, charge=self._charge)
        proxy._state.owner = member_id
        proxy._timeout = timeout
        proxy._add_partitions()
        if self._config.dead_letter is not None:
            proxy._hold_failed_records(exchange)
        proxy.exchange(exchange)

    def _hold_failed_records(self, exchange: Exchange) -> None:
        """Read the records whose acknowledgements have messages, so that their dead letters are in the same commit.

        Otherwise another member could write a letter first, with only the beginning of its message.
        """
        remaining_bytes = max_letter_bytes(self._engine)
        for partition, acknowledgements in exchange.acknowledgements.items():
            key = self._keys.get(partition)
            offsets = {acknowledgement.first for acknowledgement in acknowledgements if acknowledgement.message}
            if key is None or not offsets:
                continue

            locks = self._engine.read(self._state.own_locks, key)
            reader = self._readers[key]
            for offset in sorted(offsets):
                lock = overlapping(locks, offset, offset)
                if lock is not None and remaining_bytes > 0 and not is_budget_spent():
                    result = reader.read(Acquired(offset, offset, lock.delivery_count, lock.until_ms), remaining_bytes)
                    self._held.add(key, result.batches)
                    remaining_bytes -= result.size
            reader.clear()

    # Partitions

    def end_offsets(self) -> dict[TopicPartition, int]:
        ends = self._state.ends(self._all_keys())
        return {_topic_partition(key): end for key, end in ends.items()}

    def lag(self) -> dict[TopicPartition, int]:
        progress_by_key = self._state.progress(self._all_keys())
        return {_topic_partition(key): progress.unfinished for key, progress in progress_by_key.items()}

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
            # `start` stores start offsets according to `share_auto_offset_reset`. `watch` sets what the scans cover.
            self._state.start(keys)
            self._state.watch(keys)
            self._watched_count = len(keys)

    def _add_partitions(self) -> None:
        """Create a key and a reader for each partition that has none yet."""
        for index, source in enumerate(self._config.sources):
            topic = self._engine.current(source.topic)
            count = topic.partition_count
            for number in range(self._partition_counts[index], count):
                # Another thread may be adding the same partition. Keys compare by identity, so both must use one key.
                new_key = SharePartitionKey(self._config.group_id, topic, number)
                key = self._keys.setdefault(_topic_partition(new_key), new_key)
                self._readers.setdefault(key, SharePartitionReader(self._engine, key, source))
            self._partition_counts[index] = count

    def _has_new_partitions(self) -> bool:
        """Return whether a topic has grown. Reads of the index update `source.topic` in place."""
        counts = zip(self._config.sources, self._partition_counts, strict=True)
        return any(source.topic.partition_count > count for source, count in counts)

    def _scan(self, snapshot: Snapshot, ends: ShareEnds) -> PartitionScan:
        """Scan the partitions that may have work, the most urgent topics first."""
        # A retry that is not due yet is no work, but it keeps an iteration from reaching its end.
        keys = self._state.unfinished_partitions(snapshot, with_retries=ends is not None)
        if self._config.has_priority:
            keys.sort(key=self._rank)
        return self._state.scan_partitions(snapshot, keys, self._readable_ends(keys, ends))

    def _rank(self, key: SharePartitionKey) -> int:
        return self._ranks[key.topic.name]

    def _most_urgent(self, step: ShareStep) -> list[SharePartitionKey]:
        """Return the candidates of the most urgent topic that has any."""
        keys = [*step.candidates]

        # The scan has not seen the records that this step makes available.
        for key, acknowledgements in step.acknowledgements.items():
            for acknowledgement in acknowledgements:
                is_given_back = acknowledgement.type in (AcknowledgeType.RELEASE, AcknowledgeType.RETURN)
                if is_given_back and not acknowledgement.delay_ms:
                    keys.append(key)
                    break

        best_rank = min(map(self._rank, keys), default=0)
        return [key for key in keys if self._rank(key) == best_rank]

    def _readable_ends(self, keys: Iterable[SharePartitionKey], ends: ShareEnds) -> dict[SharePartitionKey, int] | None:
        """Return these ends, lowered to the open transactions that the member has met recently. None means no limit."""
        transaction_starts = {}
        for key, (offset, until_ms) in list(self._open_transactions.items()):
            if until_ms > clock.awake_ms():
                transaction_starts[key] = offset
        if ends is None and not transaction_starts:
            return None

        readable_ends = {}
        for key in keys:
            end = MAX_OFFSET if ends is None else ends.get(_topic_partition(key), 0)
            readable_ends[key] = min(end, transaction_starts.get(key, MAX_OFFSET))
        return readable_ends

    # Waiting

    def wait(self, ends: ShareEnds, deadline: Deadline, is_stopping: Callable[[], bool], sleep: Wait | None) -> bool:
        """Sleep until a record is appended or released, a lock or delay expires, or a lock's owner may have exited.

        Returns False, without sleeping, if all records before `ends` are finished or the deadline has passed.

        A caller with its own way to sleep, such as asyncio, passes that as `sleep`.
        """
        self._watch()
        scan = self._engine.read(self._scan, ends)
        if scan.candidates:
            return True
        if (ends is not None and scan.is_finished) or deadline.passed():
            return False

        interest = self._state.interest
        if ends is not None:
            # Only a wait for the end depends on what other members finish, which they append to `SHARE_LOG`.
            interest = Interest([*interest.flags, SHARE_LOG])
        if interest is not self._interest and interest.flags != self._interest.flags:
            self._engine.wakeup.release(self._interest)
            self._interest = interest

        seconds = deadline.timeout()
        if scan.recheck_ms is not None:
            # The clock counts whole milliseconds. One more ensures that the time has come.
            wait_ms = max(0, scan.recheck_ms - clock.awake_ms() + 1)
            seconds = min(deadline.left(), wait_ms / 1000)

        def is_ready() -> bool:
            if is_stopping():
                return True
            new_scan = self._engine.read(self._scan, ends)
            self._wait_candidates = new_scan.candidates
            if new_scan.candidates or (ends is not None and new_scan.is_finished) or self._has_new_partitions():
                return True

            # A new lock or retry may need a shorter sleep. A difference of one millisecond can be due to rounding.
            planned_ms = scan.recheck_ms or MAX_OFFSET
            return new_scan.recheck_ms is not None and new_scan.recheck_ms < planned_ms - 1

        if sleep is None:
            sleep = self._engine.wakeup.wait
        sleep(self._interest, is_ready, Deadline(seconds))
        return True

    def wake(self) -> None:
        # The member waits for all its partitions, so notifying the first one is enough.
        self._engine.wakeup.notify([source.topic.log_ids[0] for source in self._config.sources[:1]])

    # Exchanging

    def exchange(self, exchange: Exchange, max_bytes: int | None = None) -> None:
        """Write the acknowledgements, acquire and read records, and send the dead letters that are due.

        A server passes `max_bytes`, which limits the acquired records and the batches that the member caches.
        """
        step = ShareStep(max_records=exchange.max_records, is_last=exchange.is_last)
        try:
            self._plan(exchange, step)
            if step.is_last or step.candidates or step.acknowledgements:
                self._commit(step, exchange)
            exchange.is_acknowledged = True

            if step.taken:
                self._read(step, exchange, max_bytes)
                if not exchange.acquired:
                    # None of the acquired offsets had a record to deliver, so they may be the start of a long gap.
                    key, acquired = step.taken[-1]
                    self._skip_gap(key, acquired.last + 1, exchange)
            if step.archiving:
                self._send_dead_letters(step, exchange)
        finally:
            if exchange.is_last and self._file is not None:
                # Without its file the member counts as dead, which frees its records even if the commit failed.
                file, self._file = self._file, None
                self._engine.member_files.end(file)
                self._engine.wakeup.release(self._interest)

    def _plan(self, exchange: Exchange, step: ShareStep) -> None:
        """Choose the partitions of a step. Each acquisition starts at another one."""
        step.acknowledgements = {
            self._keys[partition]: acknowledgements
            for partition, acknowledgements in exchange.acknowledgements.items()
            if partition in self._keys
        }
        if self._config.dead_letter is not None:
            # If that topic was deleted, `_send_dead_letters` raises the error after the acknowledgements are written.
            with suppress(UnknownTopicError):
                self._add_letters(step)

        if exchange.max_records:
            self._watch()
            self._state.next_turn()
            step.candidates, self._wait_candidates = self._wait_candidates, ()
            if len(self._readers) == len(step.acknowledgements) == 1:
                # The only partition is stepped in any case, so a scan would save nothing.
                step.candidates = list(step.acknowledgements)
            elif self._config.has_priority or not step.candidates:
                # With priorities the last wait's candidates are not enough: a more urgent record may have arrived.
                step.candidates = self._engine.read(self._scan, exchange.ends).candidates
            if self._config.has_priority:
                step.candidates = self._most_urgent(step)
            step.ends = self._readable_ends(step.candidates, exchange.ends)
            self._keys_with_locks.update(step.candidates)

        if exchange.is_last:
            # In these partitions, the step releases all records that the member still holds.
            step.leaves = list(self._keys_with_locks)

    def _commit(self, step: ShareStep, exchange: Exchange, *, waits: bool = True) -> None:
        """Commit a step, add its results to the exchange, and wake other members for released records.

        Without `waits`, this does not wait for the commit to be flushed.
        """
        # An `InternalWrite` is exempt from `max_commit_bytes`.
        operation = InternalWrite(decide=self._state.decide(step))
        try:
            self._engine.commit(operation, self._timeout, waits=waits)
        finally:
            # The step may be committed although the call has raised, as when Ctrl-C interrupts the wait for the flush.
            if operation.is_done and operation.error is None:
                exchange.is_acknowledged = True
                for key, acknowledgements in step.acknowledgements.items():
                    self._held.remove(key, acknowledgements)
                exchange.refused += [
                    (_topic_partition(key), Acknowledgement(refusal.first, refusal.last, refusal.type))
                    for key, refusal in step.refused
                ]

                if self._charge and step.letters:
                    # Only dead letters have a topic. The other appends go to internal logs.
                    letter_bytes = sum(stored_bytes(append) for append in operation.appends if append.topic is not None)
                    self._charge(letter_bytes)
                exchange.archived_count += report_archived(self._config.group_id, step)
                if step.removed:
                    self._report_removed(step, exchange)
                if step.freed:
                    self._engine.wakeup.notify([key.log_id for key in step.freed])

        # A record may have been deleted while it was in flight, and then needs no retry. An error here is ignored,
        # because the step is committed, and a retry that is left just finds no record.
        for key, retry_keys in step.retries.items():
            with suppress(KafkaliteError):
                forget_deleted(self._engine, self._config.group_id, key.topic, key.partition, retry_keys)

    def _report_removed(self, step: ShareStep, exchange: Exchange) -> None:
        """Warn of the unfinished records that a step has found removed. A server leaves that to its client."""
        is_served = self._charge is not None
        for key, first, last in step.removed:
            if is_served:
                exchange.removed.append((_topic_partition(key), first, last))
            else:
                warn_of_removed_jobs(self._config.group_id, _topic_partition(key), first, last)

    def _read(  # noqa: C901  (it runs for every acquisition, so its phases are inlined)
        self, step: ShareStep, exchange: Exchange, max_bytes: int | None
    ) -> None:
        """Read the acquired records into the exchange, and acknowledge the offsets that are not delivered.

        After that, raises the `CorruptRecordError` of the first damaged batch, if there is one.
        """
        failure: CorruptRecordError | None = None
        undelivered: dict[SharePartitionKey, list[Acknowledgement]] = {}
        self._held.trim()
        is_worker = self._config.is_worker
        if is_worker:
            # A worker chooses its count by the size of earlier records, but these may be much larger.
            max_bytes = MAX_TAKEN_BYTES

        for key, acquired in step.taken:
            # On a server, each `read` below also charges what it decodes to the budget of the current request.
            is_response_full = max_bytes is not None and (max_bytes <= 0 or is_budget_spent())
            if is_response_full and exchange.acquired:
                acknowledgement = Acknowledgement(acquired.first, acquired.last, AcknowledgeType.RETURN)
                undelivered.setdefault(key, []).append(acknowledgement)
                continue

            self._keys_with_batches.add(key)
            result = self._readers[key].read(acquired, max_bytes)
            if is_worker:
                next_offset = acquired.last + 1 if result.unread_from is None else result.unread_from
                self._readers[key].trim(next_offset, MAX_KEPT_BYTES // len(self._readers))
            exchange.acquired += result.batches
            if self._config.dead_letter is not None:
                self._held.add(key, result.batches)
            if max_bytes is not None:
                max_bytes -= result.size

            acknowledgements = [Acknowledgement(first, last, AcknowledgeType.SKIP) for first, last in result.gaps]
            if result.unread_from is not None:
                if failure is None:
                    failure = result.error
                # A release counts as a delivery, so damaged records are eventually archived. A return does not.
                kind = AcknowledgeType.RETURN if result.error is None else AcknowledgeType.RELEASE
                acknowledgements.append(Acknowledgement(result.unread_from, acquired.last, kind))
                if result.is_undecided:
                    # The record belongs to an open transaction. `_readable_ends` stops before it for a while.
                    self._open_transactions[key] = (result.unread_from, clock.awake_ms() + UNDECIDED_MS)
            if acknowledgements:
                undelivered.setdefault(key, []).extend(acknowledgements)

        if max_bytes is not None and not is_worker:
            # To bound a server's memory, only the partitions of this step keep their cached batches.
            for key in self._keys_with_batches.difference(step.candidates):
                self._readers[key].clear()
            self._keys_with_batches = self._keys_with_batches.intersection(step.candidates)

        if undelivered:
            self._commit(ShareStep(undelivered), exchange, waits=False)
        if failure is not None:
            raise failure

    def _skip_gap(self, key: SharePartitionKey, start: int, exchange: Exchange) -> None:
        """Finish the rest of a gap at once. A member that acquires one offset at a time would never catch up."""
        gap = self._readers[key].gap_at(start)
        if len(gap) <= exchange.max_records:
            return

        # Only acquired offsets can be acknowledged.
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

    def _letter_encoder(self) -> TopicEncoder[Any, Any]:
        """Return an encoder for the dead letter topic. Raises `UnknownTopicError`."""
        topic = self._config.dead_letter
        assert topic is not None, "only a group with a dead letter topic has records to send there"

        # The topic may have been deleted and created again. If it was only deleted, `current` raises the error.
        topic = self._engine.read(Snapshot.topic, topic.name) or topic
        # The serdes for None pass bytes through, so a letter has the original key and value.
        return TopicEncoder(self._engine.current(topic), resolve_key(None), resolve(None), self._engine.current)

    def _add_letters(self, step: ShareStep) -> None:
        """Add the dead letters of the records that a step discards to that step, as many as fit in one commit.

        In a later commit, the error message could be lost, and perhaps the record.
        """
        # The topic and the size limit are looked up only for the first letter, which always fits.
        target = None
        max_size = 1
        size = 0

        for key, acknowledgements in step.acknowledgements.items():
            failures = (
                acknowledgement
                for acknowledgement in acknowledgements
                if acknowledgement.type in (AcknowledgeType.REJECT, AcknowledgeType.RELEASE)
            )
            for offset, failure in self._held.matching(key, failures):
                delivery_count = self._held.delivery_count(key, offset)
                is_exhausted = delivery_count >= self._config.max_delivery_count
                is_discarded = is_exhausted or failure.type is AcknowledgeType.REJECT
                # Only a server, which passes `charge`, also limits the number of letters.
                has_max_letters = self._charge is not None and len(step.delivery_counts) >= MAX_LETTERS_PER_COMMIT
                if not is_discarded or size >= max_size or has_max_letters:
                    continue

                if target is None:
                    target = self._letter_encoder()
                    max_size = max_letter_bytes(self._engine)
                columns = self._held.columns(key, offset)
                message = failure.message or CAUSES[failure.type]
                letter = dead_letter(
                    target, _topic_partition(key), columns, 0, self._config.group_id, delivery_count, message
                )

                # An entry has the first and last offset that it finishes. With the delivery count, the step writes the
                # letter even if the record has been removed from the log.
                step.letters.setdefault(key, []).append((offset, offset, prepare_all([letter])))
                step.delivery_counts[key, offset] = delivery_count
                size += letter_size(letter, columns, 0)

    def _send_dead_letters(self, step: ShareStep, exchange: Exchange) -> None:
        """Copy archived records to the dead letter topic. A copy and its record's new state are one commit.

        A server's budget for the request does not stop this, because that could lose letters. Each record has been
        charged to the request that acquired it.
        """
        target = self._letter_encoder()
        for key, spans in step.archiving.items():
            reader = SharePartitionReader(self._engine, key, self._readers[key].source)
            acknowledgements = exchange.acknowledgements.get(_topic_partition(key), ())
            with_messages = [acknowledgement for acknowledgement in acknowledgements if acknowledgement.message]
            with_messages.sort(key=lambda acknowledgement: acknowledgement.first)

            for span in spans:
                is_exhausted = span.delivery_count >= self._config.max_delivery_count
                default_reason = "it reached the delivery limit" if is_exhausted else None
                first = span.first
                while first <= span.last:
                    last = min(span.last, first + MAX_LETTERS_PER_COMMIT - 1)
                    reasons = {
                        offset: _discard_reason(with_messages, step.causes[key], offset) or default_reason
                        for offset in range(first, last + 1)
                    }
                    letters = reader.letters(first, last, span.delivery_count, target, self._config.group_id, reasons)
                    self._commit(ShareStep(letters={key: letters}), exchange)

                    # The letters end before `last` if they have reached the size limit of a commit.
                    _, last_sent, _ = letters[-1]
                    first = last_sent + 1


def _discard_reason(
    acknowledgements: Sequence[Acknowledgement], causes: Sequence[AcquisitionLock], offset: int
) -> str | None:
    """Return why a record was discarded, if known. The member's own message is preferred: a stored one may be cut."""
    acknowledgement = overlapping(acknowledgements, offset, offset)
    if acknowledgement is not None:
        return acknowledgement.message

    cause = overlapping(causes, offset, offset)
    if cause is not None:
        # A cause is stored in the form of a lock, with its text in place of the owner.
        return cause.owner
    return None


def report_archived(group_id: str, step: ShareStep) -> int:
    """Log the records that a committed step archived, and return their number."""
    for key, letters in step.letters.items():
        for first, last, appends in letters:
            if not appends:
                subject = f"offsets {first} to {last} of {_display_name(key)}"
                rarely.error("share group %r: %s have no dead letter: they are unreadable", group_id, subject)

    sorted_letters = {key: sorted(letters, key=itemgetter(1)) for key, letters in step.letters.items()}
    total = 0
    for key, archived in step.archived:
        count = archived.last - archived.first + 1
        total += count
        rarely.warning(
            "share group %r archived %s from offset %d of %s, after %s, and will not deliver %s again; %s",
            group_id,
            plural(count, "record"),
            archived.first,
            _display_name(key),
            plural(archived.delivery_count, "delivery", "deliveries"),
            "it" if count == 1 else "them",
            _dead_letter_outcome(sorted_letters.get(key, []), archived.first),
        )
    return total


def _dead_letter_outcome(letters: Letters, offset: int) -> str:
    """Say whether an archived record has a dead letter. `letters` are those of its step and partition, by offset."""
    if not letters:
        return "no copy was kept, because this member has no dead letter topic"

    index = bisect_left(letters, offset, key=itemgetter(1))
    if index < len(letters):
        first, _, appends = letters[index]
        if appends and first <= offset:
            return "a copy is in the dead letter topic"
    return "no copy could be made for the dead letter topic"


def _topic_partition(key: SharePartitionKey) -> TopicPartition:
    return TopicPartition(key.topic.name, key.partition)


def _display_name(key: SharePartitionKey) -> str:
    return f"topic {key.topic.name!r}, partition {key.partition}"
