"""A process ends after it has called asyncio sends, which nothing has awaited."""

import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite

CRASHING_STAGE = """
import asyncio, os, sys
from kafkalite import aio

async def main():
    async with aio.connect(sys.argv[1]) as store, store.producer() as producer:
        async with store.consumer_group("stage", "in") as group:
            tasks = []
            async for record in group.records(until="end"):
                if record.offset == 50:
                    os._exit(0)
                tasks.append(asyncio.create_task(producer.send("out", record.value)))

asyncio.run(main())
"""

UNCLOSED_PRODUCER = """
import asyncio, sys
from kafkalite import aio

async def main():
    store = await aio.connect(sys.argv[1])
    producer = store.producer(buffer_memory=10_000)
    producer.send_many("out", [bytes(100)] * 2000)
    producer.send("out", b"last")

asyncio.run(main())
"""

# The thread for late sends starts only when something waits for it, as it may on a busy machine.
SLOW_LATE_SENDS = """
import asyncio, sys, threading
from kafkalite import aio
from kafkalite.aio.late_sends import LateSend
from kafkalite.api.writing.buffer import SendBuffer

is_awaited = threading.Event()
join = LateSend._join
finish = SendBuffer.finish_late_sends

def join_late(self, add):
    is_awaited.wait()
    join(self, add)

def release_and_finish(self, deadline):
    is_awaited.set()
    finish(self, deadline)

LateSend._join = join_late
SendBuffer.finish_late_sends = release_and_finish

async def main(target, ending):
    store = await aio.connect(target)
    topic = await store.topic("by-handle")

    # After a send through another producer, the sends are late on a local store too.
    other_producer = store.producer(linger_ms=3_600_000)
    other_producer.send(await store.topic("bulk"), bytes(100))
    producer = store.producer(buffer_memory=10_000)
    producer.send_many("bulk", [bytes(100)] * 1999)
    producer.send("by-name", b"value")
    producer.send(topic, b"value")

    if ending == "close the store":
        await store.close()

asyncio.run(main(*sys.argv[1:]))
"""


def test_a_crash_loses_no_input_of_a_send_in_a_task(tmp_path: Path) -> None:
    path = tmp_path / "store.klite"
    inputs = [b"%d" % number for number in range(100)]
    with kafkalite.connect(path) as store:
        store.topic("in").append_many(inputs)
        output = store.topic("out")

        subprocess.run([sys.executable, "-c", CRASHING_STAGE, path], check=True, timeout=60)

        with store.consumer_group("stage", "in") as group:
            records = [*output.read(), *group.records(until="end")]
    assert {record.value for record in records} == set(inputs)


@pytest.mark.parametrize("is_served", [False, True])
def test_a_normal_exit_stores_the_called_sends(tmp_path: Path, is_served: bool) -> None:
    path = tmp_path / "store.klite"
    with kafkalite.connect(path) as store, kafkalite.serve(store, port=0) as server:
        output = store.topic("out")
        target = f"kafka://{server.bootstrap}" if is_served else path

        subprocess.run([sys.executable, "-c", UNCLOSED_PRODUCER, target], check=True, timeout=60)

        assert output.end_offsets() == {0: 2001}


@pytest.mark.parametrize("is_served", [False, True])
@pytest.mark.parametrize("ending", ["exit", "close the store"])
def test_queued_sends_can_look_up_their_topics_while_the_store_closes(
    tmp_path: Path, is_served: bool, ending: str
) -> None:
    path = tmp_path / "store.klite"
    with kafkalite.connect(path) as store, kafkalite.serve(store, port=0) as server:
        topics = [store.topic(name) for name in ("bulk", "by-name", "by-handle")]
        target = f"kafka://{server.bootstrap}" if is_served else path

        subprocess.run([sys.executable, "-c", SLOW_LATE_SENDS, target, ending], check=True, timeout=60)

        assert [topic.end_offsets() for topic in topics] == [{0: 2000}, {0: 1}, {0: 1}]
