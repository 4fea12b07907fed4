"""Compares the C and Python checks of Kafka's batches on generated input."""

import ctypes
import random
from collections.abc import Callable
from typing import Any

from kafkalite.errors import RecordTooLargeError
from kafkalite.formats.records import kafka_v2
from kafkalite.formats.records.budget import Budget

ODD_BYTES = [b"\0", b"\1", b"\2", b"\x7f", b"\x80", b"\xff", b"\x80\0", b"\xed\xa0\x80"]
LONG_VARINTS = [
    start * size + end
    for start in (b"\x80", b"\xff")
    for size in (4, 5, 9, 10)
    for end in (b"\0", b"\1", b"\x0f", b"\x10")
]


def generated(chance: random.Random) -> tuple[bytes, int]:
    """Return a payload and its record count. Most are damaged, some in a way that keeps the record's length right."""

    def data() -> bytes | None:
        return chance.choice([None, b"", b"k", chance.randbytes(chance.choice([3, 63, 64, 200, 9000]))])

    def damaged(part: bytes) -> bytes:
        at = chance.randrange(min(len(part), chance.choice([8, 300])) + 1)
        at = chance.choice([at, len(part) - at])
        return (
            part[:at] + chance.choice([b"", *ODD_BYTES, *LONG_VARINTS]) + part[at + chance.choice([0, 1, 1, 2, 999]) :]
        )

    records = []
    count = chance.choice([1, 1, 2, 3, 70])
    for offset in range(count):
        headers = tuple((chance.choice(["", "h", "é€😀"]), data()) for _ in range(chance.choice([0, 0, 1, 3])))
        delta = chance.choice([0, 1, -1, 70, -9000, 2**40] + [2**61, 2**63 - 1, -(2**63)] * (count == 1))
        record = kafka_v2.pack([data()], [data()], [delta], [headers], [offset])
        if chance.random() < 0.5 / count:
            body = damaged(record[kafka_v2._varint(record, 0, kafka_v2.UINT32_MAX)[1] :])
            record = kafka_v2._varints[len(body)] + body
        records.append(record)
    payload = b"".join(records)
    return damaged(payload) if chance.random() < 0.3 else payload, count + chance.choice([0] * 20 + [-1, 1, 2**31])


def outcome(check: Callable[..., Any], data: Any, count: int, entries: int) -> tuple[Any, int] | None:
    budget = Budget(entries)
    try:
        checked = check(data, count, 1000, budget)
    except (ValueError, IndexError, RecordTooLargeError):
        return None
    return checked and (checked, budget.entries)


def compare(seed: int, cases: int) -> int:
    """Return how many of the generated payloads are valid."""
    chance = random.Random(seed)
    valid = 0
    for _ in range(cases):
        payload, count = generated(chance)
        entries = chance.choice([2, 5, 1000, 1000, 1000])
        exact = (ctypes.c_ubyte * len(payload)).from_buffer_copy(payload)  # `bytes` has a spare byte at its end
        expected = outcome(kafka_v2._check, payload, count, entries)
        assert outcome(kafka_v2._check_in_c, memoryview(exact), count, entries) == expected, (payload.hex(), count)
        valid += expected is not None
    return valid
