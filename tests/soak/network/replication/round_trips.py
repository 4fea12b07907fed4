"""Writers append to three distant hosts, and the leader fails once. Each acknowledged record must be stored once.

`test_network` runs this with the arguments ROUND_TRIP_MS and FAULT, which is "kill" or "cut_off". The round trip is
that between two hosts, and a client's round trip to a host takes half as long. Durations are checked only from below,
to show that the delay is in effect.
"""

import itertools
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import NamedTuple

import kafkalite
from tests.soak.network.replication import network
from tests.soak.network.replication.hosts import LOGIN, URL, Hosts, wait_until
from tests.soak.network.replication.network import CLIENTS, NAMES

WRITERS = 4
APPENDS_PER_PHASE = 10
"""How many appends of each writer are acknowledged at least: before the fault, during it, and after the recovery."""


class Append(NamedTuple):
    """An acknowledged append."""

    value: str
    offset: int
    duration_ms: float


class Writer:
    """Appends distinct values without a pause, so that the fault meets appends in flight."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.acknowledged: list[Append] = []
        self.unknown: list[str] = []
        """The values whose append raised an error. They may be stored, but not twice."""
        # The writers connect one at a time. A SCRAM login takes much CPU, so on a busy machine four at once time out.
        self._store = kafkalite.connect(URL, config=LOGIN)

    def append_until(self, stopping: threading.Event) -> None:
        with self._store as store:
            log = store.topic("log", value=str, create=False)
            numbers = itertools.count()
            while not stopping.is_set():
                value = f"{self.name}-{next(numbers)}"
                start = time.monotonic()
                try:
                    offset = log.append(value).offset
                except kafkalite.OutcomeUnknownError, kafkalite.KafkaTimeoutError:
                    self.unknown.append(value)
                else:
                    self.acknowledged.append(Append(value, offset, 1000 * (time.monotonic() - start)))


def wait_for_appends(writers: Sequence[Writer], phase: str) -> None:
    goals = {writer: len(writer.acknowledged) + APPENDS_PER_PHASE for writer in writers}
    wait_until(lambda: all(len(writer.acknowledged) >= goal for writer, goal in goals.items()), f"appends {phase}")


def fail_leader(hosts: Hosts, writers: Sequence[Writer], fault: str) -> int:
    """Cause the fault, and end it once the writers use a new leader. Return the number of elections."""
    wait_for_appends(writers, "before the fault")
    leader, status_before = hosts.leader_and_status()

    if fault == "kill":
        hosts.kill(leader)
    else:
        network.block(network.both_ways(leader, [*NAMES, CLIENTS]))
    wait_for_appends(writers, "without the old leader")

    network.unblock()
    hosts.start()
    _, status_after = hosts.leader_and_status()
    wait_for_appends(writers, "after the recovery")
    return int(status_after["epoch"] - status_before["epoch"])


def check_records(hosts: Hosts, acknowledged: Sequence[Append], unknown: Sequence[str]) -> Iterator[str]:
    """Yield the problems of the stopped hosts' stores."""
    sent_values = {append.value for append in acknowledged}.union(unknown)
    logs = []
    for name in NAMES:
        with kafkalite.connect(hosts.store(name), create=False) as store:
            yield from (f"host {name}: {problem}" for problem in store.check().problems)
            log = {record.offset: record.value for record in store.topic("log", value=str, create=False).read()}
        logs.append(log)

        for append in acknowledged:
            if log.get(append.offset) != append.value:
                yield f"host {name} has lost {append.value}, which was acknowledged at offset {append.offset}"
        for value, count in Counter(log.values()).items():
            if count > 1:
                yield f"host {name} has {value} {count} times"
            if value not in sent_values:
                yield f"host {name} has {value}, which no writer has sent"

    if any(log != logs[0] for log in logs):
        yield "the hosts have different records"


def main(round_trip_ms: int, fault: str) -> Iterator[str]:
    """Yield the problems."""
    hosts = Hosts(round_trip_ms=round_trip_ms)
    measured_ms = min(network.measure_round_trip_ms(*pair) for pair in itertools.combinations(NAMES, 2))
    with hosts.create_store() as store:
        store.topic("log")
    hosts.start()
    hosts.leader()

    writers = [Writer(f"writer{number}") for number in range(WRITERS)]
    stopping = threading.Event()
    with ThreadPoolExecutor(WRITERS) as threads:
        appending = [threads.submit(writer.append_until, stopping) for writer in writers]
        try:
            elections = fail_leader(hosts, writers, fault)
        finally:
            stopping.set()
            for future in appending:
                future.result()
    hosts.stop_in_sync()

    acknowledged = [append for writer in writers for append in writer.acknowledged]
    unknown = [value for writer in writers for value in writer.unknown]
    durations_ms = [append.duration_ms for append in acknowledged]
    print(
        f"\nround trip of {round_trip_ms} ms (measured: {measured_ms:.1f} ms), fault {fault}, elections: {elections}; "
        f"appends: {len(acknowledged)} acknowledged, {len(unknown)} unknown; fastest {min(durations_ms):.1f} ms, "
        f"median {median(durations_ms):.1f} ms, slowest {max(durations_ms):.0f} ms"
    )

    if measured_ms < round_trip_ms:
        yield "the links are not delayed"
    # An append takes the client's round trip to the leader, and the leader's round trip to a follower.
    if min(durations_ms) < round_trip_ms / 2 + round_trip_ms:
        yield "an append was acknowledged before a follower could have confirmed it"
    if elections == 0:
        yield "the fault caused no election"
    yield from check_records(hosts, acknowledged, unknown)
    yield from hosts.tracebacks()


if __name__ == "__main__":
    problems = list(main(int(sys.argv[1]), sys.argv[2]))
    print(*problems[:20] or ["no problems"], sep="\n")
    sys.exit(bool(problems))
