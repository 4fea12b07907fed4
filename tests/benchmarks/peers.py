"""kafkalite and its peers behind one interface, so that the same loop measures them all.

The context manager `running` surrounds one turn in its directory. Only Redis uses it, to run its server. Inside it,
each process opens the log with `opened`. `durable` means that an append returns once the record is on disk.
"""

import contextlib
import itertools
import shutil
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Iterator
from importlib import metadata, util
from pathlib import Path
from typing import Any, ClassVar

BATCH_RECORDS = 1000
PATIENCE_S = 60
"""How long a process waits for another one's transaction, and for a server to start."""


class Peer:
    """What all of them share. One instance is one open log."""

    name: ClassVar[str]
    module: ClassVar[str]
    """What a user imports."""
    untimed_s = 0.0
    """How much of the last call was setup that does not count as its time."""

    @classmethod
    def missing(cls) -> str | None:
        """What has to be installed before this peer can be measured."""
        return None if util.find_spec(cls.module) else f"no module {cls.module}: install the 'dev' extra"

    @classmethod
    def version(cls) -> str:
        return metadata.version(cls.module)

    @classmethod
    @contextlib.contextmanager
    def running(cls, directory: Path, *, durable: bool) -> Iterator[None]:
        yield

    @classmethod
    @contextlib.contextmanager
    def opened(cls, directory: Path, *, durable: bool, **options: Any) -> Iterator[Any]:
        log = cls(directory, durable=durable, **options)
        try:
            yield log
        finally:
            log.close()

    def __init__(self, directory: Path, *, durable: bool) -> None:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError


class Sqlite(Peer):
    """A table as a log, in WAL mode: synchronous is FULL where records have to be on disk, else NORMAL."""

    name = "SQLite"
    module = "sqlite3"

    @classmethod
    def version(cls) -> str:
        return sqlite3.sqlite_version

    def __init__(self, directory: Path, *, durable: bool) -> None:
        self.connection = sqlite3.connect(directory / "peer.db", isolation_level=None, timeout=PATIENCE_S)
        self.execute = self.connection.execute
        self.execute("pragma journal_mode=wal")
        self.execute(f"pragma synchronous={'full' if durable else 'normal'}")

    def close(self) -> None:
        self.connection.close()


class Redis(Peer):
    """A stream in a server of its own, reached by a Unix socket; `appendfsync` is `always` or `no`."""

    name = "Redis Streams"
    module = "redis"
    client: Any

    @classmethod
    def missing(cls) -> str | None:
        return super().missing() or (None if shutil.which("redis-server") else "no redis-server on the PATH")

    @classmethod
    def version(cls) -> str:
        told = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout
        return told.partition("v=")[2].partition(" ")[0]

    @staticmethod
    def _socket(directory: Path) -> Path:
        """A Unix socket's path may have 107 bytes, which the directory's may exceed."""
        return Path(tempfile.gettempdir()) / f"{directory.name}.socket"

    @classmethod
    @contextlib.contextmanager
    def running(cls, directory: Path, *, durable: bool, unflushed: str = "no") -> Iterator[None]:
        socket = cls._socket(directory)
        settings = {
            "port": "0",
            "unixsocket": str(socket),
            "dir": str(directory),
            "save": "",
            "appendonly": "yes",
            "appendfsync": "always" if durable else unflushed,
        }
        command = ["redis-server", *itertools.chain(*((f"--{name}", value) for name, value in settings.items()))]

        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
            try:
                deadline = time.monotonic() + PATIENCE_S
                while not socket.exists():
                    if server.poll() is not None or time.monotonic() > deadline:
                        raise RuntimeError(f"redis-server does not start: run {' '.join(command)}")
                    time.sleep(0.01)
                yield
            finally:
                server.terminate()
                server.wait()
                socket.unlink(missing_ok=True)

    def close(self) -> None:
        self.client.close()
