"""Random stores, malformed batches, and damage to the index and the journal.

A value is repeated among the choices below to make it more likely.
"""

import contextlib
import random
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.formats.records import compression, envelope
from kafkalite.formats.records.checksum import batch_digest, hash64
from kafkalite.formats.records.partitioner import murmur2
from kafkalite.storage.index import index
from kafkalite.storage.journal import frame
from tests.kit import independent_reader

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

Row = tuple[Any, ...]
"""A record's offset, timestamp, key, value and headers."""
OFFSET = 0
KEY = 2
VALUE = 3

# Where the parts of a frame start (docs/format.md).
CHAIN_AT = 32
BATCH_AT = frame.HEADER_SIZE
FIELDS_AT = BATCH_AT + envelope.PREFIX_SIZE
PAYLOAD_AT = BATCH_AT + envelope.HEADER_SIZE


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


def stored(sealed: envelope.SealedBatch, base_offset: int) -> bytes:
    """Return a batch as the journal has it."""
    head, _ = frame.encode_batch(
        sealed, LOG_ID, base_offset, leader_epoch=0, flags=0, durable=0, previous=0, position=0
    )
    return head[BATCH_AT:] + sealed.payload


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


class Read(NamedTuple):
    """A way to read a topic, and the rows that it must return."""

    call: Callable[[], Any]
    expected: list[Row]

    def rows(self) -> list[Row]:
        return [tuple(record[2:]) for record in self.call() if record is not None]


def random_reads(topic: kafkalite.Topic[Any, Any], chance: random.Random, logs: list[list[Row]]) -> list[Read]:
    """Return each way to read a topic whose partitions have these rows, with a random key and random offsets."""
    key = chance.choice([*KEYS, b"unknown"])
    partition = (murmur2(key) & 0x7FFFFFFF) % len(logs)
    log = logs[partition]
    key_rows = [row for row in log if row[KEY] == key]
    latest = [row for row in key_rows[-1:] if row[VALUE] is not None]

    offsets = range(topic.beginning_offsets()[partition], topic.end_offsets()[partition] + 1)
    start, until = sorted(chance.choices(offsets, k=2))
    count = chance.choice((0, 1, 2, 40, 600))

    def between(rows: list[Row], end: int) -> list[Row]:
        return [row for row in rows if start <= row[OFFSET] < end]

    return [
        Read(lambda: [topic.get(key)], latest),
        Read(lambda: [topic.get(key, partition=partition)], latest),
        Read(partial(topic.read, key=key), key_rows),
        Read(partial(topic.read, key=key, start=start), between(key_rows, offsets.stop)),
        Read(partial(topic.read, key=key, start=start, until=until), between(key_rows, until)),
        Read(partial(topic.tail, count, key=key), key_rows[max(0, len(key_rows) - count) :]),
        Read(partial(topic.read, partition, start=start, until=until), between(log, until)),
        Read(lambda: chain.from_iterable(topic.batches(key=key)), key_rows),
    ]


def logs_of(store: kafkalite.Store, partition_count: int) -> list[list[Row]]:
    """Return the rows of each partition of the topic "t", according to the independent reader."""
    rows = independent_reader.read(Path(store.path))
    return [rows["t", partition] for partition in range(partition_count)]


@contextlib.contextmanager
def damaged(store: kafkalite.Store, chance: random.Random, kind: str) -> Iterator[None]:
    """For the length of the block, change a row of the "index", a "frame", or a "forged frame" and its checksum."""
    engine = engine_of(store)
    log_id = engine.topic("t").log_ids[0]
    # Without a table, a frame is damaged, which is found through its row in BATCHES.
    table = chance.choice((index.LOGS, index.BATCHES, index.KEYS, index.HISTORY)) if kind == "index" else None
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
        forged = _forged_frame(original, row.position, chance, has_valid_checksum=kind == "forged frame")
        engine.journal.write(row.position, [forged], len(forged))
        yield
        engine.journal.write(row.position, [original], len(original))


def _forged_frame(original: bytes, position: int, chance: random.Random, *, has_valid_checksum: bool) -> bytes:
    """Return a frame with one bit flipped."""
    forged = bytearray(original)
    # Half of the flips are confined to the headers and the first bytes of the payload.
    span = chance.choice((PAYLOAD_AT + 9, len(forged)))
    byte_index = chance.randrange(span) % len(forged)
    forged[byte_index] ^= 1 << chance.randrange(8)

    if has_valid_checksum:
        digest = batch_digest(bytes(forged[FIELDS_AT:PAYLOAD_AT]), bytes(forged[PAYLOAD_AT:]))
        checksum = hash64(forged[:CHAIN_AT] + forged[BATCH_AT:FIELDS_AT] + frame.TRAILER.pack(digest, position))
        forged[CHAIN_AT:BATCH_AT] = checksum.to_bytes(8)
    return bytes(forged)


def mixed_topic(store: kafkalite.Store, chance: random.Random) -> kafkalite.Topic[Any, Any]:
    """Return a topic with merged and single batches, tombstones, and a start after offset 0."""
    topic = store.topic("t", key_index=True, retention_ms=-1)
    for number in range(110):
        key = b"frequent" if number % 3 else chance.choice(KEYS)
        value = b"%d" % number if number % 7 else None
        topic.append(value, key=key, headers=chance.choice(HEADERS[:4]))
        if number == 90:
            store.compact()
    topic.delete_records({0: 3})
    return topic
