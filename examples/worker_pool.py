"""A worker pool resizes pictures. One record fails, one crashes its worker, and the rest succeed.

    python examples/worker_pool.py

The pool retries the failing record, and redelivers the crashing one to another worker. Eventually, both go to the dead
letter topic. Order is preserved within each partition.
"""

import os
import tempfile
from pathlib import Path

import kafkalite

PICTURES = 40
BROKEN = 7
FATAL = 13
STORE = "PICTURES_STORE"


def resize(record: "kafkalite.Record[bytes, int]") -> None:
    """The handler, which each worker imports."""
    if record.value == BROKEN:
        raise ValueError("not a picture")
    if record.value == FATAL:
        os._exit(1)  # a library that crashes
    with kafkalite.connect(os.environ[STORE]) as store:
        store.topic("resized", value=int).append(record.value)


def main() -> None:
    """Fill the topic, run the pool, and print what it did."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "pictures.klite"
        os.environ[STORE] = str(path)  # workers inherit it
        with kafkalite.connect(path) as store:
            store.topic("resized", value=int)
            failed = store.topic("failed", value=int)
            pictures = store.topic("pictures", partitions=4, value=int)
            pictures.append_many(range(PICTURES))

            group = store.consumer_group("resizers", pictures)
            group.run(resize, workers=3, retries=1, backoff=0.1, dead_letter=failed, until="end")

            done = {record.value for record in store.topic("resized", value=int).read()}
            print("resized:", len(done), "without the two:", done.isdisjoint({BROKEN, FATAL}))
            for letter in sorted(failed.read(), key=lambda letter: letter.value):
                why = dict(letter.headers)["_dlq.errors.message"] or b""
                print(f"dead letter: picture {letter.value}, which {why.decode()}")
            print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
