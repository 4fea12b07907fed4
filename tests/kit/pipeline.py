"""A pipeline of three processes, written in the obvious way with default settings, whose stages are killed."""

import os
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

import kafkalite
from examples.flights.flights import Flight
from tests.kit.procs import KILL, Child

STAGES: Final = 3
PATIENCE_S: Final = 300.0
"""Apache Kafka reassigns the partitions of a killed member only after its session timeout."""
MAX_RUN_S: Final = 3.0
"""A stage that will be killed is slowed down to take up to this long. Otherwise it would never reach a commit."""
STAGE: Final = """
import sys, time, kafkalite
location, kind, group_id, source, output, report_at, pause = sys.argv[1:]
with kafkalite.connect(location) as store:
    with store.producer() as producer, getattr(store, kind)(group_id, source) as group:
        for count, record in enumerate(group):
            producer.send(output, record.value, key=record.key)
            if count == int(report_at):
                print("busy", flush=True)
            if int(report_at) >= 0:
                time.sleep(float(pause))
"""


@contextmanager
def impatient_server(store: kafkalite.Store) -> Iterator[str]:
    """Serve a store, and yield its URL. A killed member's session ends after 6 s instead of 45 s."""
    with kafkalite.serve(
        store, port=0, group_consumer_session_timeout_ms=6000, group_consumer_heartbeat_interval_ms=500
    ) as server:
        yield f"kafka://{server.bootstrap}"


def carry(
    location: str, flights: Sequence[Flight], kills: int, seed: int, kind: str = "consumer_group"
) -> Counter[Any]:
    """Pass flights through the pipeline, and return how often each line has arrived."""
    run_id = uuid4().hex
    # A process is killed within this many records, so that every kill hits a stage that has work left.
    max_records = len(flights) // (kills + STAGES)
    pause = MAX_RUN_S / max_records

    def start(stage: int, report_at: int) -> Child:
        """Start a stage that prints "busy" at record number `report_at`. With -1, it runs at full speed instead."""
        arguments = [
            location,
            kind,
            f"{run_id}-{stage}",
            f"stage-{stage}",
            f"stage-{stage + 1}",
            str(report_at),
            str(pause),
        ]
        return Child([sys.executable, "-c", STAGE, *arguments])

    def kill_repeatedly(stage: int) -> None:
        """Start and kill a stage for its share of the kills, and then start it for good."""
        chance = random.Random(f"{seed}-{stage}")
        for number in range(stage, kills, STAGES):
            with start(stage, report_at=chance.randrange(max_records)) as child:
                child.wait_for("busy", timeout=PATIENCE_S)
                signal_number = KILL if number % 2 else signal.SIGTERM
                os.kill(child.pid, signal_number)
                child.wait()
        survivors.enter_context(start(stage, report_at=-1))

    with kafkalite.connect(location) as store, ExitStack() as survivors:
        topics = [store.topic(f"stage-{stage}", partitions=4) for stage in range(STAGES + 1)]
        with store.producer() as producer:
            producer.send_many(topics[0], [flight.line for flight in flights], keys=[flight.key for flight in flights])

        with ThreadPoolExecutor(STAGES) as supervisors:
            list(supervisors.map(kill_repeatedly, range(STAGES)))

        # A stage without lag has stored all its output, so the next stage has all its input.
        for stage in range(STAGES):
            _wait_for_no_lag(store, f"{run_id}-{stage}")
        return Counter(record.value for record in topics[-1].read())


def _wait_for_no_lag(store: kafkalite.Store, group_id: str) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while True:
        (group,) = store.admin.groups(group_id)
        if group.partitions and all(partition.lag == 0 for partition in group.partitions):
            return
        assert time.monotonic() < deadline, group
        time.sleep(0.1)


# A stage as a worker pool


def lingering_producer(location: str) -> Iterator[tuple[kafkalite.Store, kafkalite.Producer]]:
    """A lifespan whose producer stores nothing until it is asked to."""
    with (
        kafkalite.connect(location) as store,
        suppress(kafkalite.errors.DeliveryError),
        store.producer(linger_ms=3_600_000) as producer,
    ):
        yield store, producer


def forward(directory: Path, record: Any, state: tuple[kafkalite.Store, kafkalite.Producer]) -> None:
    """A handler that copies a record to the topic "out", after causing the failure that its value names."""
    store, producer = state
    crash_marker = directory / "has-crashed"
    is_first_crash = record.value == b"crash" and not crash_marker.exists()
    if record.value == b"poison" or is_first_crash:
        crash_marker.touch()
        os.kill(os.getpid(), KILL)

    if record.value in (b"failed send", b"failed send and error"):
        producer.send(store.topic("doomed"), b"x")
        store.delete_topic("doomed")
    if record.value == b"failed send and error":
        raise ValueError(record.value)

    producer.send("out", record.value)
