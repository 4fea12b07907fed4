"""The program of the host and of each container: a thread for each activity, and a pool for the tasks.

It prints "did ACTIVITY" after each round, and exits at the first unexpected result. It obeys these lines of input:

    trap STEP   hold the next commit at this step, and print "trapped"
    release     let that commit continue
    drain       stop creating work, and print "draining"
"""

import contextlib
import mmap
import os
import random
import shutil
import subprocess
import sys
import threading
import time
import traceback
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Final

import lmdb

import kafkalite
from kafkalite import errors
from kafkalite.api.store import engine_of
from tests.kit.procs import AckFile
from tests.soak.containers import model, steps
from tests.soak.containers.shop import app, ship

EXPECTED_ERRORS: Final = (
    errors.OffsetConflictError,
    errors.FencedMemberError,
    errors.StoreBusyError,
    errors.StoreFullError,
)
SNAPSHOT_SECONDS: Final = 0.2


def report(line: str) -> None:
    """Print a line with one system call, so that threads do not mix their lines."""
    os.write(1, f"{line}\n".encode())


class Activities:
    """Each public method does one round of an activity."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._store = app.store
        self._counters = self._store.topic("counters", key=int, value=int)
        self._counter_acks = AckFile(Path(model.COUNTER_ACKS))
        self._order_acks = AckFile(Path(model.ORDER_ACKS))
        with Path(model.LATEST_COUNTS).open("r+b") as file:
            self._latest_counts = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")

    def _read_counter(self, key: int) -> tuple[int, int]:
        """Return a key's count and offset. They must include what any node has had acknowledged."""
        acknowledged_count = max(self._latest_counts[key :: model.KEYS])
        record = self._counters.get(key)
        count, offset = (record.value, record.offset) if record else (0, -1)
        assert count >= acknowledged_count, f"stale read of key {key}: {count}, after {acknowledged_count}"
        return count, offset

    def count(self) -> None:
        key = random.randrange(model.KEYS)
        count, offset = self._read_counter(key)
        self._counters.append(count + 1, key=key, expected_key_offset=offset)
        self._latest_counts[self._number * model.KEYS + key] = count + 1
        self._counter_acks.append(key, count + 1)

    def look_up(self) -> None:
        for key in range(model.KEYS):
            self._read_counter(key)

    def copy(self) -> None:
        copies = self._store.topic("copies", key=int, value=int)
        with self._store.consumer_group(
            "copiers", self._counters, enable_auto_commit=False, session_timeout_ms=1000
        ) as group:
            for batch in group.batches():
                with self._store.transaction(group) as transaction:
                    for record in batch:
                        transaction.send(copies, record.value, key=record.key)
                report("did copy")

    def order(self) -> None:
        order = random.getrandbits(62)
        with self._store.transaction() as transaction:
            transaction.send(self._store.topic("orders", value=int), order)
            ship.using(transaction=transaction).enqueue(order)
        self._order_acks.append(order)

    def fill(self) -> None:
        self._store.topic("ballast").append(random.randbytes(100_000))

    def clean(self) -> None:
        self._store.compact()

    def read_long(self) -> None:
        def read_twice(transaction: lmdb.Transaction) -> None:
            checksum = _checksum(transaction)
            time.sleep(SNAPSHOT_SECONDS)
            assert _checksum(transaction) == checksum, "a snapshot has changed"

        engine_of(self._store).index.read(read_twice)

    def back_up(self) -> None:
        directory = Path(f"backup-{self._number}")
        shutil.rmtree(directory, ignore_errors=True)
        acknowledged = model.Acknowledged(Path())
        self._store.backup(directory / model.store_name())
        with kafkalite.connect(directory / model.store_name(), create=False) as backup:
            acknowledged.verify(backup)


def _checksum(transaction: lmdb.Transaction) -> int:
    checksum = 0
    for key, value in transaction.cursor():
        checksum = zlib.crc32(value, zlib.crc32(key, checksum))
    return checksum


def _repeat(activity: Callable[[], object], mean_pause_s: float, stop: threading.Event) -> threading.Thread:
    def run() -> None:
        try:
            while not stop.wait(random.uniform(0, 2 * mean_pause_s)):
                with contextlib.suppress(*EXPECTED_ERRORS):
                    activity()
                    report(f"did {activity.__name__}")
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def _run_pool() -> None:
    code = "from tests.soak.containers.shop import app; app.run(workers=1)"
    pool = subprocess.run([sys.executable, "-c", code], stdin=subprocess.DEVNULL, check=False)
    raise AssertionError(f"the pool has exited with status {pool.returncode}")


def main(number: int, seed: int, has_step_2: bool) -> None:
    random.seed(seed)
    if not has_step_2:
        steps.remove_step_2()
    trap = steps.Trap(on_trapped=lambda: report("trapped"))

    activities = Activities(number)
    draining = threading.Event()
    mean_pauses_s = {
        activities.count: 0.03,
        activities.look_up: 0.02,
        activities.order: 0.2,
        activities.fill: 0.15,
        activities.clean: 3,
        activities.read_long: 1,
        activities.back_up: 8,
    }
    threads = [_repeat(activity, pause_s, draining) for activity, pause_s in mean_pauses_s.items()]
    for consumer in (activities.copy, _run_pool):
        _repeat(consumer, 0.01, threading.Event())
    report("ready")

    for line in sys.stdin:
        match line.split():
            case ["trap", step]:
                trap.arm(step)
            case ["release"]:
                trap.release()
            case ["drain"]:
                draining.set()
                for thread in threads:
                    thread.join()
                report("draining")
