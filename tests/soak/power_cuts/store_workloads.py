"""Workloads for a store. `store_verifier.py` says what must be true after their power has failed.

They use the public API, except to get checkpoints of a small store and to find its index. The topics are:

    events    single records and atomic batches, from several processes
    copies    the output of an exactly-once stage that reads `events`
    counters  conditional appends, from processes that compete
    table     a compacted topic
    bulk      large records, which are trimmed so that the cleaner frees segments
    people    records that are erased by key, and then purged
"""

import contextlib
import ctypes
import itertools
import os
import random
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

import kafkalite
from kafkalite.storage.index import checkpoint
from kafkalite.storage.journal.place import resolve
from tests.kit import forks
from tests.soak.power_cuts import history, values
from tests.soak.power_cuts.machine import BUSY_PHASE, Life
from tests.soak.power_cuts.recording_disk import FRAGILE_MARK

TOPICS: Final[dict[str, dict[str, Any]]] = {
    "events": {"partitions": 2},
    "copies": {},
    "counters": {"key_index": True},
    "table": {"key_index": True, "cleanup_policy": "compact", "min_cleanable_dirty_ratio": 0.01},
    "bulk": {},
    "people": {"key_index": True, "merge_batches": False},
}
SEGMENT_BYTES: Final = 512 << 10
CHECKPOINT_GROWTH_BYTES: Final = 256 << 10
BACKUP_PHASES: Final = ("backup", "after backup")

SYNC_FILE_RANGE_WRITE: Final = 2
WRITE_BACK_BYTES: Final = 32 << 10
WRITE_BACK_INTERVAL_S: Final = 0.01


class StoreOptions(NamedTuple):
    layout: str
    durability: str = "commit"

    def path(self, root: Path) -> Path:
        """Return the location of the store. Its parents do not exist at first, so they must become durable too."""
        name = "shop.klite" if self.layout == "file" else "shop"
        return root / "var" / "app" / name


class Client:
    """One process's connection. Its methods make commits, and record in the history what was acknowledged."""

    def __init__(self, store: kafkalite.Store, life: Life, rng: random.Random) -> None:
        self.store = store
        self._life = life
        self._random = rng
        life.record(history.StoreCreated())

        self._topics = {}
        for name, settings in TOPICS.items():
            self._topics[name] = store.topic(name, key=str, **settings)
            life.record(history.TopicCreated(name))

    def append(self, topic: str = "events", size: int = 100, *, key: str | None = None) -> str:
        """Append one record, and return the name of its value."""
        (name,) = self._new_names(1)
        stored = self._topics[topic].append(values.value_of(name, size), key=key)
        self._life.record(history.RecordStored(topic, name, key, stored.partition, stored.offset))
        return name

    def append_batch(self, size: int) -> None:
        """Append several records in one commit. Their keys spread them over the partitions."""
        names = self._new_names(4)
        self._topics["events"].append_many([values.value_of(name, size) for name in names], keys=names)
        for name in names:
            self._life.record(history.RecordStored("events", name))

    def append_mixed(self) -> None:
        for _ in range(25):
            size = self._random.choice([10, 300, 5000])
            if self._random.random() < 1 / 3:
                self.append_batch(size)
            else:
                self.append(size=size)

    def append_until_killed(self) -> None:
        for _ in range(60):
            self.append(size=3000)
        signal.pause()

    def fill_and_clean(self) -> None:
        bulk = self._topics["bulk"]
        for _ in range(3):
            for number in range(7):
                self.append("table", 20_000, key=f"key {number % 3}")
                self.append("bulk", 30_000)

            end = bulk.end_offsets()[0] - 1
            self._life.record(history.TrimIntended(end))
            bulk.delete_records({0: end})
            self._life.record(history.Trimmed(end))
            self.store.compact()

    def increment_counter(self) -> None:
        counters = self._topics["counters"]
        for _ in range(15):
            last = counters.get("hits")
            count = int(last.value) + 1 if last else 1
            last_offset = last.offset if last else -1
            with contextlib.suppress(kafkalite.OffsetConflictError):
                counters.append(b"%d" % count, key="hits", expected_key_offset=last_offset)
                self._life.record(history.CounterIncremented(count))

    def copy_events(self) -> None:
        """Run an exactly-once stage. The key of each copy is the partition and offset of its original."""
        with self.store.consumer_group("stage", self._topics["events"], enable_auto_commit=False) as group:
            for batch in itertools.islice(group.batches(timeout=0.5, max_records=5), 20):
                names = [values.name_of(record.value) for record in batch]
                for name, record in zip(names, batch, strict=True):
                    self._life.record(history.RecordStored("events", name, None, record.partition, record.offset))

                with self.store.transaction(group) as transaction:
                    for record in batch:
                        transaction.send(
                            self._topics["copies"], record.value, key=f"{record.partition} {record.offset}"
                        )
                for name in names:
                    self._life.record(history.RecordStored("copies", name))

    def append_and_erase(self, key: str) -> str:
        """Append a record and erase its key. Return the name of its value, which stays in the files until a purge."""
        name = self.append("people", key=key)
        self.append("people", key="someone else")

        self._life.record(history.ErasureIntended(key))
        self._topics["people"].delete_key(key)
        self._life.record(history.Erased(key))
        return name

    def _new_names(self, count: int) -> list[str]:
        label = f"{self._random.getrandbits(64):016x}"
        return values.names_of(values.Commit(label, count))


class Application:
    """The steps of which the workloads consist. Between two steps, no process has the store open."""

    def __init__(self, options: StoreOptions, life: Life) -> None:
        self._options = options
        self._life = life
        self._path = options.path(life.root)
        self._random = random.Random(life.seed)
        self._children: list[forks.Forked] = []

    def close(self) -> None:
        """Kill the processes that a failed step has left. They would keep the pipe for its error open."""
        for child in self._children:
            child.close()

    def open_and_append(self, phase: str) -> None:
        with self._phase(phase) as client:
            client.append()

    def commit_concurrently(self) -> None:
        self._life.begin_phase(BUSY_PHASE)
        activities = [
            Client.append_mixed,
            Client.append_mixed,
            Client.fill_and_clean,
            Client.increment_counter,
            Client.increment_counter,
            Client.copy_events,
        ]
        forks.results([self._fork_client(activity) for activity in activities])

    def kill_a_writer(self) -> None:
        self._life.begin_phase("kill")
        writer = self._fork_client(Client.append_until_killed)
        time.sleep(self._random.uniform(0.02, 0.1))
        writer.kill()

    def back_up(self) -> None:
        relative_path = f"backups/{self._life.number}/{self._path.name}"
        with self._phase("backup") as client:
            self._life.record(history.BackupBegun(relative_path))
            client.store.backup(self._life.root / relative_path)
            self._life.record(history.BackupFinished(relative_path))
        self.open_and_append("after backup")

    def rebuild_index(self) -> None:
        """Delete the index, which makes the store like a copy. A reader opens it first, and then a writer."""
        self._life.begin_phase("read without index")
        resolve(self._path).index.unlink()
        with kafkalite.connect(self._path, read_only=True) as store:
            store.topics()

        with self._phase("write without index") as client:
            client.append()
            client.append("bulk", SEGMENT_BYTES + 1)

    def purge(self) -> None:
        with self._phase("erase") as client:
            name = client.append_and_erase(f"purged in life {self._life.number}")
            self._life.begin_phase("purge")
            report = client.store.compact(purge=True)
            assert not report.problems, report
            self._life.record(history.Purged(name))

    def vacuum(self) -> None:
        with self._phase("erase") as client:
            name = client.append_and_erase(f"vacuumed in life {self._life.number}")

        self._life.begin_phase("vacuum")
        kafkalite.vacuum(self._path)
        self._life.record(history.Purged(name))
        self.open_and_append("after vacuum")

    def append_despite_errors(self) -> None:
        self._life.begin_phase(BUSY_PHASE)
        generators = [self._new_generator() for _ in range(2)]
        forks.results([self._fork(self._append_fragile_records, rng) for rng in generators])

    def _append_fragile_records(self, rng: random.Random) -> None:
        for _ in range(6):
            # Opening and closing can fail too, because they write the records of a failed flush again.
            with self._surviving_errors(rng), self._connect(rng) as client:
                for _ in range(12):
                    with self._surviving_errors(rng):
                        client.append(size=4000, key=f"{FRAGILE_MARK.decode()} {rng.getrandbits(16)}")

    @contextlib.contextmanager
    def _surviving_errors(self, rng: random.Random) -> Iterator[None]:
        try:
            yield
        except kafkalite.KafkaliteError as error:
            self._life.record(history.CallFailed(type(error).__name__))
            # Linux marks a page as clean when its write has failed, and may drop it at any time afterward.
            if rng.random() < 0.5:
                _drop_clean_pages(self._life.root)

    @contextlib.contextmanager
    def _phase(self, name: str) -> Iterator[Client]:
        """Begin a phase in which only this process opens the store."""
        self._life.begin_phase(name)
        with self._connect(self._new_generator()) as client:
            yield client
        self._life.record(history.StoreFlushed())

    @contextlib.contextmanager
    def _connect(self, rng: random.Random) -> Iterator[Client]:
        self._path.parent.mkdir(parents=True, exist_ok=True)  # Like a user, this does not flush the new names.
        with kafkalite.connect(self._path, durability=self._options.durability, segment_bytes=SEGMENT_BYTES) as store:
            yield Client(store, self._life, rng)

    def _fork_client(self, activity: Callable[[Client], None]) -> forks.Forked:
        rng = self._new_generator()

        def run_client() -> None:
            with self._connect(rng) as client:
                activity(client)

        return self._fork(run_client)

    def _fork(self, work: Callable[..., None], *arguments: object) -> forks.Forked:
        child = forks.Forked(work, *arguments)
        self._children.append(child)
        return child

    def _new_generator(self) -> random.Random:
        return random.Random(self._random.getrandbits(64))


def concurrent_commits(options: StoreOptions, life: Life) -> None:
    """Create or recover the store, and commit from six processes."""
    with _started(options, life) as application:
        application.commit_concurrently()


def all_operations(options: StoreOptions, life: Life) -> None:
    """Do the same as `concurrent_commits`, and then each operation that rewrites or replaces files."""
    with _started(options, life) as application:
        application.commit_concurrently()
        application.open_and_append("reopen")
        application.kill_a_writer()
        application.open_and_append("after kill")
        application.back_up()
        application.rebuild_index()
        application.purge()
        application.vacuum()


def write_errors(options: StoreOptions, life: Life) -> None:
    """Append from two processes, while the disk fails some of the writes of their records."""
    with _started(options, life) as application:
        application.append_despite_errors()


@contextlib.contextmanager
def _started(options: StoreOptions, life: Life) -> Iterator[Application]:
    """Create or recover the store. During that and during the block, random pages are written back."""
    with (
        pytest.MonkeyPatch.context() as monkeypatch,
        contextlib.closing(forks.Forked(_write_back, life)) as page_writer,
        contextlib.closing(Application(options, life)) as application,
    ):
        monkeypatch.setattr(checkpoint, "MIN_GROWTH", CHECKPOINT_GROWTH_BYTES)
        application.open_and_append("recover" if life.number else "create")
        yield application
        page_writer.kill()  # This raises if it has failed.


def _write_back(life: Life) -> None:
    """Write random dirty pages without a flush, as the kernel does under memory pressure. That tears the index."""
    rng = random.Random(life.seed)
    sync_file_range = ctypes.CDLL(None).sync_file_range
    sync_file_range.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)

    while True:
        time.sleep(WRITE_BACK_INTERVAL_S)
        paths = _files_in(life.root)
        if not paths:
            continue
        with contextlib.suppress(FileNotFoundError), rng.choice(paths).open("rb") as file:
            start = rng.randint(0, os.fstat(file.fileno()).st_size)
            sync_file_range(file.fileno(), start, WRITE_BACK_BYTES, SYNC_FILE_RANGE_WRITE)


def _drop_clean_pages(root: Path) -> None:
    for path in _files_in(root):
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _files_in(root: Path) -> list[Path]:
    """Return the regular files. Unlike `Path.rglob`, this tolerates directories that disappear meanwhile."""
    paths = [Path(directory, name) for directory, _, names in os.walk(root) for name in names]
    return [path for path in paths if path.is_file()]
