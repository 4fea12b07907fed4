"""Integration tests that extend `tests/unit/network/client/test_aio.py`."""

import asyncio
import gc
import time
from pathlib import Path

import kafkalite
from kafkalite import aio
from tests.unit.aio.kit import in_loop, soon


def client_threads() -> int:
    """Count the main threads of librdkafka, which has one for each client."""
    count = 0
    for name in Path("/proc/self/task").glob("*/comm"):
        try:
            count += name.read_text() == "rdk:main\n"
        except FileNotFoundError, ProcessLookupError:
            continue
    return count


@in_loop
async def test_a_canceled_follower_of_an_idle_topic_releases_its_client(server: kafkalite.Server) -> None:
    """A web server cancels a follower whenever a browser disconnects."""

    async def follow() -> None:
        async for _ in topic.read(until=None):
            pass

    async with aio.connect(f"kafka://{server.bootstrap}") as store:
        topic = await store.topic("t")
        gc.collect()
        before = client_threads()
        followers = [asyncio.create_task(follow()) for _ in range(3)]
        await soon(lambda: client_threads() == before + 3)
        while followers:
            followers.pop().cancel()
        await soon(lambda: client_threads() == before)


@in_loop
async def test_a_timeout_spans_several_waits_of_the_thread(server: kafkalite.Server) -> None:
    async with aio.connect(f"kafka://{server.bootstrap}") as store:
        topic = await store.topic("t")
        start = time.monotonic()
        iterators = topic.read(until=None, timeout=1.2), topic.batches(until=None, timeout=1.2)
        assert await asyncio.gather(*(anext(iterator, None) for iterator in iterators)) == [None, None]
        assert time.monotonic() - start >= 1.2
