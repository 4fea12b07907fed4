"""Runs the same random operations with and without the C module, on a fixed clock, and looks for leaks in C.

The C module *accepts* the common case of a call, and *declines* the rest, which Python then handles. So the arguments
here are mostly ordinary, and sometimes invalid or at a limit. A seed's operations depend on the order of all draws.
"""

import contextlib
import gc
import random
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import accelerator
from kafkalite.api.framework import append_atomically
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.formats.records import native
from kafkalite.formats.records.checksum import hash64, hash_parts
from kafkalite.system import clock, disk
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.kit import Killed, frames_of

TOPICS: dict[str, dict[str, Any]] = {
    "plain": {},
    "spread": {"partitions": 7},
    "events": {"key_index": True},
    "table": {"key_index": True, "partitions": 3, "cleanup_policy": "compact"},
    "stamped": {"message_timestamp_type": "LogAppendTime", "max_message_bytes": 300},
    "packed": {"compression_type": "zstd", "key_index": True},
    "ruled": {"flush_messages": 3},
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
USUAL_PROBABILITY = 0.93
SEQUENCE_MODULUS = 2**31
INDEX_HASHES_PER_TRACE = 50
START_NS = 1_700_000_000 * 10**9
WARM_UP_ROUNDS = 300
CALLS_PER_ROUND = 12


class Workload:
    """Random operations on a store. Each takes a topic, and returns a result that can be compared by its `repr`."""

    def __init__(self, store: kafkalite.Store, seed: int) -> None:
        self.store = store
        self.random = random.Random(seed)
        self.topics = {name: store.topic(name, **settings) for name, settings in TOPICS.items()}
        self.producer = store.producer()
        self.sequences = [0, SEQUENCE_MODULUS - 20]
        """The next sequence number of each idempotent producer, by its id. The second one soon wraps around."""

    # Arguments

    def mostly(self, usual: Any, *unusual: Any) -> Any:
        """Return `usual` most of the time, and otherwise any of the other arguments."""
        if self.random.random() < USUAL_PROBABILITY:
            return usual
        return self.random.choice(unusual)

    def key(self) -> Any:
        odd_size = self.random.choice([*range(10), 255, 256])
        odd_key = self.random.randbytes(odd_size)
        usual_key = b"key%d" % self.random.randrange(6)
        return self.mostly(usual_key, None, odd_key, odd_key)

    def value(self) -> Any:
        usual_size = self.random.randrange(40)
        about_16_kib = self.random.randrange(16_360, 16_390)
        about_max_message_bytes = range(286, 302)
        size = self.mostly(usual_size, 255, 256, *about_max_message_bytes, about_16_kib)
        return self.mostly(self.random.randbytes(size), None)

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
        key = self.key()
        headers = self.random.choice([(), (), {"é": b"1", "b": None}, [("a", b"x")]])
        return topic.append(
            self.value(),
            key=key,
            headers=self.mostly(headers, *ODD_HEADERS),
            timestamp_ms=self.mostly(None, 0, 5, clock.now_ms() + 999, 2**63, -1, True),
            **self.conditions(topic, key),
        )

    def append_many(self, topic: Any) -> object:
        count = self.mostly(3, 0, 1, 15, 16, 64, 65)
        key = self.key()
        equal_keys = [key] * count
        mixed_keys = [self.key() for _ in range(count)]
        keys = self.mostly(self.random.choice([equal_keys, mixed_keys]), None)
        values = [self.value() for _ in range(count)]
        return topic.append_many(values, keys=keys, **self.conditions(topic, key))

    def append_atomically(self, topic: Any) -> object:
        events = self.topics["events"]
        latest = events.get(b"key1")
        key_offset = latest.offset if latest else -1
        writes = [(topic, self.key(), self.value(), self.mostly(None, -1)) for _ in range(self.mostly(1, 0, 2))]
        writes.append((events, b"key1", self.value(), self.mostly(key_offset, None, -2, 0)))
        self.random.shuffle(writes)
        return append_atomically(self.store, tuple(writes))

    def send(self, topic: Any) -> object:
        targets = (topic, self.topics["spread"], topic)
        deliveries = [self.producer.send(target, b"sent", key=b"key0") for target in targets]
        self.producer.flush()
        return [delivery.result() for delivery in deliveries]

    def append_idempotently(self, _: object) -> object:
        """Commit a batch of each idempotent producer together. It is in order, repeated, after a gap, or fenced."""
        topic = self.topics["plain"]
        state = topic._state
        values = [b"a", b"b"]

        operations = []
        for producer_id, sequence in enumerate(self.sequences):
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
        for producer_id, operation in enumerate(operations):
            if operation.error:
                outcomes.append(repr(operation.error))
                continue
            outcomes.append((operation.offsets, operation.end))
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
                transaction.send(target, self.value(), key=self.key())
        return record

    def read(self, topic: Any) -> object:
        start = max(topic.end_offsets()[0] - 30, topic.beginning_offsets()[0])
        key_history: object = False
        if topic.settings["key_index"]:
            key_history = list(topic.tail(40, key=b"key2"))
        return list(topic.read(0, start=start)), key_history

    def maintain(self, topic: Any) -> object:
        match self.random.randrange(4):
            case 0:
                topic.alter(retention_ms=self.random.randrange(10**9, 10**10))
            case 1:
                topic.delete_records({0: topic.end_offsets()[0]})
            case 2:
                self.store.compact()
            case _:
                topic.append(b"later", key=b"key3", delay=10**6)
        return None

    def run_operation(self) -> str:
        """Run a random operation on a random topic, and return the `repr` of its result or its error."""
        weights = {
            self.append: 140,
            self.append_many: 20,
            self.append_atomically: 20,
            self.send: 6,
            self.append_idempotently: 12,
            self.transaction: 12,
            self.read: 9,
            self.maintain: 1,
        }
        (operation,) = self.random.choices(list(weights), list(weights.values()))
        topic = self.random.choice(list(self.topics.values()))

        try:
            return repr(operation(topic))
        except kafkalite.KafkaliteError as error:
            return repr(error)


def trace(
    path: Path, seed: int, count: int, durability: Any, *, with_c: bool, workload_type: type[Workload] = Workload
) -> list[object]:
    """Run `count` operations on a new store, and return everything that must not depend on the C module.

    That is each result with the journal's positions, whose chained checksum covers all its bytes; a hash of the
    index's rows at intervals; and finally the journal's frames.
    """
    observations: list[object] = []
    with contextlib.ExitStack() as stack:
        stack.enter_context(ManualClock().installed())
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(accelerator, "is_enabled", with_c)
        # The wall clock advances by a millisecond for each observation, however often it is read.
        patch.setattr(clock, "wall_ns", lambda: START_NS + len(observations) * 10**6)
        patch.setattr(disk, "random_bytes", random.Random(seed).randbytes)

        store = stack.enter_context(kafkalite.connect(path, durability=durability))
        workload = workload_type(store, seed)
        engine = engine_of(store)
        hash_interval = count // INDEX_HASHES_PER_TRACE

        for number in range(1, count + 1):
            result = workload.run_operation()
            observations.append((result[:200], hash64(result.encode()), engine.positions(), engine.committer.flush_end))
            if number % hash_interval == 0:
                with engine.reading, engine.snapshot() as transaction:
                    observations.append(hash_parts(repr(row).encode() for row in transaction.cursor()))
        assert store.check().ok
    return [*observations, *frames_of(path)]


def compare(path: Path, seed: int, count: int, durability: str) -> None:
    """Assert that `count` operations do the same with and without C, and that C has accepted and declined many."""
    counts_before = accelerator.c.counts()
    python_trace = trace(path.with_stem("python"), seed, count, durability, with_c=False)
    assert accelerator.c.counts() == counts_before

    c_trace = trace(path, seed, count, durability, with_c=True)
    for number, (actual, expected) in enumerate(zip(c_trace, python_trace, strict=True)):
        assert actual == expected, (number, actual, expected)

    accepted = {}
    declined = {}
    for kind, (accepted_after, declined_after) in accelerator.c.counts().items():
        accepted_before, declined_before = counts_before[kind]
        accepted[kind] = accepted_after - accepted_before
        declined[kind] = declined_after - declined_before

    for kind in "records", "commits":
        assert accepted[kind] > count // 20
        assert declined[kind] > count // 20
    if durability == "commit":
        assert accepted["flushes"] > count // 2


def leaked(path: Path, calls: int) -> int:
    """Make about `calls` accepted, declined and failing commits.

    Return the greatest change in the number of memory blocks, or in the reference count of an object that C handles.
    """
    value = bytes(10)
    key = b"key"
    headers = {"name": b"header"}

    def fail_at(failing_point: str, fault_point: str) -> None:
        if fault_point == failing_point:
            raise Killed

    with ManualClock().installed(), kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t", key_index=True, partitions=2)
        engine = engine_of(store)
        # Starting the first new segment imports modules, whose memory would look like a leak.
        topic.append_many([bytes(900_000)] * 2)
        watched_objects: list[Any] = [
            None,
            True,
            False,
            value,
            key,
            headers,
            topic.name,
            topic._state,
            topic._encoder,
            engine,
            engine.committer,
            engine.flusher,
            *engine.committer.fixed,
            kafkalite.RecordMetadata,
            *engine.locks.write.parts(),  # type: ignore[misc]
        ]

        def measure(rounds: int) -> list[int]:
            """Make each kind of call `rounds` times. Return the number of blocks, and the reference counts."""
            for _ in range(rounds):
                offset = topic.append(value, key=key, headers=headers).offset
                topic.append_many([value, None], keys=[key, key], expected_key_offset=offset)
                append_atomically(store, ((topic, key, value, None), (topic, key, None, None)))

                with contextlib.suppress(kafkalite.OffsetConflictError):
                    append_atomically(store, ((topic, key, value, None), (topic, key, None, offset)))
                with contextlib.suppress(kafkalite.OffsetConflictError):
                    topic.append(value, key=key, expected_key_offset=offset)
                with contextlib.suppress(kafkalite.errors.SerializationError):
                    topic.append(value, headers=[("\ud800", value)])

                for fault_point, call in (
                    ("write", lambda: topic.append(value, key=key)),
                    ("index commit", lambda: topic.append_many([value], keys=[key])),
                    ("published", engine.flush),
                ):
                    disk.on_fault_point = partial(fail_at, fault_point)
                    with contextlib.suppress(Killed):
                        call()
                    disk.on_fault_point = None

                topic.append(value, key=key)
                engine.flush()

            gc.collect()
            return [sys.getallocatedblocks(), *map(sys.getrefcount, watched_objects)]

        counts_before = measure(WARM_UP_ROUNDS)
        counts_after = measure(calls // CALLS_PER_ROUND)
        return max(abs(after - before) for before, after in zip(counts_before, counts_after, strict=True))
