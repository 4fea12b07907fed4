"""The CPU time of an event for one key, beside 1 and 1,000 followers of other keys.

    python -m tests.benchmarks.followers [--all]

Only the followers' process is measured. The server, and in some rows the writer, are another process. Each follower has
its own `Topic`. The last column is the CPU time per second without events, beside 1,000 followers. Without `--all`,
each API runs half of the variants.
"""

import asyncio
import contextlib
import multiprocessing
import queue
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import kafkalite
from kafkalite.errors import ClosedError

ROUNDS = 5
EVENTS = 15
IDLE_SECONDS = 1.0
Append = Callable[[], object]


def other_process(path: str, pipe: Any) -> None:
    """Serve the store, and append an event to each topic whose name is received."""
    with kafkalite.connect(path, durability="none") as store, kafkalite.serve(store, port=0) as server:
        pipe.send(f"kafka://{server.bootstrap}")
        for name in iter(pipe.recv, None):
            store.topic(name).append(b"event", key=b"0")


@contextlib.contextmanager
def threads(target: str, name: str, count: int, report: Callable[[object], None]) -> Iterator[Append]:
    def follow(records: Iterator[object]) -> None:
        with contextlib.suppress(ClosedError):
            for record in records:
                report(record)

    with kafkalite.connect(target) as store:
        readers = [store.topic(name).read(key=b"%d" % n, until=None) for n in range(count)]
        started = [threading.Thread(target=follow, args=(reader,)) for reader in readers]
        for thread in started:
            thread.start()
        yield partial(store.topic(name).append, b"event", key=b"0")
    for thread in started:
        thread.join()


@contextlib.contextmanager
def tasks(target: str, name: str, count: int, report: Callable[[object], None]) -> Iterator[Append]:
    async def follow(records: Any) -> None:
        async for record in records:
            report(record)

    async def run() -> None:
        async with kafkalite.aio.connect(target) as store:
            readers = [(await store.topic(name)).read(key=b"%d" % n, until=None) for n in range(count)]
            following = asyncio.gather(*map(follow, readers), return_exceptions=True)
            await (await store.topic(name)).end_offsets()  # after the lookups of all followers
            ready.put((asyncio.get_running_loop(), await store.topic(name)))
            await done.wait()
        await following

    ready = queue.Queue[Any]()
    done = asyncio.Event()
    thread = threading.Thread(target=asyncio.run, args=(run(),))
    thread.start()
    loop, topic = ready.get()
    yield lambda: asyncio.run_coroutine_threadsafe(topic.append(b"event", key=b"0"), loop).result()
    loop.call_soon_threadsafe(done.set)
    thread.join()


def cpu_ms(work: Callable[[], object], times: int = 1) -> float:
    began = time.process_time()
    for _ in range(times):
        work()
    return (time.process_time() - began) * 1000 / times


def measure(api: Any, target: str, name: str, silent: int, other: Append | None) -> list[float]:
    arrived = queue.Queue[object]()
    with api(target, name, silent + 1, arrived.put) as append:

        def event() -> None:
            (other or append)()
            arrived.get(timeout=60)
            time.sleep(0.001)

        cpu_ms(event, EVENTS)
        cost = statistics.median(cpu_ms(event, EVENTS) for _ in range(ROUNDS))
        return [cost] if silent == 1 else [cost, cpu_ms(partial(time.sleep, IDLE_SECONDS)) / IDLE_SECONDS]


def main() -> None:
    context = multiprocessing.get_context("spawn")
    pipe, theirs = context.Pipe()
    with tempfile.TemporaryDirectory() as directory, kafkalite.connect(f"{directory}/s", durability="none") as store:
        process = context.Process(target=other_process, args=(store.location, theirs), daemon=True)
        process.start()
        url = pipe.recv()

        variants = [
            ("local", store.location, True, False),
            ("local, other writer, no index", store.location, False, True),
            ("kafka://", url, True, False),
            ("kafka://, other writer, no index", url, False, True),
        ]

        print(f"{'ms of CPU':42}{'1':>8}{'1,000':>8}{'ratio':>8}{'idle':>8}")
        for api, sample in ((threads, variants[::3]), (tasks, variants[1:3])):
            for label, target, is_indexed, is_other in variants if "--all" in sys.argv else sample:
                costs = []
                for silent in (1, 1000):
                    name = store.topic(f"t{len(store.topics())}", partitions=4, key_index=is_indexed).name
                    costs += measure(api, target, name, silent, partial(pipe.send, name) if is_other else None)
                few, many, idle = costs
                print(f"{api.__name__:8}{label:34}{few:8.2f}{many:8.2f}{many / few:8.2f}{idle:8.1f}", flush=True)

        pipe.send(None)
        process.join()


if __name__ == "__main__":
    main()
