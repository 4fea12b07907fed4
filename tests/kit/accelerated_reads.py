"""Random stores, batches and damage, read with and without the accelerator.

The accelerator is the optional C module. It either *accepts* a call, and must then give the same result as Python, or
*declines* it by returning None. A *frame* is a batch in the journal, with its checksums. A *run* is consecutive small
batches that are decoded together. A value is repeated among the choices below to make it more likely.
"""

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
from kafkalite.backend.protocols import Fetched
from kafkalite.formats.records import batch, compression, envelope, native, runs
from kafkalite.formats.records.checksum import batch_digest, hash64
from kafkalite.storage.index import index
from kafkalite.storage.journal import frame
from kafkalite.storage.journal.journal import Journal

RARE_KEYS = [b"", b"a", b"a\0", b"b", b"k" * 255, b"k" * 256, b"k" * 300]
KEYS = RARE_KEYS + [b"frequent"] * 7
NUMBERS = [sign * (2**bits - less) for bits in (0, 5, 7, 8, 15, 16, 31, 32, 62) for sign in (1, -1) for less in (1, 0)]
"""Integers at the limits of MessagePack's encodings."""
ODD_ITEMS: list[Any] = [None, True, 1.5, "text", b"", (), {}, ((),), (("h",),), ((b"h", None),)]
ODD_ITEMS += [0, 2**63 - 1, 2**64 - 1, -(2**63)]
HEADERS = [(), (), (("h", None),), (("é", b""), ("n" * 40, b"v" * 300)), (("", b"v"),) * 17]
TAGS = bytes([0, 1, 0x7F, 0x80, 0x90, 0x91, 0x92, 0x95, 0xA1, *range(0xC0, 0xE1), 0xFF])
"""Bytes that start a MessagePack value."""
ATTRIBUTES = [0] * 4 + [compression.ZSTD] * 2 + [envelope.LOG_APPEND_TIME, envelope.LOG_APPEND_TIME | compression.ZSTD]
LOG_ID = 16
"""The log of the batches that are decoded without a store."""

# Where the parts of a frame start (docs/format.md).
CHAIN_AT = 32
BATCH_AT = frame.HEADER_SIZE
FIELDS_AT = BATCH_AT + envelope.PREFIX_SIZE
PAYLOAD_AT = BATCH_AT + envelope.HEADER_SIZE


def in_python(call: Callable[[], Any]) -> Any:
    """Return the result of a call with the accelerator disabled."""
    was_enabled = accelerator.is_enabled
    accelerator.is_enabled = False
    try:
        return call()
    finally:
        accelerator.is_enabled = was_enabled


def accepted(kind: str) -> int:
    """Return how many calls of a kind, such as "lookups", the accelerator has accepted in this process."""
    accepted_count, _declined_count = accelerator.c.counts()[kind]
    return accepted_count


def outcome(call: Callable[[], Any]) -> Any:
    """Return the result of a call, or the type and the text of its error.

    An iterator is continued after its first errors, and becomes a list of its elements and errors.
    """
    try:
        result = call()
    except Exception as error:
        return type(error), str(error)
    if not isinstance(result, Iterator):
        return result

    elements: list[Any] = []
    for _ in range(4):
        # `extend` keeps the elements that it has received before an error.
        error_or_none = outcome(lambda: elements.extend(islice(result, 2000)))
        elements.append(error_or_none)
    return elements


def agreed(call: Callable[[], Any]) -> Any:
    """Return the outcome of a call, which must be the same without the accelerator."""
    actual = outcome(call)
    expected = in_python(partial(outcome, call))
    # Equal representations suffice, because NaN differs from itself.
    assert actual == expected or repr(actual) == repr(expected), (call, actual, expected)
    return actual


# Batches


def mutated(data: bytes, chance: random.Random) -> bytes:
    """Return the data with one byte replaced, changed by a bit, inserted or deleted, or with its end cut off."""
    position = chance.randrange(len(data) + 1)
    head = data[:position]
    target = data[position : position + 1]  # This is empty at the end of the data.
    rest = data[position + 1 :]

    tag = bytes([chance.choice(TAGS)])
    flipped = bytes(byte ^ (1 << chance.randrange(8)) for byte in target)
    return head + chance.choice((tag + rest, flipped + rest, flipped + rest, tag + target + rest, rest, b""))


def random_payload(chance: random.Random) -> tuple[bytes, list[int]]:
    """Return a payload and its offset deltas. A few have an item of the wrong type."""
    count = chance.choice((0, 1, 1, 1, 2, 3, 3, 17))
    deltas = None
    if chance.random() < 0.3:
        offset_span = chance.choice((5, 300))
        deltas = sorted(chance.choices(range(offset_span), k=count))

    possible_values = (None, b"", b"v", b"value", bytes(256), bytes(66_000))
    values = chance.choices(possible_values, weights=(90, 90, 90, 90, 10, 1), k=count)
    keys = None
    if chance.random() < 0.9:
        keys = chance.choices((None, b"", b"key"), k=count)
    timestamps = chance.choice((None, chance.choices(NUMBERS, k=count)))
    headers = chance.choice((None, chance.choices([None, *HEADERS], k=count)))
    offsets = None if deltas is None else deltas.copy()
    columns: list[Any] = [values, keys, timestamps, headers, offsets]

    if chance.random() < 0.2:
        # Replace either a whole column or one of its items.
        target = chance.choice([columns, *filter(None, columns)])
        target[chance.randrange(len(target))] = chance.choice(ODD_ITEMS)
    return msgpack.packb(columns), deltas or list(range(count or 1))


def random_batches(chance: random.Random) -> Iterator[tuple[envelope.SealedBatch, list[int]]]:
    """Yield batches with valid checksums, most of them malformed, each with the offset deltas that it should have."""
    while True:
        original, deltas = random_payload(chance)
        for _ in range(10):
            yield _random_batch(original, deltas, chance), deltas


def _random_batch(payload: bytes, deltas: list[int], chance: random.Random) -> envelope.SealedBatch:
    """Seal a payload, which may be damaged before or after its compression, under a header that may not match it."""
    if chance.random() < 0.6:
        payload = mutated(payload, chance)
    attributes = chance.choice(ATTRIBUTES)
    if attributes & compression.ZSTD:
        payload = compression.compress(compression.ZSTD, payload)
        if chance.random() < 0.3:
            payload = mutated(payload, chance)

    count = len(deltas)
    last_delta = deltas[-1]
    if chance.random() < 0.1:
        count = _maybe_wrong(count, chance)
        last_delta = _maybe_wrong(last_delta, chance)
        attributes ^= chance.choice((0, 1 << chance.randrange(15)))

    base_timestamp = chance.choice((5, 5, -1, 2**63 - 1, -(2**63)))
    max_timestamp = 7
    return envelope.seal(payload, count, base_timestamp, max_timestamp, attributes, last_delta)


def _maybe_wrong(number: int, chance: random.Random) -> int:
    return chance.choice((number, number, number - 1, number + 1, -1, 2**31 - 1))


def exact(data: bytes) -> memoryview:
    """Return a copy without the zero byte that follows a `bytes` object, which would hide a read past its end."""
    return memoryview((ctypes.c_ubyte * len(data)).from_buffer_copy(data))


def compare_batches(seed: int, cases: int) -> int:
    """Decode random batches alone, in a run and in a lookup. Return how many lookups the accelerator has accepted."""
    chance = random.Random(seed)
    accepted_before = accepted("lookups")
    first_batch = batch.decode(envelope.to_bytes(native.encode([b"first"], base_timestamp=0)))

    for sealed, deltas in islice(random_batches(chance), cases):
        base_offset = chance.choice((1, 1, 1, 1, 1, 1, 2**40, 0, -1, 2**63 - 1))
        head, _ = frame.encode_batch(
            sealed, LOG_ID, base_offset, leader_epoch=0, flags=0, durable=0, previous=0, position=0
        )
        framed = exact(head + sealed.payload)
        data = framed[BATCH_AT:].cast("B")
        offset = max(0, base_offset + chance.choice(deltas)) % 2**63

        agreed(partial(runs.extend, *first_batch, [data]))
        agreed(partial(batch.decode, data))

        page = _look_up_in_c(framed, offset, base_offset + sealed.last_offset_delta)
        if page:
            fetched_batches, *_ = page
            _, expected = in_python(partial(batch.records_at, data, [offset]))
            assert list(zip(*fetched_batches[0].columns, strict=True)) == expected, bytes(data)
    return accepted("lookups") - accepted_before


def _look_up_in_c(framed: memoryview, offset: int, last_offset: int) -> tuple[list[Any], int, int, int] | None:
    """Call `read_key` for one record, in a fake journal that consists of one frame. None means that it declined."""
    position = 0
    journal = SimpleNamespace(_lookup_files={}, read_isolated=lambda *_: bytes(framed))
    location = bytes((ctypes.c_int64 * 4)(offset, last_offset, position, len(framed) - BATCH_AT))
    return accelerator.c.read_key(
        Fetched,
        native.Columns,
        compression.zstd_decompress_function,
        journal,
        LOG_ID,
        location,
        0,  # start
        None,  # source
        0,  # partition
        1,  # page_bytes
        1e9,  # max_bytes
        1e9,  # max_entries
    )


# Stores


def change(store: kafkalite.Store, topic: kafkalite.Topic[Any, Any], chance: random.Random) -> None:
    """Make one random change, usually an append."""
    count = chance.choice((1, 1, 1, 1, 3, 20))
    match chance.randrange(80):
        case 0:
            store.compact()
        case 1:
            topic.delete_records({partition: end // 4 for partition, end in topic.end_offsets().items()})
        case 2:
            topic.delete_key(chance.choice(RARE_KEYS))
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
    """Return one call for each way to read a topic, with a random key and with offsets up to just after `end`."""
    key = chance.choice([*KEYS, b"unknown"])
    start, until = sorted(chance.choices(range(end + 2), k=2))

    def fields(record_batch: Any) -> Any:
        return record_batch.values, record_batch.leader_epoch, record_batch.timestamp_type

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
    engine = engine_of(store)
    log_id = engine.topic("t").log_ids[0]
    # Without a table, a frame is damaged, which is found through its row in BATCHES.
    table = chance.choice((index.LOGS, index.BATCHES, index.KEYS, index.HISTORY, None, None))
    prefix = (table or index.BATCHES) + log_id.to_bytes(4)
    with engine.reading, engine.snapshot() as transaction:
        rows = dict(index.rows(transaction, prefix))
    last_key = max(rows)
    key = chance.choice(list(rows) + [last_key] * (len(rows) // 4))

    if table:
        write_rows = partial(engine.locks.write.holding, 60, engine.index.write, index.put_rows)
        value = rows[key]
        wrong_key = prefix + mutated(key.removeprefix(prefix), chance)
        wrong_values = (
            None,
            mutated(value, chance),
            mutated(value, chance),
            value[8:] + value[:8],
            chance.choice([*rows.values()]),
        )
        if chance.random() < 0.8:
            write_rows([(key, chance.choice(wrong_values))])
        else:
            write_rows([(wrong_key, value)])
        yield
        write_rows([(wrong_key, rows.get(wrong_key)), (key, value)])
    else:
        row = index.batch_row(key, rows[key])
        original = engine.journal.read(row.position, frame.HEADER_SIZE + row.length)
        forged = _forged_frame(original, row.position, chance)
        engine.journal.write(row.position, [forged], len(forged))
        yield
        engine.journal.write(row.position, [original], len(original))


def _forged_frame(original: bytes, position: int, chance: random.Random) -> bytes:
    """Return a frame with one bit flipped, and usually with a checksum that matches the change."""
    forged = bytearray(original)
    # Half of the flips are confined to the headers and the first bytes of the payload.
    span = chance.choice((PAYLOAD_AT + 9, len(forged)))
    byte_index = chance.randrange(span) % len(forged)
    forged[byte_index] ^= 1 << chance.randrange(8)

    if chance.random() < 0.8:
        digest = batch_digest(bytes(forged[FIELDS_AT:PAYLOAD_AT]), bytes(forged[PAYLOAD_AT:]))
        chain = hash64(forged[:CHAIN_AT] + forged[BATCH_AT:FIELDS_AT] + frame.TRAILER.pack(digest, position))
        forged[CHAIN_AT:BATCH_AT] = chain.to_bytes(8)
    return bytes(forged)


def compare_hostile(path: Path, seed: int, cases: int, compare: Callable[[Any], Any] = agreed) -> None:
    """Read a store with one random kind of damage after another."""
    chance = random.Random(seed)
    record_count = 110
    with kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t", key_index=True, retention_ms=-1)
        for number in range(record_count):
            key = b"frequent" if number % 3 else chance.choice(KEYS)
            value = b"%d" % number if number % 7 else None
            topic.append(value, key=key, headers=chance.choice(HEADERS[:4]))
            if number == 90:
                store.compact()
        topic.delete_records({0: 3})

        for _ in range(cases):
            with damaged(store, chance):
                for read in random_reads(topic, chance, record_count):
                    compare(read)


# Leaks


def check_leaks(path: Path, seed: int, calls: int) -> None:
    """Repeat each call of the C module that the reads of a hostile store make, also with failing callbacks."""
    repeats = 100
    call_count = 0
    outcomes: set[str] = set()
    leaking_functions: list[str] = []

    def repeat(function: Any, *arguments: Any) -> Any:
        """Stand in for a function of the C module: check it for leaks, and then make the real call."""
        nonlocal call_count
        # `extend_run` fills its first argument and consumes its second, so each repetition needs new ones.
        is_run = function.__name__ == "extend_run"
        later_batches = list(arguments[1]) if is_run else []
        watched = _objects_to_watch(arguments) + later_batches
        variants = [arguments, *_failing_variants(arguments)]

        def usage_after(count: int) -> list[int]:
            """Make `count` calls. Return the number of allocated blocks, and the watched reference counts."""
            for variant in islice(cycle(variants), count):
                call_arguments = variant
                if is_run:
                    call_arguments = (([], [], [], [], []), iter(later_batches), *variant[2:])
                try:
                    is_declined = function(*call_arguments) is None
                    outcomes.add("declined" if is_declined else "accepted")
                except (OSError, OverflowError, kafkalite.KafkaliteError):
                    outcomes.add("failed")
            return [sys.getallocatedblocks(), *map(sys.getrefcount, watched)]

        # Caches and free lists stop growing after some rounds, and a leak does not.
        before = usage_after(len(variants))
        for _ in range(20):
            after = usage_after(repeats)
            call_count += repeats
            largest_change = max(abs(new - old) for old, new in zip(before, after, strict=True))
            if largest_change < repeats // 5:
                break
            before = after
        else:
            leaking_functions.append(function.__name__)

        if is_run:
            return function(arguments[0], iter(later_batches), *arguments[2:])
        return function(*arguments)

    names = ("get_record", "find_key", "read_key", "find_batches", "read_batches", "extend_run", "unpack_columns")
    replacements: dict[str, Any] = {name: partial(repeat, getattr(accelerator.c, name)) for name in names}
    with mock.patch.multiple(accelerator.c, **replacements):
        while call_count < calls:
            compare_hostile(path / str(call_count), seed + call_count, cases=20, compare=outcome)
            assert not leaking_functions
    assert outcomes == {"accepted", "declined", "failed"}


def _objects_to_watch(arguments: tuple[Any, ...]) -> list[Any]:
    """Return the objects whose reference counts a call with these arguments could get wrong."""
    watched = [None, True, False, (), *arguments]
    for argument in arguments:
        if isinstance(argument, Journal):
            segment_maps = argument._maps.values()
            watched += [argument._changes, *segment_maps]
            watched += [segment_map.data for segment_map in segment_maps]
    return watched


def _failing_variants(arguments: tuple[Any, ...]) -> list[tuple[Any, ...]]:
    """Return copies of the arguments that fail: in decompression, in the journal and the index, and in the journal."""

    def fail(*_: object) -> None:
        raise OSError("injected")

    def replaced(is_target: Callable[[Any], bool], replacement: object) -> tuple[Any, ...]:
        return tuple(replacement if is_target(argument) else argument for argument in arguments)

    broken = SimpleNamespace(_checked=fail, _lookup_files={}, read_isolated=fail, get=fail, cursor=fail)
    return [
        replaced(lambda argument: argument is compression.zstd_decompress_function, fail),
        replaced(lambda argument: isinstance(argument, Journal) or hasattr(argument, "cursor"), broken),
        replaced(lambda argument: isinstance(argument, Journal), broken),
    ]
