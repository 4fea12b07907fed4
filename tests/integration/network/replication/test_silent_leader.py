"""Long calls move to the new leader while the former one is stopped, and keeps its connections open."""

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from tests.kit.replicas import replicas

PATIENCE = 45
"""Less than the minute after which the client library would notice by itself."""
Steps = Iterator[object]
"""Runs until its first `yield` before the leader is stopped, and to its end afterward."""


def follows(key: bytes | None, store: kafkalite.Store) -> Steps:
    records = store.topic("t").read(key=... if key is None else key, until=None)
    yield next(records)
    assert next(records).value == b"b"


def iterates(protocol: Any, store: kafkalite.Store) -> Steps:
    with store.consumer_group(protocol, "t", group_protocol=protocol) as group:
        yield next(records := iter(group))
        assert next(records).value == b"b"
        group.commit()
        assert list(group.committed().values()) == [2]
        assert len(group.members()) == 1


def shares(store: kafkalite.Store) -> Steps:
    with store.share_group("shared", "t") as group:
        yield next(records := iter(group))
        assert b"b" in (record.value for record in records)


def once(call: Callable[[kafkalite.Store], object], store: kafkalite.Store) -> Steps:
    yield store.topic("t")
    call(store)


CALLS: dict[str, Callable[[kafkalite.Store], Steps]] = {
    "read": partial(follows, None),
    "read a key": partial(follows, b"k"),
    "consumer group": partial(iterates, "consumer"),
    "classic group": partial(iterates, "classic"),
    "share group": shares,
    "append": partial(once, lambda store: store.topic("t").append(b"b", key=b"k")),
    "purge": partial(once, lambda store: store.compact(purge=True)),
    "ping": partial(once, kafkalite.Store.ping),
}


@pytest.mark.full
@pytest.mark.needs("etcd")
def test_long_calls_continue_on_the_new_leader(tmp_path: Path) -> None:
    def run(call: Callable[[kafkalite.Store], Steps]) -> None:
        with kafkalite.connect(hosts.url) as store:
            next(steps := call(store))
            stopped.wait()
            next(steps, None)

    with replicas(tmp_path) as hosts, ThreadPoolExecutor(len(CALLS)) as threads:
        leader = hosts.leader()
        with kafkalite.connect(hosts.url) as store:
            store.topic("t", key_index=True).append(b"a", key=b"k")
        stopped = threading.Barrier(len(CALLS) + 1, partial(hosts.signal, leader, signal.SIGSTOP), PATIENCE)
        runs = {name: threads.submit(run, call) for name, call in CALLS.items()}
        with contextlib.suppress(threading.BrokenBarrierError):  # the assertion names the call that failed early
            stopped.wait()
        late = wait(runs.values(), PATIENCE).not_done
        hosts.kill(leader)
    assert {name: "late" if future in late else future.exception() for name, future in runs.items()} == dict.fromkeys(
        CALLS
    )
