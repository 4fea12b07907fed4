"""Usage: random_program.py STORE SEED STAGE COUNT DURABILITY closed|killed all|direct

Runs random operations on a store, and prints a line with the result or the error of each. The clock and all random
choices are fixed, so two versions of kafkalite that behave alike print the same. Stage 0 creates the store, and a later
stage continues it. The arguments are mostly ordinary, and sometimes invalid or at a limit.

With `direct`, it has no operations `send` and `consume`. Then the journal is the same too, whereas a producer may cut
its batches elsewhere, and a group's records describe its process.

The program avoids three things in which the versions differ, and which the API does not specify:

- The partition of a record without a key: they disagree on whether a refused record uses up a partition's turn.
- Which error a `send` raises for a record that has two defects.
- Whether a producer with open batches uses a topic's new partitions at once, or from its next batch.

It imports kafkalite and the manual clock from PYTHONPATH, so it may use only what the compared versions both have.
"""

import os
import random
import re
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import kafkalite
from kafkalite.api.framework import append_atomically
from kafkalite.api.store import engine_of
from kafkalite.backend.encoder import TopicEncoder
from kafkalite.backend.operation import Append, Operation
from kafkalite.formats.records import native
from kafkalite.storage import catalog
from kafkalite.system import clock, disk
from tests.kit.manual_clock import ManualClock

TOPICS: dict[str, dict[str, Any]] = {
    "plain": {},
    "spread": {"partitions": 7},
    "events": {"key_index": True},
    "table": {"key_index": True, "partitions": 3, "cleanup_policy": "compact"},
    "stamped": {"message_timestamp_type": "LogAppendTime", "max_message_bytes": 300},
    "packed": {"compression_type": "zstd", "key_index": True},
    "ruled": {"flush_messages": 3},
    "typed": {"key": str, "value": kafkalite.JSON, "partitions": 2, "key_index": True},
}
ODD_HEADERS: list[Any] = [
    None,
    [],
    {},
    [["list", b""]],
    [("\ud800", b"")],
    [(b"bytes", b"")],
    [("text", "text")],
    [("a", b"", b"")],
    "ab",
    7,
    # These lengths are on both sides of those at which MessagePack changes its encoding.
    *([("n" * size, bytes(size))] for size in (31, 32, 255, 256)),
    [("h", None)] * 15,
    [("h", None)] * 16,
]
ODD_JSON_VALUES: list[Any] = [None, [None], [float("nan")], [1j], ["\ud800"], "null", "\0", 2**70, 1.5, True, b"", ()]
USUAL_PROBABILITY = 0.93
SEQUENCE_MODULUS = 2**31
MIB = 1 << 20
START_NS = 1_700_000_000 * 10**9
STAGE_NS = 3600 * 10**9
OPERATION_NS = 10**6
ZEROS = re.compile(r"(?:\\x00){20,}")


class Program:
    """Random operations on a store. Each takes a topic, and returns a result that can be compared by its `repr`."""

    def __init__(self, store: kafkalite.Store, seed: str, stage: int, *, is_direct: bool) -> None:
        self.store = store
        self.is_direct = is_direct
        self.random = random.Random(seed)
        self.topics = {name: open_topic(store, name, stage) for name in TOPICS}
        self.producers = [store.producer(), store.producer(batch_size=400), store.producer(batch_size=4 * MIB)]
        self.sequences = {2 * stage: 0, 2 * stage + 1: SEQUENCE_MODULUS - 20}
        """The next sequence number of each idempotent producer, by its id. The second one soon wraps around."""

    def reseed(self) -> None:
        """Make the next random ids independent of how many earlier calls have drawn, such as those that failed."""
        disk.random_bytes = random.Random(self.random.random()).randbytes

    # Arguments

    def mostly(self, usual: Any, *unusual: Any) -> Any:
        """Return `usual` most of the time, and otherwise any of the other arguments."""
        if self.random.random() < USUAL_PROBABILITY:
            return usual
        return self.random.choice(unusual)

    def key(self, topic: Any) -> Any:
        if topic.name == "typed":
            return self.mostly(f"key{self.random.randrange(6)}", None, "\ud800", 7, "", "é\0")

        odd_size = self.random.choice([*range(10), 255, 256])
        odd_key = self.random.randbytes(odd_size)
        usual_key = b"key%d" % self.random.randrange(6)
        return self.mostly(usual_key, None, odd_key, odd_key)

    def value(self, topic: Any) -> Any:
        if topic.name == "typed":
            return self.mostly({"number": self.random.random()}, *ODD_JSON_VALUES)

        usual_size = self.random.randrange(40)
        about_16_kib = self.random.randrange(16_360, 16_390)
        about_max_message_bytes = range(286, 302)
        size = self.mostly(usual_size, 255, 256, *about_max_message_bytes, about_16_kib)
        return self.mostly(self.random.randbytes(size), None, None, "text", bytearray(3))

    def conditions(self, topic: Any, key: Any) -> dict[str, Any]:
        """Return keyword arguments of an append: a precondition, which mostly holds, or a partition, or nothing."""
        if self.random.random() < 0.5 and topic.settings["key_index"] and key is not None:
            latest = topic.get(key)
            key_offset = latest.offset if latest else -1
            return {"expected_key_offset": self.mostly(key_offset, -2, -1, 0, True, 2**64)}

        if self.random.random() < 0.1:
            end = topic.end_offsets()[0]
            return {
                "partition": self.mostly(0, None),
                "expected_end_offset": self.mostly(end, end + 1, -1, float(end)),
            }

        partitions = [{"partition": partition} for partition in (0, 2, 7, -1, False)]
        arguments: dict[str, Any] = self.mostly({}, {"expected_key_offset": -1}, *partitions)
        return arguments

    # Operations

    def append(self, topic: Any) -> object:
        key = self.key(topic)
        headers = self.random.choice([(), (), {"é": b"1", "b": None}, [("a", b"x")]])
        return topic.append(
            self.value(topic),
            key=key,
            headers=self.mostly(headers, *ODD_HEADERS),
            timestamp_ms=self.mostly(None, 0, 5, clock.now_ms() + 999, 2**63, -1, True),
            **self.conditions(topic, key),
        )

    def append_many(self, topic: Any) -> object:
        count = self.mostly(3, 0, 1, 15, 16, 64, 65)
        key = self.key(topic)
        equal_keys = [key] * count
        mixed_keys = [self.key(topic) for _ in range(count)]
        keys = self.mostly(self.random.choice([equal_keys, mixed_keys]), None)
        values = [self.value(topic) for _ in range(count)]
        headers = [self.mostly([("a", b"x")], *ODD_HEADERS) for _ in range(count)]
        timestamps = [self.mostly(clock.now_ms() + self.random.randrange(300), 0, -1, 2**63) for _ in range(count)]
        options = self.random.choice([{}, {}, {"headers": headers}, {"timestamps_ms": timestamps}])
        options = self.mostly(options, {"delay": 0.05}, {"headers": headers[1:]})
        return topic.append_many(values, keys=keys, **options, **self.conditions(topic, key))

    def append_atomically(self, topic: Any) -> object:
        events = self.topics["events"]
        latest = events.get(b"key1")
        key_offset = latest.offset if latest else -1
        # This function is for frameworks, which pass it serialized keys and values.
        value = self.mostly(self.random.randbytes(20), None, bytes(400), bytes(20_000))
        writes = [(topic, self.key(events), value, self.mostly(None, -1)) for _ in range(self.mostly(1, 0, 2))]
        writes.append((events, b"key1", value, self.mostly(key_offset, None, -2, 0)))
        self.random.shuffle(writes)
        return append_atomically(self.store, tuple(writes))

    def append_idempotently(self, _: object) -> object:
        """Commit a batch of each idempotent producer together. It is in order, repeated, after a gap, or fenced."""
        topic = self.topics["plain"]
        state = engine_of(self.store).topic(topic.name)
        values = [b"a", b"b"]

        operations = []
        for producer_id, sequence in self.sequences.items():
            base_sequence = (sequence + self.mostly(0, -2, -10, -12, 1)) % SEQUENCE_MODULUS
            # Epoch 0 is stale only once the producer has stored batches with epoch 1.
            is_established = 9 < sequence < SEQUENCE_MODULUS // 2
            epoch = self.mostly(1, 0) if is_established else 1
            batch = native.encode(
                values,
                base_timestamp=clock.now_ms(),
                producer_id=producer_id,
                producer_epoch=epoch,
                base_sequence=base_sequence,
            )
            operations.append(Operation([Append(state.log_ids[0], batch, state)]))

        previous_end = topic.end_offsets()[0]
        engine_of(self.store).commit_all(operations)

        outcomes: list[object] = []
        for producer_id, operation in zip(self.sequences, operations, strict=True):
            if operation.error:
                outcomes.append(repr(operation.error))
                continue
            outcomes.append(operation.offsets)
            # A repeated batch succeeds too, but with its original offset.
            if operation.offsets[0] >= previous_end:
                self.sequences[producer_id] = operation.appends[0].batch.base_sequence + len(values)
        return outcomes

    def transaction(self, topic: Any) -> object:
        events = self.topics["events"]
        with self.store.transaction() as transaction:
            record = transaction.get(events, b"key1")
            has_conflict = self.mostly(False, True)
            if has_conflict:
                with self.store.autocommit():
                    events.append(b"conflict", key=b"key1")
            for target in topic, events:
                transaction.send(target, self.value(target), key=self.key(target))
        return record

    def send_record(self, sender: Any, topic: Any, padding: int) -> object:
        key = self.random.choice([self.key(topic), self.key(topic), None])
        value = bytes(padding) if padding else self.value(topic)
        unusual_options: list[dict[str, Any]] = [
            {"partition": self.random.randrange(3)},
            {"timestamp_ms": 5},
            {"delay": 10**6},
            {"headers": self.random.choice(ODD_HEADERS)},
        ]
        if isinstance(sender, kafkalite.Transaction):
            unusual_options.append({"expected_key_offset": -1})

        # A producer keeps to either names or handles, so that it has no open batch when it meets new partitions.
        target = self.mostly(topic, topic.name)
        if not isinstance(sender, kafkalite.Transaction):
            target = topic.name if sender is self.producers[-1] else topic

        options = self.mostly({}, *unusual_options)
        if options and not padding and topic.name != "typed":
            return sender.send(target, b"valid", key=b"key%d" % self.random.randrange(9), **options)
        return sender.send(target, value, key=key)

    def interfere(self, sender: Any, topic: Any) -> object:
        """Do something that changes how later records must be added."""
        is_transaction = isinstance(sender, kafkalite.Transaction)
        match self.random.randrange(8):
            case 0:
                with self.store.autocommit():
                    topic.alter(max_message_bytes=self.random.choice([300, MIB]))
            case 1 if topic.name == "typed":
                with self.store.autocommit():
                    topic.alter(key_format=self.random.choice(["str", "str", "int"]))
            case 1:
                if not is_transaction:
                    sender.flush()
                with self.store.autocommit():
                    topic.alter(partitions=topic.partition_count + 1)
            case 2:
                return sender.send_many(topic, [b"a", b"b"], keys=[self.key(topic), self.key(topic)])
            case 3 if is_transaction:
                self.random.choice([sender.commit, sender.abort])()
            case _ if is_transaction:
                return sender.get(topic, self.key(topic))
            case _:
                sender.flush()
        return None

    def send_records(self, sender: Any, topics: list[Any], results: list[object]) -> None:
        padding = self.mostly(0, 40_000)  # Large values reach `max_commit_bytes`.
        for _ in range(self.random.randrange(80)):
            topic = self.random.choice(topics)
            self.reseed()
            results.append(attempt(partial(self.send_record, sender, topic, padding)))
            if self.mostly(False, True):
                results.append(attempt(partial(self.interfere, sender, topic)))

    def send(self, topic: Any) -> object:
        """Send many records to two topics, through a producer or in a transaction."""
        producer = self.random.choice(self.producers)
        topics = [topic, self.random.choice(list(self.topics.values()))]
        results: list[object] = []
        try:
            if self.random.random() < 0.5:
                with producer.transaction() as transaction:
                    self.send_records(transaction, topics, results)
            else:
                self.send_records(producer, topics, results)
                with suppress(kafkalite.errors.DeliveryError):  # the results show its causes
                    producer.flush()
        except kafkalite.KafkaliteError as error:
            results.append(error)
        return [outcome_of(result) for result in results]

    def get(self, topic: Any) -> object:
        return topic.get(self.key(topic), partition=self.mostly(None, 0, 1, 9, -1))

    def read(self, topic: Any) -> object:
        key = self.key(topic)
        end = topic.end_offsets()[0]
        start = self.mostly(max(end - self.random.randrange(60), 0), 0, end + 1, -1)
        until = start + self.random.randrange(40)
        reads = [
            partial(topic.read, 0, start=start),
            partial(topic.read, 0, start=start, until=until),
            partial(topic.read, key=key),
            partial(topic.read, key=key, start=start, until=until),
            partial(topic.tail, self.random.choice([0, 1, 40, 600]), key=key),
            partial(topic.tail, 5),
            lambda: (record for batch in topic.batches(0, start=start) for record in batch),
        ]
        return by_partition(self.random.choice(reads)())

    def consume(self, topic: Any) -> object:
        """Read the rest of a topic in a group, and commit the position in one of three ways, or not at all."""
        group_id = f"{topic.name}-{self.random.randrange(2)}"
        # The order of partitions is unspecified, so it must not decide which record raises. `read` compares the errors.
        with self.store.consumer_group(group_id, topic, enable_auto_commit=False, on_error="skip") as group:
            records = by_partition(group.records(until="end"))
            match self.random.randrange(4):
                case 0:
                    group.commit()
                case 1:
                    with self.store.transaction(group) as transaction:
                        transaction.send(self.topics["plain"], b"%d" % len(records))
                case 2:
                    with self.store.transaction(group) as transaction:
                        transaction.send(self.topics["plain"], b"aborted")
                        transaction.abort()
        return records

    def maintain(self, topic: Any) -> object:
        match self.random.randrange(6):
            case 0:
                return topic.alter(retention_ms=self.mostly(self.random.randrange(10**9, 10**10), "never", -5))
            case 1:
                return topic.alter(compression_type=self.random.choice(["zstd", "uncompressed"]))
            case 2:
                return topic.delete_records({0: topic.end_offsets()[0] // 2})
            case 3:
                return topic.delete_key(self.key(topic))
            case 4:
                self.store.compact()
                return topic.beginning_offsets(), topic.end_offsets()
            case _:
                return topic.append(self.value(topic), key=self.key(topic), delay=self.random.choice([0.02, 10**6]))

    def run_operation(self) -> str:
        """Run a random operation on a random topic, and describe its outcome."""
        weights = {
            self.append: 100,
            self.append_many: 20,
            self.append_atomically: 15,
            self.append_idempotently: 10,
            self.transaction: 12,
            self.send: 12,
            self.get: 20,
            self.read: 20,
            self.consume: 4,
            self.maintain: 5,
        }
        if self.is_direct:
            del weights[self.send], weights[self.consume]
        (operation,) = self.random.choices(list(weights), list(weights.values()))
        topic = self.random.choice(list(self.topics.values()))
        self.reseed()
        return f"{operation.__name__} {topic.name} {attempt(partial(operation, topic))!r}"


def open_topic(store: kafkalite.Store, name: str, stage: int) -> Any:
    """Create a topic, or open it with the settings that an earlier stage has left."""
    if stage == 0:
        return store.topic(name, **TOPICS[name])
    if name == "typed":
        store.topic(name, create=False).alter(key_format="str")
        return store.topic(name, key=str, value=kafkalite.JSON, create=False)
    return store.topic(name, create=False)


def keyless_partition(encoder: TopicEncoder[Any, Any]) -> int:
    """Choose one of the topic's original partitions, by the time of the operation."""
    return clock.now_ms() % TOPICS.get(encoder.state.name, {}).get("partitions", 1)


def attempt(call: Callable[[], object]) -> object:
    """Return the result of a call, or its error. Any other kind of exception is a bug, and ends the program."""
    try:
        return call()
    except kafkalite.KafkaliteError as error:
        return error


def by_partition(records: Iterable[Any]) -> list[Any]:
    """Keep only the order within each partition, because the order between them is not specified."""
    return sorted(records, key=lambda record: record.partition)


def outcome_of(result: object) -> object:
    if isinstance(result, kafkalite.Delivery):
        return result.exception() or result.result()
    return result


def show(text: str) -> None:
    """Print a line, without the directory of the store, and with the length in place of a long row of zeros."""
    text = text.replace(str(Path.cwd()), "")
    text = ZEROS.sub(lambda zeros: f"<{len(zeros[0]) // 4} zeros>", text)
    print(ascii(text)[1:-1], flush=True)


def show_records(store: kafkalite.Store) -> None:
    raw = kafkalite.optional(bytes)
    for name in TOPICS:
        topic = store.topic(name, key=raw, value=raw, create=False)
        for partition in range(topic.partition_count):
            show(f"records {name} {partition} {list(topic.read(partition))}")


def mark_with_the_first_topic() -> None:
    """Have the earlier version store the fact that later ones store with the first topic, so that journals compare."""
    appends_of = catalog.appends_of

    def with_fact(facts: Any) -> Any:
        catalog.appends_of = appends_of
        return appends_of([*facts, (("keeps_failures",), True)])

    catalog.appends_of = with_fact


def run(path: str, seed: int, stage: int, count: int, *, durability: Any, ending: str, kinds: str) -> None:
    manual_clock = ManualClock()
    now_ns = START_NS + stage * STAGE_NS
    with manual_clock.installed():
        clock.wall_ns = lambda: now_ns
        disk.random_bytes = random.Random(f"bytes {seed} {stage}").randbytes
        TopicEncoder.next_keyless_partition = keyless_partition  # type: ignore[method-assign]
        store = kafkalite.connect(path, durability=durability, max_commit_bytes=MIB)
        if stage == 0 and not hasattr(catalog, "KEEPS_FAILURES"):
            mark_with_the_first_topic()
        program = Program(store, f"{seed} {stage}", stage, is_direct=kinds == "direct")
        show_records(store)

        for _ in range(count):
            now_ns += OPERATION_NS
            show(program.run_operation())

        show_records(store)
        report = store.check()
        assert report.ok, report

        # The store ends with a member in a group, and with a record that no producer has committed yet.
        if kinds == "all":
            group = store.consumer_group("plain-0", program.topics["plain"], enable_auto_commit=False)
            group.__enter__().poll(max_records=1)
        program.topics["plain"].append(b"last")
        program.producers[0].send(program.topics["plain"], b"pending")
        if ending == "killed":
            os._exit(0)
        store.close()


if __name__ == "__main__":
    path, seed, stage, count, durability, ending, kinds = sys.argv[1:]
    print(Path(kafkalite.__file__).parents[1])
    run(path, int(seed), int(stage), int(count), durability=durability, ending=ending, kinds=kinds)
