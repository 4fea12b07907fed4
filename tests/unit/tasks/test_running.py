"""The keys of the `running` topic are reused, so their number stays near that of concurrent tasks."""

from kafkalite.tasks import Tasks, running
from tests.unit.tasks.kit import declare, deliver, lose_worker


def test_running_keys_are_reused_and_only_idle_ones_are_removed(app: Tasks) -> None:
    topics = app.task_store.topics
    task = declare(app, lambda: 1)
    started = task.enqueue()
    lose_worker(app, started)

    for _ in range(3):
        deliver(app, task.enqueue())
    assert len(list(topics.running.items())) == 2

    running.remove_idle_keys(topics)
    assert [record.value for record in topics.running.items()] == [started.id.encode()]
