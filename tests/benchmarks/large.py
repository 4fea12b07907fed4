"""`python -m tests.benchmarks.large`: an event store of twenty million events, beside a SQLite table and its index.

Both import the same events, whose keys are in random order, in durable commits of 10,000. SQLite builds its index
afterward, which is much faster than maintaining it, and makes it denser. Each step runs in its own process. A power
failure is simulated by ending a process without closing the store, and opening it with another boot id. "Cold" means
that the files were dropped from the page cache. This needs Linux, and about 12 GB of disk space.
"""

import argparse
import os
import random
import sqlite3
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import checkpoint
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk
from tests.benchmarks import report
from tests.benchmarks.report import Cost
from tests.unit.storage.kit import abandon

Topic = kafkalite.Topic[bytes, Any]

MARK: Final = "<!-- large: `python -m tests.benchmarks.large --markdown` writes what follows -->"
EVENTS_PER_KEY: Final = 10
EVENTS_PER_COMMIT: Final = 10_000
LOOKUPS: Final = 2000
COLD_LOOKUPS: Final = 100
SCHEMA: Final = """
    PRAGMA journal_mode=WAL;
    PRAGMA synchronous=FULL;
    CREATE TABLE events (id INTEGER PRIMARY KEY, timestamp_ms INTEGER, key BLOB, value BLOB);
"""
INSERT: Final = "INSERT INTO events (timestamp_ms, key, value) VALUES (?, ?, ?)"
BY_KEY: Final = "SELECT * FROM events WHERE key = ? ORDER BY id"


def key_of(number: int) -> bytes:
    return b"account-%d" % number


def commits(event_count: int) -> Iterator[tuple[list[bytes], list[bytes]]]:
    """Yield the keys and the values of each commit. A value is about 100 bytes of JSON."""
    rng = random.Random(1)
    key_count = event_count // EVENTS_PER_KEY
    template = b'{"type":"Deposited","amount":%d,"currency":"EUR","reference":"%032x","channel":"web"}'
    for _ in range(event_count // EVENTS_PER_COMMIT):
        keys = [key_of(number) for number in rng.choices(range(key_count), k=EVENTS_PER_COMMIT)]
        values = [template % (len(key), rng.getrandbits(128)) for key in keys]
        yield keys, values


def sample_keys(event_count: int, count: int) -> list[bytes]:
    return [key_of(number) for number in random.Random(2).sample(range(event_count // EVENTS_PER_KEY), count)]


def io_counter(name: str) -> int:
    """Return a counter of this process: "rchar" for the bytes of its read calls, "read_bytes" for those from disks."""
    return int(Path("/proc/self/io").read_text().partition(f"{name}:")[2].split()[0])


def drop_from_cache(directory: Path) -> None:
    for file in directory.rglob("*"):
        if file.is_file():
            with file.open("rb") as opened:
                os.fsync(opened.fileno())
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def in_new_process[T](step: Callable[..., T], *arguments: object) -> T:
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(step, *arguments).result()


def events_of(store: kafkalite.Store) -> Topic:
    return store.topic("events", key_index=True)


def cut_power(store: kafkalite.Store) -> None:
    """Leave a store open, as its machine does when it stops."""
    store.flush()
    with engine_of(store)._taking_checkpoint:
        abandon(store)


# The steps


def import_into_store(path: Path, event_count: int) -> dict[str, float]:
    """Import the events, and cut the power."""
    checkpoint_bytes = 0
    take = checkpoint.take

    def take_and_count(*arguments: Any) -> None:
        nonlocal checkpoint_bytes
        take(*arguments)
        checkpoint_bytes += resolve(path).checkpoint.stat().st_size

    checkpoint.take = take_and_count  # type: ignore[assignment]
    store = kafkalite.connect(path)
    topic = events_of(store)
    seconds = 0.0
    for keys, values in commits(event_count):
        began = time.perf_counter()
        topic.append_many(values, keys=keys)
        seconds += time.perf_counter() - began

    journal_bytes = engine_of(store).positions().bytes
    cut_power(store)
    return {"seconds": seconds, "checkpoint ratio": checkpoint_bytes / journal_bytes}


def import_into_table(path: Path, event_count: int) -> float:
    seconds = 0.0
    with closing(sqlite3.connect(path)) as database:
        database.executescript(SCHEMA)
        for keys, values in commits(event_count):
            began = time.perf_counter()
            now_ms = int(time.time() * 1000)
            with database:
                database.executemany(INSERT, ((now_ms, key, value) for key, value in zip(keys, values, strict=True)))
            seconds += time.perf_counter() - began

        began = time.perf_counter()
        database.execute("CREATE INDEX by_key ON events (key)")
        seconds += time.perf_counter() - began
    return seconds


def recover(path: Path, then: Callable[[kafkalite.Store], object]) -> float:
    """Return the CPU seconds of opening the store after a reboot. Then call a function, and cut the power again."""
    boot_id = os.urandom(16)
    disk.boot_id = lambda: boot_id
    drop_from_cache(path.parent)

    began = time.process_time()
    store = kafkalite.connect(path)
    seconds = time.process_time() - began

    then(store)
    return seconds


def fill_until_checkpoint_is_due(store: kafkalite.Store) -> None:
    """Append events until recovery has the most work that it can have, and cut the power."""
    engine = engine_of(store)
    engine._take_checkpoint()
    checkpoint.take = lambda *_: None  # type: ignore[assignment]

    topic = events_of(store)
    for keys, values in commits(topic.end_offsets()[0]):
        topic.append_many(values, keys=keys)
        if checkpoint.is_due(engine.index, engine.current_location()):
            break
    cut_power(store)


def delete_a_key(store: kafkalite.Store) -> None:
    checkpoint.take = lambda *_: None  # type: ignore[assignment]
    assert events_of(store).delete_key(key_of(7))
    cut_power(store)


def apply_retention_and_compact(store: kafkalite.Store) -> None:
    """Keep the last tenth of the events, and of those only the last one of each key."""
    topic = events_of(store)
    cleaner = cleaner_of(engine_of(store))
    topic.delete_records({0: topic.end_offsets()[0] * 9 // 10})
    topic.alter(cleanup_policy="compact")
    # `store.compact()` waits only a minute for a cleaning in the background.
    cleaner.clean(timeout=3600, force=True)
    cut_power(store)


def time_histories(path: Path, table_path: Path, event_count: int) -> dict[str, float]:
    """Return the median microseconds of a key's history, with the store and the table taking turns."""
    keys = sample_keys(event_count, LOOKUPS)
    with kafkalite.connect(path) as store, closing(sqlite3.connect(table_path)) as database:
        topic = events_of(store)
        readers: dict[str, Callable[[bytes], Sequence[Any]]] = {
            "store": lambda key: list(topic.read(key=key)),
            "table": lambda key: database.execute(BY_KEY, (key,)).fetchall(),
        }

        # This also brings the events into the page cache.
        for key in keys:
            assert {record.value for record in readers["store"](key)} == {row[-1] for row in readers["table"](key)}

        seconds: dict[str, list[float]] = {name: [] for name in readers}
        for _ in range(5):
            for name, read in readers.items():
                began = time.perf_counter()
                for key in keys:
                    read(key)
                seconds[name].append(time.perf_counter() - began)
    return {name: statistics.median(rounds) / len(keys) * 1e6 for name, rounds in seconds.items()}


def count_cold_bytes(path: Path, table_path: Path, event_count: int) -> dict[str, float]:
    """Return the bytes that a key's history reads from the disk."""

    def bytes_per_key(read: Callable[[bytes], object]) -> float:
        before = io_counter("read_bytes")
        for key in sample_keys(event_count, COLD_LOOKUPS):
            read(key)
        return (io_counter("read_bytes") - before) / COLD_LOOKUPS

    drop_from_cache(path.parent)
    drop_from_cache(table_path.parent)
    with kafkalite.connect(path) as store, closing(sqlite3.connect(table_path)) as database:
        topic = events_of(store)
        return {
            "store": bytes_per_key(lambda key: list(topic.read(key=key))),
            "table": bytes_per_key(lambda key: database.execute(BY_KEY, (key,)).fetchall()),
        }


def count_bytes_of_a_short_process(path: Path) -> int:
    """Return the bytes that opening the store, one append and closing read, by system calls or else from the disk."""

    def append_once() -> None:
        with kafkalite.connect(path) as store:
            events_of(store).append(b"opened", key=key_of(1))

    append_once()  # This imports the modules, and takes a checkpoint if one is due.
    drop_from_cache(path.parent)
    before = {name: io_counter(name) for name in ("rchar", "read_bytes")}
    append_once()
    return max(io_counter(name) - count for name, count in before.items())


def measure(directory: Path, event_count: int) -> Iterator[Cost]:
    """Run the steps, and yield the rows of the comparison."""
    path = directory / "store" / "events.klite"
    table_path = directory / "table" / "events.db"
    path.parent.mkdir()
    table_path.parent.mkdir()

    imported = in_new_process(import_into_store, path, event_count)
    yield Cost("Import", "s", imported["seconds"], in_new_process(import_into_table, table_path, event_count))
    yield Cost("Bytes of the import's checkpoints, per byte of the journal", "", imported["checkpoint ratio"])
    yield Cost("Recovery after the import: CPU time", "s", in_new_process(recover, path, kafkalite.Store.close))

    warm = in_new_process(time_histories, path, table_path, event_count)
    yield Cost("A key's history, warm", "µs", warm["store"], warm["table"])
    cold = in_new_process(count_cold_bytes, path, table_path, event_count)
    yield Cost("A key's history, cold: bytes read", "kB", cold["store"] / 1000, cold["table"] / 1000)
    yield Cost("Open, append and close: bytes read", "MB", in_new_process(count_bytes_of_a_short_process, path) / 1e6)

    # Each step recovers from the power failure at the end of the one before.
    in_new_process(recover, path, fill_until_checkpoint_is_due)
    yield Cost("Recovery just before a checkpoint: CPU time", "s", in_new_process(recover, path, delete_a_key))
    yield Cost("The same after `delete_key`", "s", in_new_process(recover, path, apply_retention_and_compact))
    yield Cost("Recovery after retention and compaction: CPU time", "s", in_new_process(recover, path, abandon))


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.large", description=__doc__)
    parser.add_argument("--events", type=int, default=20_000_000, help="default: %(default)s")
    parser.add_argument("--markdown", type=Path, metavar="PAGE", help="write the table into this page")
    report.add_directory_option(parser)
    options = parser.parse_args(arguments)

    conditions = report.Conditions(options.directory)
    costs = []
    with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as directory:
        for cost in measure(Path(directory), options.events):
            sys.stderr.write(f"{' | '.join(cost.cells())}\n")
            costs.append(cost)

    versions = [f"SQLite {sqlite3.sqlite_version}"]
    note = f"{conditions.describe(versions)} One run with {options.events:,} events."
    comparison = report.Comparison("SQLite", costs, note)
    report.show(comparison)
    if options.markdown:
        report.renew(options.markdown, comparison, MARK)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
