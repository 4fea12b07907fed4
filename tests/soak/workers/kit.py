"""Pools in child processes, which a test stops and kills."""

import os
import re
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import Self

import pytest
from confluent_kafka import Consumer, TopicPartition

from tests.kit import procs

NEEDS_KAFKA = pytest.mark.needs("java", "mvn")
PATIENCE_S = 300.0
"""After the kill of a whole pool, Apache Kafka waits for the timeouts of its sessions and transactions."""
WORKER_STARTED = re.compile(r"worker \d+ is running \(process (\d+)\)")


class Pools:
    """The pools of one test. Each is a call of `module:function`, which must log at the level INFO."""

    def __init__(self, function: str, *common_arguments: object) -> None:
        self._function = function
        self._common_arguments = common_arguments
        self._children = ExitStack()
        self._started: list[procs.Child] = []
        self._running: list[procs.Child] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._children.close()
        if error is not None:
            for pool in self._started:
                print(f"The end of the log of pool {pool.pid}:", *pool.complaints[-40:], sep="\n  ")

    def start(self, *arguments: object) -> procs.Child:
        pool = procs.function(self._function, *self._common_arguments, *arguments)
        self._children.callback(pool.close)
        self._started.append(pool)
        self._running.append(pool)
        return pool

    def stop(self, pool: procs.Child) -> None:
        """Send SIGTERM, and wait for a clean exit."""
        self.until(lambda: worker_pids(pool), "the pool handles signals")
        pool.signal(signal.SIGTERM)
        self.join(pool)

    def join(self, pool: procs.Child) -> None:
        self._running.remove(pool)
        assert pool.wait(timeout=PATIENCE_S) == 0

    def kill(self, pool: procs.Child) -> None:
        """Kill a supervisor together with its workers."""
        assert pool.is_running()
        self._running.remove(pool)
        pool.close()

    def until(self, condition: Callable[[], object], description: str, *, interval: float = 0.01) -> None:
        """Wait for a condition. Fail if a pool exits by itself."""
        deadline = time.monotonic() + PATIENCE_S
        while not condition():
            for pool in self._running:
                assert pool.is_running(), f"pool {pool.pid} has exited"
            assert time.monotonic() < deadline, f"timed out waiting until {description}"
            time.sleep(interval)


def worker_pids(pool: procs.Child) -> set[int]:
    """Return the process ids of a pool's workers, including those that have exited."""
    return set(map(int, WORKER_STARTED.findall("\n".join(pool.complaints))))


def kill_worker(pool: procs.Child, pid: int) -> bool:
    """Kill a worker. Return False if it has exited already."""
    try:
        if os.getpgid(pid) != pool.pid or not procs.is_running(pid):
            return False
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return False
    return True


def has_open_transaction(url: str, topic: str) -> bool:
    """Return whether confluent-kafka finds a last stable offset before its high watermark."""

    def end_offsets(isolation_level: str) -> list[int]:
        address = url.removeprefix("kafka://")
        settings = {"bootstrap.servers": address, "group.id": "observer", "isolation.level": isolation_level}
        with closing(Consumer(settings)) as consumer:
            numbers = sorted(consumer.list_topics(topic, PATIENCE_S).topics[topic].partitions)
            return [consumer.get_watermark_offsets(TopicPartition(topic, number), PATIENCE_S)[1] for number in numbers]

    return end_offsets("read_committed") != end_offsets("read_uncommitted")
