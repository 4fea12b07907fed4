"""A worker pool resizes pictures. One record fails, one crashes its worker, and the rest succeed.

    python examples/worker_pool.py

The pool retries the failing record, and redelivers the crashing one to another worker. Eventually, both go to the dead
letter topic. Order is preserved within each partition.
"""

import logging
import os
import tempfile
from pathlib import Path

import kafkalite

PICTURES = 40
BROKEN_PICTURE = 7
FATAL_PICTURE = 13
STORE_VARIABLE = "PICTURES_STORE"


def resize(record: "kafkalite.Record[bytes, int]") -> None:
    """Handle one record. Each worker process imports this function."""
    if record.value == BROKEN_PICTURE:
        raise ValueError("not a picture")
    if record.value == FATAL_PICTURE:
        os._exit(1)  # This stands in for a library that crashes.

    with kafkalite.connect(os.environ[STORE_VARIABLE]) as store:
        store.topic("resized", value=int).append(record.value)


def main() -> None:
    """Fill the topic, run the pool, and print what it did."""
    # The failures are intended. Remove this line to see how the pool reports them.
    logging.getLogger("kafkalite").addHandler(logging.NullHandler())

    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "pictures.klite"
        os.environ[STORE_VARIABLE] = str(path)  # The workers inherit the environment.

        with kafkalite.connect(path) as store:
            store.topic("resized", value=int)
            dead_letters = store.topic("failed", value=int)
            pictures = store.topic("pictures", partitions=4, value=int)
            pictures.append_many(range(PICTURES))

            group = store.consumer_group("resizers", pictures)
            group.run(resize, workers=3, retries=1, backoff=0.1, dead_letter=dead_letters, until="end")

            resized_pictures = {record.value for record in store.topic("resized", value=int).read()}
            bad_pictures = {BROKEN_PICTURE, FATAL_PICTURE}
            print("resized:", len(resized_pictures), "without the two:", resized_pictures.isdisjoint(bad_pictures))

            for letter in sorted(dead_letters.read(), key=lambda letter: letter.value):
                reason = dict(letter.headers)["_dlq.errors.message"] or b""
                print(f"dead letter: picture {letter.value}, which {reason.decode()}")
            print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
