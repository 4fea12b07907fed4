"""Due times. The expected ones are those of Debian's cron."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest

from kafkalite.tasks import Tasks, cron
from tests.unit.tasks.kit import declare, redeployed

Tick = Callable[..., list[str]]


@pytest.fixture
def tick(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> Tick:
    def advance(time: str, *expressions: str, finishes: bool = True) -> list[str]:
        """Start a pool for each expression at a time of 2026 in UTC. Return the due times of the unfinished runs."""
        monkeypatch.setattr(cron, "now", lambda: datetime.fromisoformat(f"2026-{time}Z"))
        for expression in expressions:
            declare(pool := redeployed(app), lambda: None, cron=expression, timezone="Europe/Berlin")
            pool._schedules[0].advance(app.task_store)
        found = [f"{one.run_after:%m-%d %H:%M}" for one in app.task_store.find("READY")]
        if finishes:
            pool.run_due(skip_delays=True)
        return found

    return advance


@pytest.mark.parametrize(
    ("day", "expression", "expected"),
    [
        ((10, 25), "30 2 * * *", ["00:30"]),
        ((10, 25), "30 * * * *", ["00:30", "01:30", "02:30"]),
        ((3, 29), "30 2 * * *", ["01:00"]),
    ],
)
def test_each_due_time_runs_once_when_the_clocks_change(
    tick: Tick, day: tuple[int, int], expression: str, expected: list[str]
) -> None:
    times = [datetime(2026, *day, tzinfo=UTC) + timedelta(minutes=10 * step) for step in range(18)]
    assert [due[6:] for time in times for _ in range(2) for due in tick(f"{time:%m-%d %H:%M}", expression)] == expected


def test_missed_runs_collapse_and_an_unfinished_run_skips_the_next(tick: Tick) -> None:
    hourly = "0 * * * *"
    assert tick("01-01 00:30", hourly, hourly) == []
    assert tick("01-09 00:30", hourly, hourly, finishes=False) == ["01-01 01:00"]
    assert tick("01-09 01:00", hourly) == ["01-01 01:00"]
    assert tick("01-09 01:59", hourly) == []
    assert tick("01-09 02:00", hourly) == ["01-09 02:00"]
    assert tick("01-09 01:00", hourly) == tick("01-09 02:00", hourly) == []  # a host whose clock is late


def test_a_changed_schedule_starts_when_it_is_first_seen(tick: Tick) -> None:
    old, new = "0 9 * * *", "0 3,9 * * *"
    assert tick("01-01 00:00", old) == tick("01-01 05:00", new, old, new) == []
    assert (tick("01-01 08:00", old), tick("01-01 08:00", new)) == (["01-01 08:00"], [])
    assert tick("01-02 02:00", old, new) == ["01-02 02:00"]
