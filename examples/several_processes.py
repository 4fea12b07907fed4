"""Multiple processes: writers and readers use the same topic concurrently.

    python examples/several_processes.py

Any number of processes can open the same file. Each writer uses one key, and therefore one partition, so its records
stay in order. Every reader sees all records.
"""

import multiprocessing
import tempfile
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import kafkalite

WRITERS = 3
READERS = 2
RECORDS = 2_000
"""The number of records per writer."""


def write(path: Path, name: str) -> None:
    """Write a sequence of numbers."""
    with kafkalite.connect(path) as store, store.producer() as producer:
        numbers = store.topic("numbers", key=str, value=int)
        for number in range(RECORDS):
            producer.send(numbers, number, key=name)


def read(path: Path) -> Counter[str | None]:
    """Follow the topic until all records have arrived, and verify their order."""
    with kafkalite.connect(path) as store:
        numbers = store.topic("numbers", key=str, value=int)
        seen: Counter[str | None] = Counter()
        for record in numbers.read(until=None):
            assert record.value == seen[record.key], "each writer's numbers come in order"
            seen[record.key] += 1
            if seen.total() == WRITERS * RECORDS:
                break
        return seen


def main() -> None:
    """Start the readers and writers together, and wait for them to finish."""
    spawn = multiprocessing.get_context("spawn")
    with (
        tempfile.TemporaryDirectory() as directory,
        ProcessPoolExecutor(READERS + WRITERS, mp_context=spawn) as processes,
    ):
        path = Path(directory) / "numbers.klite"
        with kafkalite.connect(path) as store:
            store.topic("numbers", partitions=4)

        readers = [processes.submit(read, path) for _ in range(READERS)]
        writers = [processes.submit(write, path, f"writer {n}") for n in range(WRITERS)]
        for writer in writers:
            writer.result()
        for reader in readers:
            seen = reader.result()
            print(f"a reader got {seen.total()} records, each writer's in order: {dict(sorted(seen.items()))}")

        with kafkalite.connect(path) as store:
            print("records in the topic:", sum(store.topic("numbers").end_offsets().values()))
            print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
