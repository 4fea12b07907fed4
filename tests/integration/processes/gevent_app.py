"""An application under gevent, for `test_gevent.py`: `python gevent_app.py DIRECTORY STEPS SCENARIO`.

It takes the steps of its start in the given order, and then runs one scenario, which fails with an exception.
"""

import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import gevent
from gevent import monkey

GREENLETS = 20
RECORDS = 20
PATIENCE = 20
MAX_STALL = 2.0
"""Seconds. Every wait that must not stall other greenlets is longer, or ends only if they run."""
HOLDER = """
import sys, time
from kafkalite.storage.engine import open_engine
engine = open_engine(sys.argv[1])
getattr(engine.locks, sys.argv[2]).holding(20, lambda: (print(flush=True), sys.stdin.read(1) and time.sleep(0.3)))
engine.close()
"""
PATH = f"{sys.argv[1]}/store.klite"


def together(calls: list[Callable[[], Any]]) -> list[Any]:
    greenlets = [gevent.spawn(call) for call in calls]
    return [greenlet.get(timeout=PATIENCE) for greenlet in greenlets]


@contextlib.contextmanager
def locked_by_another_process(lock: str = "write", *, briefly: bool = False) -> Iterator[None]:
    """Hold a lock until the end of the block, or `briefly` for 0.3 s."""
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", HOLDER, PATH, lock], stdin=pipe, stdout=pipe) as holder:
        assert holder.stdin
        assert holder.stdout
        assert holder.stdout.readline()
        if briefly:
            holder.stdin.write(b"x")
            holder.stdin.flush()
        yield


def keys(store: Any) -> None:
    """Followers of keys wait for their shared scan, and a writer runs meanwhile."""
    topic = store.topic("chats", key=int, value=int, key_index=True)
    waiting = [gevent.spawn(next, topic.read(key=key, until=None)) for key in range(GREENLETS)]
    for key, greenlet in enumerate(waiting):
        gevent.sleep(0.001)
        topic.append(key, key=key)
        assert greenlet.get(timeout=PATIENCE).value == key


def writers(store: Any) -> None:
    """Appends, transactions and one shared producer, which all begin by waiting for another process."""
    topic = store.topic("numbers", value=int)
    producer = store.producer()

    def in_transaction(number: int) -> None:
        with store.transaction() as transaction:
            transaction.send(topic, number)

    def write(first: int) -> None:
        for number in range(first, first + RECORDS):
            (topic.append, in_transaction, lambda value: producer.send(topic, value).result())[first % 3](number)
            gevent.sleep(0)

    with producer, locked_by_another_process(briefly=True):
        together([partial(write, number * RECORDS) for number in range(GREENLETS)])
    assert sorted(record.value for record in topic.read()) == list(range(GREENLETS * RECORDS))


def lock_wait(store: Any) -> None:
    """The lock is released only if this greenlet runs while the others wait for it."""
    topic = store.topic("numbers", value=int)
    with locked_by_another_process():
        waiting = [gevent.spawn(topic.append, number) for number in range(GREENLETS)]
        gevent.sleep(0.1)
        assert not any(greenlet.ready() for greenlet in waiting)
    assert sorted(greenlet.get(timeout=PATIENCE).offset for greenlet in waiting) == list(range(GREENLETS))


def waits(store: Any) -> None:
    """Readers and groups wait for a record that only the background thread commits."""
    topic = store.topic("jobs", value=int)
    called: list[object] = []

    def consume(join: Callable[..., Any], **settings: str) -> int:
        with join(f"{join.__name__}s", topic, **settings) as group:
            return int(group.poll(timeout=PATIENCE, max_records=1)[0].value)

    def send() -> int:
        gevent.sleep(0.3)
        producer.send(topic, 7).add_done_callback(called.append)
        while not called:
            gevent.sleep(0.01)
        return 7

    with store.producer() as producer:
        readers: list[Callable[[], Any]] = [
            lambda: next(iter(topic.read(until=None))).value,
            partial(consume, store.consumer_group),
            partial(consume, store.share_group),
        ]
        assert together([*readers, send]) == [7] * 4


def heartbeats(store: Any) -> None:
    """A member's heartbeat commits its offsets while the member does something else."""
    topic = store.topic("jobs", value=int)
    topic.append_many([1, 2])
    with store.consumer_group("billing", topic, auto_commit_interval_ms=50) as group:
        records = iter(group)
        assert next(records).value == 1
        assert next(records).value == 2
        while not any(partition.committed for partition in store.admin.groups("billing")[0].partitions):
            gevent.sleep(0.01)


def handles(store: Any) -> None:
    """Each greenlet opens and closes another store, and maintenance runs beside them."""
    import kafkalite

    def request(number: int) -> None:
        with kafkalite.connect(f"{PATH}.other", durability="interval") as other, other.producer() as producer:
            producer.send(other.topic("numbers", value=int), number)
            gevent.sleep(number % 3 / 100)

    together([*(partial(request, n) for n in range(GREENLETS)), store.compact, partial(store.backup, f"{PATH}.copy")])
    with kafkalite.connect(f"{PATH}.other") as other:
        assert sorted(record.value for record in other.topic("numbers", value=int).read()) == list(range(GREENLETS))


def reopens(store: Any) -> None:
    """Greenlets that open a store at once, and wait for another process, share one engine."""
    import kafkalite

    def append() -> int:
        with kafkalite.connect(PATH) as again:
            gevent.sleep(0.1)
            return again.topic("jobs").append(b"").offset

    store.close()
    with locked_by_another_process("recover", briefly=True):
        assert sorted(together([append] * GREENLETS)) == list(range(GREENLETS))


def native_threads(store: Any) -> None:
    """A thread of gevent's pool has no running event loop, but its records are committed in the background too."""
    topic = store.topic("jobs", value=int)
    called: list[object] = []
    with store.producer() as producer:
        delivery = gevent.get_hub().threadpool.apply(producer.send, (topic, 1))
        while not delivery.done():
            gevent.sleep(0.01)
        gevent.get_hub().threadpool.apply(delivery.add_done_callback, (called.append,))  # starts the callbacks' thread
        while not called:
            gevent.sleep(0.01)


def forks(store: Any) -> None:
    """Greenlets survive a fork, but the parent's background tasks must not."""
    from kafkalite.system import background

    topic = store.topic("numbers", value=int)
    ran: list[str] = []
    background.after(0, lambda: (time.sleep(0.2), ran.append("started")))  # type: ignore[func-returns-value]
    background.after(0.2, lambda: ran.append("due"))
    with store.producer(linger_ms=200) as producer:
        producer.send(topic, 1)
        gevent.sleep(0.01)
        if not (child := os.fork()):
            topic.append(2)
            gevent.sleep(0.5)
            os._exit(len(ran))
        assert os.waitpid(child, 0)[1] == 0
    assert ran == ["started", "due"]
    assert sorted(record.value for record in topic.read()) == [1, 2]


def run(store: Any, scenario: Callable[[Any], None]) -> None:
    ticks = [time.monotonic()]

    def tick() -> None:
        while True:
            gevent.sleep(0.01)
            ticks.append(time.monotonic())

    gevent.spawn(tick)
    with gevent.Timeout(PATIENCE), store:
        scenario(store)
        gevent.sleep(0.05)
    stall = max(map(float.__sub__, ticks[1:], ticks, strict=False))
    assert stall < MAX_STALL, f"no other greenlet ran for {stall:.1f} s"


def main(steps: list[str], scenario: str) -> None:
    for step in steps:
        if step == "patch":
            monkey.patch_all()
        elif step == "import":
            import kafkalite
        elif step == "connect":
            store = kafkalite.connect(PATH)
            with store.producer() as producer:  # starts the background thread
                producer.send(store.topic("before"), b"")
        elif child := os.fork():
            sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    run(store, globals()[scenario])


if __name__ == "__main__":
    main(sys.argv[2].split(), sys.argv[3])
