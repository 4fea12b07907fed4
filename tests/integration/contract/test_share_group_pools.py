"""The worker pools of share groups behave the same on a store and on a kafkalite server."""

from pathlib import Path

import pytest

import kafkalite
from tests.integration.workers import worker_handlers as handlers
from tests.integration.workers.kit import headers
from tests.integration.workers.worker_handlers import values
from tests.unit.contract.kit import blocking_only, over

pytestmark = [
    over(clusters="the share consumer cannot renew locks, so run() is refused", memory="same as a directory"),
    blocking_only("asyncio has no `run`"),
]


@pytest.fixture(autouse=True)
def _event_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(handlers.DIRECTORY, str(tmp_path))


@pytest.mark.parametrize(
    ("handler", "job_timeout", "message"),
    [(handlers.fail_at_bad, None, "this one is bad"), (handlers.die_of_bad, None, ""), (handlers.hang_at_bad, 1, "")],
    ids=["raises", "is_killed", "times_out"],
)
def test_a_failing_job_becomes_a_dead_letter_without_waiting_for_its_lock(
    store: kafkalite.Store, handler: object, job_timeout: float | None, message: str
) -> None:
    assert callable(handler)
    jobs = store.topic("jobs")
    dead = store.topic("dead")
    jobs.append_many([b"bad", b"c"])
    queue = store.share_group("g", jobs, max_delivery_count=2, acquire_timeout_ms=3_600_000, dead_letter=dead)

    queue.run(handler, backoff=0.1, job_timeout=job_timeout, until="end")

    assert sorted(values("began")) == ["bad", "bad", "c"]
    assert values("handled") == ["c"]

    (letter,) = dead.read()
    assert letter.value == b"bad"
    assert headers(letter)["delivery.count"] == "2"
    assert message in headers(letter).get("message", "")


@pytest.mark.full
def test_a_job_that_outlasts_its_lock_runs_once(store: kafkalite.Store) -> None:
    store.topic("jobs").append_many([b"slow", b"b"])

    store.share_group("g", "jobs", acquire_timeout_ms=100).run(handlers.take_long_at_slow, workers=2, until="end")

    assert sorted(values("began")) == ["b", "slow"]
    assert sorted(values("handled")) == ["b", "slow"]


def test_a_failed_job_is_kept_by_default_and_can_be_resent(store: kafkalite.Store) -> None:
    store.topic("jobs").append(b"bad")
    queue = store.share_group("g", "jobs")

    queue.run(handlers.fail_at_bad, retries=0, until="end")
    kafkalite.resend(store, "g.dead-letters")
    queue.run(handlers.handle, until="end")

    assert values("handled") == ["bad"]


def test_an_undecodable_job_is_kept_after_its_topics_size_limit_was_raised(store: kafkalite.Store) -> None:
    jobs = store.topic("jobs", max_message_bytes=1000)
    store.share_group("g", jobs).run(handlers.handle, until="end")
    jobs.alter(max_message_bytes=3_000_000)
    jobs.append(bytes(2_000_000))

    store.share_group("g", store.topic("jobs", value=kafkalite.JSON)).run(handlers.handle, until="end")
    kafkalite.resend(store, "g.dead-letters")

    assert [len(job.value) for job in jobs.read()] == [2_000_000, 2_000_000]


def test_a_job_that_would_expire_before_its_retry_is_kept_by_default(store: kafkalite.Store) -> None:
    store.topic("jobs", retention_ms=3_600_000).append(b"bad")

    store.share_group("g", "jobs").run(handlers.fail_at_bad, backoff=7200, until="end")

    assert [letter.value for letter in store.topic("g.dead-letters").read()] == [b"bad"]
