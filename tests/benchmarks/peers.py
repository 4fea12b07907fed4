"""kafkalite and its peers behind one interface, so that the same loop measures them all.

The context manager `running` surrounds one turn in its directory. Only Redis uses it, to run its server. Inside it,
each process opens the log with `opened`. `durable` means that an append returns once the record is on disk.
A peer lacks the methods that it does not support. `experiments` lists which peers take part in each experiment.
"""

import contextlib
import itertools
import os
import shutil
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from importlib import metadata, util
from pathlib import Path
from typing import Any, ClassVar

import lmdb
import msgpack

import kafkalite

BATCH_RECORDS = 1000
PATIENCE_S = 60
"""How long a process waits for another one's transaction, and for a server to start."""
LMDB_BYTES = 8 << 30
WRITTEN_BYTES = 4 << 20
"""Durable appends to the bare file go to blocks that exist: a flush need not record the file's growth."""


class Peer:
    """What all of them share. One instance is one open log."""

    name: ClassVar[str]
    module: ClassVar[str]
    """What a user imports."""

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
    def opened(cls, directory: Path, *, durable: bool) -> Iterator[Any]:
        log = cls(directory, durable=durable)
        try:
            yield log
        finally:
            log.close()

    def __init__(self, directory: Path, *, durable: bool) -> None:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError

    def fill(self, values: Sequence[bytes]) -> None:
        """Store a batch that is there to be read."""
        self.append_many(values)

    def append_many(self, values: Sequence[bytes]) -> object:
        raise NotImplementedError


class Kafkalite(Peer):
    """A topic in a store of one file; a share group is its job queue."""

    name = module = "kafkalite"

    def __init__(self, directory: Path, *, durable: bool) -> None:
        self.store = kafkalite.connect(directory / "store.klite", durability="commit" if durable else "none")
        self.topic = self.store.topic("records")
        self.append = self.topic.append
        self.records = self.topic.read

    def close(self) -> None:
        self.store.close()

    def append_many(self, values: Sequence[bytes]) -> None:
        self.topic.append_many(values)

    def batches(self) -> Iterator[Sequence[Any]]:
        return (batch.values for batch in self.topic.batches())

    def each_job(self) -> Iterator[object]:
        with self.store.share_group("workers", self.topic) as group:
            while jobs := group.poll(timeout=0, max_records=1):
                group.accept(jobs[0])
                group.commit()
                yield None

    def all_jobs(self) -> int:
        with self.store.share_group("workers", self.topic) as group:
            return sum(1 for _ in group.records(until="end"))


class Sqlite(Peer):
    """A table as a log, in WAL mode: synchronous is FULL where records have to be on disk, else NORMAL."""

    name = "SQLite"
    module = "sqlite3"
    insert = "insert into records(timestamp_ms, value) values(?, ?)"

    @classmethod
    def version(cls) -> str:
        return sqlite3.sqlite_version

    def __init__(self, directory: Path, *, durable: bool) -> None:
        self.connection = sqlite3.connect(directory / "peer.db", isolation_level=None, timeout=PATIENCE_S)
        self.execute = self.connection.execute
        self.execute("pragma journal_mode=wal")
        self.execute(f"pragma synchronous={'full' if durable else 'normal'}")
        self.execute("create table if not exists records(id integer primary key, timestamp_ms integer, value blob)")

    def close(self) -> None:
        self.connection.close()

    def append(self, value: bytes) -> None:
        self.execute(self.insert, (time.time_ns() // 1_000_000, value))

    def append_many(self, values: Sequence[bytes]) -> None:
        now = time.time_ns() // 1_000_000
        self.execute("begin immediate")
        self.connection.executemany(self.insert, ((now, value) for value in values))
        self.execute("commit")

    def records(self) -> Iterator[Any]:
        return self.execute("select id, timestamp_ms, value from records order by id")

    def batches(self) -> Iterator[Sequence[Any]]:
        cursor = self.execute("select id, timestamp_ms, value from records order by id")
        return iter(lambda: cursor.fetchmany(BATCH_RECORDS), [])


class Lmdb(Peer):
    """Values under ascending offsets; `sync=False` where records need not be on disk."""

    name = "LMDB"
    module = "lmdb"

    def __init__(self, directory: Path, *, durable: bool) -> None:
        self.environment = lmdb.open(str(directory / "peer"), map_size=LMDB_BYTES, sync=durable, metasync=durable)

    def close(self) -> None:
        self.environment.close()

    def append(self, value: bytes) -> None:
        self.append_many((value,))

    def append_many(self, values: Sequence[bytes]) -> None:
        with self.environment.begin(write=True) as transaction, transaction.cursor() as cursor:
            begin = int.from_bytes(cursor.key(), "big") + 1 if cursor.last() else 0
            items = ((offset.to_bytes(8, "big"), value) for offset, value in enumerate(values, begin))
            cursor.putmulti(items, append=True)

    def records(self) -> Iterator[Any]:
        with self.environment.begin() as transaction, transaction.cursor() as cursor:
            yield from cursor

    def batches(self) -> Iterator[Sequence[Any]]:
        records = self.records()
        return iter(lambda: list(itertools.islice(records, BATCH_RECORDS)), [])


class PersistQueue(Peer):
    """Its queue with acknowledgements, on SQLite: every put, claim and acknowledgement is flushed."""

    name = "persist-queue"
    module = "persistqueue"

    @classmethod
    def version(cls) -> str:
        return metadata.version("persist-queue")

    def __init__(self, directory: Path, *, durable: bool) -> None:
        import persistqueue

        assert durable, "persist-queue has no mode without flushes"
        self.queue = persistqueue.SQLiteAckQueue(str(directory / "peer"))
        self.append = self.queue.put

    def close(self) -> None:
        self.queue.close()

    def append_many(self, values: Sequence[bytes]) -> None:
        for value in values:
            self.queue.put(value)

    def records(self) -> Iterator[Any]:
        return iter(self.queue.queue())

    def each_job(self) -> Iterator[object]:
        while self.queue.size:
            self.queue.ack(self.queue.get(block=False))
            yield None

    def all_jobs(self) -> int:
        return sum(1 for _ in self.each_job())


class Redis(Peer):
    """A stream in a server of its own, reached by a Unix socket; `appendfsync` is `always` or `no`."""

    name = "Redis Streams"
    module = "redis"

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

    def __init__(self, directory: Path, *, durable: bool) -> None:
        import redis

        self.client: Any = redis.Redis(unix_socket_path=str(self._socket(directory)))

    def close(self) -> None:
        self.client.close()

    def append(self, value: bytes) -> None:
        self.client.xadd("records", {"v": value})

    def append_many(self, values: Sequence[bytes]) -> None:
        with self.client.pipeline(transaction=False) as pipeline:
            for value in values:
                pipeline.xadd("records", {"v": value})
            pipeline.execute()

    def records(self) -> Iterator[Any]:
        return itertools.chain.from_iterable(self.batches())

    def batches(self) -> Iterator[Sequence[Any]]:
        begin = "-"
        while entries := self.client.xrange("records", begin, count=BATCH_RECORDS):
            yield entries
            begin = f"({entries[-1][0].decode()}"

    def _claims(self, count: int) -> Iterator[list[bytes]]:
        """The ids of up to `count` jobs at a time, acknowledged when the next ones are asked for."""
        self.client.xgroup_create("records", "workers", id="0")
        while response := self.client.xreadgroup("workers", "one", {"records": ">"}, count=count):
            ids = [entry[0] for entry in response[0][1]]
            self.client.xack("records", "workers", *ids)
            yield ids

    def each_job(self) -> Iterator[object]:
        return self._claims(1)

    def all_jobs(self) -> int:
        return sum(map(len, self._claims(BATCH_RECORDS)))


class Machine(Peer):
    """What nobody can beat in Python: `pwrite` and `fdatasync`, `pwritev` of whole batches, `msgpack.unpackb`."""

    name = "the machine"
    module = "os"

    @classmethod
    def version(cls) -> str:
        return os.uname().release

    def __init__(self, directory: Path, *, durable: bool) -> None:
        self.file = os.open(directory / f"bare-{os.getpid()}", os.O_RDWR | os.O_CREAT)
        self.durable = durable
        self.position = 0
        self.packed: list[bytes] = []
        if durable:
            os.pwrite(self.file, bytes(WRITTEN_BYTES), 0)
            os.fsync(self.file)

    def close(self) -> None:
        os.close(self.file)

    def append(self, value: bytes) -> None:
        self.position += os.pwrite(self.file, value, self.position)
        if self.durable:
            os.fdatasync(self.file)

    def append_many(self, values: Sequence[bytes]) -> None:
        self.position += os.pwritev(self.file, values, self.position)

    def fill(self, values: Sequence[bytes]) -> None:
        self.packed.append(msgpack.packb(values))

    def records(self) -> Iterator[Any]:
        return itertools.chain.from_iterable(self.batches())

    def batches(self) -> Iterator[Sequence[Any]]:
        return map(msgpack.unpackb, self.packed)


PEERS: tuple[type[Peer], ...] = (Kafkalite, Sqlite, Lmdb, PersistQueue, Redis, Machine)
