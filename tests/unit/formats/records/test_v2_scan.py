"""The check of a client's batch agrees with an independent parser, on generated and damaged payloads."""

import random

import pytest

from kafkalite.errors import InvalidRecordError, RecordTooLargeError
from kafkalite.formats.records import envelope, kafka_v2
from kafkalite.formats.records.budget import Budget
from tests.unit.formats.records.v2_scan_kit import generated, parse

BASE_TIMESTAMP = 1000

Outcome = tuple[bool, int, int] | None
"""Whether all records have keys, the maximum timestamp, and the budget that is left. None if the batch is refused."""


def checked(payload: bytes, count: int, entries: int) -> Outcome:
    budget = Budget(entries)
    try:
        has_keys, max_timestamp, _ = kafka_v2.check(
            envelope.seal(payload, count, BASE_TIMESTAMP, 0, 0, 0), budget=budget
        )
    except InvalidRecordError, RecordTooLargeError:
        return None
    return has_keys, max_timestamp, budget.entries


def expected(payload: bytes, count: int, entries: int) -> Outcome:
    records = parse(payload, count)
    if records is None:
        return None

    timestamps = [BASE_TIMESTAMP + record.timestamp_delta for record in records]
    remaining_entries = entries - count - sum(record.header_count for record in records)
    if remaining_entries < 0 or max(map(abs, timestamps)) > kafka_v2.LATEST_TIMESTAMP:
        return None
    return all(record.key is not None for record in records), max(timestamps), remaining_entries


@pytest.mark.parametrize("cases", [1500, pytest.param(50_000, marks=pytest.mark.release)])
def test_exactly_the_valid_batches_are_accepted(seed: int, cases: int) -> None:
    chance = random.Random(seed)
    valid_count = 0

    for _ in range(cases):
        payload, count = generated(chance)
        entries = chance.choice([2, 5, 1000, 1000, 1000])

        outcome = checked(payload, count, entries)

        assert outcome == expected(payload, count, entries), (payload.hex(), count)
        if outcome is not None:
            valid_count += 1

    assert cases / 8 < valid_count < cases * 2 / 3


def test_a_batch_without_records_is_refused() -> None:
    assert checked(b"", 0, 10) is None
