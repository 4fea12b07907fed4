"""Followers of a key, with forks and signals."""

import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from kafkalite import Store
from kafkalite.errors import ClosedError, ForkedError
from tests.kit.following import follow, sleepers
from tests.kit.forks import Forked, results, until


def test_a_child_has_its_own_scan(open_store: Callable[..., Store], path: Path) -> None:
    topic = open_store(path).topic("t", key_index=True)
    inherited = follow(topic, b"a")

    def child() -> object:
        with pytest.raises(ForkedError):
            next(inherited)
        own = follow(topic, b"a")
        topic.append(b"child", key=b"a")
        return next(own).value

    assert results([Forked(child)]) == [next(inherited).value] == [b"child"]


def test_a_signal_ends_the_wait(open_store: Callable[..., Store], path: Path) -> None:
    store = open_store(path)

    def interrupt() -> None:
        until(sleepers, "the follower waits")
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    def child() -> None:
        records = follow(store.topic("t"), b"a")
        signal.signal(signal.SIGINT, signal.default_int_handler)
        threading.Thread(target=interrupt).start()
        with pytest.raises(KeyboardInterrupt):
            next(records)
        store.topic("t").append(b"", key=b"a")
        assert next(records).offset == 0
        records = follow(store.topic("t"), b"b")
        signal.signal(signal.SIGINT, lambda *_: store.close())
        threading.Thread(target=interrupt).start()
        with pytest.raises(ClosedError):
            next(records)

    results([Forked(child)])


DAEMONS = """
import asyncio, atexit, threading, time
atexit.register(time.sleep, 0.2)  # after the store is closed
import kafkalite.aio.feeds
kafkalite.api.following.MAX_SLEEP = kafkalite.aio.feeds.MAX_SLEEP = 60
store = kafkalite.connect(":memory:")
for key in range(20):
    threading.Thread(target=list, args=[store.topic("t", key=int).read(key=key, until=None)], daemon=True).start()
async def follow():
    async with kafkalite.aio.connect(":memory:") as other:
        await anext((await other.topic("t")).read(key=b"k", until=None))
threading.Thread(target=asyncio.run, args=[follow()], daemon=True).start()
from tests.kit.following import sleepers
while sleepers() < 21:
    time.sleep(0.01)
"""


@pytest.mark.parametrize("last_line", ["", "store.close()"])
def test_a_process_exits_quietly_while_daemon_threads_follow(last_line: str) -> None:
    command = [sys.executable, "-c", DAEMONS + last_line]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False)
    assert done.returncode == 0
    assert done.stderr == ""
