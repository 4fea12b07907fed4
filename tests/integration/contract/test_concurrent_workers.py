"""Retries and concurrent handlers behave the same on a store and over kafka://.

A record's value tells the handler what to do. "bad" always fails, and "gate" waits until the file "release" exists.
`values("began")` and `values("handled")` list the records whose calls have begun and succeeded, and `values("failed")`
the times of the failures. `fill` creates the topic "jobs" from a list of values for each partition.
"""

import os
import random
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import chain, pairwise
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.workers import PoolStatus, pool
from kafkalite.workers.suspects import MAX_CRASHES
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
    """Return a group's committed offset in each partition, or 0 where it has none."""
    return [partition.committed or 0 for partition in store.admin.groups(name)[0].partitions]


@not_on_clusters
@both_kinds
@both_handlers
def test_a_handler_overrides_the_backoff(store: kafkalite.Store, is_queue: bool, handler: Any) -> None:
    store.topic("dead")
    fill(store, [b"later", b"never", b"a"])

    run(store, handler, is_queue=is_queue, backoff=3600)

    # "later" raises RetryAfter(0.3) in each of its three attempts, and "never" raises DoNotRetry.
    assert sorted(values("began")) == ["a", "later", "later", "later", "never"]
    failure_times = map(float, values("failed"))
    assert min(second - first for first, second in pairwise(failure_times)) >= 0.299
    assert letters(store)[b"never"].endswith("DoNotRetry: no such address (from KeyError: 'x')")
    assert letters(store)[b"later"].endswith("RetryAfter: 0.3 s")


@not_on_clusters
@both_kinds
@both_handlers
def test_a_deferred_record_uses_no_attempt(store: kafkalite.Store, is_queue: bool, handler: Any) -> None:
    store.topic("dead")
    fill(store, [b"busy", b"mixed", b"a"])

    run(store, handler, is_queue=is_queue, retries=1, backoff=0.01)

    # "busy" fails in its third call, succeeds in its ninth, and is deferred in the other seven.
    assert values("began").count("busy") == 9
    # "mixed" raises Defer together with an error, which counts as a failure.
    assert values("began").count("mixed") == 2
    if is_queue:
        assert sorted(values("handled")) == ["a", "busy"]
    else:
        assert values("handled") == ["busy", "a"]
    assert list(letters(store)) == [b"mixed"]


@not_on_clusters
def test_a_running_pool_outlasts_workers_that_cannot_join(store: kafkalite.Store) -> None:
    jobs = fill(store, [b"a", b"b"])

    # The first worker is replaced after "a", and the next three exit before they join the group.
    with running(store.share_group("g", jobs), handlers.blocking, lifespan=handlers.outage, max_jobs=1):
        until(lambda: values("handled") == ["a", "b"])


@not_on_clusters
@both_kinds
@both_handlers
def test_a_waiting_worker_that_misses_the_signal_stops(store: kafkalite.Store, is_queue: bool, handler: Any) -> None:
    jobs = fill(store, [b"a"])
    new_group: Any = store.share_group if is_queue else store.consumer_group

    with running(new_group("g", jobs), handler, lifespan=handlers.missing_sigterm):
        until(lambda: values("handled") == ["a"])

    assert values("closed") == ["missed"]  # the worker ran its lifespan to the end, so it was not killed


@pytest.mark.gate
@not_on_clusters
@both_kinds
def test_delays_grow(store: kafkalite.Store, is_queue: bool) -> None:
    store.topic("dead")
    fill(store, [b"bad"])

    run(store, handlers.blocking, is_queue=is_queue, backoff=kafkalite.Backoff(0.1, factor=6, jitter=0))

    # The delays are 0.1 s and 0.6 s, with a tolerance of a millisecond.
    first, second, third = map(float, values("failed"))
    assert second - first >= 0.099
    assert third - second >= 0.599


@everywhere
@both_handlers
def test_a_long_wait_delays_no_other_partition_no_rebalance_and_no_stop(store: kafkalite.Store, handler: Any) -> None:
    name = uuid.uuid4().hex
    jobs = fill(store, [b"a", b"bad-0", b"b"], [b"bad-1"], [])
    # With so small a `max_poll_records`, a waiting partition is paused in librdkafka too.
    group = store.consumer_group(name, jobs, max_poll_records=1)

    with running(group, handler, backoff=3600):
        until(lambda: len(values("failed")) == 2)

        jobs.append(b"c", partition=2)
        until(lambda: "c" in values("handled"))

        # Another member joins and leaves, which causes two rebalances.
        with store.consumer_group(name, jobs, enable_auto_commit=False) as other:

            def poll_for_assignment() -> bool:
                assert other.poll(timeout=0.05) is not None
                return bool(other.assignment)

            until(poll_for_assignment)

        jobs.append(b"d", partition=2)
        until(lambda: "d" in values("handled"))

    assert sorted(values("began")) == ["a", "bad-0", "bad-1", "c", "d"]  # the wait outlasts the rebalances
    assert committed(store, name) == [1, 0, 2]  # the first two partitions stay at their bad records


@pytest.mark.gate
@everywhere
def test_no_commit_passes_an_unfinished_record_and_a_stop_drains(store: kafkalite.Store, tmp_path: Path) -> None:
    name = uuid.uuid4().hex
    jobs = store.topic("jobs", partitions=3)
    for partition, partition_values in enumerate([[b"a", b"gate-0"], [b"gate-1", b"b"], [b"c", b"d"]]):
        for value in partition_values:  # on a cluster, `append_many` would add a transaction marker
            jobs.append(value, partition=partition)
    group = store.consumer_group(name, jobs, auto_commit_interval_ms=10)

    def watch(status: PoolStatus) -> None:
        """Stop the pool once the commits have reached the two gates, and then open the gates."""
        if status.is_stopping:
            (tmp_path / "release").touch()
        elif len(values("began")) == 5 and committed(store, name) == [1, 0, 2]:
            group.stop()

    pool.run(group, handlers.concurrent, concurrency=8, watch=watch)

    # The stop let the running calls finish, but did not start "b".
    assert sorted(values("handled")) == ["a", "c", "d", "gate-0", "gate-1"]
    assert committed(store, name) == [2, 1, 2]


@everywhere
def test_a_partition_moves_only_after_its_task_has_ended(store: kafkalite.Store, tmp_path: Path) -> None:
    name = uuid.uuid4().hex
    jobs = fill(store, [b"gate-0"], [b"gate-1"])

    with running(store.consumer_group(name, jobs), handlers.concurrent, concurrency=2):
        until(lambda: len(values("began")) == 2)

        threading.Timer(3, (tmp_path / "release").touch).start()
        with store.consumer_group(name, jobs) as other:

            def poll_for_assignment() -> bool:
                assert not other.poll(timeout=0.05), "redelivered"
                return bool(other.assignment)

            until(poll_for_assignment)

            assert values("handled")
            assert other.poll(timeout=0.5) == []

    assert len(values("began")) == 2


@not_on_clusters
def test_a_queue_worker_locks_only_what_it_runs(store: kafkalite.Store, tmp_path: Path) -> None:
    jobs = fill(store, [b"%d" % number for number in range(100)] + [b"gate-%d" % number for number in range(20)])
    queue = store.share_group("g", jobs)

    with running(queue, handlers.concurrent, concurrency=4):
        # The worker finishes the 100 quick jobs, and then waits at four of the 20 gates.
        until(lambda: len(values("began")) == 104)
        with store.share_group("g", jobs) as other:
            assert len(other.poll(max_records=100)) == 16

        queue.stop()
        (tmp_path / "release").touch()

    assert sorted(values("began")) == sorted(values("handled"))


@not_on_clusters
@both_kinds
def test_kills_under_concurrency_lose_nothing(store: kafkalite.Store, is_queue: bool, seed: int) -> None:
    store.topic("dead")
    partitions = [[b"%d-%03d" % (partition, offset) for offset in range(200)] for partition in range(6)]
    fill(store, *partitions)
    rng = random.Random(seed)
    killed_pids: set[int] = set()
    # All kills may hit the same record, which must not become a dead letter.
    max_kills = 4 if is_queue else MAX_CRASHES - 1

    def watch(status: PoolStatus) -> None:
        """Kill a busy worker after every 150 records."""
        busy_pids = [worker.pid for worker in status.workers if worker.pid and worker.in_flight]
        candidates = [pid for pid in busy_pids if pid not in killed_pids]
        is_kill_due = len(killed_pids) < max_kills and status.handled > 150 * (len(killed_pids) + 1)
        if candidates and is_kill_due:
            pid = rng.choice(candidates)
            killed_pids.add(pid)
            with suppress(ProcessLookupError):
                os.kill(pid, KILL)

    options = {"attempts": 9, "workers": 2, "concurrency": 3, "watch": watch, "watch_seconds": 0}
    run(store, handlers.concurrent, is_queue=is_queue, **options)

    assert killed_pids
    assert set(values("handled")) == {value.decode() for value in chain.from_iterable(partitions)}
    assert letters(store) == {}
    if not is_queue:
        for partition in range(len(partitions)):
            check_handled_in_order(partition)


def check_handled_in_order(partition: int) -> None:
    """Check that no record began before its predecessor was handled. The values have the form "PARTITION-OFFSET"."""
    prefix = f"{partition}-"
    first_unfinished_offset = 0
    for event, value, _ in events():
        if not value.startswith(prefix):
            continue

        offset = int(value.removeprefix(prefix))
        assert offset <= first_unfinished_offset, f"{value} began before the previous record was finished"
        if event == "handled":
            first_unfinished_offset = max(first_unfinished_offset, offset + 1)


@pytest.mark.full
@not_on_clusters
@both_kinds
def test_a_pool_does_not_wait_for_the_retry_of_a_deleted_record(store: kafkalite.Store, is_queue: bool) -> None:
    jobs = store.topic("jobs", key_index=True)
    jobs.append_many([b"bad", b"a"], keys=[b"deleted", b"kept"])
    new_group: Any = store.share_group if is_queue else store.consumer_group

    def delete_if_failed() -> bool:
        if not values("failed"):
            return False
        return jobs.delete_key(b"deleted") > 0

    with ThreadPoolExecutor() as threads:
        threads.submit(until, delete_if_failed)
        new_group("g", jobs).run(handlers.blocking, workers=1, until="end", backoff=60)

    assert values("began") == ["bad", "a"]
    assert values("handled") == ["a"]
