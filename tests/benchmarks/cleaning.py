"""`python -m tests.benchmarks.cleaning`: what cleaning costs, and that the disk space stays in bounds.

month       Writes so many GiB while a clock of its own passes one month, to a topic that keeps an hour. Beside it are a
            small compacted topic, and one that keeps all and gets a record now and then. Prints the most disk space
            that the store took, how far that was below the bound (`docs/how-to/retention.md`), how
            fast it was written beside a store that cleans nothing, and the longest wait for WRITE.
compaction  The time to compact a million records over 10,000 keys.
"""

import argparse
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from unittest import mock

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.config import GIB, KIB, MIB
from kafkalite.storage.cleaner import segment_space
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.system import clock, disk
from kafkalite.system.locks import CLEANER, TaskLock

MONTH_MS: Final = 30 * 24 * 3_600_000
HOUR_MS: Final = 3_600_000
VALUE: Final = bytes(range(256)) * 4
BATCH: Final = [VALUE] * 1000
CHECK_INTERVAL_MS: Final = 500
KEYS: Final = 10_000


@dataclass
class Month:
    """One run: what was seen while it lasted."""

    seconds: float = 0.0
    longest_wait: float = 0.0
    most_used: int = 0
    most_beyond: int = -GIB
    """How far the disk space was beyond the bound; negative when it was within."""
    errors: list[BaseException] = field(default_factory=list)


def used(store: kafkalite.Store) -> int:
    """Disk that a store's journal and index take."""
    return sum(disk.used_bytes(path) for path in store.path.glob("*") if path.is_file())


def bound(store: kafkalite.Store) -> float:
    """What the store may take: live bytes by the ratio, three segments, three times the index."""
    settings = store.settings
    engine = engine_of(store)
    usage = segment_space.usage_before(engine, engine.positions().tail >> 32)
    live = sum(usage.live.values()) + sum(len(segments) for segments in usage.internal.values()) * KIB
    index = disk.used_bytes(engine.current_location().index)
    return float(live / settings["cleaner_min_live_ratio"] + 3 * settings["segment_bytes"] + 3 * index)


@contextmanager
def waits_measured(store: kafkalite.Store, month: Month) -> Iterator[None]:
    """Note the longest time from asking for WRITE to having it, in any thread."""
    lock = engine_of(store).locks.write
    holding = engine_of(store).locks.write.holding

    def measured(timeout: float | None, call: Callable[..., Any], *arguments: Any) -> Any:
        asked = time.perf_counter()

        def inside(*given: Any) -> Any:
            month.longest_wait = max(month.longest_wait, time.perf_counter() - asked)
            return call(*given)

        return holding(timeout, inside, *arguments)

    with mock.patch.object(lock, "holding", measured):
        yield


def write_month(directory: Path, size: int, *, is_cleaned: bool) -> Month:
    """Write `size` bytes within a month of simulated time."""
    month = Month()
    now = [1_700_000_000_000]
    settings = {"retention_ms": HOUR_MS} if is_cleaned else {}
    batches = size // (len(BATCH) * len(VALUE))

    with (
        mock.patch.object(clock, "now_ms", side_effect=lambda: now[0]),
        kafkalite.connect(
            directory / "store", durability="interval", log_retention_check_interval_ms=CHECK_INTERVAL_MS
        ) as store,
        waits_measured(store, month),
    ):
        busy = store.topic("busy", **settings)
        kept = store.topic("kept")
        latest = store.topic("latest", cleanup_policy="compact" if is_cleaned else "delete")
        done = threading.Event()
        watcher = threading.Thread(target=watch, args=(store, month, done))
        watcher.start()

        started = time.perf_counter()
        for number in range(batches):
            now[0] += MONTH_MS // batches
            busy.append_many(BATCH, timestamps_ms=[now[0]] * len(BATCH))
            latest.append(b"%d" % number, key=b"%d" % (number % 100))
            if number % 50 == 0:
                kept.append(b"%d" % number)
        month.seconds = time.perf_counter() - started
        done.set()
        watcher.join()

        expected = [b"%d" % number for number in range(0, batches, 50)]
        assert [record.value for record in kept.read()] == expected
        assert len({record.key for record in latest.read()}) == min(100, batches)
        assert store.check().ok
    shutil.rmtree(directory / "store")
    return month


def watch(store: kafkalite.Store, month: Month, done: threading.Event) -> None:
    """Look at the disk space ten times a second, and whether it is in bounds when nobody cleans."""
    try:
        while not done.wait(0.1):
            month.most_used = max(month.most_used, used(store))
            with TaskLock(engine_of(store).current_location().file, CLEANER, timeout=60):
                month.most_beyond = max(month.most_beyond, int(used(store) - bound(store)))
    except BaseException as error:
        month.errors.append(error)


def compact_million(directory: Path, records: int) -> tuple[float, int, float]:
    """Seconds to compact records of 10,000 keys, how many are left, and seconds to read them."""
    with kafkalite.connect(directory / "keyed", durability="none") as store:
        topic = store.topic("t", cleanup_policy="compact")
        with store.producer() as producer:
            numbers = range(records)
            producer.send_many(
                topic,
                [b"%0100d" % sequence for sequence in numbers],
                keys=[b"%d" % (sequence % KEYS) for sequence in numbers],
            )
        started = time.perf_counter()
        cleaner_of(engine_of(store)).clean()
        compacted = time.perf_counter()
        left = sum(1 for _ in topic.read())
        read = time.perf_counter()
        assert store.check().ok
    shutil.rmtree(directory / "keyed")
    return compacted - started, left, read - compacted


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.cleaning", description=__doc__)
    parser.add_argument("--gib", type=float, default=2.0, help="written within the month (default: %(default)s)")
    parser.add_argument("--records", type=int, default=1_000_000, help="to be compacted (default: %(default)s)")
    parser.add_argument("--directory", type=Path, help="where stores are made")
    options = parser.parse_args()

    size = int(options.gib * GIB)
    with tempfile.TemporaryDirectory(dir=options.directory) as name:
        month = write_month(Path(name), size, is_cleaned=True)
        plain = write_month(Path(name), min(size, 2 * GIB), is_cleaned=False)
        seconds, left, reading = compact_million(Path(name), options.records)
    if month.errors:
        raise month.errors[0]

    speeds = size / month.seconds / MIB, min(size, 2 * GIB) / plain.seconds / MIB
    waits = 1000 * month.longest_wait, 1000 * plain.longest_wait
    sys.stdout.write(
        f"{options.gib:g} GiB within a simulated month, an hour kept\n"
        f"  most disk space     {month.most_used / MIB:.0f} MiB, {-month.most_beyond / MIB:.0f} MiB below the bound\n"
        f"  written             {speeds[0]:.0f} MiB/s, without cleaning {speeds[1]:.0f} MiB/s\n"
        f"  longest wait, WRITE {waits[0]:.0f} ms, without cleaning {waits[1]:.0f} ms\n"
        f"{options.records} records of {KEYS} keys\n"
        f"  compacted in        {seconds:.2f} s; {left} are left, read in {reading:.2f} s\n"
    )


if __name__ == "__main__":
    main()
