"""Back up a store during writes, and restore it.

    python examples/backup.py

A backup is a consistent snapshot of the whole store. Other processes can keep writing.
"""

import tempfile
import threading
from pathlib import Path

import kafkalite
from kafkalite.errors import StoreExistsError

INITIAL_READINGS = 1000


def main() -> None:
    """Back up during continuous writes, delete the store, and continue from the backup."""
    with tempfile.TemporaryDirectory() as directory:
        store_path = Path(directory) / "meter.klite"
        backup_path = Path(directory) / "monday.klite"  # Without a suffix, the backup would be a directory.

        with kafkalite.connect(store_path, durability="interval") as store:
            readings = store.topic("readings")
            readings.append_many([b"%d" % number for number in range(INITIAL_READINGS)])
            stop = threading.Event()

            def write() -> None:
                while not stop.is_set():
                    readings.append(b"another")

            writer = threading.Thread(target=write)
            writer.start()
            report = store.backup(backup_path)
            stop.set()
            writer.join()
            print("a backup:", report.path.name, "of", report.segments, "segment(s)")

            try:
                store.backup(backup_path)
            except StoreExistsError:
                print("overwriting it: refused")

        # Lose the store, and move the backup into its place. Opening it detects that the old store's index is stale.
        store_path.unlink()
        backup_path.rename(store_path)

        with kafkalite.connect(store_path, create=False) as store:
            readings = store.topic("readings")
            print("restored completely:", readings.end_offsets()[0] >= INITIAL_READINGS)
            print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
