"""Three hosts under random faults, with real clients, compaction and retention.

The clients are an idempotent and a transactional producer, two exactly-once processors, a consumer with `assign()`, a
mirror, and a streaming SQL query on the mirror's copy. Their own histories are the reference. `test_faults` runs this
with the arguments BUDGET_S and SEED.
"""

import random
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

import kafkalite
from kafkalite.api.store import Store
from tests.kit import budget
from tests.soak.network.replication.clients import (
    CHECKED,
    KEYS,
    RECORDS_PER_TRANSACTION,
    Clients,
    Log,
    Partition,
    number_of,
)
from tests.soak.network.replication.hosts import KINDS, Fault, Hosts
from tests.soak.network.replication.network import NAMES

CATCH_UP_S = 60
MIN_FAULTS = 6


def create_store(hosts: Hosts) -> None:
    with hosts.create_store(segment_bytes=1 << 19, log_retention_check_interval_ms=3000) as store:
        for name in ("log", "out", "tx"):
            store.topic(name, partitions=2)
        store.topic("junk", retention_bytes=6_000_000)
        store.topic("table", cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)


def read(store: Store, partitions: Sequence[Partition]) -> dict[Partition, Log]:
    return {
        (name, number): [(record.offset, record.value) for record in store.topic(name, create=False).read(number)]
        for name, number in partitions
    }


def numbers(log: Log) -> list[int]:
    return [number_of(value) for _, value in log]


def report(when: str, hosts: Hosts, clients: Clients) -> None:
    print(
        f"{when}: {len(clients.acknowledged)} records acknowledged, transactions "
        f"{dict(Counter(clients.outcomes.values()))}, {sum(map(len, clients.assigned.values()))} records consumed",
        *hosts.resources(), sep="\n  ", flush=True,
    )  # fmt: skip


def compare(what: str, found: Sequence[int], expected: Sequence[int]) -> Iterator[str]:
    """Print the counts, and yield a problem unless both are equal."""
    lost = len(set(expected) - set(found))
    duplicated = len(found) - len(set(found))
    print(f"  {what}: {len(found)} records, lost: {lost}, duplicated: {duplicated}")
    if list(found) != list(expected):
        yield f"{what}: {lost} lost, {duplicated} duplicated, {len(set(found) - set(expected))} unexpected"


def check_producers(final: Mapping[Partition, Log], clients: Clients) -> Iterator[str]:
    places = {
        number_of(value): (partition, offset) for partition in (0, 1) for offset, value in final["log", partition]
    }
    if moved := [n for n, at in clients.acknowledged.items() if at[1] is not None and places.get(n) != at]:
        yield f"{len(moved)} records are not at the offset that was acknowledged, such as {moved[0]}"

    stored = {n // RECORDS_PER_TRANSACTION for partition in (0, 1) for n in numbers(final["tx", partition])}
    committed = [n for n, how in clients.outcomes.items() if how == "committed" or (how == "unknown" and n in stored)]
    for partition in (0, 1):
        log = numbers(final["log", partition])
        out = numbers(final["out", partition])
        sent = sorted(n for n in clients.acknowledged if n % 2 == partition)
        yield from compare(f"idempotent producer {partition}", log, sent)
        parts = [
            n * RECORDS_PER_TRANSACTION + k for n in committed for k in range(partition, RECORDS_PER_TRANSACTION, 2)
        ]
        yield from compare(f"transactions {partition}", numbers(final["tx", partition]), parts)
        yield from compare(f"processors {partition}", out, log[: max(1, len(out))])

    if {n % KEYS: n for n in numbers(final["table", 0])} != {n % KEYS: n for n in committed}:
        yield "the compacted topic does not have the last committed value of each key"
    if not set(numbers(clients.assigned["table", 0])) <= set(committed):
        yield "the consumer has read an aborted record of the compacted topic"


def check_readers(final: Mapping[Partition, Log], clients: Clients) -> Iterator[str]:
    with kafkalite.connect(clients.copy, create=False) as copy:
        mirrored = read(copy, CHECKED)
        selected = sorted(number_of(record.value) for record in copy.topic("selected", create=False).read())
    for place in CHECKED:
        yield from compare(f"assigned consumer {place}", numbers(clients.assigned[place]), numbers(final[place]))
        yield from compare(f"mirror {place}", numbers(mirrored[place]), numbers(final[place]))
    yield from compare("SQL query", selected, sorted(n for n in clients.acknowledged if n % 3 == 0))
    for name, seen in clients.local.items():
        if seen != final["log", 0][: len(seen)]:
            yield f"a process on host {name} has read records that are gone"


def check(hosts: Hosts, clients: Clients) -> Iterator[str]:
    copies = {}
    for name in NAMES:
        with kafkalite.connect(hosts.store(name), create=False) as store:
            copies[name] = read(store, [*CHECKED, ("out", 0), ("out", 1), ("table", 0)])
            yield from (f"host {name}: {problem}" for problem in store.check().problems)
    final = copies["a"]
    yield from (
        f"{name} differs from a"
        for name in NAMES
        if any(copies[name][checked] != final[checked] for checked in CHECKED)
    )
    yield from check_producers(final, clients)
    yield from check_readers(final, clients)


def wait_for_consumer(hosts: Hosts, clients: Clients) -> None:
    with kafkalite.connect(hosts.store(hosts.leader()), create=False) as store:
        final = read(store, CHECKED)
    end = time.monotonic() + CATCH_UP_S
    while time.monotonic() < end and any(len(clients.assigned[checked]) < len(final[checked]) for checked in CHECKED):
        time.sleep(0.2)


def main(budget_s: int, seed: int) -> bool:
    """Return whether the run had no problem."""
    hosts = Hosts()
    draw = random.Random(seed)
    faults = Counter[str]()
    due = list[str]()

    create_store(hosts)
    hosts.start()
    hosts.leader()
    clients = Clients(hosts, seed)
    report("start", hosts, clients)

    began = time.monotonic()
    for _ in budget.rounds(budget_s, at_least=MIN_FAULTS):
        elapsed = time.monotonic() - began
        time.sleep(2)
        leader = hosts.leader()
        due = due or draw.sample(KINDS, len(KINDS))
        clients.read_locally()
        kind = due.pop()
        print(f"{elapsed:5.0f} s  {kind}, {leader} leads, {len(clients.acknowledged)} acknowledged", flush=True)
        Fault(hosts, draw, leader).inject(kind)
        faults[kind] += 1
        hosts.leader()

    clients.stop_writing()
    wait_for_consumer(hosts, clients)
    clients.stop_reading()
    report("end", hosts, clients)
    hosts.kill(NAMES)

    problems = [*clients.failures[:10], *check(hosts, clients)]
    print(f"faults injected: {faults.total()}; errors that clients handled: {dict(clients.errors)}")
    print(*problems or ["no problems"], sep="\n")
    return not problems


if __name__ == "__main__":
    sys.exit(not main(int(sys.argv[1]), int(sys.argv[2])))
