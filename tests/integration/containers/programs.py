"""What the containers run. The environment variable STORE has the store's path."""

import os
import runpy
import sys
import threading

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.system import clock, disk, wakeup


def connect() -> kafkalite.Store:
    return kafkalite.connect(os.environ["STORE"])


def wait_for_kill(*_: object) -> None:
    print("ready")
    threading.Event().wait()


def command(*arguments: str) -> None:
    sys.argv = ["kafkalite", *arguments]
    runpy.run_module("kafkalite", run_name="__main__")


def append(value: int = 0) -> None:
    try:
        with connect() as store:
            store.topic("jobs", value=int).append(value)
    except kafkalite.KafkaliteError as error:
        print(f"{type(error).__name__}: {error}")
    else:
        print("appended")


def count_records() -> None:
    with connect() as store:
        print(len(list(store.topic("jobs").read())))


def follow() -> None:
    """Print each record. Only a wake-up ends a sleep."""

    def sleep(sleeper: wakeup.Sleeper, _seconds: float) -> None:
        assert sleeper.receiver is not None
        print("ready")
        wakeup.is_readable(sleeper.receiver.fileno(), 3600)
        sleeper.drain()

    wakeup.Sleeper.sleep = sleep
    for record in connect().topic("jobs", value=int).read(until=None):
        print("record", record.value)


def join_new_group() -> None:
    with connect().consumer_group(os.urandom(4).hex(), "jobs") as group:
        group.poll(0)
        wait_for_kill()


def consume_until(value: int) -> None:
    """Confirm the records before this value, without committing them."""
    store = connect()
    with store.consumer_group("readers", store.topic("jobs", value=int), auto_commit_interval_ms=3_600_000) as group:
        for record in group:
            if record.value == value:
                wait_for_kill()


def acquire_job() -> None:
    store = connect()
    with store.share_group("workers", store.topic("jobs", value=int), acquire_timeout_ms=600_000) as group:
        print("acquired", [record.value for record in group.poll(0, max_records=1)])
        wait_for_kill()


def hold_write_lock() -> None:
    with connect() as store:
        engine_of(store).locks.write.holding(None, wait_for_kill)


def print_clocks() -> None:
    print(clock.awake_ns(), clock.boot_ns())


def print_processes() -> None:
    with connect() as store:
        print(disk.processes_with(engine_of(store).place.file))


def print_worker_name() -> None:
    from kafkalite.tasks.worker_notes import own_id

    print("name", own_id())
    wait_for_kill()


def stop_before_sharing_a_segment() -> None:
    with connect() as store:
        os.fchown = wait_for_kill
        while True:
            store.topic("large").append(bytes(200_000))


def stop_before_sharing_a_directory(name: str) -> None:
    make_directory = disk.make_directory

    def make_and_stop(path: os.PathLike[str], mode: int) -> None:
        make_directory(path, mode)
        if os.fspath(path).endswith(name):
            wait_for_kill()

    disk.make_directory = make_and_stop
    connect()


def order(count: int) -> None:
    from tests.integration.containers.shop import ship

    for number in range(count):
        assert ship.enqueue(number).get(timeout=60) == number
        print("shipped", number)


def run_tasks() -> None:
    command("tasks", "run", "tests.integration.containers.shop:app", "--workers", "1")


def run_pool() -> None:
    """Run a pool whose worker never finishes its job."""
    store = connect()
    pooled = store.topic("pooled")
    pooled.append(b"")
    os.environ["PYTHONUNBUFFERED"] = "1"
    store.share_group("pool", pooled).run(wait_for_kill, workers=1)
