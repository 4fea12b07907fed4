"""Features together, compared with a model: one round of random writes and maintenance, in one process.

Writers are embedded, idempotent (with repeated batches) and transactional. Maintenance is compaction, retention,
purging, repartition, backup, restore, vacuum and a rebuilt index. After each maintenance step, every kind of reader
continues from its position: it must see each committed record once and in the order of its key, or get a justified
error. Transactions that read and update counters stay open across compactions. An event store has its batches merged
and its keys deleted, while they are read by key.
"""

import copy
import json
import random
import shutil
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any, Final

import kafkalite
from kafkalite import OffsetConflictError, vacuum
from kafkalite.api.store import engine_of
from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType
from kafkalite.errors import OffsetOutOfRangeError, TopicSettingsError, UnknownPartitionError
from kafkalite.formats.records import batch as batches
from kafkalite.formats.records import envelope
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.local.share_groups.membership import Client
from kafkalite.mirror import Mirror
from kafkalite.network.server.groups.share_member import ServedMember
from kafkalite.network.server.logs.partition_log import (
    Appended,
    FetchedPartition,
    FetchRange,
    PartitionLogs,
    ProducedBatch,
)
from kafkalite.network.server.logs.transactions import TransactionalProducer
from tests.kit.wire_client import one_record_batch

STEPS: Final = 220
TOPICS: Final = ("log", "table")
TRANSACTIONAL: Final = ("v1", "v2", "other")
IDEMPOTENT: Final = (7, 0)
EVENT_KEYS: Final = (b"a", b"b", b"c", b"d" * 300)
STATEMENTS: Final = {
    "routed": "INSERT INTO routed SELECT * FROM log EMIT CHANGES",
    "totals": "INSERT INTO totals SELECT _key, count(*) AS size, sum(n) AS total FROM log GROUP BY _key EMIT CHANGES",
}

Pair = tuple[bytes | None, bytes | None]
"""A record's key and value."""


@dataclass
class State:
    """All that a restore takes back: the model of the store, and its clients."""

    history: list[tuple[str, Pair, int]] = field(default_factory=list)
    outcomes: dict[int, bool | None] = field(default_factory=dict)
    """Whether each record is committed, by its serial number; None in an open transaction."""
    sequences: Counter[Any] = field(default_factory=Counter)
    last_batches: dict[tuple[str, int], bytes] = field(default_factory=dict)
    producers: dict[str, TransactionalProducer] = field(default_factory=dict)
    pending: dict[str, list[int]] = field(default_factory=dict)
    accepted: set[bytes] = field(default_factory=set)
    """What the share group has accepted."""
    positions: dict[int, int] = field(default_factory=dict)
    fetched: list[Pair] = field(default_factory=list)
    is_stale: bool = False
    """The assigned consumer's positions, its records, and whether `log` was repartitioned since."""
    consumed: Counter[Pair] = field(default_factory=Counter)
    """What the consumer group has got."""
    counters: dict[str, int] = field(default_factory=dict)
    events: list[Pair] = field(default_factory=list)
    projected: int = 0
    """The events that were not deleted, and how many of them their consumer group has read."""
    mirrored: list[Pair] = field(default_factory=list)
    """What the mirror has copied of them. It keeps deleted keys."""


def by_key(pairs: Iterable[Pair]) -> dict[bytes | None, list[bytes | None]]:
    grouped = defaultdict(list)
    for key, value in pairs:
        grouped[key].append(value)
    return dict(grouped)


def pairs_of(store: kafkalite.Store, name: str) -> list[Pair]:
    return [(record.key, record.value) for record in store.topic(name).read()]


class Round:
    """One store, from empty to its final comparison."""

    def __init__(self, seed: int, folder: Path, counts: Counter[str]) -> None:
        self.random = random.Random(seed)
        self.folder = folder
        self.counts = counts
        self.pace = random.Random(seed)
        """The readers' choices, whose number depends on how records are batched."""
        self.updates = random.Random(seed)
        """The choices of the transactions that update counters."""
        self.erasures = random.Random(seed)
        """The choices of the event store."""
        self.has_share_group = seed % 3 == 0
        """The share group reads only partition 0, so such a round has no repartitions."""
        self.state = State()
        self.serial = 0
        self.backup: tuple[Path, State] | None = None
        self.may_conflict: set[str] = set()
        """Topics whose logs were replaced since the mirror last ran."""
        self.path = folder / "store.klite"
        self.open(durability="none", segment_bytes=1 << 19)

    def open(self, **settings: Any) -> None:
        self.store = kafkalite.connect(self.path, **settings)
        self.logs = PartitionLogs(engine_of(self.store))

    def run(self) -> None:
        try:
            self.store.topic("log")
            self.store.topic("junk", retention_bytes=1)
            self.store.topic("table", cleanup_policy="compact", delete_retention_ms=self.random.choice([0, 10**8]))
            self.write("embedded", "log")  # SQL learns the columns from it
            for _ in range(STEPS):
                self.step()
            for name in list(self.state.pending):
                self.end(name, is_commit=True)
            self.compare()
            self.store.compact()
            self.compare(is_last=True)
            assert not self.store.check().problems
        finally:
            self.store.close()
        self.counts["rounds"] += 1

    def step(self) -> None:
        draw = self.random.random()
        who = self.random.choice([*TRANSACTIONAL, "idempotent", "embedded"])

        if draw < 0.62:
            self.write(who, self.random.choice(TOPICS))
        elif draw < 0.80:
            self.end(who, is_commit=self.random.random() < 0.6)
        elif draw < 0.82 and who in TRANSACTIONAL:
            self.claim(who)
        elif draw < 0.88 and self.state.last_batches:
            (name, number), raw = self.random.choice(list(self.state.last_batches.items()))
            self.logs.append([ProducedBatch(engine_of(self.store).topic(name), number, raw)])
            self.counts["repeated batches"] += 1
        elif draw < 0.93:
            self.store.topic("junk").append(self.random.randbytes(300_000))
        else:
            kind = self.random.choice(
                ["compact"] * 3 + ["repartition"] * 2 + ["back_up", "restore", "vacuum", "rebuild"]
            )
            getattr(self, kind)()
            self.update_counters()
            self.update_events()
            # A restored store is mostly written past the mirror's position first. But a mirror notices reopened
            # transactions only while they are open.
            if kind != "restore" or self.random.random() < 0.3 or self.state.pending:
                self.compare()

    # Writers

    def write(self, who: str, name: str) -> None:
        state = self.state
        key = b"k%d" % self.random.randrange(5)
        self.serial += 1
        value = None if name == "table" and self.random.random() < 0.2 else b'{"n":%d}' % self.serial
        if who == "embedded":
            self.store.topic(name).append(value, key=key)
        else:
            self.produce(who, name, (key, value))
        state.history.append((name, (key, value), self.serial))
        state.outcomes[self.serial] = None if who in TRANSACTIONAL else True
        self.counts["records"] += 1

    def produce(self, who: str, name: str, pair: Pair) -> None:
        state = self.state
        topic = engine_of(self.store).topic(name)
        is_transactional = who in TRANSACTIONAL
        if is_transactional and who not in state.producers:
            self.claim(who)
        producer = state.producers[who][1:] if is_transactional else IDEMPOTENT
        number = KeyPartitions(topic.partition_count)[pair[0] or b""]
        place = (producer, name, number)
        raw = one_record_batch(*pair, producer, state.sequences[place], is_transactional=is_transactional)
        (outcome,) = self.logs.append(
            [ProducedBatch(topic, number, raw, who if is_transactional else None, may_begin=True)]
        )
        assert isinstance(outcome, Appended), (outcome, who)
        state.sequences[place] += 1
        if is_transactional:
            state.pending.setdefault(who, []).append(self.serial)
        else:
            state.last_batches[name, number] = raw

    def claim(self, who: str) -> None:
        claimed = self.logs.transactions.claim(who, 900_000, None)
        self.state.producers[who] = TransactionalProducer(who, claimed.producer_id, claimed.epoch)
        self.state.outcomes |= dict.fromkeys(self.state.pending.pop(who, ()), False)

    def end(self, who: str, *, is_commit: bool) -> None:
        if who in self.state.pending:
            ended = self.logs.transactions.end(self.state.producers[who], is_commit=is_commit, gets_epoch=who == "v2")
            self.state.producers[who] = TransactionalProducer(who, ended.producer_id, ended.epoch)
            self.state.outcomes |= dict.fromkeys(self.state.pending.pop(who), is_commit)

    def update_counters(self) -> None:
        """Read two counters and write one, around a rival's write and maintenance. Only a stale read may conflict."""
        chance = self.updates
        counters = self.state.counters
        settings: dict[str, Any] = {"key_index": True, "cleanup_policy": "compact", "delete_retention_ms": 0}
        topic = self.store.topic("counters", key=str, value=kafkalite.optional(int), **settings)
        for _ in range(3):
            read, written, rival = (chance.choice("abcd") for _ in range(3))
            before = dict(counters)
            rival_value = chance.choice([None, 1])
            is_stale = rival in (read, written) and (rival in counters or rival_value is not None)

            try:
                with self.store.transaction() as transaction:
                    records = [transaction.get(topic, key) for key in (read, written)]
                    assert [record and record.value for record in records] == [before.get(read), before.get(written)]
                    total = 1 + before.get(read, 0) + before.get(written, 0)
                    transaction.send(topic, total, key=written)
                    with self.store.autocommit():
                        topic.append(rival_value, key=rival)
                    counters.pop(rival, None)
                    counters |= {} if rival_value is None else {rival: rival_value}
                    if chance.random() < 0.3:
                        self.store.compact()
            except OffsetConflictError:
                assert is_stale
                self.counts["conflicts of counters"] += 1
            else:
                assert not is_stale
                counters[written] = total
                self.counts["updates of counters"] += 1

        assert {record.key: record.value for record in topic.items()} == counters

    def update_events(self) -> None:
        """Append, merge and delete events, and compare every way to read them with the model."""
        chance = self.erasures
        state = self.state
        topic = self.store.topic("events", key_index=True)
        for _ in range(12):
            draw = chance.random()
            key = chance.choice(EVENT_KEYS)
            values = by_key(state.events).get(key, [])
            assert [record.value for record in topic.read(key=key)] == values
            assert [record.value for record in topic.tail(2, key=key)] == values[-2:]

            if draw < 0.7:
                new = [
                    (chance.choice(EVENT_KEYS), b'{"n":%d}' % chance.getrandbits(60))
                    for _ in range(chance.choice([1, 1, 3]))
                ]
                topic.append_many([value for _, value in new], keys=[key for key, _ in new])
                state.events += new
            elif draw < 0.8:
                deleted = topic.delete_key(key)
                assert deleted == len(values)
                state.projected -= sum(event_key == key for event_key, _ in state.events[: state.projected])
                state.events = [pair for pair in state.events if pair[0] != key]
                self.counts["deleted keys"] += 1
            elif draw < 0.9:
                report = self.store.compact(purge=(purges := chance.random() < 0.3))
                assert report.problems == ()
                self.counts.update({"merged batches": report.merged, "purges": purges})
            else:
                with self.store.consumer_group("projection", topic) as group:
                    projected = [(record.key, record.value) for record in group.records(until="end", max_records=5)]
                assert projected == state.events[state.projected :][:5]
                state.projected += len(projected)

        assert pairs_of(self.store, "events") == self.fetch("events", 0, {0: 0}) == state.events
        rows = self.store.sql("SELECT _value_bytes FROM events WHERE _key = ? ORDER BY _offset", [key.decode()])
        assert [value for (value,) in rows] == by_key(state.events).get(key, [])

        status = Mirror(self.path, self.folder / "copy.klite", ["events"]).run(until="end")
        assert status.lag == 0
        state.mirrored += [pair for pair in state.events if pair not in state.mirrored]
        with kafkalite.connect(self.folder / "copy.klite") as mirrored:
            assert pairs_of(mirrored, "events") == state.mirrored

    # Maintenance

    def compact(self) -> None:
        self.store.compact()
        self.counts["compactions"] += 1

    def repartition(self) -> None:
        if self.has_share_group:
            return

        for who in list(self.state.pending):
            self.end(who, is_commit=self.random.random() < 0.6)

        name = self.random.choice(TOPICS)
        if name == "log":
            self.consume(is_last=True)
            for query, *_ in list(self.store.sql("SHOW QUERIES")):
                self.store.sql(f'DROP QUERY "{query}"')
            for target in STATEMENTS.keys() & self.store.topics():
                self.store.delete_topic(target)
            self.state.is_stale = bool(self.state.positions)

        self.store.close()
        kafkalite.repartition(self.path, name, self.random.randint(1, 4))
        self.open()

        self.state.last_batches = {place: raw for place, raw in self.state.last_batches.items() if place[0] != name}
        for place in [place for place in self.state.sequences if place[1] == name]:
            del self.state.sequences[place]
        self.may_conflict.add(name)
        self.counts["repartitions"] += 1

    def back_up(self) -> None:
        self.store.flush()
        self.counts["backups"] += 1
        path = self.store.backup(self.folder / f"backup-{self.counts['backups']}.klite").path
        self.backup = path, copy.deepcopy(self.state)
        if self.random.random() < 0.5:
            self.restore()

    def restore(self) -> None:
        if self.backup is None:
            return self.back_up()
        self.store.close()
        self.path.unlink()
        shutil.copyfile(self.backup[0], self.path)
        self.state = copy.deepcopy(self.backup[1])
        self.open()
        self.may_conflict.add("log")
        self.delete_copy("table")  # compaction can remove the record by which a mirror would notice the restore
        self.delete_copy("events")  # and so can `delete_key`
        self.state.mirrored = []
        self.counts["restores"] += 1
        return None

    def vacuum(self) -> None:
        self.store.close()
        vacuum(self.path)
        self.open()
        self.counts["vacuums"] += 1

    def rebuild(self) -> None:
        self.store.close()
        shutil.rmtree(f"{self.path}-index", ignore_errors=True)
        self.open()
        self.counts["rebuilds"] += 1

    # Readers

    def committed(self, name: str) -> list[Pair]:
        return [pair for topic, pair, serial in self.state.history if topic == name and self.state.outcomes[serial]]

    def check(self, name: str, pairs: list[Pair], *, is_whole: bool) -> None:
        """Compare what a reader has got with the model. Unless `is_whole`, the last records may be missing."""
        actual = by_key(pairs)
        expected = by_key(self.committed(name))
        assert {pair for pair in pairs if pair[1]} <= set(self.committed(name)), "a record is not committed"
        for key, values in expected.items():
            has = actual.get(key, [])
            if name == "log":
                assert has == (values if is_whole else values[: len(has)]), key
            elif is_whole:
                assert (has or [None])[-1] == values[-1], key

    def compare(self, *, is_last: bool = False) -> None:
        for name in TOPICS:
            starts = self.store.topic(name).beginning_offsets()
            fetched = [pair for number in starts for pair in self.fetch(name, number, starts)]
            self.check(name, fetched, is_whole=not self.state.pending)
            self.check(name, pairs_of(self.store, name), is_whole=not self.state.pending)
            self.mirror(name)
        self.read_assigned()
        self.consume(is_last=is_last)
        for target in STATEMENTS if is_last else [self.pace.choice(list(STATEMENTS))]:
            self.insert(target, is_last=is_last)
        if self.has_share_group:
            self.share(1000 if is_last else 4)
            assert not is_last or {value for _, value in self.committed("log")} <= self.state.accepted
        self.counts["comparisons"] += 1

    def fetch(self, name: str, number: int, positions: dict[int, int]) -> list[Pair]:
        """Fetch committed records as a Kafka client does, and advance the position."""
        topic = engine_of(self.store).topic(name)
        pairs = list[Pair]()
        while True:
            fetch_range = FetchRange(topic, number, positions[number], self.pace.choice([1, 400, 10**6]))
            (got,) = self.logs.fetch([fetch_range], 10**7, reads_committed=True)
            if not isinstance(got, FetchedPartition):
                raise got
            if not got.batches:
                return pairs

            aborted = sorted(got.aborted, key=lambda transaction: transaction.first_offset)
            hidden = set()
            for raw in got.batches:
                header = envelope.parse(raw)
                while aborted and aborted[0].first_offset <= header.last_offset:
                    hidden.add(aborted.pop(0).producer_id)
                if header.is_control:
                    hidden.discard(header.producer_id)
                elif not (header.is_transactional and header.producer_id in hidden):
                    columns = batches.decode(memoryview(raw))[1]
                    rows = zip(columns.offsets, columns.keys, columns.values, strict=True)
                    pairs += [(key, value) for offset, key, value in rows if offset >= positions[number]]
                positions[number] = header.last_offset + 1

            # As in Kafka, a reader misses a tombstone if it takes longer than `delete_retention_ms`.
            if self.pace.random() < 0.02 and topic.settings["delete_retention_ms"]:
                self.store.compact()

    def read_assigned(self) -> None:
        """A Kafka client with `assign()` and `auto.offset.reset=earliest`."""
        state = self.state
        if state.is_stale:
            topic = engine_of(self.store).topic("log")
            outcomes = self.logs.fetch([FetchRange(topic, *place, 1) for place in state.positions.items()], 1)
            assert all(isinstance(outcome, OffsetOutOfRangeError | UnknownPartitionError) for outcome in outcomes), (
                outcomes
            )
            state.positions = {}
            state.fetched = []
            state.is_stale = False
            self.counts["resets of the assigned consumer"] += 1
        state.positions = state.positions or self.store.topic("log").beginning_offsets()
        for number in state.positions:
            state.fetched += self.fetch("log", number, state.positions)
        self.check("log", state.fetched, is_whole=not state.pending)

    def consume(self, *, is_last: bool) -> None:
        state = self.state
        with self.store.consumer_group("group", "log") as group:
            records = group.records(until="end", max_records=None if is_last else self.pace.randrange(1, 12))
            state.consumed.update((record.key, record.value) for record in records)
        assert max(state.consumed.values(), default=1) == 1
        assert set(state.consumed) <= set(self.committed("log"))
        assert not is_last or set(state.consumed) == set(self.committed("log"))

    def mirror(self, name: str) -> None:
        target = self.folder / "copy.klite"
        try:
            status = Mirror(self.path, target, [name]).run(until="end")
        except (OffsetConflictError, TopicSettingsError) as error:
            assert name in self.may_conflict
            if isinstance(error, TopicSettingsError):  # an empty copy has no conflict, but may have too few partitions
                with kafkalite.connect(target) as mirrored:
                    assert mirrored.topic(name).partition_count < self.store.topic(name).partition_count
                    assert not pairs_of(mirrored, name)
            self.delete_copy(name)
            status = Mirror(self.path, target, [name]).run(until="end")
            self.counts["mirror conflicts"] += 1

        self.may_conflict.discard(name)
        open_here = {serial for serials in self.state.pending.values() for serial in serials}
        is_open = any(topic == name and serial in open_here for topic, _, serial in self.state.history)
        assert (status.lag > 0) == is_open

        with kafkalite.connect(target) as mirrored:
            if name == "log":
                assert by_key(pairs_of(mirrored, name)) == by_key(pairs_of(self.store, name))
            elif self.store.topic(name).settings["delete_retention_ms"]:  # or else it can miss a tombstone
                self.check(name, pairs_of(mirrored, name), is_whole=not is_open)
        self.counts["mirror runs"] += 1

    def delete_copy(self, name: str) -> None:
        with kafkalite.connect(self.folder / "copy.klite") as mirrored:
            if name in mirrored.topics():
                mirrored.delete_topic(name)

    def insert(self, target: str, *, is_last: bool) -> None:
        """Restart a statement, and stop it after a few commits."""
        for progress in islice(self.store.sql(STATEMENTS[target]), None if is_last else self.pace.randrange(1, 5)):
            if not progress["lag"]:
                break
        if target == "routed":
            pairs = pairs_of(self.store, target)
            self.check("log", pairs, is_whole=is_last)
        elif is_last:
            totals = {key: json.loads(value or b"") for key, value in pairs_of(self.store, target)}
            assert totals == {
                key: {"size": len(values), "total": sum(json.loads(value or b"")["n"] for value in values)}
                for key, values in by_key(self.committed("log")).items()
            }
        self.counts["statement runs"] += 1

    def share(self, fetches: int) -> None:
        """A Kafka client of a share group takes records, accepts most, and leaves."""
        engine = engine_of(self.store)
        idle = 0
        settings = {"group_share_record_lock_duration_ms": 600_000, "group_share_delivery_count_limit": 1000}
        member = ServedMember(engine, self.logs, ("workers", "m"), Client("c", "/h"), settings)
        topics = {topic_state.topic_id: topic_state for topic_state in map(engine.topic, TOPICS)}
        member.enter(TOPICS)

        def find(_: str | None, topic_id: bytes) -> Any:
            return topics[topic_id]

        while fetches and idle < 12:
            sizes = self.pace.choice([3, 50]), self.pace.choice([200, 10**6])
            taken = member.take(
                find, [(topic_state, 0) for topic_state in topics], *sizes, fills_batch=fetches % 2 == 0
            ).taken
            fetches = fetches - 1
            idle = 0 if taken else idle + 1
            for place, fetched in taken.items():
                acknowledge_type = AcknowledgeType.ACCEPT if self.pace.random() < 0.8 else AcknowledgeType.RELEASE
                for columns in (batches.decode(memoryview(raw))[1] for raw in fetched.batches):
                    for offset, value in zip(columns.offsets, columns.values, strict=True):
                        if value and any(run.first <= offset <= run.last for run in fetched.acquired):
                            assert self.state.outcomes[json.loads(value)["n"]]
                            assert value not in self.state.accepted
                            self.state.accepted.update([value] if acknowledge_type is AcknowledgeType.ACCEPT else [])
                said = [Acknowledgement(run.first, run.last, acknowledge_type) for run in fetched.acquired]
                assert member.acknowledge(find, {place: said}) == {}
        member.end()
