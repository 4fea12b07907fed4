"""A Kafka client as a member of a share group (KIP-932): it takes record batches as bytes, and acknowledges by offsets.

The records are locked in the same share partitions as those of embedded members (`share_groups.state`), so both share
one queue. A member has a file, as each embedded member has: when the server's process ends, its records are free.

A Kafka client skips the records of a batch that it has not acquired. So batches are sent as they are stored. What the
client would not see, control records and aborted transactions, is finished here.
"""

import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from kafkalite.backend import Acknowledgement, AcknowledgeType
from kafkalite.errors import ConfigError, CorruptRecordError, KafkaliteError
from kafkalite.formats.records import envelope
from kafkalite.formats.records.envelope import Envelope
from kafkalite.local.share_groups.member import report_archived
from kafkalite.local.share_groups.membership import Client
from kafkalite.local.share_groups.state import PROBE_MS, SharePartitionKey, ShareState, ShareStep
from kafkalite.local.share_groups.state_machine import MAX_OFFSET, Acquired
from kafkalite.model import TopicPartition
from kafkalite.server.error_code import RefusalError, code_of
from kafkalite.server.partition_log import Fetched, PartitionLogs, Wanted
from kafkalite.storage.catalogue import TopicState
from kafkalite.storage.commit import Operation
from kafkalite.storage.engine import Engine
from kafkalite.system import clock
from kafkalite.system.member_file import MemberFile, new_name

GROUP_ID_NOT_FOUND: Final = 69
INVALID_RECORD_STATE: Final = 121

Place = tuple[bytes, int]
"""A partition, by the topic's id and its number."""
FindTopic = Callable[[str | None, bytes], TopicState]
"""Finds a topic by its id, or raises an error that is told to the client; `Call.topic`."""


@dataclass(slots=True)
class Taken:
    """Records of a partition that the member holds, and the batches that they are in. Or why there are none."""

    error_code: int = 0
    batches: list[bytes | memoryview] = field(default_factory=list)
    acquired: list[Acquired] = field(default_factory=list)
    last_batch: int = -1
    """Base offset of the last batch."""

    def add(self, header: Envelope, batch: bytes | memoryview, acquired: Acquired) -> None:
        """Add records of a batch, which may be here already."""
        if header.base_offset > self.last_batch:
            self.batches.append(batch)
            self.last_batch = header.base_offset
        self.acquired.append(acquired)


class Found(NamedTuple):
    """The result of a look for records: what was taken, and what to wait for."""

    taken: Mapping[Place, Taken]
    errors: Mapping[Place, int]
    idle: Sequence[SharePartitionKey]
    """Partitions that had no records."""
    ends: Mapping[SharePartitionKey, int]
    recheck_ms: int | None
    """When a lock or a delay may end, in ms since boot."""


def chosen_id(owner: str) -> str:
    """The member's id as its client knows it, by the one in the store."""
    return owner.rpartition("-")[0]


class ServedMember:
    """One member. Its methods may wait for the store, so they run in threads."""

    def __init__(
        self, engine: Engine, logs: PartitionLogs, names: tuple[str, str], client: Client, settings: Mapping[str, Any]
    ) -> None:
        """`names` are the ids of the group and of the member, which the client has chosen."""
        self.group_id, self.member_id = names
        self.lock_ms: int = settings["group_share_record_lock_duration_ms"]
        self._engine = engine
        self._logs = logs
        self._state = ShareState(
            engine, self.group_id, max_delivery_count=settings["group_share_delivery_count_limit"],
            acquire_timeout_ms=self.lock_ms, client=client,
        )  # fmt: skip
        self._entering = threading.Lock()
        self._file: MemberFile | None = None
        self._keys: dict[Place, SharePartitionKey] = {}
        self._holds: set[SharePartitionKey] = set()
        """Share partitions from which it has taken records."""
        self._turn = 0

    @property
    def is_entered(self) -> bool:
        """Whether it is known in the store."""
        return self._file is not None

    # Membership

    def enter(self, topics: Sequence[str]) -> None:
        """Become a member, or change the topics. Raises `RefusalError` if the group has members of another type."""
        self._engine.use()
        with self._entering:  # a heartbeat and a session may come at the same time
            self._enter(topics)

    def _enter(self, topics: Sequence[str]) -> None:
        engine = self._engine
        file = self._file or engine.member_files.create(new_name())
        owner = f"{self.member_id}-{file.name}"  # see `chosen_id`
        try:
            engine.decide(lambda transaction: self._state.enter(transaction, owner, topics))
        except KafkaliteError as error:
            if self._file is None:
                engine.member_files.end(file)
            if isinstance(error, ConfigError):
                raise RefusalError(GROUP_ID_NOT_FOUND, str(error)) from error
            raise
        self._file = file

    def leave(self) -> None:
        """Leave the group, and keep the records: the client may still acknowledge them."""
        self._commit(ShareStep(is_last=True))

    def end(self) -> None:
        """End the member. Should the store fail, its records are free because its file has gone."""
        file, self._file = self._file, None
        if file is None:
            return
        try:
            self._commit(ShareStep(leaves=list(self._holds), is_last=True))
        finally:
            self._engine.member_files.end(file)

    def release(self, *, is_lost: bool) -> None:
        """Release all records. Those of a client that is lost count as delivered: one of them may have killed it."""
        holds, self._holds = list(self._holds), set()
        everything = [Acknowledgement(0, MAX_OFFSET - 1, AcknowledgeType.RETURN)]
        if holds:
            self._commit(ShareStep(leaves=holds) if is_lost else ShareStep(dict.fromkeys(holds, everything)))

    # Acknowledging

    def acknowledge(self, find: FindTopic, said: Mapping[Place, Sequence[Acknowledgement]]) -> dict[Place, int]:
        """Write acknowledgements, and return an error code for each partition. A refused one does not affect others."""
        keys, codes = self._find(find, said)
        visit = ShareStep({key: said[place] for place, key in keys.items()})
        try:
            self._commit(visit)
        except KafkaliteError as error:
            return codes | dict.fromkeys(keys, code_of(error))
        refused = {key for key, _ in visit.refused}
        return codes | {place: INVALID_RECORD_STATE if key in refused else 0 for place, key in keys.items()}

    # Taking records

    def take(self, find: FindTopic, places: Collection[Place], max_records: int, max_bytes: int) -> Found:
        """Take what is available now, up to `max_records`."""
        known, errors = self._find(find, places)
        keys = list(known.values())
        self._turn += 1
        at = self._turn % max(1, len(keys))
        keys = keys[at:] + keys[:at]
        ends = self.ends(keys)
        survey = self._state.survey(keys, ends)
        taken: dict[Place, Taken] = {}
        if survey.candidates and max_records > 0:
            visit = ShareStep(candidates=survey.candidates, max_records=max_records, ends=ends)
            self._commit(visit)
            self._holds.update(key for key, _ in visit.taken)
            taken = self._read(visit, max_bytes)
            if not taken:  # another member was faster, or the records cannot be taken yet
                survey = self._state.survey(keys, ends)
        candidates, recheck_ms = set(survey.candidates), survey.recheck_ms
        if candidates:
            recheck_ms = min(recheck_ms or MAX_OFFSET, clock.boot_ms() + PROBE_MS)
        return Found(taken, errors, [key for key in keys if key not in candidates], ends, recheck_ms)

    def ends(self, keys: Collection[SharePartitionKey]) -> dict[SharePartitionKey, int]:
        """The end of each partition, or the first record of an open transaction."""
        engine, transactions = self._engine, self._logs.transactions
        return engine.read(
            lambda snapshot: {
                key: transactions.stable_end(
                    snapshot, TopicPartition(key.topic.name, key.partition), snapshot.high_watermark(key.log_id)
                )
                for key in keys
            }
        )

    def has_records(self, keys: Sequence[SharePartitionKey]) -> bool:
        """Whether one of these partitions has records to take."""
        return bool(self._state.survey(keys, self.ends(keys)).candidates)

    # Helpers

    def _find(
        self, find: FindTopic, places: Collection[Place]
    ) -> tuple[dict[Place, SharePartitionKey], dict[Place, int]]:
        """The share partitions, and error codes for those that the client may not use, or that do not exist."""
        keys: dict[Place, SharePartitionKey] = {}
        codes: dict[Place, int] = {}
        for place in places:
            topic_id, partition = place
            try:
                topic = find(None, topic_id)
                key = self._keys.get(place)
                if key is None or key.topic is not topic:
                    key = self._keys[place] = SharePartitionKey(self.group_id, topic, partition)
            except KafkaliteError as error:
                self._keys.pop(place, None)
                codes[place] = code_of(error)
            else:
                keys[place] = key
        return keys, codes

    def _commit(self, visit: ShareStep) -> None:
        self._engine.commit(Operation(decide=self._state.decide(visit)))
        report_archived(self.group_id, visit)
        if visit.freed:
            self._engine.wakeup.poke([key.log_id for key in visit.freed])

    def _read(self, visit: ShareStep, max_bytes: int) -> dict[Place, Taken]:
        """Read what was acquired. Finish offsets without a record, and return records that are too many bytes."""
        found: dict[Place, Taken] = {}
        noted: dict[SharePartitionKey, list[Acknowledgement]] = {}
        size = 0
        for key, acquired in visit.taken:
            taken = found.setdefault((key.topic.topic_id, key.partition), Taken())
            if size >= max_bytes > 0:
                said = [Acknowledgement(acquired.first, acquired.last, AcknowledgeType.RETURN)]
            else:
                before = len(taken.batches)
                said = self._read_run(key, acquired, taken, max_bytes - size)
                size += sum(map(len, taken.batches[before:]))
            if said:
                noted.setdefault(key, []).extend(said)
        if noted:
            self._commit(ShareStep(noted))
        return {place: taken for place, taken in found.items() if taken.acquired or taken.error_code}

    def _read_run(
        self, key: SharePartitionKey, run: Acquired, taken: Taken, max_bytes: int
    ) -> list[Acknowledgement]:  # fmt: skip
        """Read the batches of acquired offsets, and return what is to be said about offsets that are not among them."""
        wanted = Wanted(key.topic, key.partition, run.first, max_bytes, run.last + 1)
        [fetched] = self._logs.fetch([wanted], max_bytes, reads_committed=True)
        if not isinstance(fetched, Fetched):
            is_damaged = isinstance(fetched, CorruptRecordError)
            taken.error_code = code_of(fetched) if is_damaged else 0
            return [
                Acknowledgement(run.first, run.last, AcknowledgeType.RELEASE if is_damaged else AcknowledgeType.RETURN)
            ]
        said: list[Acknowledgement] = []
        offset, read_to = run.first, run.first - 1
        for header, batch in _committed(fetched):
            read_to = min(header.last_offset, run.last)
            if batch is None or header.base_offset > run.last:
                continue
            first = max(offset, header.base_offset)
            if first > offset:
                said.append(Acknowledgement(offset, first - 1, AcknowledgeType.SKIP))
            taken.add(header, batch, Acquired(first, read_to, run.delivery_count, run.until_ms))
            offset = read_to + 1
        if read_to >= offset:
            said.append(Acknowledgement(offset, read_to, AcknowledgeType.SKIP))
        if read_to < run.last:
            said.append(Acknowledgement(read_to + 1, run.last, AcknowledgeType.RETURN))
        return said


def _committed(fetched: Fetched) -> Iterator[tuple[Envelope, bytes | memoryview | None]]:
    """The fetched batches with their headers; None in place of a batch that no consumer sees."""
    begins = {(one.producer_id, one.first_offset) for one in fetched.aborted}
    aborting: set[int] = set()
    for batch in fetched.batches:
        header = envelope.parse(batch)
        if header.is_control:
            aborting.discard(header.producer_id)
        elif (header.producer_id, header.base_offset) in begins:
            aborting.add(header.producer_id)
        is_seen = not header.is_control and not (header.is_transactional and header.producer_id in aborting)
        yield header, batch if is_seen else None
