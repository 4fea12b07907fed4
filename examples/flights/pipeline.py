"""A topic, a producer and a consumer group: processes share the flights, and produce each one's airport.

One member is killed in the middle of a record, without flushing its producer. The others take over its
partitions. Delivery is at least once, so a few flights may be processed twice, but none is lost.
"""

import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import kafkalite
from examples.flights import DemoFailedError
from examples.flights.flights import COLUMN, Flight

GROUP_ID: Final = "counters"
PARTITIONS: Final = 6
MEMBERS: Final = 3
TIMEOUT_S: Final = 60
CHECK_INTERVAL_S: Final = 0.05


@dataclass(frozen=True, slots=True)
class Processed:
    """What became of the `produced` flights. `by_airport` counts each flight once, even if it was `repeated`."""

    produced: int
    killed: int
    by_airport: Counter[str]
    repeated: int
    seconds: float


def open_topics(store: kafkalite.Store) -> tuple[kafkalite.Topic[int, bytes], kafkalite.Topic[int, str]]:
    """Open or create the input and the output. In both, the key is the flight's number in the file."""
    flights = store.topic("flights", partitions=PARTITIONS, key=int, value=bytes)
    origins = store.topic("origins", key=int, value=str)
    return flights, origins


def origin_of(line: bytes) -> str:
    """Return the airport that a flight leaves from."""
    return line.split(b",")[COLUMN["origin"]].decode()


def process(store: kafkalite.Store, rows: Sequence[Flight]) -> Processed:
    """Start the group, produce the flights, and count the group's output when it has no lag left."""
    flights, origins = open_topics(store)

    with _running_members(store.path, fatal_flight=len(rows) // 2) as members:
        _wait_for_group(store, _is_balanced, "share its partitions")
        started = time.perf_counter()
        with store.producer() as producer:
            for number, row in enumerate(rows):
                producer.send(flights, row.line, key=number)

        _wait_for_group(store, _has_caught_up, "catch up")
        seconds = time.perf_counter() - started

    outputs = list(origins.read())
    origin_by_flight = {record.key: record.value for record in outputs}
    return Processed(
        produced=len(rows),
        killed=len([member for member in members if member.returncode != 0]),
        by_airport=Counter(origin_by_flight.values()),
        repeated=len(outputs) - len(origin_by_flight),
        seconds=seconds,
    )


def _is_balanced(group: kafkalite.GroupInfo) -> bool:
    """Return whether all members have joined, and each has an equal share of the partitions."""
    partition_counts = [len(member.partitions) for member in group.members]
    return partition_counts == [PARTITIONS // MEMBERS] * MEMBERS


def _has_caught_up(group: kafkalite.GroupInfo) -> bool:
    return group.lag == 0


def _wait_for_group(store: kafkalite.Store, condition: Callable[[kafkalite.GroupInfo], bool], goal: str) -> None:
    """Wait until the group meets a condition, which `goal` describes for the error after a timeout."""
    deadline = time.monotonic() + TIMEOUT_S
    while not any(condition(group) for group in store.admin.groups() if group.group_id == GROUP_ID):
        if time.monotonic() > deadline:
            raise DemoFailedError(f"the group did not {goal} in {TIMEOUT_S} s")
        time.sleep(CHECK_INTERVAL_S)


@contextmanager
def _running_members(path: Path, fatal_flight: int) -> Iterator[list[subprocess.Popen[bytes]]]:
    """Run the group's processes. Leaving the block closes their standard input, which stops them, and waits."""
    command = [sys.executable, "-m", __name__, str(path), str(fatal_flight)]
    checkout = Path(__file__).parents[2]

    with tempfile.TemporaryFile("w+") as errors, ExitStack() as stack:
        members = []
        for _ in range(MEMBERS):
            member = subprocess.Popen(command, cwd=checkout, stdin=subprocess.PIPE, stderr=errors)  # noqa: S603
            members.append(stack.enter_context(member))

        try:
            yield members
        except BaseException as error:
            for member in members:
                member.kill()
            if isinstance(error, DemoFailedError):
                errors.seek(0)
                raise DemoFailedError(f"{error}; its members printed {errors.read()!r}") from error
            raise


def run_member(path: str, fatal_flight: int) -> None:
    """Consume flights, and produce their airports. This runs in each of the group's processes."""
    with kafkalite.connect(path, create=False) as store:
        flights, origins = open_topics(store)
        with store.producer() as producer, store.consumer_group(GROUP_ID, flights) as group:
            threading.Thread(target=_stop_at_end_of_input, args=[group], daemon=True).start()
            for record in group:
                if record.key == fatal_flight:
                    _die_once(store)
                # No flush is needed: the group commits no offset before the earlier sends of this process are stored.
                producer.send(origins, origin_of(record.value), key=record.key)


def _stop_at_end_of_input(group: kafkalite.ConsumerGroup[int, bytes]) -> None:
    """Stop the group's loop when the parent process closes this one's standard input."""
    os.read(sys.stdin.fileno(), 1)
    group.stop()


def _die_once(store: kafkalite.Store) -> None:
    """Kill this process, unless it has taken over from the member that was killed."""
    try:
        # The append succeeds only while the topic is empty, so only one process gets past it.
        store.topic("kills", value=int).append(os.getpid(), expected_end_offset=0)
    except kafkalite.OffsetConflictError:
        return

    if kill := getattr(signal, "SIGKILL", None):
        signal.raise_signal(kill)
    os._exit(1)  # Windows has no SIGKILL.


if __name__ == "__main__":
    run_member(sys.argv[1], int(sys.argv[2]))
