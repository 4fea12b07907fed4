"""The clients of `partitions`. They use only the public API, over `kafka://`, and record what they are told."""

import itertools
import os
import random
import subprocess
import threading
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Any

import kafkalite
from kafkalite.tasks import TaskContext, Tasks
from tests.kit.disk_search import search_files
from tests.soak.network.replication.history import Event, History, Lookup, check_purges
from tests.soak.network.replication.hosts import KAFKALITE, LOGIN, MAX_OUTAGE_S, URL, Hosts
from tests.soak.network.replication.network import NAMES

KEYS = 5
WRITERS = ("first", "second")
PERSONAL = rb"PERSONAL-\d+;"
KEPT = b"PERSONAL-0;"
"""Never deleted, so a search that does not find it is blind."""
BULK_RECORD_BYTES = 100_000

app = Tasks(URL, config=LOGIN, max_lost_workers=100)


@app.task(name="step", takes_context=True)
def step(context: TaskContext, number: int) -> None:
    context.transaction.send("steps", b"%d" % number)


def create_topics(store: kafkalite.Store) -> None:
    store.topic("events", key_index=True)
    store.topic("steps")
    store.topic("people", key_index=True).append(KEPT, key=b"0")
    store.topic("bulk", retention_bytes=1_000_000)


def events_of(store: kafkalite.Store) -> Any:
    return store.topic("events", key=str, value=kafkalite.JSON, create=False)


def event_of(record: Any) -> Event:
    return Event(record.offset, record.key, *record.value)


class Application:
    """Each client is a thread with its own connection, which it keeps through all faults. The worker is a process."""

    def __init__(self, hosts: Hosts, seed: int) -> None:
        self.history = History()
        self.acknowledged: dict[str, list[float]] = {name: [] for name in WRITERS}
        """When each writer's appends returned."""
        self.bulk_bytes = 0
        """The size of the large append that is requested or in progress."""
        self.counts = Counter[str]()
        self.errors = Counter[str]()
        self.problems: list[str] = []

        self._hosts = hosts
        self._draw = random.Random(seed)
        self._numbers = itertools.count(1)
        self._known = defaultdict[str, int](lambda: -1)
        self._deleted: set[bytes] = set()
        self._lock = threading.Lock()
        self._stopping = threading.Event()

        with (hosts.directory / "worker.log").open("ab") as log:
            command = [*KAFKALITE, "tasks", "run", f"{__name__}:app", "--concurrency", "4"]
            self.worker = subprocess.Popen(command, stdout=log, stderr=log)

        self._threads = [
            *(self._start(name, 0.1, partial(self._append, name)) for name in WRITERS),
            *(self._start(f"reader {number}", 0.1, self._look_up) for number in (1, 2)),
            self._start("tasks", 0.3, self._enqueue),
            self._start("purges", 5, self._purge),
            self._start("bulk", 0.1, self._append_bulk),
        ]

    def stop(self) -> None:
        """Stop all clients but the worker."""
        self._stopping.set()
        for thread in self._threads:
            thread.join(MAX_OUTAGE_S)
        self.problems += [f"client {thread.name} hangs" for thread in self._threads if thread.is_alive()]

    def has_appended_since(self, moment: float) -> bool:
        """Whether each writer has both begun and finished an append."""
        return all(len(times) > 1 and times[-2] > moment for times in self.acknowledged.values())

    def _start(self, name: str, interval_s: float, call: Callable[[kafkalite.Store], object]) -> threading.Thread:
        store = kafkalite.connect(URL, config=LOGIN)

        def run() -> None:
            with store:
                while not self._stopping.wait(interval_s):
                    try:
                        call(store)
                    except Exception as error:
                        self.errors[f"{name}: {type(error).__name__}"] += 1
                        is_damage = isinstance(error, kafkalite.errors.CorruptRecordError)  # no fault here does any
                        if is_damage or not isinstance(error, kafkalite.KafkaliteError):
                            self.problems.append(f"client {name} failed: {traceback.format_exc()}")

        thread = threading.Thread(target=run, name=name, daemon=True)
        thread.start()
        return thread

    def _record_offset(self, key: str, offset: int) -> None:
        with self._lock:
            self._known[key] = max(self._known[key], offset)

    def _look_up(self, store: kafkalite.Store) -> tuple[str, int]:
        key = f"key-{self._draw.randrange(KEYS)}"
        with self._lock:
            known = self._known[key]
        record = events_of(store).get(key)
        self.history.lookups.append(Lookup(key, known, None if record is None else event_of(record)))
        self._record_offset(key, offset := -1 if record is None else record.offset)
        return key, offset

    def _append(self, writer: str, store: kafkalite.Store) -> None:
        key, previous = self._look_up(store)
        name = f"{writer}-{next(self._numbers)}"
        self.history.appends[name] = "unknown"
        try:
            offset = events_of(store).append([name, previous], key=key, expected_key_offset=previous).offset
        except kafkalite.OffsetConflictError:
            self.history.appends[name] = "conflict"
        else:
            self.history.appends[name] = offset
            self._record_offset(key, offset)
            self.acknowledged[writer].append(time.monotonic())

    def _enqueue(self, _: kafkalite.Store) -> None:
        """Cancel half of the tasks, at about the time when the worker takes them."""
        number = next(self._numbers)
        tasks = self.history.tasks
        delay_s = self._draw.choice((0, 0.2))
        tasks[number] = "unknown"
        result = step.using(run_after=timedelta(seconds=delay_s) if delay_s else None).enqueue(number)
        if self._draw.random() < 0.5:
            time.sleep(self._draw.uniform(0, delay_s))
            if result.cancel():
                tasks[number] = "canceled"
                return
            self.counts["cancels that came too late"] += 1
        tasks[number] = "enqueued"

    def _purge(self, store: kafkalite.Store) -> None:
        """Search the segments at once, because later cleaning would hide what a complete purge has missed."""
        number = next(self._numbers)
        people = store.topic("people", create=False)
        people.append(value := b"PERSONAL-%d;" % number, key=b"%d" % number)
        people.delete_key(b"%d" % number)
        self._deleted.add(value)
        if store.compact(purge=True).problems:
            self.counts["incomplete purges"] += 1
            return
        self.counts["complete purges"] += 1
        self.history.purged |= self._deleted
        for name in NAMES:
            occurrences = search_files(self._hosts.store(name).glob("*.segment"), PERSONAL)
            self.problems += [
                f"host {name}, right after a purge: {problem}" for problem in check_purges(self.history, occurrences)
            ]

    def _append_bulk(self, store: kafkalite.Store) -> None:
        if size := self.bulk_bytes:
            try:
                values = [os.urandom(BULK_RECORD_BYTES) for _ in range(size // BULK_RECORD_BYTES)]
                store.topic("bulk", create=False).append_many(values)
                self.counts["large appends"] += 1
                self.counts["MB in large appends"] += size // 1_000_000
            finally:
                self.bulk_bytes = 0
