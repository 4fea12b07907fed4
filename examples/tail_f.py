"""tail -f: follow a topic and receive each record as soon as another process writes it.

    python examples/tail_f.py

`read(until=None)` waits for new records instead of stopping at the end. An append in any process wakes it.
"""

import multiprocessing
import tempfile
import time
from pathlib import Path

import kafkalite


def write(path: Path) -> None:
    """Log a few lines at intervals, from another process."""
    with kafkalite.connect(path) as store:
        log = store.topic("log", value=str)
        for number in range(1, 6):
            log.append(f"line {number}")
            time.sleep(0.1)
        log.append("bye")


def main() -> None:
    """Follow the log until its writer says bye."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "log.klite"
        with kafkalite.connect(path) as store:
            log = store.topic("log", value=str)
            log.append("line 0, from before")

            writer = multiprocessing.get_context("spawn").Process(target=write, args=(path,))
            writer.start()

            # With `start="latest"`, the existing records would be skipped.
            for record in log.read(start="earliest", until=None):
                delay_ms = time.time() * 1000 - record.timestamp_ms
                print(f"{record.value}  ({delay_ms:.0f} ms after it was written)", flush=True)
                if record.value == "bye":
                    break  # Otherwise the loop waits forever.
            writer.join()


if __name__ == "__main__":
    main()
