"""A processor that writes down its periods, and a way to script a live run."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.streams import Period, Processor, run
from kafkalite.system import clock

MINUTE = timedelta(minutes=1)
MINUTE_MS = 60_000
START = datetime(2024, 1, 1, tzinfo=UTC)
START_MS = int(START.timestamp()) * 1000


@dataclass
class Reading:
    number: int


class Meter:
    """The topic `readings`, and a processor that sends the numbers of each minute to `minutes`."""

    def __init__(self, store: Store, partitions: int = 1) -> None:
        self.store = store
        self.readings = store.topic("readings", key=str, value=Reading, partitions=partitions)
        self.minutes = store.topic("minutes", value=kafkalite.json(tuple[int, list[int]]))

    def add(self, *minutes: float, partition: int = 0) -> None:
        """Append a reading for each time, in minutes after `START`. Its number is that of its minute."""
        timestamps_ms = [START_MS + round(minute * MINUTE_MS) for minute in minutes]
        readings = [Reading(int(minute)) for minute in minutes]
        self.readings.append_many(readings, partition=partition, timestamps_ms=timestamps_ms)

    def write_down(self, period: Period) -> None:
        numbers = period.table(self.readings)["number"].to_pylist()
        period.tx.send(self.minutes, ((period.start - START) // MINUTE, numbers))

    def processor(self, handler: Callable[[Period], object] | None = None, **options: Any) -> Processor:
        options = {"size": MINUTE, "grace": timedelta(0)} | options
        return Processor(self.store, "meter", [self.readings], handler or self.write_down, **options)

    def output(self) -> list[tuple[int, list[int]]]:
        return [record.value for record in self.minutes.read()]

    def late(self) -> list[int]:
        if "meter.late" not in self.store.topics():
            return []
        return [record.value.number for record in self.store.topic("meter.late", value=Reading).read()]


def run_live(processor: Processor, steps: Iterable[Callable[[], object]]) -> Any:
    """Run without an end. Whenever the processor has nothing to do, take the next step. After the last one, stop it."""
    remaining = iter(steps)
    naps = 0

    def sleep(_seconds: float) -> None:
        nonlocal naps
        naps += 1
        if naps % 3 == 0:  # A partition that becomes idle counts only in the following round.
            next(remaining, processor.stop)()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(run, "clock", SimpleNamespace(sleep=sleep, monotonic=clock.monotonic))
        return processor.run()
