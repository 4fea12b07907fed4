"""A short use of every feature that opens files or starts processes. It imports only kafkalite, and runs as a script.

python workload.py STORE [serve]
"""

import os
import socket
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import kafkalite

RECORDS = 24
API_VERSIONS_REQUEST = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
"""The size, the API key, the version, the correlation id, and a null client id."""


def do_nothing() -> None:
    pass


def use_files(path: Path, between: Callable[[], object] = do_nothing) -> None:
    """Create a store with several segments, read it in every way, copy it, and rebuild it.

    `between` is called between operations, while the store is open.
    """
    with kafkalite.connect(path) as store:
        topic = store.topic("orders")
        for _ in range(RECORDS):
            between()
            topic.append(os.urandom(50_000))
        assert len(list(topic.read())) == RECORDS

        for join in (store.consumer_group, store.share_group):
            between()
            with join(join.__name__, topic) as group:
                while group.poll(timeout=0.05):
                    between()

        store.backup(path.with_stem("copy"))
        assert store.check().ok

    if path.is_file():
        kafkalite.vacuum(path)

    # Destroy the superblock, so that the repair has only the journal to go by.
    superblock_file = path if path.is_file() else path / "superblock"
    with superblock_file.open("r+b") as file:
        file.write(b"?" * 8192)
    assert kafkalite.repair(path).outcome == "journal"
    with kafkalite.connect(path) as store:
        assert len(list(store.topic("orders").read())) == RECORDS


def handle(record: object) -> None:
    """Accept a job."""


def use_threads_and_processes(path: Path) -> None:
    with kafkalite.connect(path) as store, ThreadPoolExecutor(4) as threads:
        jobs = store.topic("jobs")
        offsets = [metadata.offset for metadata in threads.map(jobs.append, [b"job"] * 200)]
        assert sorted(offsets) == list(range(200))
        store.share_group("pool", jobs).run(handle, workers=2, until="end")
    assert kafkalite.repair(path).ok


def use_server(path: Path, between: Callable[[], object] = do_nothing) -> None:
    """Serve the store for one request. `between` is called before and after the request."""
    with kafkalite.serve(path, port=0) as server, socket.socket() as client:
        between()
        client.connect(("127.0.0.1", server.port))
        client.sendall(API_VERSIONS_REQUEST)
        assert client.recv(4)
        between()


if __name__ == "__main__":
    use_files(Path(sys.argv[1]))
    use_threads_and_processes(Path(sys.argv[1]))
    if sys.argv[2:]:
        use_server(Path(sys.argv[1]))
