"""When a processor's periods close, and which records are late."""

import random
from contextlib import suppress
from datetime import timedelta
from functools import partial

import pytest

from kafkalite.errors import ConfigError
from kafkalite.streams import inputs, run
from kafkalite.system import clock
from tests.unit.streams.kit import MINUTE, MINUTE_MS, START, START_MS, Meter, Reading, run_live


def test_each_period_is_called_once_even_if_it_is_empty(store):
    meter = Meter(store)
    meter.add(0.5, 0.1, 3, 4.5)

    counts = meter.processor().run(until="end")

    assert meter.output() == [(0, [0, 0]), (1, []), (2, []), (3, [3])]
    assert (counts.period_count, counts.record_count, counts.late_count) == (4, 3, 0)


def test_final_closes_the_open_periods_and_a_later_run_continues_after_them(store):
    meter = Meter(store)
    meter.add(0, 1)
    meter.processor(grace=5 * MINUTE).run(until="final")
    meter.add(1.5, 3)

    counts = meter.processor(grace=5 * MINUTE).run(until="final")

    assert meter.output() == [(0, [0]), (1, [1]), (2, []), (3, [3])]
    assert meter.late() == [1]
    assert counts.late_count == 1


def test_a_late_record_keeps_its_time_and_says_where_it_comes_from(store):
    meter = Meter(store)
    meter.add(0, 5, 1)

    meter.processor().run(until="end")

    (copy,) = store.topic("meter.late").read()
    assert copy.timestamp_ms == START_MS + MINUTE_MS
    assert dict(copy.headers)["_dlq.errors.offset"] == b"2"


def test_max_periods_joins_calls(store):
    meter = Meter(store)
    meter.add(*range(8))

    meter.processor(max_periods=3).run(until="final")

    assert meter.output() == [(0, [0, 1, 2]), (3, [3, 4, 5]), (6, [6, 7])]


def test_an_empty_partition_holds_the_periods_open_until_it_is_idle(store, manual_clock):
    meter = Meter(store, partitions=2)
    meter.add(0, 1)
    seen = []

    def wait(seconds):
        seen.append(meter.output())
        manual_clock.jump(seconds)

    run_live(meter.processor(), [partial(wait, 29), partial(wait, 2), partial(wait, 0)])

    assert seen == [[], [], [(0, [0])]]


def test_a_restart_remembers_the_idle_partitions(store, manual_clock):
    meter = Meter(store, partitions=2)
    meter.add(0)
    run_live(meter.processor(), [partial(manual_clock.jump, 31)])
    meter.add(1)

    run_live(meter.processor(), [])

    assert meter.output() == [(0, [0])]


def test_a_finite_run_leaves_no_partition_idle(store):
    meter = Meter(store, partitions=2)
    meter.add(0)
    meter.processor().run(until="end")
    meter.add(5)

    run_live(meter.processor(), [partial(meter.add, 0, 2, partition=1)])

    assert meter.output() == [(0, [0, 0]), (1, [])]


def test_a_record_of_an_idle_partition_is_late_for_a_closed_period(store, manual_clock):
    meter = Meter(store, partitions=2)
    meter.add(0, 1)

    run_live(meter.processor(), [partial(manual_clock.jump, 31), partial(meter.add, 0, 1, partition=1)])
    meter.processor().run(until="final")

    assert meter.output() == [(0, [0]), (1, [1, 1])]
    assert meter.late() == [0]


def test_a_record_that_is_ahead_of_the_clock_makes_no_other_late(store, manual_clock):
    meter = Meter(store)
    now_ms = clock.now_ms()
    meter.readings.append_many([Reading(1), Reading(2)], timestamps_ms=[now_ms + 30 * MINUTE_MS, now_ms])
    meter.processor().run(until="end")
    manual_clock.jump(3600)

    counts = meter.processor().run(until="final")

    assert (counts.period_count, counts.record_count, counts.late_count) == (31, 2, 0)


def test_close_after_lets_the_last_period_close(store, manual_clock):
    meter = Meter(store)
    meter.add(0.5)
    seen = []

    def wait(seconds):
        seen.append(meter.output())
        manual_clock.jump(seconds)

    run_live(meter.processor(close_after=2 * MINUTE), [partial(wait, 119), partial(wait, 2), partial(wait, 0)])

    assert seen == [[], [], [(0, [0]), (1, [])]]


def test_a_record_from_1970_is_named_and_start_skips_it(store):
    meter = Meter(store)
    meter.readings.append(Reading(-1), timestamp_ms=0)
    meter.add(0, 1)

    with pytest.raises(ConfigError, match=r"10,000 empty periods.*offset 0, is from 1970.*start="):
        meter.processor().run(until="end")
    meter.processor(start=START).run(until="final")

    assert meter.output() == [(0, [0]), (1, [1])]
    assert meter.late() == []


def test_a_record_far_in_the_future_does_not_keep_the_others_from_closing(store):
    meter = Meter(store)
    meter.add(0, 100 * 365 * 24 * 60, 1)

    with pytest.raises(ConfigError, match=r"offset 1.*until='end'"):
        meter.processor().run(until="final")
    meter.add(2, 3)
    meter.processor().run(until="end")

    assert meter.output() == [(0, [0]), (1, [1]), (2, [2])]


def test_start_skips_a_long_gap_but_no_record(store):
    meter = Meter(store)
    meter.add(0, 1)
    meter.processor().run(until="end")
    meter.add(20_000, 20_001)

    with pytest.raises(ConfigError, match="offset 2"):
        meter.processor().run(until="final")
    meter.processor(start=START + 30_000 * MINUTE).run(until="final")

    assert meter.output() == [(0, [0]), (1, [1]), (20_000, [20_000]), (20_001, [20_001])]


def test_a_gap_within_the_limit_is_called(store):
    meter = Meter(store)
    meter.add(0, 10_001, 20_002)

    counts = meter.processor(max_periods=100_000).run(until="final")

    assert (counts.period_count, counts.record_count) == (20_003, 3)


def test_an_added_partition_is_read(store):
    meter = Meter(store)
    meter.add(0)

    run_live(meter.processor(), [partial(meter.readings.alter, partitions=2), partial(meter.add, 0, partition=1)])
    meter.processor().run(until="final")

    assert meter.output() == [(0, [0, 0])]


def modeled(minutes_by_partition, grace):
    """Return each period's numbers, and the late ones. Only the order within a partition decides."""
    on_time = []
    late = []
    for partition, minutes in enumerate(minutes_by_partition):
        for offset, minute in enumerate(minutes):
            is_late = max(minutes[: offset + 1]) >= int(minute) + 1 + grace
            (late if is_late else on_time).append((minute, partition, offset))

    numbers = [int(minute) for minute, _, _ in sorted(on_time)]
    periods = [(start, [start] * numbers.count(start)) for start in range(numbers[0], numbers[-1] + 1)]
    return periods, sorted(int(minute) for minute, _, _ in late)


@pytest.mark.parametrize("trial", range(6))
def test_uneven_feeds_and_crashes_give_the_result_of_a_model(store, monkeypatch, seed, trial):
    chance = random.Random(f"{seed} {trial}")
    monkeypatch.setattr(inputs, "ROUND_RECORDS", 10)
    monkeypatch.setattr(inputs, "MIN_TURN_OFFSETS", chance.randint(1, 12))
    monkeypatch.setattr(run, "COMMIT_SECONDS", chance.choice([0, 1]))
    grace = chance.randint(0, 3)
    meter = Meter(store, partitions=chance.randint(1, 4))
    minutes = [
        [6 + step / 2 - chance.randint(0, 20) / 4 for step in range(chance.randint(1, 50))]
        for _ in range(meter.readings.partition_count)
    ]
    unsent = {partition: list(partition_minutes) for partition, partition_minutes in enumerate(minutes)}

    def feed():
        partition = chance.choice(list(unsent))
        count = chance.randint(1, 15)
        meter.add(*unsent[partition][:count], partition=partition)
        del unsent[partition][:count]
        if not unsent[partition]:
            del unsent[partition]

    def crash_sometimes(period):
        meter.write_down(period)
        if chance.random() < 0.1:
            raise ZeroDivisionError

    while unsent:
        with suppress(ZeroDivisionError):
            processor = meter.processor(crash_sometimes, grace=timedelta(minutes=grace), idle=timedelta(days=1))
            run_live(processor, (feed for _ in range(chance.randint(0, 3)) if unsent))
    meter.processor(grace=timedelta(minutes=grace)).run(until="final")

    assert (meter.output(), sorted(meter.late())) == modeled(minutes, grace)
