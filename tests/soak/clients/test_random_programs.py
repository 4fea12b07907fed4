"""Random programs read the same records, show the same lag and commit as often as confluent-kafka on Apache Kafka.

Kafka clients write the same log to Apache Kafka and to a served store, with transactions that stay open across steps.
Each read and each run of a group is then done by confluent-kafka on Apache Kafka, which is the reference, and by
kafkalite on the file, through the server, and on Apache Kafka.

Three differences are intended:

- Times select records by their timestamps. Kafka's search by time also stops at a transaction's marker.
- A member commits where it starts, because Kafka shows no lag without an offset. The reference does that by hand.
- A store reports a lag of 0 if no committed or undecided record is left. Kafka also counts markers and aborted records.
"""

import math
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from uuid import uuid4

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

import kafkalite
from tests.kit import budget
from tests.kit.manual_clock import until

pytestmark = [pytest.mark.needs("java", "mvn"), pytest.mark.xdist_group("kafka")]

BUDGET_S = 25
STEPS = 40
TIMEOUT = 60
INTERVAL_MS = 300_000
"""Between timestamps. If they span a week, Kafka rolls segments, which splits fetches and misleads searches by time."""
COMMITTED = "read_committed"
UNCOMMITTED = "read_uncommitted"

Offsets = dict[int, int]
Records = dict[int, list[tuple[int, bytes]]]
"""The offsets and values of each partition that has any, in the order of delivery."""


class Outcome(NamedTuple):
    """What one run of a group observes."""

    records: Records
    commits: int
    member_lag: Offsets | None


class HandlerError(Exception):
    pass


def by_partition(records: Iterable[kafkalite.Record[Any, Any]]) -> Records:
    partitions: Records = {}
    for record in records:
        partitions.setdefault(record.partition, []).append((record.offset, record.value))
    return partitions


def timestamp_ms_of(position: Any) -> int | None:
    """Return the timestamp of a position of `Topic.read`, or None if it is not a time."""
    if isinstance(position, timedelta):
        position = datetime.now(UTC) - position
    return round(1000 * position.timestamp()) if isinstance(position, datetime) else None


def new_consumer(bootstrap: str, group_id: str, isolation: str = COMMITTED, reset: str = "error") -> Consumer:
    return Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": group_id,
            "isolation.level": isolation,
            "auto.offset.reset": reset,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
        }
    )


class Reference:
    """A topic of Apache Kafka, as confluent-kafka sees it."""

    def __init__(self, stack: ExitStack, bootstrap: str, topic: str, partitions: range) -> None:
        self.bootstrap = bootstrap
        self.topic = topic
        self.partitions = partitions
        self.consumers = {
            isolation: stack.enter_context(closing(new_consumer(bootstrap, "unused", isolation)))
            for isolation in (COMMITTED, UNCOMMITTED)
        }

    def listed(self, offsets: Offsets) -> list[TopicPartition]:
        return [TopicPartition(self.topic, number, offset) for number, offset in offsets.items()]

    def watermarks(self, number: int, isolation: str) -> tuple[int, int]:
        return self.consumers[isolation].get_watermark_offsets(TopicPartition(self.topic, number), TIMEOUT)

    def offsets(self, position: Any, isolation: str = COMMITTED) -> Offsets:
        """Resolve a position of `Topic.read`."""
        if position == "earliest":
            return {number: self.watermarks(number, isolation)[0] for number in self.partitions}
        if position in ("latest", "end"):
            return {number: self.watermarks(number, isolation)[1] for number in self.partitions}
        if isinstance(position, int):
            return dict.fromkeys(self.partitions, position)
        if isinstance(position, dict):
            return position

        request = self.listed(dict.fromkeys(self.partitions, timestamp_ms_of(position)))
        results = self.consumers[isolation].offsets_for_times(request, TIMEOUT)
        return self.offsets("latest") | {result.partition: result.offset for result in results if result.offset >= 0}

    def drain(self, starts: Offsets, isolation: str = COMMITTED, reset: str = "error") -> tuple[Records, Offsets]:
        """Return all visible records from these offsets on, and the positions after them."""
        visible_ends = self.offsets("latest", isolation)
        log_ends = self.offsets("latest", UNCOMMITTED)
        # A consumer that starts within an open transaction gets neither records nor an end.
        positions = {
            number: start for number, start in starts.items() if visible_ends[number] < start <= log_ends[number]
        }

        records: Records = {}
        with closing(new_consumer(self.bootstrap, "unused", isolation, reset)) as consumer:
            consumer.assign(self.listed(starts))
            while positions.keys() != starts.keys():
                message: Any = consumer.poll(TIMEOUT)
                if message.error() is None:
                    records.setdefault(message.partition(), []).append((message.offset(), message.value()))
                else:
                    assert message.error().code() == KafkaError._PARTITION_EOF
                    positions[message.partition()] = message.offset()
        return records, positions

    def lag(self, positions: Offsets) -> Offsets:
        return {number: end - positions[number] for number, end in self.offsets("latest", UNCOMMITTED).items()}


class Program:
    """The steps of one program. Each prints what it does, for the report of a failure."""

    def __init__(self, stack: ExitStack, random: Random, broker: str, path: Path) -> None:
        self.random = random
        self.name = uuid4().hex
        self.partitions = range(random.randint(1, 3))

        local = stack.enter_context(kafkalite.connect(path, durability="none"))
        server = stack.enter_context(kafkalite.serve(local, port=0))
        self.bootstraps = {"file": server.bootstrap, "served": server.bootstrap, "kafka": broker}
        self.stores = {"file": local}
        for target in ("served", "kafka"):
            self.stores[target] = stack.enter_context(kafkalite.connect(f"kafka://{self.bootstraps[target]}"))
        self.topics = {
            target: store.topic(self.name, partitions=len(self.partitions)) for target, store in self.stores.items()
        }
        stack.callback(self.stores["kafka"].delete_topic, self.name)
        self.reference = Reference(stack, broker, self.name, self.partitions)

        self.producers = {writer: list(self.new_producers(stack, writer)) for writer in ("plain", "first", "second")}
        self.open_transactions: dict[str, Offsets] = {}
        """By writer, the first offset in each partition."""
        self.log_ends = dict.fromkeys(self.partitions, 0)
        self.unaborted: dict[tuple[int, int], str] = {}
        """The writer of each committed or undecided record, by partition and offset."""
        self.timestamps_ms = [round(1000 * time.time()) - 1000 * INTERVAL_MS]
        self.record_times_ms: dict[tuple[int, int], int] = {}
        """By partition and offset."""
        self.committed: dict[str, Offsets] = {}
        """The offsets of the reference's groups."""

    def new_producers(self, stack: ExitStack, writer: str) -> Iterator[Producer]:
        for target in ("served", "kafka"):
            settings: dict[str, Any] = {"bootstrap.servers": self.bootstraps[target], "enable.idempotence": True}
            if writer != "plain":
                settings |= {"transactional.id": f"{self.name}-{writer}", "transaction.timeout.ms": 900_000}
            producer = stack.enter_context(Producer(settings))
            producer.list_topics(self.name, TIMEOUT)
            if writer != "plain":
                producer.init_transactions(TIMEOUT)
            yield producer

    # Writing

    def write(self) -> None:
        writer = self.random.choice(list(self.producers))
        if writer in self.open_transactions and self.random.random() < 0.6:
            self.end_transaction(writer)
        else:
            self.produce(writer)

        # Kafka writes a transaction's markers after it has responded.
        stable_ends = {
            number: min([end, *(starts.get(number, end) for starts in self.open_transactions.values())])
            for number, end in self.log_ends.items()
        }
        until(lambda: self.reference.offsets("latest", UNCOMMITTED) == self.log_ends)
        until(lambda: self.reference.offsets("latest") == stable_ends)

    def produce(self, writer: str) -> None:
        if writer != "plain" and writer not in self.open_transactions:
            self.open_transactions[writer] = {}
            for producer in self.producers[writer]:
                producer.begin_transaction()

        self.timestamps_ms.append(self.timestamps_ms[-1] + INTERVAL_MS)
        for number in self.random.choices(self.partitions, k=self.random.randint(1, 6)):
            value = self.random.randbytes(2).hex()
            for producer in self.producers[writer]:
                producer.produce(self.name, value, partition=number, timestamp=self.timestamps_ms[-1])
                assert producer.flush(TIMEOUT) == 0
            if writer != "plain":
                self.open_transactions[writer].setdefault(number, self.log_ends[number])
            self.unaborted[number, self.log_ends[number]] = writer
            self.record_times_ms[number, self.log_ends[number]] = self.timestamps_ms[-1]
            self.log_ends[number] += 1
        print(f"{writer} produces up to {self.log_ends}; open: {self.open_transactions}")

    def end_transaction(self, writer: str) -> None:
        method = self.random.choice(["commit_transaction", "commit_transaction", "abort_transaction"])
        print(writer, method)
        for producer in self.producers[writer]:
            getattr(producer, method)(TIMEOUT)
        for number, first in self.open_transactions.pop(writer).items():
            for offset in range(first, self.log_ends[number]):
                if method == "abort_transaction" and self.unaborted.get((number, offset)) == writer:
                    del self.unaborted[number, offset]
            self.log_ends[number] += 1

    def delete_records(self) -> None:
        before = self.random_offsets(self.reference.offsets("latest"))
        print("delete before", before)
        for target in ("file", "kafka"):
            self.topics[target].delete_records(before)

    # Reading

    def random_offsets(self, ends: Offsets) -> Offsets:
        starts = self.reference.offsets("earliest")
        return {number: self.random.randint(starts[number], end) for number, end in ends.items()}

    def random_position(self, partition: int | None) -> Any:
        offsets = self.random_offsets(self.log_ends)
        moment = datetime.fromtimestamp((self.random.choice(self.timestamps_ms) + INTERVAL_MS / 2) / 1000, UTC)
        future = datetime.now(UTC) + timedelta(days=1)
        exact = offsets if partition is None else offsets[partition]
        return self.random.choice(["earliest", "latest", exact, exact, moment, datetime.now(UTC) - moment, future])

    def read(self) -> None:
        """Begin a read, let the writers continue, and then take its records."""
        partition = self.random.choice([None, self.random.choice(self.partitions)])
        start = self.random_position(partition)
        end = self.random.choice(["end", None, self.random_position(partition)])
        print(f"read({partition}, start={start!r}, until={end!r})")
        timeout = 0.05 if end is None else None
        reads = {
            target: topic.read(partition, start=start, until=end, timeout=timeout)
            for target, topic in self.topics.items()
        }
        starts = {
            number: offset for number, offset in self.reference.offsets(start).items() if partition in (None, number)
        }
        start_ms = timestamp_ms_of(start) or 0
        end_ms = timestamp_ms_of(end)
        ends = None if end is None else self.reference.offsets("end" if end_ms else end)

        def is_in_range(number: int, offset: int) -> bool:
            if ends is None:
                return True
            return offset < ends[number] and start_ms <= self.record_times_ms[number, offset] < (end_ms or math.inf)

        for _ in range(self.random.randint(0, 3)):
            self.write()

        expected = {}
        for number, records in self.reference.drain(starts)[0].items():
            if in_range := [record for record in records if is_in_range(number, record[0])]:
                expected[number] = in_range
        assert {target: by_partition(read) for target, read in reads.items()} == dict.fromkeys(reads, expected)

    # Groups

    def choose_group(self) -> str:
        """Return a group that has run before, a new one, or a new one with offsets that may be out of range."""
        kind = self.random.choice(["old", "new", "preset"])
        if kind == "old" and self.committed:
            return self.random.choice(list(self.committed))

        group = f"{self.name}-{len(self.committed)}"
        self.committed[group] = {}
        if kind == "preset":
            self.committed[group] = {number: self.random.randint(0, end + 3) for number, end in self.log_ends.items()}
            for target, bootstrap in self.bootstraps.items():
                with closing(new_consumer(bootstrap, f"{group}-{target}")) as consumer:
                    consumer.commit(offsets=self.reference.listed(self.committed[group]), asynchronous=False)
        return group

    def run_group(self) -> None:
        group = self.choose_group()
        style = self.random.choice(["auto", "manual", "transaction", "fail"])
        reset = self.random.choice(["earliest", "latest"])
        isolation = self.random.choice([COMMITTED, COMMITTED, UNCOMMITTED])
        seek = None
        if style != "fail" and self.random.random() < 0.3:
            seek = self.random.choice(["earliest", "latest", self.random_offsets(self.log_ends)])
        print(f"group at {self.committed[group]}: {style}, {reset}, {isolation}, seek to {seek}")

        expected = self.run_reference(group, style, reset, isolation, seek)
        settings: Any = {
            "auto_offset_reset": reset,
            "isolation_level": isolation,
            "enable_auto_commit": style == "auto",
        }
        outcomes = {}
        for target, store in self.stores.items():
            outcomes[target] = Outcome({}, 0, None)
            with suppress(HandlerError), store.consumer_group(f"{group}-{target}", self.name, **settings) as member:
                outcomes[target] = run_member(store, member, style, seek)

        assert outcomes == dict.fromkeys(self.stores, expected)
        self.check_lag(group)

    def run_reference(self, group: str, style: str, reset: str, isolation: str, seek: Any) -> Outcome:
        resets = self.reference.offsets(reset, isolation)
        starts = resets | self.committed[group]
        records, positions = self.reference.drain(starts, isolation, reset)
        if style == "fail":
            firsts = self.reference.offsets("earliest")
            valid = {
                number: start for number, start in starts.items() if firsts[number] <= start <= self.log_ends[number]
            }
            self.committed[group] = resets | valid
            return Outcome({}, 0, None)

        if seek is not None:
            records, positions = self.reference.drain(self.reference.offsets(seek, isolation), isolation)
        self.committed[group] = positions
        # The backlog fits one poll, and a loop over batches commits once for each partition in it.
        commits = 0 if style == "auto" else len(records)
        return Outcome(records, commits, self.reference.lag(positions))

    def check_lag(self, group: str) -> None:
        kafka_lag = self.reference.lag(self.committed[group])
        unread = {number for number, offset in self.unaborted if offset >= self.committed[group][number]}
        for target, store in self.stores.items():
            (info,) = store.admin.groups(f"{group}-{target}")
            assert {row.partition: row.committed for row in info.partitions} == self.committed[group], target
            for row in info.partitions:
                if target == "kafka" or row.partition in unread:
                    assert row.lag == kafka_lag[row.partition], (target, row)
                else:
                    assert row.lag == 0, (target, row)


def run_member(store: kafkalite.Store, member: kafkalite.ConsumerGroup[Any, Any], style: str, seek: Any) -> Outcome:
    if seek is not None:
        list(member.records(until="end"))
        for name in member.assignment:
            member.seek(name, seek[name.partition] if isinstance(seek, dict) else seek)

    if style == "fail":
        next(member.records(until="end"), None)
        raise HandlerError

    records: list[kafkalite.Record[Any, Any]] = []
    commits = 0
    if style == "auto":
        records += member.records(until="end")
    else:
        for batch in member.batches(until="end"):
            records += batch
            commits += 1
            if style == "manual":
                member.commit()
            else:
                with store.transaction(member) as transaction:
                    transaction.send(store.topic("random-programs-output"), b"done")
        member.commit()  # past the markers after the last record
    return Outcome(by_partition(records), commits, {name.partition: lag for name, lag in member.lag().items()})


def run_program(random: Random, broker: str, path: Path) -> None:
    with ExitStack() as stack:
        program = Program(stack, random, broker, path)
        steps: list[Callable[[], None]] = [program.write, program.read, program.run_group, program.delete_records]
        for step in random.choices(steps, weights=[8, 5, 6, 1], k=STEPS):
            step()


@pytest.mark.timeout(900 + budget.seconds(BUDGET_S))
def test_random_programs_agree_with_kafka(broker: str, tmp_path: Path, seed: int) -> None:
    for number in budget.rounds(BUDGET_S, at_least=2):
        print(f"program {number}")
        run_program(Random(f"{seed} {number}"), broker, tmp_path / f"store-{number}.klite")
