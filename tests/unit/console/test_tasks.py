"""The operations of the console's tasks page."""

from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Literal

import pytest

from kafkalite.console.tasks import TaskOperations
from kafkalite.tasks import Tasks
from tests.kit.cost import assert_flat, metered
from tests.unit.tasks.kit import declare, lose_worker


def test_a_running_task_can_be_canceled(tmp_path: Path) -> None:
    with closing(Tasks(tmp_path / "jobs.klite")) as app:
        result = declare(app, lambda: 1).enqueue()
        lose_worker(app, result)
        page = TaskOperations(app.store)

        changed_count = page.change_tasks("tasks", "cancel", [result.id, "unknown"])

        (row,) = page.tasks("RUNNING", "", "")["rows"]
        assert changed_count == 1
        assert result.state.reason in row
        assert "not stopped" in result.state.reason
        assert "waiting_for" in page.task("tasks", result.id)


def test_a_large_backlog_is_not_read_and_hides_no_other_status(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.tasks.counting.MAX_COUNTED", 2)
    monkeypatch.delattr("kafkalite.tasks.topics.TaskTopics.all_unfinished")
    with closing(Tasks(tmp_path / "jobs.klite")) as app:
        task = declare(app, lambda: 1)
        canceled, running, older, newer = (task.enqueue() for _ in range(4))
        canceled.cancel()
        lose_worker(app, running)
        task.using(run_after=timedelta(days=1)).enqueue()

        page = TaskOperations(app.store).tasks("READY", "", "")

        assert page["counts"] == {"READY": 5, "RUNNING": 1, "SUCCESSFUL": 0, "FAILED": 1}
        assert page["is_ready_estimated"]
        assert not page["is_failed_capped"]
        assert [row[0] for row in page["rows"]] == [newer.id, older.id]
        assert TaskOperations(app.store).tasks("READY", "", "other")["rows"] == []


def test_many_failures_are_capped_and_are_no_backlog(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.tasks.counting.MAX_COUNTED", 2)
    with closing(Tasks(tmp_path / "jobs.klite")) as app:
        task = declare(app, lambda: 1)
        task.enqueue()
        for _ in range(3):
            task.enqueue().cancel()
        with app.store.share_group("tasks", ["tasks.queue.default.normal"]) as worker:
            waiting, *finished = worker.poll(max_records=4)
            worker.defer(waiting, 600)
            for record in finished:
                worker.accept(record)

        page = TaskOperations(app.store).tasks("FAILED", "", "")

        assert page["counts"] == {"READY": 1, "RUNNING": 0, "SUCCESSFUL": 0, "FAILED": 2}
        assert page["is_failed_capped"]
        assert not page["is_ready_estimated"]


@pytest.mark.parametrize(("status", "name"), [("READY", ""), ("RUNNING", ""), ("FAILED", ""), ("FAILED", "other")])
def test_the_cost_does_not_grow_with_retried_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: Literal["READY", "RUNNING", "FAILED"], name: str
) -> None:
    monkeypatch.setattr("kafkalite.tasks.counting.MAX_COUNTED", 4)
    monkeypatch.setattr("kafkalite.tasks.counting.MAX_STATES_READ", 4)
    # A reader's read-ahead is bounded too. Both sizes must exceed it, because it is counted.
    monkeypatch.setattr("kafkalite.local.read.log_reader.LOOKUP_ROWS", 8)
    with metered() as cost_of, closing(Tasks(tmp_path / "jobs.klite")) as app:
        page = TaskOperations(app.store)
        topics = app.task_store.topics
        costs = []

        # A task that has been retried, and has then finished, leaves a record and a tombstone in both topics.
        for task_count in (10, 200):
            for number in range(task_count):
                for topic in (topics.states, topics.results["FAILED"]):
                    topic.append(b"{}", key=b"%d" % number)
                    topic.append(None, key=b"%d" % number)
            page.tasks(status, "", name)
            costs.append(cost_of(lambda: page.tasks(status, "", name)))

        assert_flat(*costs, slack=500)  # A lookup by time scans a few index rows.


def test_a_capped_page_has_the_newest_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kafkalite.tasks.counting.MAX_COUNTED", 3)
    monkeypatch.setattr("kafkalite.tasks.counting.MAX_STATES_READ", 3)
    with closing(Tasks(tmp_path / "jobs.klite")) as app:
        task = declare(app, lambda: 1)
        oldest, retried, newest = (task.enqueue() for _ in range(3))
        oldest.cancel()
        retried.cancel()
        retried.retry()
        newest.cancel()

        page = TaskOperations(app.store).tasks("FAILED", "", "")

        assert page["counts"]["FAILED"] == 1
        assert page["is_failed_capped"]
        assert page["is_ready_estimated"]
        assert page["is_list_partial"]
        assert [row[0] for row in page["rows"]] == [newest.id]
