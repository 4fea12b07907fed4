"""How long a store takes to open after a power cut: `python -m tests.benchmarks.recovery --mib 4096 --batch 4096`.

Once from its checkpoint, once from the whole journal. The system's cache is emptied of the store before each opening.
"""

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.journal.place import resolve
from kafkalite.system import background, disk
from tests.unit.storage.kit import abandon

RECORD: int = 1000
COMMIT: int = 4 << 20


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.recovery", description=__doc__)
    parser.add_argument("--mib", type=int, default=1024, help="size of the journal; default: %(default)s")
    parser.add_argument("--batch", type=int, default=4096, help="bytes of a batch; default: %(default)s")
    parser.add_argument("--directory", type=Path, help="where the store is made: the disk that is measured")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as directory:
        path = Path(directory, "store")
        fill(path, options.mib << 20, options.batch)
        place = resolve(path)
        sizes = {file.name: file.stat().st_size >> 20 for file in (place.index, place.checkpoint)}
        sys.stdout.write(f"{options.mib} MiB in batches of {options.batch} bytes; MiB: {sizes}\n")
        sys.stdout.write(f"from the checkpoint     {opening_after_a_cut(path):8.2f} s\n")
        place.checkpoint.unlink()
        sys.stdout.write(f"from the whole journal  {opening_after_a_cut(path):8.2f} s\n")
    return 0


def fill(path: Path, size: int, batch: int) -> None:
    """A store of so many bytes, whose processes are killed by the cut."""
    store = kafkalite.connect(path, durability="interval")
    topic = store.topic("t")
    engine = engine_of(store)
    values = [os.urandom(RECORD)] * max(1, batch // RECORD)
    for _ in range(size // COMMIT):
        with store.transaction() as transaction:
            for _ in range(COMMIT // batch):
                transaction.send_many(topic, values, partition=0)
    store.flush()
    background.finish(600)
    engine._checkpoints.finish(600)
    abandon(store)


def opening_after_a_cut(path: Path) -> float:
    """Seconds until the store is open on a machine that was restarted."""
    boot_id = os.urandom(16)
    disk.boot_id = lambda: boot_id
    for file in path.iterdir():
        if file.is_file():
            fd = os.open(file, os.O_RDONLY)
            os.fsync(fd)
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
            os.close(fd)
    began = time.perf_counter()
    store = kafkalite.connect(path)
    took = time.perf_counter() - began
    assert store.topic("t").end_offsets()[0] > 0
    abandon(store)
    return took


if __name__ == "__main__":
    raise SystemExit(main())
