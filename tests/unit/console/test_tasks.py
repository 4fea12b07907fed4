"""The operations of the console's tasks page."""

from contextlib import closing
from pathlib import Path

from kafkalite.console.tasks import TaskOperations
from kafkalite.tasks import Tasks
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
