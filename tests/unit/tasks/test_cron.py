"""Due times, and what deploys and wrong clocks do to them. The expected due times are those of Debian's cron."""

import re
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import pytest

from kafkalite.errors import ConfigError, StoreBusyError
from kafkalite.system import clock
from kafkalite.tasks import Tasks, cron
from kafkalite.tasks.state import encode, new_state
from tests.unit.tasks.kit import declare, lose_worker, redeployed, throw

HOURLY = "0 * * * *"
NIGHTLY = "0 3 * * *"
PROGRESS_KEY = b'["cron","job"]'


class Site:
    """An application with the task "job", whose pools act at times of the test's choice. Times are in UTC."""

    def __init__(self, app: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
        self.app = app
        self._monkeypatch = monkeypatch
        declare(app, lambda: None)

    def set_clock(self, time: str, year: int = 2026) -> None:
        seconds = int(datetime.fromisoformat(f"{year}-{time}Z").timestamp())
        self._monkeypatch.setattr(clock, "wall_ns", lambda: seconds * 10**9)

    def start_pool(
        self, time: str, expression: str | None, *, year: int = 2026, queues: list[str] | None = None, **options: Any
    ) -> cron.Scheduler:
        """Start a pool, whose code may have no schedule. It counts as stopped unless the test passes it to `tick`."""
        self.set_clock(time, year)
        code = redeployed(self.app)
        if expression:
            declare(code, lambda: None, cron=expression, **options)
        pool = cron.Scheduler(self.app.task_store, code._schedules, queues)
        pool.tick()
        return pool

    def tick(self, time: str, *pools: cron.Scheduler) -> None:
        self.set_clock(time)
        for pool in pools:
            pool.tick()

    def finish_runs(self) -> list[str]:
        """Run the enqueued tasks, and return their due times."""
        due_times = [f"{state.run_after:%m-%d %H:%M}" for state in self.app.find("READY")]
        self.app.run_due(skip_delays=True)
        return due_times


@pytest.fixture
def site(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> Site:
    return Site(app, monkeypatch)


@pytest.fixture
def warnings(caplog: pytest.LogCaptureFixture) -> Callable[[], str]:
    return lambda: "\n".join(record.getMessage() for record in caplog.records if record.levelname == "WARNING")


# Due times


@pytest.mark.parametrize(
    ("day", "expression", "expected"),
    [
        ("10-25", "30 2 * * *", ["00:30"]),
        ("10-25", "30 * * * *", ["00:30", "01:30", "02:30"]),
        ("03-29", "30 2 * * *", ["01:00"]),
    ],
)
def test_each_due_time_runs_once_when_the_clocks_change(
    site: Site, day: str, expression: str, expected: list[str]
) -> None:
    runs = []
    for minutes in range(0, 180, 10):
        for _ in range(2):
            site.start_pool(f"{day} {minutes // 60:02}:{minutes % 60:02}", expression, timezone="Europe/Berlin")
            runs += site.finish_runs()

    assert runs == [f"{day} {time}" for time in expected]


@pytest.mark.parametrize(
    ("nickname", "expected"),
    [
        ("@hourly", "2026-03-04 13:00"),
        ("@daily", "2026-03-05 00:00"),
        ("@midnight", "2026-03-05 00:00"),
        ("@weekly", "2026-03-08 00:00"),
        ("@monthly", "2026-04-01 00:00"),
        ("@yearly", "2027-01-01 00:00"),
        ("@ANNUALLY", "2027-01-01 00:00"),
    ],
)
def test_nicknames(nickname: str, expected: str) -> None:
    due = cron.Timetable(nickname, "UTC").first_after(datetime(2026, 3, 4, 12, 30, tzinfo=UTC))

    assert f"{due:%Y-%m-%d %H:%M}" == expected


@pytest.mark.parametrize(("nickname", "advice"), [("@reboot", "deploy script"), ("@often", "@daily")])
def test_other_nicknames_are_refused(app: Tasks, nickname: str, advice: str) -> None:
    with pytest.raises(ConfigError, match=f"{nickname}.*{advice}"):
        declare(app, lambda: None, cron=nickname)


def test_runs_that_were_missed_without_a_pool_collapse_into_one(site: Site) -> None:
    for time in ("01-01 00:30", "01-01 00:30", "01-09 00:30", "01-09 00:30"):
        site.start_pool(time, HOURLY)

    assert site.finish_runs() == ["01-01 01:00"]


def test_a_due_time_survives_an_outage(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    pool = site.start_pool("01-01 00:30", HOURLY)
    with monkeypatch.context() as patch:
        patch.setattr(site.app.task_store, "atomically", lambda _: throw(StoreBusyError("busy")))
        site.tick("01-01 01:00", pool)

    site.tick("01-01 01:20", pool)

    assert site.finish_runs() == ["01-01 01:00"]


# The previous run


def test_an_unfinished_run_skips_the_next_with_a_warning(site: Site, warnings: Callable[[], str]) -> None:
    pool = site.start_pool("01-01 00:30", HOURLY)
    site.tick("01-01 01:00", pool)
    (first,) = site.app.find("READY")

    site.tick("01-01 02:00", pool)
    assert re.search(rf"skips .*2026-01-01 02:00:00\+00:00, .*task job {first.id}", warnings())
    assert site.finish_runs() == ["01-01 01:00"]

    site.start_pool("01-01 02:59", HOURLY)
    assert site.finish_runs() == []

    site.tick("01-01 03:00", pool)
    assert site.finish_runs() == ["01-01 03:00"]


def test_the_warnings_about_a_hanging_run_are_limited(site: Site, warnings: Callable[[], str]) -> None:
    pool = site.start_pool("01-01 00:00:00", "* * * * * *")
    site.tick("01-01 00:00:01", pool)
    (first,) = site.app.find("READY")
    lose_worker(site.app, site.app.get_result(first.id))

    for second in range(2, 50):
        site.tick(f"01-01 00:00:{second:02}", pool)

    assert 1 <= warnings().count("is still RUNNING") <= 5


def test_a_blocked_run_is_replaced_only_by_one_that_differs(site: Site) -> None:
    old = cron.Schedule("job", HOURLY, "UTC", lambda due: new_state("job", b'[[],{"removed":1}]', run_after=due))
    for hour in range(5):
        site.set_clock(f"01-01 {hour:02}:00")
        old.advance(site.app.task_store)
        site.app.run_due()
    (blocked,) = site.app.find()
    assert blocked.blocked_by

    site.start_pool("01-01 05:00", HOURLY)

    assert site.finish_runs() == ["01-01 05:00"]
    assert site.app.get_result(blocked.id).state.is_canceled


# Deploys


def test_a_changed_schedule_starts_when_it_is_first_seen(site: Site) -> None:
    old = site.start_pool("01-01 00:00", "0 9 * * *")
    new = site.start_pool("01-01 05:00", "0 3,9 * * *")
    site.tick("01-01 05:00", old, new)
    assert site.finish_runs() == []

    site.tick("01-01 09:00", old)
    assert site.finish_runs() == ["01-01 09:00"]

    site.tick("01-01 09:00", new)
    assert site.finish_runs() == []

    site.tick("01-02 03:00", old, new)
    assert site.finish_runs() == ["01-02 03:00"]


@pytest.mark.parametrize("meanwhile", [None, "0 20 1 6 *"], ids=["removed", "changed"])
@pytest.mark.parametrize("is_rolling", [False, True])
def test_a_restored_schedule_starts_from_now(
    site: Site, warnings: Callable[[], str], meanwhile: str | None, is_rolling: bool
) -> None:
    old = site.start_pool("03-01 12:00", NIGHTLY)
    new = site.start_pool("03-01 13:00", meanwhile)
    if is_rolling:
        site.tick("03-01 13:01", new, old)
        site.tick("03-02 03:00", new)

    restored = site.start_pool("04-01 14:00", NIGHTLY)
    assert site.finish_runs() == []
    assert "job starts from now" in warnings()

    site.tick("04-02 03:00", restored)
    assert site.finish_runs() == ["04-02 03:00"]


def test_a_running_pool_keeps_its_schedule_however_long_it_is_suspended(site: Site) -> None:
    pool = site.start_pool("03-01 12:00", NIGHTLY)
    site.start_pool("03-01 13:00", None)

    site.tick("03-02 08:00", pool)

    assert site.finish_runs() == ["03-02 03:00"]


def test_pools_with_different_code_catch_up_after_all_were_down(site: Site) -> None:
    pool = site.start_pool("03-01 12:00", NIGHTLY)
    other = site.start_pool("03-01 13:00", None)
    site.tick("03-01 13:01", pool, other)

    site.start_pool("03-02 08:00", None)
    site.start_pool("03-02 08:01", NIGHTLY)

    assert site.finish_runs() == ["03-02 03:00"]


@pytest.mark.parametrize(("queue", "back_at"), [("default", "03-02 03:04"), ("mail", "03-09 12:00")])
def test_a_restart_beside_a_pool_with_other_code_loses_no_run(site: Site, queue: str, back_at: str) -> None:
    site.start_pool("03-01 12:00", NIGHTLY)
    other = site.start_pool("03-01 13:00", None, queues=[queue])
    site.tick("03-02 03:00", other)

    site.start_pool(back_at, NIGHTLY)

    assert site.finish_runs() == ["03-02 03:00"]


def test_idle_pools_with_different_code_write_nothing(site: Site) -> None:
    pools = [site.start_pool("03-01 12:00", expression) for expression in (NIGHTLY, "@daily", None)]
    site.tick("03-01 12:01", *pools)
    before = site.app.task_store.topics.keys.end_offsets()

    site.tick("03-01 18:00", *pools)

    assert site.app.task_store.topics.keys.end_offsets() == before


# Stored times


def test_a_host_whose_clock_is_late_repeats_no_run(site: Site, warnings: Callable[[], str]) -> None:
    site.start_pool("01-09 01:30", HOURLY)
    site.start_pool("01-09 02:00", HOURLY)
    assert site.finish_runs() == ["01-09 02:00"]

    late = site.start_pool("01-09 01:00", HOURLY)
    site.tick("01-09 02:00", late)

    assert site.finish_runs() == []
    assert "check the hosts' clocks" in warnings()


def test_a_running_pool_recovers_once_its_clock_is_corrected(site: Site) -> None:
    pool = site.start_pool("01-01 00:30", HOURLY, year=2090)
    site.set_clock("01-01 01:00", year=2090)
    pool.tick()

    site.tick("03-01 12:30", pool)
    site.tick("03-01 13:00", pool)

    assert site.finish_runs() == ["03-01 13:00"]


def progress_with(last_due: str = "2026-01-01T00:00:00Z", first_seen: str = "2026-01-01T00:00:00Z") -> bytes:
    return encode({"last_due": last_due, "first_seen": {f"{NIGHTLY} UTC": first_seen}})


IMPOSSIBLE = ["0001-01-01T00:00:00+14:00", "1970-01-01T00:00:00Z", "2026-03-03T00:00:00Z", "9999-12-31T23:59:59-12:00"]


@pytest.mark.parametrize(
    "stored",
    [
        b"\xff garbage",
        *(progress_with(last_due=time) for time in IMPOSSIBLE),
        *(progress_with(first_seen=time) for time in IMPOSSIBLE),
    ],
)
def test_an_impossible_progress_starts_from_now(site: Site, warnings: Callable[[], str], stored: bytes) -> None:
    other = site.start_pool("03-01 12:00", None)
    site.start_pool("03-01 12:00", NIGHTLY)
    site.app.task_store.topics.keys.append(stored, key=PROGRESS_KEY, partition=0)
    site.tick("03-01 14:00", other)

    pool = site.start_pool("03-01 14:00", NIGHTLY)
    assert site.finish_runs() == []
    assert "job starts from now" in warnings()

    site.tick("03-02 03:00", pool)
    assert site.finish_runs() == ["03-02 03:00"]
