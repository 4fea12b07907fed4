"""A pool's attempt covers a batch: `run_batches`, and `transactional=True`.

`fill` creates the topic "jobs" from a list of values for each partition. `pipeline_handlers` says what they mean.
"""

import re
import uuid
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import WorkerError
from tests.integration.contract.kit import everywhere, numbers, running
from tests.integration.workers import pipeline_handlers as handlers
from tests.integration.workers.kit import _event_directory, letters
from tests.integration.workers.worker_handlers import events, values
from tests.kit.manual_clock import until
from tests.unit.contract.kit import blocking_only, only
from tests.unit.workers.kit import fill

__all__ = ["_event_directory"]  # fixtures
pytestmark = blocking_only("asyncio has no `run`")
also_on_clusters = only("file", "served", "replicated", "plain", "kafka")
BURST: dict[str, Any] = {"until": "end", "retries": 1, "backoff": 0.01, "dead_letter": "dead"}


def group_of(store: kafkalite.Store, *partitions: list[bytes]) -> Any:
    store.topic("dead")
    store.topic("out")
    return store.consumer_group(f"stage-{uuid.uuid4().hex}", fill(store, *partitions))


def stored(store: kafkalite.Store, name: str) -> list[Any]:
    return [record.value for record in store.topic(name).read()]


def batch_sizes() -> list[int]:
    return [int(size) for size in values("batch")]


# Batches


@also_on_clusters
@pytest.mark.parametrize("handler", [handlers.load, handlers.load_async])
def test_a_failed_batch_is_halved_and_grows_again(store: kafkalite.Store, handler: Any) -> None:
    jobs = numbers(28)
    jobs[5] = b"bad"

    group_of(store, jobs).run_batches(handler, max_records=8, max_wait=30, **BURST)

    # Offsets 0-7 fail, 0-3 pass, 4-7 and 4-5 fail, 4 passes, and 5 has its two attempts.
    assert batch_sizes() == [8, 4, 4, 2, 1, 1, 1, 1, 2, 4, 8, 7]
    assert values("loaded") == [job.decode() for job in jobs if job != b"bad"]
    reasons = letters(store)
    assert list(reasons) == [b"bad"]
    assert re.search(r"\b2 times.*ValueError: this one is bad$", reasons[b"bad"])


@everywhere
@pytest.mark.parametrize(("poison", "reason"), [(b"crash", "killed its worker 3 times"), (b"hang", "job_timeout=1 s")])
def test_a_batch_that_ends_its_worker_is_halved(store: kafkalite.Store, poison: bytes, reason: str) -> None:
    group = group_of(store, [b"a", b"b", poison, b"c"])

    group.run_batches(handlers.load, max_wait=30, job_timeout=1, **BURST)

    assert batch_sizes()[:4] == [4, 2, 2, 1]
    assert values("loaded") == ["a", "b", "c"]
    assert reason in letters(store)[poison]


@pytest.mark.gate
@only("file")
def test_retry_after_delays_a_whole_batch_and_uses_no_attempt(store: kafkalite.Store) -> None:
    group_of(store, [b"a", b"later", b"b"]).run_batches(handlers.load, retries=0, until="end")

    assert batch_sizes() == [3, 3]


@everywhere
def test_a_batch_waits_until_it_is_full(store: kafkalite.Store) -> None:
    group = group_of(store, numbers(5))

    with running(group, handlers.load, method="run_batches", max_records=3, max_wait=600):
        until(lambda: len(values("loaded")) == 3)
        store.topic("jobs").append_many([b"a", b"b"])
        until(lambda: len(values("loaded")) == 6)

    assert batch_sizes() == [3, 3]


@only("file")
def test_a_batch_that_does_not_fill_runs_after_max_wait(store: kafkalite.Store) -> None:
    with running(group_of(store, numbers(2)), handlers.load, method="run_batches", max_wait=0.1):
        until(lambda: batch_sizes() == [2])


@only("file")
def test_an_undecodable_record_splits_its_batch(store: kafkalite.Store) -> None:
    group_of(store, [b"a", b"\xff", b"b"])
    group = store.consumer_group("g", store.topic("jobs", value=str))

    status = kafkalite.workers.run(group, len, max_records=10, **BURST)

    assert status.handled == 2
    assert stored(store, "dead") == [b"\xff"]


# Transactions


@also_on_clusters
@pytest.mark.parametrize(
    ("handler", "concurrency"),
    [
        (handlers.copy, 1),
        pytest.param(handlers.copy, 2, marks=pytest.mark.full),
        pytest.param(handlers.copy_async, 2, marks=pytest.mark.full),
        pytest.param(handlers.copy_batch, 1, marks=pytest.mark.full),
        (handlers.copy_batch_async, 2),
    ],
)
def test_the_output_of_each_good_record_is_stored_once(store: kafkalite.Store, handler: Any, concurrency: int) -> None:
    group = group_of(store, [b"a", b"bad", b"flaky", b"crash", b"later", b"b"], numbers(30))
    run = group.run_batches if "batch" in handler.__name__ else group.run

    run(handler, transactional=True, concurrency=concurrency, **BURST)

    output = stored(store, "out")
    assert [value for value in output if value.isdigit()] == numbers(30)
    assert [value for value in output if not value.isdigit()] == [b"a", b"flaky", b"later", b"b"]
    assert stored(store, "dead") == [b"bad", b"crash"]


@only("file")
def test_the_records_before_a_failure_are_committed_when_it_stops_the_pool(store: kafkalite.Store) -> None:
    group = group_of(store, [b"a", b"b", b"bad", b"c"])

    with pytest.raises(WorkerError, match="offset 2 failed once"):
        group.run(handlers.copy, transactional=True, retries=0)

    assert stored(store, "out") == [b"a", b"b"]


@only("file")
def test_slow_records_do_not_wait_for_the_rest_of_their_batch(store: kafkalite.Store, tmp_path: Path) -> None:
    group = group_of(store, [b"slow-1", b"slow-2", b"gate"])

    with running(group, handlers.copy, transactional=True):
        until(lambda: "gate" in values("began"))
        output = stored(store, "out")
        (tmp_path / "release").touch()

    assert b"slow-1" in output


@pytest.mark.gate
@everywhere
@pytest.mark.parametrize("is_async", [False, True])
def test_the_transaction_encloses_its_handler(store: kafkalite.Store, target: str, is_async: bool) -> None:
    counts = store.topic("counts", key=str, value=int, key_index=True)
    counts.append(0, key="total")
    group = group_of(store, [*numbers(100), b"append"])
    handler: Any = handlers.count_through_async_topic if is_async else handlers.count_through_topic
    lifespan: Any = handlers.open_async_counts if is_async else handlers.open_counts
    options: Any = {"retries": 0, "dead_letter": store.topic("dead"), "until": "end"}

    group.run(handler, transactional=True, lifespan=partial(lifespan, target), **options)

    assert [record.value for record in counts.items()] == [100]
    assert stored(store, "dead") == [b"append"]


@everywhere
def test_conflicts_and_errors_after_outdated_reads_use_no_attempt(store: kafkalite.Store, target: str) -> None:
    counts = store.topic("counts", key=str, value=int, key_index=True)
    counts.append(0, key="total")
    group = group_of(store, [b"overtaken-raises", b"overtaken", *numbers(98)], numbers(100))
    lifespan = partial(handlers.open_counts, target)

    group.run(handlers.count, transactional=True, lifespan=lifespan, concurrency=2, retries=0, until="end")

    assert [record.value for record in counts.items()] == [200]


@pytest.mark.gate
@also_on_clusters
def test_an_unknown_outcome_is_resolved(store: kafkalite.Store) -> None:
    group = group_of(store, numbers(6))
    options = {"max_records": 2, "max_wait": 30, "retries": 0, "until": "end"}

    group.run_batches(handlers.copy_batch, transactional=True, lifespan=handlers.losing_responses, **options)

    assert values("began") == ["0", "1", "0", "1", "2", "3", "4", "5"]
    assert stored(store, "out") == numbers(6)


@pytest.mark.gate
@only("file")
def test_a_record_whose_transaction_can_never_commit_fails_alone(store: kafkalite.Store) -> None:
    group = group_of(store, [b"a", b"commit", b"b", b"abort", b"c", b"conflict", b"d"])

    group.run(handlers.misuse, transactional=True, **BURST | {"retries": 0})

    reasons = letters(store)
    assert stored(store, "out") == [b"a", b"b", b"c", b"d"]
    assert "remove commit()" in reasons[b"commit"]
    assert "tx.abort()" in reasons[b"abort"]
    assert "OffsetConflictError" in reasons[b"conflict"]


@only("file", "served")
def test_a_send_without_await_is_committed_or_fails_its_record(store: kafkalite.Store) -> None:
    group = group_of(store, [b"a", b"bad", b"b"])

    group.run(handlers.copy_without_await, transactional=True, **BURST | {"retries": 0})

    assert stored(store, "out") == [b"a", b"b"]
    assert "UnknownPartitionError" in letters(store)[b"bad"]


@only("file")
def test_max_jobs_counts_the_calls_in_a_transaction(store: kafkalite.Store) -> None:
    group_of(store, numbers(5)).run(handlers.copy, transactional=True, max_jobs=3, **BURST)

    calls_by_pid = Counter(pid for event, _, pid in events() if event == "began")
    assert list(calls_by_pid.values()) == [3, 2]


@only("file")
def test_a_commit_without_rights_stops_the_pool_and_fails_no_record(store: kafkalite.Store) -> None:
    group = group_of(store, numbers(3))

    with pytest.raises(WorkerError, match="not authorized to write"):
        group.run(handlers.copy, transactional=True, lifespan=handlers.refusing_commits, **BURST)

    assert stored(store, "dead") == []


@only("file")
def test_a_later_record_that_would_expire_while_it_is_deferred_gets_a_dead_letter(store: kafkalite.Store) -> None:
    group = group_of(store, [b"a", b"deferred", b"b"])
    store.topic("jobs").alter(retention_ms=3_600_000)

    group.run(handlers.misuse, transactional=True, **BURST)

    assert stored(store, "out") == [b"a", b"b"]
    assert stored(store, "dead") == [b"deferred"]


@only("file")
def test_the_next_worker_continues_to_halve_a_batch(store: kafkalite.Store) -> None:
    group = group_of(store, [b"bad", *numbers(3)])

    group.run_batches(handlers.load, max_jobs=2, **BURST)

    assert batch_sizes()[:4] == [4, 2, 1, 1]


@only("file")
@pytest.mark.parametrize("first", [b"guest", b"owner"])
def test_an_expected_key_offset_applies_to_the_earlier_calls_of_a_batch(store: kafkalite.Store, first: bytes) -> None:
    store.topic("seats", key_index=True)

    group_of(store, [first, b"second"]).run(handlers.reserve_seat, transactional=True, **BURST | {"retries": 0})

    assert stored(store, "seats") == [first]
    assert stored(store, "dead") == [b"second"]


@only("file")
def test_a_batch_whose_output_exceeds_the_store_is_halved(store: kafkalite.Store) -> None:
    group = group_of(store, numbers(50))
    store.alter(max_store_bytes=20_000_000)
    store.topic("out").alter(retention_bytes=2_000_000)

    group.run_batches(handlers.inflate, transactional=True, retries=0, until="end")

    assert batch_sizes()[:2] == [50, 25]
    assert store.topic("out").end_offsets() == {0: 50}
