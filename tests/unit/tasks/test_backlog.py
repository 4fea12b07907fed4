"""A backlog drains, and gives its space back."""

import os
from contextlib import closing, suppress
from datetime import timedelta
from pathlib import Path

import pytest

from kafkalite import StoreFullError
from kafkalite.tasks import Tasks
from tests.kit.manual_clock import ManualClock

pytestmark = pytest.mark.slow
TTL = timedelta(seconds=1)


def mail(body: str) -> None:
    """Do nothing."""


@pytest.mark.parametrize("size", [240, 15_000])
def test_a_full_backlog_drains_repeatedly(tmp_path: Path, manual_clock: ManualClock, size: int) -> None:
    config, counts = {"max_store_bytes": 8 << 20, "durability": "none"}, [0, 0]
    with closing(Tasks(tmp_path / "jobs.klite", config=config, result_ttl=TTL)) as app:
        task = app.task(mail)
        for cycle in range(2):
            with suppress(StoreFullError):
                while True:
                    task.enqueue(os.urandom(size).hex())
                    counts[cycle] += 1
            assert app.run_due() == counts[cycle] > 0.9 * counts[0]
            queue = app.task_store.topics.queue("default", "normal")
            queue.delete_records(before=queue.end_offsets())  # as the acknowledgements of a pool do
            manual_clock.advance(2)


def test_expired_arguments_leave_an_unbounded_store(tmp_path: Path, manual_clock: ManualClock) -> None:
    with closing(Tasks(tmp_path / "jobs.klite", result_ttl=TTL)) as app:
        app.task(mail).enqueue(os.urandom(15_000).hex())
        app.store.compact()
        app.run_due()
        manual_clock.advance(60)
        assert not list(app.store.topic("tasks.arguments").read())
