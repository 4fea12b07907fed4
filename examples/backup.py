"""Back up a store during writes, and restore it.

    python examples/backup.py

A backup is a consistent snapshot of the whole store. Other processes can keep writing.
"""

import tempfile
import threading
from pathlib import Path

import kafkalite
from kafkalite.errors import StoreExistsError


def main() -> None:
    """Back up during continuous writes, delete the store, and continue from the backup."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        with kafkalite.connect(directory / "meter.klite", durability="interval") as store:
            readings = store.topic("readings")
            readings.append_many([b"%d" % number for number in range(1000)])
            stop = threading.Event()

            def write() -> None:
                while not stop.is_set():
                    readings.append(b"another")

            writer = threading.Thread(target=write)
            writer.start()
            made = store.backup(directory / "monday.klite")  # a single file; omit the suffix for a directory
            stop.set()
            writer.join()
            print("a backup:", made.path.name, "of", made.segments, "segment(s)")

            try:
                store.backup(directory / "monday.klite")
            except StoreExistsError:
                print("overwriting it: refused")

        (directory / "meter.klite").unlink()  # simulate data loss
        (directory / "monday.klite").rename(directory / "meter.klite")  # the stale index is detected
        with kafkalite.connect(directory / "meter.klite", create=False) as store:
            readings = store.topic("readings")
            print("restored completely:", readings.end_offsets()[0] >= 1000)
            print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
