"""The same random operations with and without the C module, on a fixed clock."""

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
from kafkalite.api.store import engine_of
from kafkalite.common.operation import Append, Operation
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
    None, [], {}, [["list", b""]], [("\ud800", b"")], [(b"bytes", b"")], [("text", "text")], [("a", b"", b"")], "ab", 7,
    *([("n" * size, bytes(size))] for size in (31, 32, 255, 256)), [("h", None)] * 15, [("h", None)] * 16,
]  # fmt: skip


class Workload:
    """Each method is an operation, and returns its result."""

    def __init__(self, store: kafkalite.Store, seed: int) -> None:
        self.store, self.chance = store, random.Random(seed)
        self.topics = [store.topic(name, **settings) for name, settings in TOPICS.items()]
        self.producer = store.producer()
        self.sequences = [0, 2**31 - 20]

    def mostly(self, usual: Any, *odd: Any) -> Any:
        return usual if self.chance.random() < 0.93 else self.chance.choice(odd)

    def key(self) -> Any:
        odd = self.chance.randbytes(self.chance.choice([*range(10), 255, 256]))
        return self.mostly(b"key%d" % self.chance.randrange(6), None, odd, odd)

    def value(self) -> Any:
        size = self.mostly(self.chance.randrange(40), 255, 256, *range(286, 302), self.chance.randrange(16_360, 16_390))
        return self.mostly(self.chance.randbytes(size), None)

    def conditions(self, topic: Any, key: Any) -> dict[str, Any]:
        if self.chance.random() < 0.5 and topic.settings["key_index"] and key is not None:
            last = topic.get(key)
            return {"expected_key_offset": self.mostly(last.offset if last else -1, -2, -1, 0, True, 2**64)}
        if self.chance.random() < 0.1:
            end = topic.end_offsets()[0]
            return {"partition": self.mostly(0, None), "expected_end_offset": self.mostly(end, end + 1, -1, float(end))}
        return self.mostly({}, {"expected_key_offset": -1}, *({"partition": one} for one in (0, 2, 7, -1, False)))  # type: ignore[no-any-return]

    def append(self, topic: Any) -> object:
        key, headers = self.key(), self.chance.choice([(), (), {"é": b"1", "b": None}, [("a", b"x")]])
        return topic.append(
            self.value(),
            key=key,
            headers=self.mostly(headers, *ODD_HEADERS),
            timestamp_ms=self.mostly(None, 0, 5, clock.now_ms() + 999, 2**63, -1, True),
            **self.conditions(topic, key),
        )

    def append_many(self, topic: Any) -> object:
        count, key = self.mostly(3, 0, 1, 15, 16, 64, 65), self.key()
        keys = self.mostly(self.chance.choice([[key] * count, [self.key() for _ in range(count)]]), None)
        return topic.append_many([self.value() for _ in range(count)], keys=keys, **self.conditions(topic, key))

    def send(self, topic: Any) -> object:
        sent = [self.producer.send(one, b"sent", key=b"key0") for one in (topic, self.topics[1], topic)]
        self.producer.flush()
        return [one.result() for one in sent]

    def sequenced(self, _: object) -> object:
        """Batches of idempotent producers that share a transaction: in order, repeated, skipped, or fenced."""
        state, operations = self.topics[0]._state, []
        for number, sequence in enumerate(self.sequences):
            first = (sequence + self.mostly(0, -2, -10, -12, 1)) % 2**31
            batch = native.encode(
                [b"a", b"b"],
                base_timestamp=clock.now_ms(),
                producer_id=number,
                producer_epoch=self.mostly(1, 0) if 9 < sequence < 2**30 else 1,
                base_sequence=first,
            )
            operations.append(Operation([Append(state.log_ids[0], batch, state)]))
        end = self.topics[0].end_offsets()[0]
        engine_of(self.store).commit_all(operations)
        for number, one in enumerate(operations):
            if not one.error and one.offsets[0] >= end:
                self.sequences[number] = one.appends[0].batch.base_sequence + 2
        return [repr(one.error) if one.error else (one.offsets, one.end) for one in operations]

    def transaction(self, topic: Any) -> object:
        with self.store.transaction() as tx:
            found = tx.get(self.topics[2], b"key1")
            if self.mostly(False, True):
                self.topics[2].append(b"conflict", key=b"key1")
            for one in topic, self.topics[2]:
                tx.send(one, self.value(), key=self.key())
        return found

    def read(self, topic: Any) -> object:
        start = max(topic.end_offsets()[0] - 30, topic.beginning_offsets()[0])
        history = topic.settings["key_index"] and list(topic.tail(40, key=b"key2"))
        return list(topic.read(0, start=start)), history

    def maintain(self, topic: Any) -> object:
        match self.chance.randrange(4):
            case 0:
                topic.alter(retention_ms=self.chance.randrange(10**9, 10**10))
            case 1:
                topic.delete_records({0: topic.end_offsets()[0]})
            case 2:
                self.store.compact()
            case _:
                topic.append(b"later", key=b"key3", delay=10**6)
        return None

    def step(self) -> str:
        kinds = self.append, self.append_many, self.send, self.sequenced, self.transaction, self.read, self.maintain
        (kind,) = self.chance.choices(kinds, (140, 20, 6, 12, 12, 9, 1))
        try:
            return repr(kind(self.chance.choice(self.topics)))
        except kafkalite.KafkaliteError as error:
            return repr(error)


def trace(path: Path, seed: int, count: int, durability: Any, *, with_c: bool) -> list[object]:
    """Return each result with the journal's positions, whose chain covers all its bytes; then the frames and rows."""
    found: list[object] = []
    with contextlib.ExitStack() as stack:
        stack.enter_context(ManualClock().installed())
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(accelerator, "is_enabled", with_c)
        patch.setattr(clock, "wall_ns", lambda: 1_700_000_000 * 10**9 + len(found) * 10**6)
        patch.setattr(disk, "random_bytes", random.Random(seed).randbytes)
        store = stack.enter_context(kafkalite.connect(path, durability=durability))
        workload, engine = Workload(store, seed), engine_of(store)
        for number in range(1, count + 1):
            result = workload.step()
            found.append((result[:200], hash64(result.encode()), engine.positions(), engine.committer.flush_end))
            if not number % (count // 50):
                with engine.reading, engine.snapshot() as transaction:
                    found.append(hash_parts(repr(row).encode() for row in transaction.cursor()))
        assert store.check().ok
    return [*found, *frames_of(path)]


def compare(path: Path, seed: int, count: int, durability: str) -> None:
    """Assert that `count` operations do the same with and without C, and that C has accepted and declined many."""
    before = accelerator.c.counts()
    expected = trace(path.with_stem("python"), seed, count, durability, with_c=False)
    assert accelerator.c.counts() == before
    for number, pair in enumerate(zip(trace(path, seed, count, durability, with_c=True), expected, strict=True)):
        assert pair[0] == pair[1], (number, *pair)
    after = accelerator.c.counts()
    for kind in "records", "commits":
        assert min(new - old for new, old in zip(after[kind], before[kind], strict=True)) > count // 20
    assert durability != "commit" or after["flushes"][0] - before["flushes"][0] > count // 2


def leaked(path: Path, calls: int) -> int:
    """Make about this many accepted, declined and failing commits. Return the new blocks of memory and references."""
    value, key, headers = bytes(10), b"key", {"name": b"header"}

    def fail_at(wanted: str, step: str) -> None:
        if step == wanted:
            raise Killed

    with ManualClock().installed(), kafkalite.connect(path, durability="none") as store:
        topic, engine = store.topic("t", key_index=True, partitions=2), engine_of(store)
        topic.append_many([bytes(900_000)] * 2)  # the first new segment imports modules
        watched: list[Any] = [
            None,
            True,
            False,
            value,
            key,
            headers,
            topic.name,
            topic._state,
            engine,
            engine.committer,
        ]
        watched += [engine.flusher, *engine.committer.fixed, kafkalite.RecordMetadata, *engine.locks.write.parts()]  # type: ignore[misc]

        def measure(rounds: int) -> list[int]:
            for _ in range(rounds):
                offset = topic.append(value, key=key, headers=headers).offset
                topic.append_many([value, None], keys=[key, key], expected_key_offset=offset)
                with contextlib.suppress(kafkalite.OffsetConflictError):
                    topic.append(value, key=key, expected_key_offset=offset)
                with contextlib.suppress(kafkalite.errors.SerializationError):
                    topic.append(value, headers=[("\ud800", value)])
                for step, call in (
                    ("write", lambda: topic.append(value, key=key)),
                    ("index commit", lambda: topic.append_many([value], keys=[key])),
                    ("published", engine.flush),
                ):
                    disk.on_fault_point = partial(fail_at, step)
                    with contextlib.suppress(Killed):
                        call()
                    disk.on_fault_point = None
                topic.append(value, key=key)
                engine.flush()
            gc.collect()
            return [sys.getallocatedblocks(), *map(sys.getrefcount, watched)]

        return max(abs(new - old) for old, new in zip(measure(300), measure(calls // 10), strict=True))
