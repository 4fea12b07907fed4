"""A store of release 0.1.0 keeps its dead letters and failed tasks after the upgrade."""

from contextlib import closing
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage import catalog, delayed, old_defaults
from kafkalite.storage.old_defaults import DAY_MS
from kafkalite.system.clock import now_ms
from kafkalite.tasks import Tasks, retention
from kafkalite.tasks.topics import id_of, key_of
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import DAY, LARGE_TEXT, declare


def make_old(store: kafkalite.Store) -> None:
    engine_of(store).decide(lambda _: catalog.appends_of([(catalog.KEEPS_FAILURES, None)]))


def retention_days(path: Path, name: str) -> float | None:
    with kafkalite.connect(path) as store:
        retention_ms: int = store.topic(name, create=False).settings["retention_ms"]
    return None if retention_ms == -1 else retention_ms / DAY_MS


@pytest.mark.parametrize(
    ("name", "old_days", "new_days"),
    [("g.dead-letters", 30, None), ("g.dead-letters", 31, 31), ("orders", 30, 30), ("orders.failed", 7, 7)],
)
def test_only_the_old_default_is_lifted(path: Path, name: str, old_days: int, new_days: int | None) -> None:
    with kafkalite.connect(path) as store:
        store.topic(name, retention_ms=old_days * DAY_MS)
        make_old(store)

    assert retention_days(path, name) == new_days


def test_a_retention_that_is_set_in_a_new_store_stays(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("g.dead-letters", retention_ms=30 * DAY_MS)

    assert retention_days(path, "g.dead-letters") == 30


def test_a_retention_that_is_set_after_the_lift_stays_also_in_a_copy(path: Path, tmp_path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("g.dead-letters", retention_ms=30 * DAY_MS)
        make_old(store)
    with kafkalite.connect(path) as store:
        store.topic("g.dead-letters").alter(retention_ms=30 * DAY_MS)
        store.compact()
        store.backup(tmp_path / "copy.klite")
    kafkalite.vacuum(path)

    assert retention_days(path, "g.dead-letters") == 30
    assert retention_days(tmp_path / "copy.klite", "g.dead-letters") == 30


def test_the_cleaner_lifts_the_retention_if_opening_could_not(path: Path, manual_clock: ManualClock) -> None:
    with kafkalite.connect(path) as store:
        store.topic("g.dead-letters", retention_ms=30 * DAY_MS).append(b"invoice")
        make_old(store)
    manual_clock.suspend(400 * DAY)

    with patch.object(old_defaults, "lift"):
        store = kafkalite.connect(path)
    with store:
        store.compact()
        assert [letter.value for letter in store.topic("g.dead-letters").read()] == [b"invoice"]


@pytest.mark.parametrize(("old_days", "new_days"), [(7, None), (500, 500)])
def test_failed_tasks_keep_their_arguments_even_if_their_tombstones_are_overdue(
    path: Path, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch, old_days: int, new_days: int | None
) -> None:
    with closing(Tasks(path)) as app:
        topics = app.task_store.topics
        topics.results["FAILED"].alter(retention_ms=old_days * DAY_MS)
        task = declare(app, lambda text: len(text))  # noqa: PLW0108
        task.enqueue(LARGE_TEXT)
        app.run_due()
        failed_ids = {task.enqueue(LARGE_TEXT).id for _ in range(3)}
        for task_id in failed_ids:
            app.task_store.cancel(task_id)
            with app.store.transaction() as tx:
                retention.expire_arguments(topics, tx, key_of(task_id), now_ms(), timedelta(7))
        make_old(app.store)
    manual_clock.suspend(400 * DAY)
    monkeypatch.setattr(delayed, "ROWS_PER_CHUNK", 2)

    with kafkalite.connect(path) as store:
        store.compact()

    assert retention_days(path, "tasks.failed") == new_days
    assert retention_days(path, "tasks.successful") == 7
    with closing(Tasks(path)) as app:
        assert set(map(id_of, app.task_store.topics.arguments.items())) == failed_ids
        assert app.task_store.topics.arguments.scheduled_count() == 0
        assert {app.task_store.retry(task_id) for task_id in failed_ids} == failed_ids
