"""Writes the golden stores of a Git revision with that revision's code: `python tests/kit/golden_stores.py REVISION`.

The archive has a store in each layout. `test_golden_stores.py` knows their contents, so add to `fill` only
under a new index schema or format. Never rewrite an archive, and keep those of every release.
"""

import os
import subprocess
import sys
import tarfile
import tempfile
from datetime import UTC, datetime
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ARCHIVES = ROOT / "tests" / "unit" / "storage" / "golden" / "stores"
LAYOUTS = ("store.klite", "store/")
TIMESTAMP_MS = 1357041600000
DUE = datetime(2200, 1, 1, tzinfo=UTC)


def fill(path: str) -> None:
    """Write one store."""
    import kafkalite

    with kafkalite.connect(path) as store:
        orders = store.topic("orders", partitions=2)
        orders.append(b"first", key=b"alice", partition=0, headers=[("trace", b"\x01")], timestamp_ms=TIMESTAMP_MS)
        orders.append_many([b"%d" % number for number in range(5)], partition=1)
        store.topic("deleted").append(b"gone")
        store.delete_topic("deleted")

        jobs = store.topic("jobs")
        results = store.topic("results")
        jobs.append_many([b"a", b"b", b"c"])
        with store.consumer_group("billing", jobs, enable_auto_commit=False) as group:
            assert len(group.poll(max_records=2, timeout=30)) == 2
            with store.transaction(group) as transaction:
                transaction.send(results, b"committed")
        with store.transaction() as transaction:
            transaction.send(results, b"aborted")
            transaction.abort()
        with store.share_group("workers", jobs) as workers:
            workers.accept(workers.poll(max_records=1, timeout=30)[0])

        table = store.topic("table", cleanup_policy="compact", key_index=True)
        for number in range(10):
            table.append(b"%d" % number, key=b"%d" % (number % 3))
        table.append(None, key=b"0")

        orders.delete_records({1: 2})
        store.compact()
        store.topic("mails").append(b"later", deliver_at=DUE)


def write_archive(revision: str) -> None:
    """Write the stores and archive them. This runs in a process that imports the revision's package."""
    from kafkalite.storage.index import index
    from kafkalite.storage.journal import superblock

    name = f"format-{superblock.FORMAT_VERSION}-schema-{index.SCHEMA}-{revision}.tar.xz"
    for layout in LAYOUTS:
        fill(f"stores/{layout}")

    with tarfile.open(ARCHIVES / name, "x:xz") as archive:
        for path in sorted(Path("stores").rglob("*")):
            is_volatile = any(part.endswith(("run", "-lock")) for part in path.parts)
            if path.is_file() and not is_volatile:
                archive.add(path, path.relative_to("stores"))


def main(revision: str) -> None:
    """Extract the revision's package, and run this script again with that package on its path."""
    commit = subprocess.check_output(["git", "rev-parse", "--short=8", revision], cwd=ROOT, text=True).strip()
    with tempfile.TemporaryDirectory() as directory:
        package = subprocess.check_output(["git", "archive", commit, "kafkalite"], cwd=ROOT)
        subprocess.run(["tar", "x"], input=package, cwd=directory, check=True)

        Path(directory, "stores").mkdir()
        command = [sys.executable, "-P", str(Path(__file__).resolve()), "--write", commit]
        subprocess.run(command, cwd=directory, env=os.environ | {"PYTHONPATH": directory}, check=True)


if __name__ == "__main__":
    if sys.argv[1] == "--write":
        write_archive(sys.argv[-1])
    else:
        main(sys.argv[-1])
