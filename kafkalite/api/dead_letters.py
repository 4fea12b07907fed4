"""`dead_letters` and `resend`: list dead letters, and send them back to their source topics, each once.

The consumer group `resend-TOPIC` reads the letters. One transaction resends some of them and commits its offsets.

That offset also passes the letters that a filter skips. So the same transaction appends their offsets to the topic
`TOPIC.skipped`, as one JSON record per partition, called a *skip note*:

    {"topic_id": "…", "partition": 0, "offsets": [3, 4, 9]}

Each call first consumes that topic in the same way, with a group of its own, and appends again what it skips again. A
letter that has not been resent is therefore always in one of two places: after the group's offset, or in one unconsumed
record of `TOPIC.skipped`.

Concurrent calls share the partitions, so one call may skip a letter that the other wants. Each therefore keeps
consuming both topics, until its own filter has rejected all letters that are left.
"""

import contextlib
import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache, cached_property, partial
from typing import Any, Final, NamedTuple

from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.producer import Producer
from kafkalite.api.store import Store
from kafkalite.api.topic import Topic, without_interceptors
from kafkalite.api.transaction import Transaction
from kafkalite.backend.topic_state import check_name
from kafkalite.errors import (
    ConfigError,
    FencedMemberError,
    GroupNotEmptyError,
    GroupNotFoundError,
    InvalidTopicError,
    UnknownTopicError,
)
from kafkalite.formats.position_groups import is_position_group
from kafkalite.formats.records.dead_letter import HEADER_PREFIX, MAX_ADDED_BYTES, is_late_copy, parse_headers
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.serde import JSON
from kafkalite.model import Record
from kafkalite.reports import ResendReport
from kafkalite.runtime.log import plural
from kafkalite.system import clock

MAX_BYTES: Final = 1 << 20
"""The approximate size of the letters that one transaction resends or skips."""
LETTER_BYTES: Final = 100
"""What each letter counts for besides its data. This also limits the size of a record of skipped offsets."""
RETRY_SECONDS: Final = 0.2
MAX_STALL_SECONDS: Final = 120.0
"""How long to wait for a member that commits nothing. Apache Kafka needs up to 70 seconds to clean up after a crash."""
_RESERVED_TOPICS: Final = ("_sql", "_schemas")
"""kafkalite's own topics have one of these names, alone or before a hyphen."""

RawRecord = Record[bytes, bytes | None]
RawTopic = Topic[bytes, bytes | None]


class DeadLetter(NamedTuple):
    """A record of a dead letter topic, with what its headers say about the failure (KIP-1191).

    An attribute is `None` if its header is missing or malformed.

    Attributes:
        record: The record in the dead letter topic, with all its headers.
        source_topic: The topic of the record that failed.
        source_partition: Its partition in that topic.
        source_offset: Its offset in that partition.
        group_id: The group in which it failed.
        delivery_count: How many times it was delivered. 0 if a consumer group could not deserialize it.
        error: Why it failed.
        traceback: That of the exception, if a pool's handler raised one. At most 8 KiB of it.
    """

    record: Record[bytes, bytes | None]
    source_topic: str | None
    source_partition: int | None
    source_offset: int | None
    group_id: str | None
    delivery_count: int | None
    error: str | None
    traceback: str | None = None


class _SkipNote(NamedTuple):
    """A record of `TOPIC.skipped`."""

    topic_id: str
    partition: int
    offsets: set[int]


def dead_letters(store: Store, topic: str) -> Iterator[DeadLetter]:
    """List the dead letters that have not been resent. This joins no group, and works on a read-only store.

    Args:
        store: An open store.
        topic: The name of the dead letter topic.

    Returns:
        A lazy iterator: first the letters that `resend` has skipped, then the newer ones. Within a partition, they are
        in offset order. While a `resend` is running, the letters that it is working on may be included or not.

    Raises:
        UnknownTopicError: The topic does not exist.
        ConfigError: The topic `TOPIC.skipped` is used for something else.
        InvalidGroupIdError: The topic's name is too long for the group `resend-TOPIC`.
        OffsetOutOfRangeError: During iteration, unread letters were removed.
    """
    remaining_letters = _RemainingLetters(store, store.topic(topic, create=False))
    return map(_parse_letter, remaining_letters.records())


def resend(
    store: Store, topic: str, *, where: Callable[[DeadLetter], bool] | None = None, to: str | None = None
) -> ResendReport:
    """Resend dead letters to their source topics, each exactly once, even after a crash.

    Each becomes a new record with the letter's key, value and original headers, which every group of the destination
    receives. So without `to`, a letter is refused if its source topic has a group other than the one in which it
    failed. Mirrors do not count, nor do the groups that `Admin.groups` does not list for this user.

    The letters remain in their topic: the consumer group `resend-TOPIC` tracks the progress, and the topic
    `TOPIC.skipped` lists the letters that `where` rejected. If the group is deleted or its offsets expire
    (`offsets.retention.minutes`, seven days on Apache Kafka), the letters that remain are resent again.

    Letters are resent in transactions of about 1 MiB. After an error, including one from `where`, earlier transactions
    remain committed. The letter that caused it, the others in its transaction and all later ones are left for the next
    call.

    Concurrent calls share the work. Each returns only when all letters that existed at its start, and that it selects,
    have been resent by one of them.

    Args:
        store: An open store.
        topic: The name of the dead letter topic.
        where: Returns whether to resend a letter. `None` resends all of them.
        to: An existing topic that receives all letters, instead of their source topics. Name the source topic itself
            to resend to all of its groups.

    Returns:
        How many letters were resent, skipped and lost.

    Raises:
        UnknownTopicError: The dead letter topic or a destination does not exist.
        ConfigError: `to` is `None`, and a selected letter has no source topic, or one that another group reads. Or a
            destination is the dead letter topic itself or `TOPIC.skipped`, or that topic is used for something else.
            Or a selected record is the copy of a late one, as in a topic `NAME.late`.
        InvalidGroupIdError: The topic's name is too long for the group `resend-TOPIC`.
        RecordTooLargeError: A letter exceeds its destination's `max_message_bytes`.
        InvalidRecordError: A letter for a compacted topic has no key.
        GroupNotEmptyError: Another member of `resend-TOPIC` holds letters, and committed nothing for 120 seconds.
        OutcomeUnknownError: The last transaction may have been committed. It is safe to call this again.
    """
    if where is not None and not callable(where):
        raise ConfigError(f"where={where!r} is not valid: pass a function that takes a DeadLetter")

    letters = store.topic(topic, create=False)
    with store.producer() as producer:
        # The last commit of an earlier call may have timed out. Its outcome decides which letters are left.
        producer._writer.resolve_in_doubt(DEFAULT_TIMEOUT)
        return _Resender(store, producer, letters, where, to).run()


def _parse_letter(record: RawRecord) -> DeadLetter:
    """Parse the headers of a dead letter. A source topic that is invalid or reserved counts as missing."""
    letter = DeadLetter(record, *parse_headers(record.headers))
    try:
        check_name(letter.source_topic or "")
    except InvalidTopicError:
        return letter._replace(source_topic=None)

    # Anyone may have written the header, and must not get a record into kafkalite's own topics that way.
    base_name, _, _ = str(letter.source_topic).partition("-")
    if base_name in _RESERVED_TOPICS:
        return letter._replace(source_topic=None)
    return letter


def check_not_late(letter: DeadLetter) -> None:
    """Raise `ConfigError` if a letter is really the copy of a late record."""
    record = letter.record
    if is_late_copy(record.headers):
        raise ConfigError(
            f"the record in {record.topic!r}, partition {record.partition}, offset {record.offset} is not a dead "
            f"letter, but a late record that {letter.source_topic!r} still has, and it would be late again: to count "
            "it, run the query or the processor again from the start, with a longer grace period"
        )


def _skipped_topic(store: Store, letters: RawTopic) -> RawTopic | None:
    """Return `TOPIC.skipped`, or None if it does not exist, or cannot because the suffix makes its name too long."""
    try:
        return store.topic(f"{letters.name}.skipped", create=False)
    except UnknownTopicError, InvalidTopicError:
        return None


def _parse_skip_note(record: RawRecord) -> _SkipNote:
    try:
        fields = json.loads(record.value or b"")
        return _SkipNote(fields["topic_id"], int(fields["partition"]), set(map(int, fields["offsets"])))
    except (KeyError, TypeError, ValueError, OverflowError, RecursionError) as error:
        raise ConfigError(
            f"resend keeps its state in the topic {record.topic!r}, but the record at offset {record.offset} was not "
            "written by resend: do not use a topic of that name for anything else"
        ) from error


def _read_offsets(letters: RawTopic, offsets: Mapping[int, set[int]]) -> Iterator[RawRecord]:
    """Yield the records at these offsets, by partition, that still exist."""
    starts = {}
    ends = {}
    for partition, log_start in letters.beginning_offsets().items():
        partition_offsets = offsets.get(partition)
        if partition_offsets and max(partition_offsets) >= log_start:
            starts[partition] = max(log_start, min(partition_offsets))
            ends[partition] = max(partition_offsets) + 1
    if not starts:
        return

    for record in letters.read(start=starts, until=ends):
        if record.offset in offsets[record.partition]:
            yield record


def _positions(store: Store, topic: RawTopic) -> dict[int, int]:
    """Return where the group of `resend` continues in each partition of a topic."""
    try:
        partitions = store.admin.groups(f"resend-{topic.name}")[0].partitions
    except GroupNotFoundError:
        partitions = ()

    committed_offsets = {}
    for progress in partitions:
        if progress.topic == topic.name:
            committed_offsets[progress.partition] = progress.committed or 0

    log_starts = topic.beginning_offsets()
    return {number: max(start, committed_offsets.get(number, 0)) for number, start in log_starts.items()}


class _RemainingLetters:
    """Where the letters are that have not been resent.

    A concurrent `resend` moves letters to the end of `TOPIC.skipped`. That topic is therefore read after the groups'
    offsets, so that no letter is missed.
    """

    def __init__(self, store: Store, letters: RawTopic) -> None:
        self._letters = letters
        self._starts = _positions(store, letters)
        self._skipped: defaultdict[int, set[int]] = defaultdict(set)
        self.is_complete = True
        """False if an open transaction hides the end of `TOPIC.skipped`."""

        skipped_topic = _skipped_topic(store, letters)
        if skipped_topic is None:
            return
        skip_note_starts = _positions(store, skipped_topic)

        # All skip notes are in partition 0.
        topics = skipped_topic._backend.topics
        _, high_watermark = topics.bounds(skipped_topic._state, [0])[0]
        _, last_stable_offset = topics.stable_bounds(skipped_topic._state, [0])[0]
        self.is_complete = last_stable_offset >= high_watermark

        for skip_note in map(_parse_skip_note, skipped_topic.read(start=skip_note_starts)):
            # A skip note with another id belongs to a deleted topic of the same name.
            if skip_note.topic_id == letters.topic_id:
                # `records` reads all letters from `start` on anyway, and must not yield one twice.
                start = self._starts.get(skip_note.partition, 0)
                self._skipped[skip_note.partition].update(offset for offset in skip_note.offsets if offset < start)

    def is_skipped(self, record: RawRecord) -> bool:
        """Return whether a letter is listed in `TOPIC.skipped`."""
        return record.offset in self._skipped.get(record.partition, ())

    def progress(self) -> object:
        """Return a value that changes when a letter is resent, or skipped for the first time."""
        skipped_count = sum(map(len, self._skipped.values()))
        return self._starts, skipped_count

    def records(self) -> Iterator[RawRecord]:
        """Yield the letters, the skipped ones first."""
        yield from _read_offsets(self._letters, self._skipped)
        yield from self._letters.read(start=self._starts)


class SourceGroups:
    """Finds the groups that would process a record again if its dead letter went back to its source topic."""

    def __init__(self, store: Store) -> None:
        self._store = store

    @cached_property
    def _group_ids(self) -> dict[str, set[str]]:
        """The groups that process the records of each topic."""
        group_ids: dict[str, set[str]] = {}
        for group in self._store.admin.groups():
            for topic in {progress.topic for progress in group.partitions}:
                if not is_position_group(group.group_id) and group.group_id != f"resend-{topic}":
                    group_ids.setdefault(topic, set()).add(group.group_id)
        return group_ids

    def check(self, letter: DeadLetter) -> None:
        """Raise `ConfigError` if a letter's source topic has a group in which the letter did not fail."""
        source = letter.source_topic or ""
        other_ids = self._group_ids.get(source, set()) - {letter.group_id}
        # Another program's letter may not name its group. That is taken to be the topic's only one.
        if not other_ids or (letter.group_id is None and len(other_ids) == 1):
            return

        record = letter.record
        raise ConfigError(
            f"the dead letter in {record.topic!r}, partition {record.partition}, offset {record.offset} was not resent "
            f"to {source!r}, because other groups, such as {min(other_ids)!r}, would process it again: "
            f"choose a destination (to=, --to) that only the failed group reads, or choose "
            f"{source!r} to resend it to all of its groups"
        )


class _Resender:
    """One call of `resend`."""

    def __init__(
        self,
        store: Store,
        producer: Producer,
        letters: RawTopic,
        where: Callable[[DeadLetter], bool] | None,
        to: str | None,
    ) -> None:
        self._store = store
        self._producer = producer
        self._letters = letters
        self._where = where
        self._to = to

        self._sent_counts: Counter[str] = Counter()
        """How many letters were resent, by destination."""
        self._lost_count = 0
        """How many skipped letters were removed from their topic before this call."""
        self._rejected: defaultdict[int, set[int]] = defaultdict(set)
        """The offsets that `where` rejected, by partition."""

        self._source_groups = SourceGroups(store)
        self._destination = cache(partial(_destination, store, letters))
        if to is not None:
            # Refuse an invalid destination even if there are no letters.
            self._destination(to)

    def run(self) -> ResendReport:
        """Consume both topics, until all letters that exist now were resent or rejected."""
        ends = self._letters.end_offsets()
        progress = None
        deadline = clock.Deadline(MAX_STALL_SECONDS)
        self._consume_skipped()
        self._consume_new()

        # A concurrent call may still hold letters that this one selects, or may have skipped them.
        while True:
            remaining_letters = _RemainingLetters(self._store, self._letters)
            unseen_letter = self._first_unseen(remaining_letters, ends)
            if unseen_letter is None and remaining_letters.is_complete:
                skipped_count = sum(map(len, self._rejected.values()))
                return ResendReport(dict(self._sent_counts), skipped_count, self._lost_count)

            if remaining_letters.progress() != progress:
                progress = remaining_letters.progress()
                deadline = clock.Deadline(MAX_STALL_SECONDS)
            elif deadline.passed():
                name = self._letters.name
                raise GroupNotEmptyError(
                    f"another member of the group 'resend-{name}' or 'resend-{name}.skipped' holds dead letters, and "
                    f"has committed nothing for {MAX_STALL_SECONDS:g} seconds: stop it, and resend again. This call "
                    f"resent {plural(self._sent_counts.total(), 'dead letter')}"
                )

            clock.sleep(RETRY_SECONDS)
            if unseen_letter is None:
                # Only an open transaction in `TOPIC.skipped` is left to wait for.
                continue
            if remaining_letters.is_skipped(unseen_letter):
                self._consume_skipped()
            else:
                self._consume_new()

    def _first_unseen(self, remaining_letters: _RemainingLetters, ends: Mapping[int, int]) -> RawRecord | None:
        """Return the first remaining letter before `ends` that this call's filter has not rejected, if any."""
        for record in remaining_letters.records():
            if record.offset < ends.get(record.partition, 0) and record.offset not in self._rejected[record.partition]:
                return record
        return None

    def _consume_skipped(self) -> None:
        topic = _skipped_topic(self._store, self._letters)
        if topic is not None:
            self._consume(topic, self._listed_letters)

    def _consume_new(self) -> None:
        self._consume(self._letters, lambda record: [record])

    def _listed_letters(self, record: RawRecord) -> list[RawRecord | None]:
        """Return the letters that a record of skipped offsets lists, and None for each one that is lost."""
        skip_note = _parse_skip_note(record)
        offsets = {}
        if skip_note.topic_id == self._letters.topic_id:
            offsets[skip_note.partition] = skip_note.offsets

        letters: list[RawRecord | None] = list(_read_offsets(self._letters, offsets))
        lost_count = len(skip_note.offsets) - len(letters)
        return letters + [None] * lost_count

    def _consume(self, topic: RawTopic, letters_of: Callable[[RawRecord], Iterable[RawRecord | None]]) -> None:
        """Resend or skip the letters for the records of a topic, in the partitions that this member gets."""
        group = self._store.consumer_group(f"resend-{topic.name}", topic, enable_auto_commit=False)

        # If the member is fenced, `run` finds the letters of its aborted transaction among the remaining ones.
        with contextlib.suppress(FencedMemberError), group:
            letter_lists = map(letters_of, group.records(until="end"))
            has_more = True
            while has_more:
                with self._producer.transaction(group) as transaction:
                    sent_counts, lost_count, has_more = self._fill(transaction, letter_lists)
                self._sent_counts += sent_counts
                self._lost_count += lost_count

    @cached_property
    def _skip_notes(self) -> Topic[Any, Any]:
        """The topic of skipped offsets, created when it is first needed."""
        # With unlimited retention, no skip note expires while its letters still wait to be resent.
        return self._store.topic(f"{self._letters.name}.skipped", value=JSON, retention_ms=-1)

    def _fill(
        self, transaction: Transaction, letter_lists: Iterator[Iterable[RawRecord | None]]
    ) -> tuple[Counter[str], int, bool]:
        """Add letters to a transaction until it is full.

        Each list belongs to one consumed record. The transaction commits that record's offset, so it takes whole lists.

        Returns the numbers of letters sent by destination, the number of lost letters, and whether there may be more.
        """
        # The last letter crosses `max_bytes`, so the commit needs room for one more of the largest size.
        # A letter can exceed its topic's limit by the headers that describe its failure (`MAX_ADDED_BYTES`).
        max_commit_bytes = transaction._writer.max_commit_bytes()
        usable_bytes = max_commit_bytes - self._letters._state.max_record_bytes - MAX_ADDED_BYTES
        max_bytes = min(MAX_BYTES, max(0, usable_bytes // 2))

        sent_counts: Counter[str] = Counter()
        skipped_offsets: defaultdict[int, list[int]] = defaultdict(list)
        lost_count = 0
        size = 0
        for records in letter_lists:
            for record in records:
                if record is None:
                    lost_count += 1
                    continue

                size += LETTER_BYTES + record_size(record.key, record.value, record.headers)
                letter = _parse_letter(record)
                rejected_offsets = self._rejected[record.partition]
                if record.offset not in rejected_offsets and (self._where is None or self._where(letter)):
                    destination = self._send(transaction, letter)
                    sent_counts[destination] += 1
                else:
                    rejected_offsets.add(record.offset)
                    skipped_offsets[record.partition].append(record.offset)
            if size > max_bytes:
                break

        for partition, offsets in skipped_offsets.items():
            skip_note = {"topic_id": self._letters.topic_id, "partition": partition, "offsets": offsets}
            transaction.send(self._skip_notes, skip_note, partition=0)
        return sent_counts, lost_count, size > max_bytes

    def _send(self, transaction: Transaction, letter: DeadLetter) -> str:
        """Add a letter to a transaction, without the headers that describe its failure. Return its destination."""
        check_not_late(letter)
        record = letter.record
        name = self._to or letter.source_topic
        if name is None:
            raise ConfigError(
                f"the dead letter in {record.topic!r}, partition {record.partition}, offset {record.offset} has no "
                "source topic: choose a destination, or filter it out"
            )

        destination = self._destination(name)
        if self._to is None:
            self._source_groups.check(letter)

        headers = [(key, value) for key, value in record.headers if not key.startswith(HEADER_PREFIX)]
        transaction.send(without_interceptors(destination), record.value, key=record.key, headers=headers)
        return name


def _destination(store: Store, letters: RawTopic, name: str) -> RawTopic:
    """Open a topic to resend letters to. Raises `ConfigError`, `UnknownTopicError`."""
    if name in (letters.name, f"{letters.name}.skipped"):
        raise ConfigError(f"the dead letters of {letters.name!r} cannot be resent to {name!r}: choose another topic")

    try:
        return store.topic(name, create=False)
    except UnknownTopicError as error:
        raise UnknownTopicError(
            f"there is no topic {name!r} to resend the dead letters of {letters.name!r} to: create it, choose another "
            "destination, or filter them out"
        ) from error
