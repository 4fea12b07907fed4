"""Continuous backup to SeaweedFS on this machine: the cost for appends, the requests, and the time of a restore.

    python -m tests.benchmarks.backup [--rounds 5] [--seconds 3] [--mib 1024]

`weed` must be on the PATH. The server shares the cores and the disk with the writer, unlike a real bucket.
"""

import argparse
import contextlib
import itertools
import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import kafkalite
from kafkalite.backup import Uploader, restore
from kafkalite.system import disk
from tests.kit.seaweedfs import BUCKET, seaweedfs

DRAW = random.Random(0)
VALUES = [
    b'{"order": %d, "token": "%b", "status": "paid"}' % (n, DRAW.randbytes(28).hex().encode()) for n in range(1000)
]
"""About 100 bytes each."""
WORKLOADS = [("commit", 1), ("interval", 1), ("commit", 100)]
"""The durability, and the records in one append."""


def rate(append: Callable[[], object], seconds: float) -> float:
    start = time.perf_counter()
    count = 0
    while time.perf_counter() - start < seconds:
        append()
        count += 1
    return count / (time.perf_counter() - start)


def appends(directory: Path, durability: str, batch: int, rounds: int, seconds: float) -> None:
    """Alternate between new stores without and with an uploader, which runs in the writer's process."""
    rates: dict[bool, list[float]] = {False: [], True: []}
    batches = itertools.cycle([VALUES[first : first + batch] for first in range(0, len(VALUES), batch)])
    for number, has_backup in itertools.product(range(rounds), rates):
        name = f"{durability}-{batch}-{number}"
        with (
            tempfile.TemporaryDirectory(dir=directory) as place,
            kafkalite.connect(Path(place) / "shop.klite", durability=durability) as store,
            Uploader(store, f"{BUCKET}/{name}") if has_backup else contextlib.nullcontext(),
        ):
            topic = store.topic("orders")
            rates[has_backup].append(batch * rate(lambda topic=topic: topic.append_many(next(batches)), seconds))
    plain, backed_up = map(statistics.median, rates.values())
    print(
        f"durability={durability}, {batch} per append: {plain:,.0f} records/s without backup "
        f"({min(rates[False]):,.0f} to {max(rates[False]):,.0f}), {backed_up:,.0f} with ({backed_up / plain:.0%})"
    )


def requests(directory: Path, seconds: float) -> None:
    steps: list[str] = []
    with kafkalite.connect(directory / "requests.klite") as store, Uploader(store, f"{BUCKET}/requests") as uploader:
        topic = store.topic("orders")
        for state, work in [("idle", lambda: None), ("busy", lambda: topic.append(VALUES[0]))]:
            uploader.sync()
            disk.on_fault_point = steps.append
            rate(lambda work=work: (work(), time.sleep(0.001)), seconds)
            disk.on_fault_point = None
            count = sum(step.startswith("bucket answered") for step in steps)
            print(f"{state}: {count} requests in {seconds:.0f} s, {count * 3600 / seconds:,.0f} per hour")


def restoring(directory: Path, mib: int) -> None:
    with kafkalite.connect(directory / "large.klite", durability="none") as store:
        topic = store.topic("orders")
        for _ in range(mib * 16):
            topic.append_many([os.urandom(1024) for _ in range(64)])
        store.flush()
        start = time.perf_counter()
        Uploader(store, f"{BUCKET}/large").sync()
        print(f"snapshot of {mib} MiB of incompressible 1 KiB records: {time.perf_counter() - start:.1f} s")
    (directory / "large.klite").unlink()
    start = time.perf_counter()
    restore(f"{BUCKET}/large", directory / "restored.klite")
    print(f"restore, including the check: {time.perf_counter() - start:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--mib", type=int, default=1024)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="kafkalite-backup-") as name, seaweedfs(Path(name) / "server"):
        for durability, batch in WORKLOADS:
            appends(Path(name), durability, batch, options.rounds, options.seconds)
        requests(Path(name), 4 * options.seconds)
        restoring(Path(name), options.mib)


if __name__ == "__main__":
    main()
