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
RECORDS_PER_WRITER = 2_000


def write(path: Path, name: str) -> None:
    """Write a sequence of numbers."""
    with kafkalite.connect(path) as store, store.producer() as producer:
        numbers = store.topic("numbers", key=str, value=int)
        for number in range(RECORDS_PER_WRITER):
            producer.send(numbers, number, key=name)


def read(path: Path) -> Counter[str | None]:
    """Follow the topic until all records have arrived, verify their order, and return each writer's count."""
    with kafkalite.connect(path) as store:
        numbers = store.topic("numbers", key=str, value=int)
        counts: Counter[str | None] = Counter()
        for record in numbers.read(until=None):
            assert record.value == counts[record.key], "each writer's numbers come in order"
            counts[record.key] += 1
            if counts.total() == WRITERS * RECORDS_PER_WRITER:
                break
        return counts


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
        writers = [processes.submit(write, path, f"writer {number}") for number in range(WRITERS)]
        for writer in writers:
            writer.result()
        for reader in readers:
            counts = reader.result()
            print(f"a reader got {counts.total()} records, each writer's in order: {dict(sorted(counts.items()))}")

        with kafkalite.connect(path) as store:
            print("records in the topic:", sum(store.topic("numbers").end_offsets().values()))
            print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
