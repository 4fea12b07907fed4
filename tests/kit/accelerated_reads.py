"""Random stores, batches and damage, read with and without the accelerator."""

import contextlib
import ctypes
import random
import sys
from collections.abc import Callable, Iterator
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import msgpack

import kafkalite
from kafkalite import accelerator
from kafkalite.api.store import engine_of
from kafkalite.backend import Fetched
from kafkalite.formats.records import batch, compression, envelope, native, runs
from kafkalite.formats.records.checksum import batch_digest, hash64
from kafkalite.storage.index import index
from kafkalite.storage.journal import frame
from kafkalite.storage.journal.journal import Journal

KEYS = [b"", b"a", b"a\0", b"b", b"k" * 255, b"k" * 256, b"k" * 300, *[b"frequent"] * 7]
NUMBERS = [sign * (2**bits + more) for bits in (0, 5, 7, 8, 15, 16, 31, 32, 62) for sign in (1, -1) for more in (-1, 0)]
ODD_ITEMS: list[Any] = [None, True, 1.5, "text", b"", (), {}, ((),), (("h",),), ((b"h", None),)]
ODD_ITEMS += [0, 2**63 - 1, 2**64 - 1, -(2**63)]
HEADERS = [(), (), (("h", None),), (("é", b""), ("n" * 40, b"v" * 300)), (("", b"v"),) * 17]
TAGS = bytes([0, 1, 0x7F, 0x80, 0x90, 0x91, 0x92, 0x95, 0xA1, *range(0xC0, 0xE1), 0xFF])


def in_python(call: Callable[[], Any]) -> Any:
    was_enabled, accelerator.is_enabled = accelerator.is_enabled, False
    try:
        return call()
    finally:
        accelerator.is_enabled = was_enabled


def accepted(kind: str) -> int:
    return accelerator.c.counts()[kind][0]


def outcome(call: Callable[[], Any]) -> Any:
    """Return the result or the error. An iterator is continued after its first errors."""
    try:
        result = call()
    except Exception as error:
        return type(error), str(error)
    if not isinstance(result, Iterator):
        return result
    items: list[Any] = []
    for _ in range(4):
        items.append(outcome(lambda: items.extend(islice(result, 2000))))
    return items


def agreed(call: Callable[[], Any]) -> Any:
    """Return the outcome of a call, which must be the same without the accelerator."""
    found, expected = outcome(call), in_python(partial(outcome, call))
    assert found == expected or repr(found) == repr(expected), (call, found, expected)  # NaN differs from itself
    return found


# Batches


def mutated(data: bytes, chance: random.Random) -> bytes:
    at, new = chance.randrange(len(data) + 1), bytes([chance.choice(TAGS)])
    flipped = bytes(one ^ 1 << chance.randrange(8) for one in data[at : at + 1])
    rest = data[at + 1 :]
    return data[:at] + chance.choice((new + rest, flipped + rest, flipped + rest, new + data[at:], rest, b""))


def random_payload(chance: random.Random) -> tuple[bytes, list[int]]:
    """Return a payload and its offset deltas. A few have an item of the wrong type."""
    count = chance.choice((0, 1, 1, 1, 2, 3, 3, 17))
    deltas = sorted(chance.choices(range(chance.choice((5, 300))), k=count)) if chance.random() < 0.3 else None
    columns: list[Any] = [
        chance.choices((None, b"", b"v", b"value", bytes(256), bytes(66_000)), (90, 90, 90, 90, 10, 1), k=count),
        chance.choices((None, b"", b"key"), k=count) if chance.random() < 0.9 else None,
        chance.choice((None, chance.choices(NUMBERS, k=count))),
        chance.choice((None, chance.choices([None, *HEADERS], k=count))),
        deltas and deltas.copy(),
    ]
    if chance.random() < 0.2:
        target = chance.choice([columns, *filter(None, columns)])
        target[chance.randrange(len(target))] = chance.choice(ODD_ITEMS)
    return msgpack.packb(columns), deltas or list(range(count or 1))


def random_batches(chance: random.Random) -> Iterator[tuple[envelope.SealedBatch, list[int]]]:
    """Yield batches with valid checksums, most of them malformed, each with the offset deltas that it should have."""
    while True:
        original, deltas = random_payload(chance)
        for _ in range(10):
            payload = mutated(original, chance) if chance.random() < 0.6 else original
            attributes, count, last = chance.choice((0, 0, 0, 0, 4, 4, 8, 12)), len(deltas), deltas[-1]
            if attributes & compression.ZSTD:
                payload = compression.compress(compression.ZSTD, payload)
                payload = mutated(payload, chance) if chance.random() < 0.3 else payload
            if chance.random() < 0.1:
                count, last = (chance.choice((one, one, one - 1, one + 1, -1, 2**31 - 1)) for one in (count, last))
                attributes ^= chance.choice((0, 1 << chance.randrange(15)))
            timestamp = chance.choice((5, 5, -1, 2**63 - 1, -(2**63)))
            yield envelope.seal(payload, count, timestamp, 7, attributes, last), deltas


def exact(data: bytes) -> memoryview:
    """Return a copy without the zero byte that follows a `bytes` object, which would hide a read past its end."""
    return memoryview((ctypes.c_ubyte * len(data)).from_buffer_copy(data))


def compare_batches(seed: int, cases: int) -> int:
    """Decode random batches in a run and in a lookup. Return how many lookups the accelerator has accepted."""
    chance, before = random.Random(seed), accepted("lookups")
    first = batch.decode(envelope.to_bytes(native.encode([b"first"], base_timestamp=0)))
    for sealed, deltas in islice(random_batches(chance), cases):
        base = chance.choice((1, 1, 1, 1, 1, 1, 2**40, 0, -1, 2**63 - 1))
        framed = exact(frame.encode_batch(sealed, 16, base, 0, 0, 0, 0, 0)[0] + sealed.payload)
        data, offset = framed[frame.HEADER_SIZE :].cast("B"), max(0, base + chance.choice(deltas)) % 2**63
        agreed(partial(runs.extend, *first, [data]))
        journal = SimpleNamespace(_changes=[0], _checked={0: (None, 0, framed, 0)}.get)
        location = bytes((ctypes.c_int64 * 4)(offset, base + sealed.last_offset_delta, 0, len(data)))
        types = Fetched, native.Columns, compression.zstd_decompress_function
        if found := accelerator.c.read_key(*types, journal, 16, location, 0, None, 0, 1, 1e9, 1e9):
            assert list(zip(*found[0][0].columns, strict=True)) == batch.records_at(data, [offset])[1], bytes(data)
    return accepted("lookups") - before


# Stores


def change(store: kafkalite.Store, topic: kafkalite.Topic[Any, Any], chance: random.Random) -> None:
    """Make one random change, usually an append."""
    count = chance.choice((1, 1, 1, 1, 3, 20))
    match chance.randrange(80):
        case 0:
            store.compact()
        case 1:
            topic.delete_records({number: end // 4 for number, end in topic.end_offsets().items()})
        case 2:
            topic.delete_key(chance.choice(KEYS[:7]))
        case 3 | 4:
            topic.alter(compression_type=chance.choice(("zstd", "uncompressed")))
        case 5 | 6 | 7:
            topic.alter(message_timestamp_type=chance.choice(("CreateTime", "CreateTime", "LogAppendTime")))
        case _:
            topic.append_many(
                chance.choices((None, b"", b"\xff", b"%d" % chance.randrange(999), b"text" * 100), k=count),
                keys=chance.choices(KEYS, k=count),
                headers=chance.choices(HEADERS, k=count),
                timestamps_ms=[chance.randrange(10**6) for _ in range(count)],
            )


def random_reads(topic: kafkalite.Topic[Any, Any], chance: random.Random, end: int) -> list[Callable[[], Any]]:
    key, (start, until) = chance.choice([*KEYS, b"unknown"]), sorted(chance.choices(range(end + 2), k=2))

    def fields(some: Any) -> Any:
        return some.values, some.leader_epoch, some.timestamp_type

    return [
        partial(topic.get, key),
        partial(topic.get, key, partition=chance.randrange(-1, 3)),
        partial(topic.read, key=key),
        partial(topic.read, key=key, start=start),
        partial(topic.read, key=key, start=start, until=until),
        partial(topic.tail, chance.choice((0, 1, 2, 40, 600)), key=key),
        partial(topic.tail, 5),
        partial(topic.read, 0, start=start, until=until),
        lambda: map(fields, topic.batches(key=key)),
    ]


@contextlib.contextmanager
def damaged(store: kafkalite.Store, chance: random.Random) -> Iterator[None]:
    """Change a row of the index, or a frame, for the length of the block. Most frames keep a valid checksum."""
    engine, log_id = engine_of(store), engine_of(store).topic("t").log_ids[0]
    log, table = log_id.to_bytes(4), chance.choice((index.LOGS, index.BATCHES, index.KEYS, index.HISTORY, None, None))
    with engine.reading, engine.snapshot() as transaction:
        rows = dict(index.rows(transaction, (table or index.BATCHES) + log))
    key = chance.choice([*rows, *[max(rows)] * (len(rows) // 4)])
    if table:
        write = partial(engine.locks.write.holding, 60, engine.index.write, index.put_rows)
        value, other = rows[key], key[:5] + mutated(key[5:], chance)
        values = (
            None,
            mutated(value, chance),
            mutated(value, chance),
            value[8:] + value[:8],
            chance.choice([*rows.values()]),
        )
        write([(key, chance.choice(values))] if chance.random() < 0.8 else [(other, value)])
        yield
        write([(other, rows.get(other)), (key, value)])
        return
    _, position, length, _, _ = index.batch_row(key, rows[key])
    original = engine.journal.read(position, frame.HEADER_SIZE + length)
    forged = bytearray(original)
    forged[chance.randrange(chance.choice((110, len(forged)))) % len(forged)] ^= 1 << chance.randrange(8)
    if chance.random() < 0.8:
        digest = batch_digest(bytes(forged[61:101]), bytes(forged[101:]))
        forged[32:40] = hash64(forged[:32] + forged[40:61] + frame.TRAILER.pack(digest, position)).to_bytes(8)
    engine.journal.write(position, [bytes(forged)], len(forged))
    yield
    engine.journal.write(position, [original], len(original))


def compare_hostile(path: Path, seed: int, cases: int, compare: Callable[[Any], Any] = agreed) -> None:
    """Read a store with one random kind of damage after another."""
    chance = random.Random(seed)
    with kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t", key_index=True, retention_ms=-1)
        for number in range(110):
            key = b"frequent" if number % 3 else chance.choice(KEYS)
            topic.append(b"%d" % number if number % 7 else None, key=key, headers=chance.choice(HEADERS[:4]))
            if number == 90:
                store.compact()
        topic.delete_records({0: 3})
        for _ in range(cases):
            with damaged(store, chance):
                for read in random_reads(topic, chance, 110):
                    compare(read)


def check_leaks(path: Path, seed: int, calls: int) -> None:
    """Repeat each call of the C module that the reads of a hostile store make, also with failing callbacks."""
    repeats, made, kinds = 100, 0, set[str]()

    def fail(*_: object) -> None:
        raise OSError("injected")

    def repeat(function: Any, *arguments: Any) -> Any:
        nonlocal made
        is_run, watched = function.__name__ == "extend_run", [None, True, False, (), *arguments]
        later = list(arguments[1]) if is_run else []
        for journal in (one for one in arguments if isinstance(one, Journal)):
            watched += [journal._changes, *journal._maps.values(), *(one.data for one in journal._maps.values())]
        broken = SimpleNamespace(_checked=fail, get=fail, cursor=fail)
        variants = [
            arguments,
            tuple(fail if one is compression.zstd_decompress_function else one for one in arguments),
            tuple(broken if isinstance(one, Journal) or hasattr(one, "cursor") else one for one in arguments),
            tuple(broken if isinstance(one, Journal) else one for one in arguments),
        ]

        def usage(count: int) -> list[int]:
            for some in islice(cycle(variants), count):
                fresh = (([], [], [], [], []), iter(later), *some[2:]) if is_run else some
                try:
                    kinds.add("declined" if function(*fresh) is None else "accepted")
                except (OSError, OverflowError, kafkalite.KafkaliteError):
                    kinds.add("failed")
            return [sys.getallocatedblocks(), *map(sys.getrefcount, watched + later)]

        before = usage(len(variants))
        for _ in range(20):  # caches and free lists stop growing, and a leak does not
            after, made = usage(repeats), made + repeats
            if max(abs(new - old) for old, new in zip(before, after, strict=True)) < repeats // 5:
                break
            before = after
        else:
            leaks.append(function.__name__)
        return function(arguments[0], iter(later), *arguments[2:]) if is_run else function(*arguments)

    names, leaks = ("get_record", "find_key", "read_key", "find_batches", "read_batches", "extend_run"), list[str]()
    replaced: dict[str, Any] = {name: partial(repeat, getattr(accelerator.c, name)) for name in names}
    with mock.patch.multiple(accelerator.c, **replaced):
        while made < calls:
            compare_hostile(path / str(made), seed + made, 20, outcome)
            assert not leaks
    assert kinds == {"accepted", "declined", "failed"}
