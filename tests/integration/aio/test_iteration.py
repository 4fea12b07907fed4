"""Integration tests that extend `tests/unit/aio/test_iteration.py`."""

import asyncio
from pathlib import Path

import pytest

import kafkalite
from kafkalite import (
    aio,
)
from tests.kit import procs
from tests.unit.aio.kit import PATIENCE, in_loop, sockets, soon

WRITER = """
import asyncio, sys
from kafkalite import aio

async def main():
    async with aio.connect(sys.argv[1]) as store, store.producer() as producer:
        topic = await store.topic("t", partitions=3, value=int)
        print("ready", flush=True)
        input()
        for number in range(int(sys.argv[2])):
            await producer.send(topic, number, partition=number % 3)
            if number % 10 == 0:
                await topic.append(-number, partition=number % 3)

asyncio.run(main())
"""


@in_loop
async def test_a_follower_gets_what_another_process_writes(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", partitions=3, value=int)
        with procs.python(WRITER, path, 100) as writer:
            writer.wait_for("ready")
            seen: list[int] = []
            following = topic.read(until=None)
            first = asyncio.create_task(anext(following))  # type: ignore[arg-type]
            await soon(lambda: sockets(store) != [])
            writer.say("go")
            seen.append((await first).value)  # type: ignore[attr-defined]
            while len(seen) < 110:
                seen.append((await anext(following)).value)
            writer.succeed()
        assert sorted(seen) == sorted([*range(100), *(-number for number in range(0, 100, 10))])


CTRL_C = """
import asyncio, signal, sys
from kafkalite import aio

signal.signal(signal.SIGINT, signal.default_int_handler)

async def main():
    async with aio.connect(sys.argv[1]) as store:
        topic = await store.topic("t")
        async with store.producer(linger_ms=3600000) as producer:
            sent = asyncio.create_task(producer.send(topic, b"lingers"))
            await topic.append(b"1")
            print("waits", flush=True)
            async for record in topic.read(start="latest", until=None):
                pass

try:
    asyncio.run(main())
except KeyboardInterrupt:
    print("interrupted")
"""


def test_ctrl_c_ends_a_follower_sends_what_lingers_and_closes_the_store(path: Path) -> None:
    import signal

    with procs.python(CTRL_C, path) as child:
        child.wait_for("waits")
        child.signal(signal.SIGINT)
        child.wait_for("interrupted", timeout=PATIENCE)
        assert child.wait(timeout=PATIENCE) == 0
        assert child.complaints == []
    with kafkalite.connect(path) as store:
        assert sorted(record.value or b"" for record in store.topic("t").read()) == [b"1", b"lingers"]


FORK = """
import asyncio, os, sys
from kafkalite import aio
from kafkalite.errors import ForkedError

async def first():
    global store, topic, producer, reading
    store = await aio.connect(sys.argv[1])
    topic = await store.topic("t")
    producer = store.producer()
    await producer.send(topic, b"parent")
    reading = topic.read(until=None)
    await anext(reading)

async def child():
    try:
        await anext(reading)
    except ForkedError:
        print("forked", flush=True)
    await topic.append(b"child appends")
    await producer.send(topic, b"child sends")
    assert len([record async for record in topic.read()]) == 3
    assert (await store.check()).ok
    await store.close()

async def parent():
    await producer.send(topic, b"parent again")
    assert len([record async for record in topic.read()]) == 4
    await store.close()

asyncio.run(first())
pid = os.fork()
if not pid:
    asyncio.run(child())
    os._exit(0)
assert os.waitpid(pid, 0)[1] == 0
asyncio.run(parent())
print("done")
"""


def test_forked_child_continues_in_its_own_loop(path: Path) -> None:
    with procs.python(FORK, path) as process:
        assert process.succeed(timeout=PATIENCE)[-2:] == ["forked", "done"]


ANYIO = """
import sys, anyio
from kafkalite import aio

async def main():
    async with aio.connect(sys.argv[1]) as store, store.producer() as producer:
        topic = await store.topic("t")
        async with anyio.create_task_group() as group:
            for _ in range(20):
                group.start_soon(producer.send, topic, b"1")
        with anyio.move_on_after(0.05) as scope:
            async for record in topic.read(start="latest", until=None):
                pass
        assert scope.cancelled_caught
        assert len([record async for record in topic.read()]) == 20
        with anyio.move_on_after(0.05) as scope:
            async with producer.transaction() as tx:
                await tx.send(topic, b"aborted")
                await anyio.sleep_forever()
        assert scope.cancelled_caught
        with anyio.CancelScope() as scope:
            async with producer.transaction() as tx:
                sent = await tx.send(topic, b"committed")
                scope.cancel()
        assert sent.result().offset == 20
        async with store.share_group("g", [topic]) as group:
            assert len(await group.poll()) == 21
            with anyio.move_on_after(0.05) as scope:
                await group.poll(timeout=None)
            assert scope.cancelled_caught
            await group.commit()
            assert sum((await group.lag()).values()) == 0

anyio.run(main, backend="asyncio")
"""


def test_it_works_under_anyios_asyncio_backend(path: Path) -> None:
    pytest.importorskip("anyio")
    with procs.python(ANYIO, path) as child:
        child.succeed()
