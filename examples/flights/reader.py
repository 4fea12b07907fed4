"""A reading process: `python -m examples.flights.reader STORE TOPIC`.

Opens the store, prints "ready", and waits for a line on standard input. It then reads the whole topic and prints one
line of JSON: `count`, `size` (bytes of values), `seconds` (reading only), and `digests`, the SHA-256 of each
partition's values in offset order. Computing the digests is not timed.
"""

import json
import sys
from time import perf_counter

import kafkalite
from examples.flights.flights import sha256


def read_whole(store: kafkalite.Store, name: str) -> dict[str, object]:
    """Read every record of the topic, and return the result described above."""
    topic = store.topic(name, create=False)
    values: list[list[bytes]] = [[] for _ in range(topic.partition_count)]
    started = perf_counter()
    for record in topic.read():
        values[record.partition].append(record.value or b"")
    seconds = perf_counter() - started
    return {
        "count": sum(map(len, values)),
        "size": sum(len(value) for partition in values for value in partition),
        "seconds": seconds,
        "digests": [sha256(partition) for partition in values],
    }


def main(path: str, name: str) -> None:
    """Print "ready", wait for the start signal, read the topic, and print the result."""
    with kafkalite.connect(path, create=False) as store:
        print("ready", flush=True)
        if sys.stdin.readline():  # end of input means that the parent has exited
            print(json.dumps(read_whole(store, name)))


if __name__ == "__main__":
    main(*sys.argv[1:])
