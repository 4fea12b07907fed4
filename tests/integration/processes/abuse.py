"""Workers for `test_abuse`: processes that use all features of a store while faults are injected.

A worker opens the store and performs its role until it is told to stop. It reopens the store whenever that was closed.
It catches kafkalite's errors and Ctrl-C, and continues. Any other exception is a bug, which `Worker.complain` records.

A worker records confirmed results in files outside the store:

    acks-N       acknowledged commits, in the format of `history`
    consumed-N   the partition and offset of each record that the consumer group delivered to a worker
    shared-N     the same for the share group
    raw-N        tracebacks of exceptions that are not kafkalite's
"""

import contextlib
import errno
import faulthandler
import logging
import os
import random
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import kafkalite
import kafkalite.api.consumer_group
import kafkalite.api.share_group
import kafkalite.api.transaction  # these now: Python's import does not survive interrupts
from kafkalite.errors import ClosedError, KafkaliteError, OffsetConflictError
from kafkalite.system import disk
from tests.integration.processes.history import PARTITIONS, TOPIC
from tests.kit import faults
from tests.kit.forks import Board, die_at
from tests.kit.history import value_of as value
from tests.kit.procs import AckFile

OVER: Final = 0
"""The board's cell that tells all workers to end."""
COPY: Final = "copy"
"""The topic that holds one record for each of `TOPIC`, written in transactions: "partition offset"."""
PATIENCE_S: Final = 5.0
EXPECTED: Final = (KafkaliteError, KeyboardInterrupt, SystemExit, ResourceWarning)
_SYSTEM: Final = disk._pwritev, disk.flush


class Worker:
    """One process: its store, its random choices, its notes."""

    def __init__(self, path: Path, notes: Path, number: int, seed: int, board: Board, cell: int) -> None:
        self.path = path
        self.number = number
        self.random = random.Random(f"{seed} {number}")
        self.store: kafkalite.Store | None = None
        self.notes = notes
        self._board = board
        self._cell = cell
        self._parent = os.getppid()
        self.acks = self.note("acks")

    def note(self, what: str) -> AckFile:
        return AckFile(self.notes / f"{what}-{self.number}")

    def is_over(self) -> bool:
        return bool(self._board[OVER]) or os.getppid() != self._parent

    def complain(self, error: BaseException | None) -> None:
        """Write down an exception that no user of kafkalite should ever see."""
        if error is None or isinstance(error, EXPECTED):
            return
        with (self.notes / f"raw-{self.number}").open("a") as file:
            file.write("".join(traceback.format_exception(error)) + "\n")

    # Life

    def live(self, role: "Role", *, is_mortal: bool) -> None:
        """Play a role until the end; at random steps the disk fails, and one that is mortal dies."""
        signal.signal(signal.SIGTERM, self._close)
        signal.signal(signal.SIGUSR2, self._send_in_handler)
        threading.excepthook = lambda what: self.complain(what.exc_value)
        sys.unraisablehook = lambda what: self.complain(what.exc_value)
        log = logging.getLogger("kafkalite")
        log.addHandler(_Listener(self))
        log.propagate = False

        while not self.is_over():
            try:
                self.begin()
                with kafkalite.connect(self.path) as self.store:
                    role(self, self.store, is_mortal)
            except EXPECTED:
                time.sleep(0.01)
            except BaseException as error:
                self.complain(error)
            finally:
                heal()
                self._board[self._cell] = 0

        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.signal(signal.SIGINT, signal.SIG_IGN)

    def begin(self) -> None:
        """A step begins now: the supervisor sees when it takes too long."""
        self._board[self._cell] = time.monotonic_ns()

    def steps(self, step: Callable[[], object], *, is_mortal: bool, pause: float = 0.01) -> None:
        """Take a step again and again; after most errors continue with the same objects."""
        while not self.is_over():
            self.begin()
            try:
                with self._trouble(is_mortal):
                    step()
                time.sleep(self.random.random() * pause)
            except ClosedError:
                raise
            except EXPECTED:
                if self.random.random() < 0.2:
                    raise

    @contextlib.contextmanager
    def _trouble(self, is_mortal: bool) -> Iterator[None]:
        """Now and then the disk fails during a step, or the process dies at one."""
        heal()
        chance = self.random.random()
        if is_mortal and chance < 0.002:
            die_at(self.random.randint(1, 30), self.notes / f"died-{self.number}")
            yield
        elif chance < 0.05:
            with faults.Injector(self._fault(), self.random.randint(1, 12)):
                yield
        else:
            yield

    def _fault(self) -> faults.Kind:
        lasting = self.random.random() < 0.3
        return self.random.choice(
            [
                faults.failing(errno.EIO, lasting=lasting),
                faults.failing(errno.ENOSPC, lasting=lasting),
                faults.failing_flush(errno.EIO, lasting=lasting),
                faults.no_descriptor(lasting=lasting),
                faults.short(lasting=lasting),
                faults.short_then(errno.ENOSPC, lasting=lasting),
            ]
        )

    # Signal handlers

    def _close(self, *_: object) -> None:
        heal()  # a fault that lasts ends with the step, which waits for this handler
        if self.random.random() < 0.5:
            raise SystemExit
        store = self.store
        if store is not None:
            store.close()

    def _send_in_handler(self, *_: object) -> None:
        store = self.store
        if store is not None:
            with contextlib.suppress(KafkaliteError):
                store.topic("noise").append(b"from a handler")


Role = Callable[[Worker, kafkalite.Store, bool], None]


class _Listener(logging.Handler):
    """Hears of exceptions in the background threads, where nobody can catch them."""

    def __init__(self, worker: Worker) -> None:
        super().__init__(logging.ERROR)
        self._worker = worker

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            self._worker.complain(record.exc_info[1])


def heal() -> None:
    """The disk works again, whatever interrupted an `Injector`."""
    disk.on_fault_point = disk.on_read_fault_point = None
    disk._pwritev, disk.flush = _SYSTEM


# Roles


class Writer:
    """Commits of all kinds. Each writer has its own keys, one for each kind: order holds for what one of them does."""

    def __init__(self, worker: Worker, store: kafkalite.Store, stream: str = "main") -> None:
        self._worker = worker
        self._stream = f"{stream} {time.monotonic_ns()}"
        self._store = store
        self._topic = store.topic(TOPIC, partitions=PARTITIONS)
        self._producer = store.producer(linger_ms=worker.random.choice((0, 1, 20)))
        self._random = random.Random(worker.random.random())

    def write(self) -> None:
        kinds = (self.append, self.append_many, self.append_expecting, self.send, self.send_many, self.call_back)
        self._random.choice((*kinds, self.transact, self.flush))()

    def _new(self, parts: int = 1) -> tuple[int, list[bytes]]:
        """The next commit's number, unique in the worker's life and rising, and the values of its parts."""
        worker = self._worker
        number = time.monotonic_ns()
        sizes = self._random.choices((0, 300, 3000, 60_000), (50, 40, 9, 1), k=parts)
        return number, [value(worker.number, number, part, parts, size) for part, size in enumerate(sizes)]

    def _key(self, kind: str, part: int = 0) -> bytes:
        return f"{self._worker.number} {self._stream} {kind} {part}".encode()

    def _note(self, number: int, parts: int, *ranges: int) -> None:
        self._worker.acks.append(self._worker.number, number, parts, *ranges)

    def append(self) -> None:
        number, (data,) = self._new()
        done = self._topic.append(data, key=self._key("append"))
        self._note(number, 1, done.partition, done.offset, done.offset + 1)

    def append_many(self) -> None:
        parts = self._random.randint(2, 9)
        number, data = self._new(parts)
        done = self._topic.append_many(data, keys=[self._key("append_many", part) for part in range(parts)])
        self._note(number, parts, *(n for place, run in done.items() for n in (place, run.start, run.stop)))

    def append_expecting(self) -> None:
        partition = self._random.randrange(PARTITIONS)
        expected = self._topic.end_offsets()[partition]
        number, (data,) = self._new()
        with contextlib.suppress(OffsetConflictError):
            done = self._topic.append(
                data, key=self._key("expecting"), partition=partition, expected_end_offset=expected
            )
            assert done.offset == expected, f"appended at {done.offset}, where {expected} was expected"
            self._note(number, 1, partition, expected, expected + 1)

    def send(self) -> None:
        sent = []
        for _ in range(self._random.randint(1, 20)):
            number, (data,) = self._new()
            sent.append((number, self._producer.send(self._topic, data, key=self._key("send"))))
        for number, delivery in sent:
            done = delivery.result(PATIENCE_S)
            self._note(number, 1, done.partition, done.offset, done.offset + 1)

    def send_many(self) -> None:
        made = [self._new() for _ in range(self._random.randint(1, 20))]
        values = [data for _, (data,) in made]
        self._producer.send_many(self._topic, values, keys=[self._key("send")] * len(made)).result(PATIENCE_S)
        for number, _ in made:
            self._note(number, 1)

    def call_back(self) -> None:
        """A callback notes the acknowledgement, and sends."""
        self._send_with_callback("first", self._random.randint(0, 3))

    def _send_with_callback(self, kind: str, left: int) -> None:
        number, (data,) = self._new()

        def done(delivery: kafkalite.Delivery[Any]) -> None:
            try:
                place = delivery.result(0)
                self._note(number, 1, place.partition, place.offset, place.offset + 1)
                if left:
                    self._send_with_callback("next", left - 1)
            except EXPECTED:
                return

        self._producer.send(self._topic, data, key=self._key(kind)).add_done_callback(done)

    def transact(self) -> None:
        parts = self._random.randint(1, 6)
        number, data = self._new(parts)
        with self._store.transaction() as transaction:
            for part, part_value in enumerate(data):
                transaction.send(self._topic, part_value, key=self._key("transaction", part))
            if self._random.random() < 0.1:
                transaction.abort()
                return
        self._note(number, parts)

    def flush(self) -> None:
        self._producer.flush(PATIENCE_S)


def write(worker: Worker, store: kafkalite.Store, is_mortal: bool) -> None:
    """A producer with a second thread, and a forked child now and then."""
    writer = Writer(worker, store)
    thread = threading.Thread(target=_write_beside, args=(worker, Writer(worker, store, "thread")))
    thread.start()

    def step() -> None:
        if worker.random.random() < 0.01:
            _fork(worker, store)
        writer.write()

    try:
        worker.steps(step, is_mortal=is_mortal)
    finally:
        store.close()
        thread.join()


def _write_beside(worker: Worker, writer: Writer) -> None:
    while not worker.is_over():
        try:
            writer.write()
        except ClosedError:
            return
        except KafkaliteError:
            continue
        finally:
            time.sleep(0.02)


def _fork(worker: Worker, store: kafkalite.Store) -> None:
    """A child that continues with the store it inherited."""
    pid = os.fork()
    if pid:
        os.waitpid(pid, 0)
        return
    late = (worker.notes / f"raw-child-{os.getpid()}").open("w")
    try:
        heal()
        faulthandler.dump_traceback_later(2 * PATIENCE_S, file=late)
        writer = Writer(worker, store, "child")
        for _ in range(5):
            with contextlib.suppress(KafkaliteError):
                writer.write()
        store.close()
    except BaseException as error:
        worker.complain(error)
    finally:
        os._exit(0)


def consume(worker: Worker, store: kafkalite.Store, is_mortal: bool) -> None:
    """A member of a consumer group; after an interrupt it leaves, since the records in its hands are lost to it."""
    notes = worker.note("consumed")
    with store.consumer_group("consumers", [TOPIC]) as group:

        def step() -> None:
            for record in group.poll(timeout=0.2, max_records=100):
                notes.append(record.partition, record.offset)

        while not worker.is_over() and worker.random.random() > 0.005:
            worker.begin()
            with worker._trouble(is_mortal):
                step()


def copy(worker: Worker, store: kafkalite.Store, is_mortal: bool) -> None:
    """Read, and write what was read, in one transaction: each record is copied exactly once."""
    target = store.topic(COPY, partitions=PARTITIONS)
    with store.consumer_group("copiers", [TOPIC], enable_auto_commit=False) as group:

        def step() -> None:
            with store.transaction(group) as transaction:
                for record in group.poll(timeout=0.2, max_records=200):
                    transaction.send(target, b"%d %d" % (record.partition, record.offset), partition=record.partition)

        worker.steps(step, is_mortal=is_mortal)


def share(worker: Worker, store: kafkalite.Store, is_mortal: bool) -> None:
    """A worker of a share group that releases some records and rejects none."""
    notes = worker.note("shared")
    with store.share_group("sharers", [TOPIC], max_delivery_count=100) as group:
        while not worker.is_over() and worker.random.random() > 0.005:
            worker.begin()
            with worker._trouble(is_mortal):
                for record in group.poll(timeout=0.2, max_records=100):
                    if worker.random.random() < 0.01:
                        group.release(record)
                    else:
                        notes.append(record.partition, record.offset)


def follow(worker: Worker, store: kafkalite.Store, is_mortal: bool) -> None:
    """A reader of all records, which come without a gap. After an interrupt it does not know what it was given."""
    ends = dict.fromkeys(range(PARTITIONS), 0)
    records: Iterator[Any] = iter(())

    def step() -> None:
        nonlocal records
        try:
            for _ in range(500):
                record = next(records, None)
                if record is None:
                    records = store.topic(TOPIC).read(start=ends)
                    return
                expected = ends[record.partition]
                assert record.offset == expected, f"offset {record.offset} came after {expected - 1}"
                ends[record.partition] = record.offset + 1
        except KeyboardInterrupt, SystemExit:
            records = iter(())
            raise

    worker.steps(step, is_mortal=is_mortal, pause=0.05)


ROLES: Final[tuple[Role, ...]] = (write, write, consume, consume, copy, copy, share, share, follow)


def live(path: Path, notes: Path, number: int, seed: int, board: Board, cell: int, role: int, is_mortal: bool) -> None:
    """What the supervisor forks."""
    Worker(path, notes, number, seed, board, cell).live(ROLES[role], is_mortal=is_mortal)
