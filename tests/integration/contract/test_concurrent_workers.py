"""Retries and concurrent handlers behave the same on a store and over kafka://."""

import os
import random
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.workers import PoolStatus, pool
from kafkalite.workers.messages import MAX_KILLS
from tests.integration.contract.kit import running
from tests.integration.workers import scripted_handlers as handlers
from tests.integration.workers.kit import both_kinds, letters, run
from tests.integration.workers.worker_handlers import DIRECTORY, events, values
from tests.kit.manual_clock import until
from tests.kit.procs import KILL
from tests.unit.contract.kit import blocking_only, over
from tests.unit.workers.kit import fill

pytestmark = blocking_only("asyncio has no `run`")
everywhere = over(memory="same as a directory")
not_on_clusters = over(clusters="share groups have no pools there", memory="same as a directory")
both_handlers = pytest.mark.parametrize("handler", [handlers.blocking, handlers.concurrent], ids=["plain", "async"])


@pytest.fixture(autouse=True)
def _event_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(DIRECTORY, str(tmp_path))


def committed(store: kafkalite.Store, name: str) -> list[int]:
    return [one.committed or 0 for one in store.admin.groups(name)[0].partitions]


@not_on_clusters
@both_kinds
@both_handlers
def test_a_handler_overrides_the_backoff(store: kafkalite.Store, is_queue: bool, handler: Any) -> None:
    store.topic("dead")
    fill(store, [b"later", b"never", b"a"])
    run(store, handler, is_queue=is_queue, backoff=3600)
    assert sorted(values("began")) == ["a", "later", "later", "later", "never"]
    assert min(second - first for first, second in pairwise(map(float, values("failed")))) >= 0.299
    assert letters(store)[b"never"].endswith("DoNotRetry: no such address (from KeyError: 'x')")
    assert letters(store)[b"later"].endswith("RetryAfter: 0.3 s")


@not_on_clusters
@both_kinds
@both_handlers
def test_a_deferred_record_uses_no_attempt(store: kafkalite.Store, is_queue: bool, handler: Any) -> None:
    store.topic("dead")
    fill(store, [b"busy", b"mixed", b"a"])
    run(store, handler, is_queue=is_queue, retries=1, backoff=0.01)
    assert (values("began").count("busy"), values("began").count("mixed")) == (9, 2)
    handled = values("handled")
    assert (sorted(handled) if is_queue else handled[::-1], list(letters(store))) == (["a", "busy"], [b"mixed"])


@not_on_clusters
def test_a_running_pool_outlasts_workers_that_cannot_join(store: kafkalite.Store) -> None:
    jobs = fill(store, [b"a", b"b"])
    with running(store.share_group("g", jobs), handlers.blocking, lifespan=handlers.outage, max_jobs=1):
        until(lambda: values("handled") == ["a", "b"])


@pytest.mark.matrix
@not_on_clusters
@both_kinds
@both_handlers
def test_a_waiting_worker_that_misses_the_signal_stops(store: kafkalite.Store, is_queue: bool, handler: Any) -> None:
    join: Any = store.share_group if is_queue else store.consumer_group
    with running(join("g", fill(store, [b"a"])), handler, lifespan=handlers.missing_sigterm):
        until(lambda: values("handled") == ["a"])
    assert values("closed") == ["missed"]


@not_on_clusters
@both_kinds
def test_delays_grow(store: kafkalite.Store, is_queue: bool) -> None:
    store.topic("dead")
    fill(store, [b"bad"])
    run(store, handlers.blocking, is_queue=is_queue, backoff=kafkalite.Backoff(0.1, factor=6, jitter=0))
    first, second, third = map(float, values("failed"))
    assert (second - first >= 0.099, third - second >= 0.599) == (True, True)


@everywhere
@both_handlers
def test_a_long_wait_delays_no_other_partition_no_rebalance_and_no_stop(store: kafkalite.Store, handler: Any) -> None:
    name, jobs = uuid.uuid4().hex, fill(store, [b"a", b"bad-0", b"b"], [b"bad-1"], [])
    with running(store.consumer_group(name, jobs, max_poll_records=1), handler, backoff=3600):  # pauses librdkafka too
        until(lambda: len(values("failed")) == 2)
        jobs.append(b"c", partition=2)
        until(lambda: "c" in values("handled"))
        with store.consumer_group(name, jobs, enable_auto_commit=False) as other:
            until(lambda: other.poll(timeout=0.05) is not None and bool(other.assignment))
        jobs.append(b"d", partition=2)
        until(lambda: "d" in values("handled"))
    assert sorted(values("began")) == ["a", "bad-0", "bad-1", "c", "d"]  # the wait outlasts the rebalances
    assert committed(store, name) == [1, 0, 2]


@everywhere
def test_no_commit_passes_an_unfinished_record_and_a_stop_drains(store: kafkalite.Store, tmp_path: Path) -> None:
    name, jobs = uuid.uuid4().hex, store.topic("jobs", partitions=3)
    for number, value in enumerate([b"a", b"gate-0", b"gate-1", b"b", b"c", b"d"]):
        jobs.append(value, partition=number // 2)  # singly: on a cluster, a transaction's marker would take an offset
    group = store.consumer_group(name, jobs, auto_commit_interval_ms=10)

    def watch(status: PoolStatus) -> None:
        if status.is_stopping:
            (tmp_path / "release").touch()
        elif len(values("began")) == 5 and committed(store, name) == [1, 0, 2]:
            group.stop()

    pool.run(group, handlers.concurrent, concurrency=8, watch=watch)
    assert sorted(values("handled")) == ["a", "c", "d", "gate-0", "gate-1"]
    assert committed(store, name) == [2, 1, 2]


@everywhere
def test_a_partition_moves_only_after_its_task_has_ended(store: kafkalite.Store, tmp_path: Path) -> None:
    name, jobs = uuid.uuid4().hex, fill(store, [b"gate-0"], [b"gate-1"])
    with running(store.consumer_group(name, jobs), handlers.concurrent, concurrency=2):
        until(lambda: len(values("began")) == 2)
        threading.Timer(3, (tmp_path / "release").touch).start()
        with store.consumer_group(name, jobs) as other:
            until(lambda: bool(other.poll(timeout=0.05) and pytest.fail("redelivered")) or bool(other.assignment))
            assert values("handled")
            assert other.poll(timeout=0.5) == []
    assert len(values("began")) == 2


@not_on_clusters
def test_a_queue_worker_locks_only_what_it_runs(store: kafkalite.Store, tmp_path: Path) -> None:
    jobs = fill(store, [b"%d" % number for number in range(100)] + [b"gate-%d" % number for number in range(20)])
    queue = store.share_group("g", jobs)
    with running(queue, handlers.concurrent, concurrency=4):
        until(lambda: len(values("began")) == 104)
        with store.share_group("g", jobs) as other:
            assert len(other.poll(max_records=100)) == 16
        queue.stop()
        (tmp_path / "release").touch()
    assert sorted(values("began")) == sorted(values("handled"))


@pytest.mark.matrix
@not_on_clusters
@both_kinds
def test_kills_under_concurrency_lose_nothing(store: kafkalite.Store, is_queue: bool, seed: int) -> None:
    store.topic("dead")
    given = [[b"%d-%03d" % (number, at) for at in range(200)] for number in range(6)]
    fill(store, *given)
    chance, killed = random.Random(seed), set[int]()
    kills = 4 if is_queue else MAX_KILLS - 1  # all may hit one record, which must not become a dead letter

    def watch(status: PoolStatus) -> None:
        busy = [one.pid for one in status.workers if one.pid and one.in_flight and one.pid not in killed]
        if busy and len(killed) < kills and status.handled > 150 * (len(killed) + 1):
            killed.add(pid := chance.choice(busy))
            with suppress(ProcessLookupError):
                os.kill(pid, KILL)

    options = {"attempts": 9, "workers": 2, "concurrency": 3, "watch": watch, "watch_seconds": 0}
    run(store, handlers.concurrent, is_queue=is_queue, **options)
    assert killed
    assert (set(values("handled")), letters(store)) == ({one.decode() for some in given for one in some}, {})
    for number in range(0 if is_queue else 6):
        finished = 0
        for what, value, _ in (one for one in events() if one[1].startswith(f"{number}-")):
            offset = int(value[2:])
            assert offset <= finished, f"{value} began before the previous record was finished"
            finished = max(finished, offset + (what == "handled"))


@pytest.mark.full
@not_on_clusters
@both_kinds
def test_a_pool_does_not_wait_for_the_retry_of_a_deleted_record(store: kafkalite.Store, is_queue: bool) -> None:
    jobs = store.topic("jobs", key_index=True)
    jobs.append_many([b"bad", b"a"], keys=[b"deleted", b"kept"])
    with ThreadPoolExecutor() as threads:
        threads.submit(until, lambda: bool(values("failed")) and jobs.delete_key(b"deleted") > 0)
        join: Any = store.share_group if is_queue else store.consumer_group
        join("g", jobs).run(handlers.blocking, workers=1, until="end", backoff=60)
    assert (values("began"), values("handled")) == (["bad", "a"], ["a"])
