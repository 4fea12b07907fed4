"""The programs that `pipelines` measures. Each runs in a process of its own, and writes its times into a file.

Run as a module, this is the program for Quix Streams, which reads a pickled `Stage` from its standard input.
"""

import asyncio
import json
import pickle
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

import kafkalite
from examples.flights.flights import COLUMN

WAIT_SECONDS = 0.005
Line = kafkalite.Record[bytes, bytes]


def miles_of(line: bytes) -> int:
    return int(line.split(b",")[COLUMN["distance"]])


class Stopwatch:
    """Measures the elapsed time, and the CPU time of all threads of its process."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def start(self) -> None:
        self._start = time.perf_counter()
        self._cpu_start = time.process_time()

    def stop(self, **details: object) -> None:
        seconds = time.perf_counter() - self._start
        cpu_seconds = time.process_time() - self._cpu_start
        self.path.write_text(json.dumps({"seconds": seconds, "cpu_seconds": cpu_seconds, **details}))


@dataclass
class Stage:
    """Sends the miles of each flight to the topic `output`. With a `state` topic, it sends the aircraft's total."""

    location: str
    source: str
    output: str
    state: str | None
    batch_size: int
    timed_offsets: range
    """The source has one more record after these, so that their time includes their last commit."""
    stopwatch: Stopwatch

    def parse(self, line: bytes, offset: int) -> int:
        if offset == self.timed_offsets.start:
            self.stopwatch.start()
        elif offset == self.timed_offsets.stop:
            self.stopwatch.stop()
        return miles_of(line)

    def handle(self, flight: Line, *, tx: kafkalite.Transaction) -> None:
        miles = self.parse(flight.value, flight.offset)
        if self.state is not None:
            previous = tx.get(self.state, flight.key)
            if previous is not None:
                miles += int(previous.value)
            tx.send(self.state, b"%d" % miles, key=flight.key)
        tx.send(self.output, b"%d" % miles, key=flight.key)

    def run_pool(self) -> None:
        with kafkalite.connect(self.location) as store:
            group = store.consumer_group(self.output, self.source, max_poll_records=self.batch_size)
            group.run(self.handle, transactional=True, workers=1, until="end")

    def run_loop(self) -> None:
        with (
            kafkalite.connect(self.location) as store,
            store.consumer_group(self.output, self.source, enable_auto_commit=False) as group,
        ):
            for batch in group.batches(max_records=self.batch_size, until="end"):
                with store.transaction(group) as tx:
                    for flight in batch:
                        self.handle(flight, tx=tx)

    def run_quix(self) -> None:
        from quixstreams import Application, message_context

        application = Application(
            broker_address=self.location.removeprefix("kafka://"),
            consumer_group=self.output,
            auto_offset_reset="earliest",
            processing_guarantee="exactly-once",
            commit_every=self.batch_size,
            state_dir=self.stopwatch.path.with_name("quix-state"),
            loglevel="WARNING",
        )
        source = application.topic(self.source, value_deserializer="bytes")
        output = application.topic(self.output, value_serializer="bytes")

        lines = application.dataframe(source)
        lines.apply(lambda line: b"%d" % self.parse(line, message_context().offset)).to_topic(output)
        application.run(count=self.timed_offsets.stop + 1, collect=False)


@dataclass
class Notifier:
    """Waits for each of `count` records, as for a request to another system."""

    count: int
    stopwatch: Stopwatch
    events: list[int] = field(default_factory=list)
    """The offset of each call as it starts, and again as it ends."""

    def notify(self, flight: Line) -> None:
        self._record_event(flight)
        time.sleep(WAIT_SECONDS)
        self._record_event(flight)

    async def notify_async(self, flight: Line) -> None:
        self._record_event(flight)
        await asyncio.sleep(WAIT_SECONDS)
        self._record_event(flight)

    def _record_event(self, flight: Line) -> None:
        if not self.events:
            self.stopwatch.start()
        self.events.append(flight.offset)
        if len(self.events) >= 2 * self.count:
            self.stopwatch.stop(events=self.events)


if __name__ == "__main__":
    pickle.load(sys.stdin.buffer).run_quix()
