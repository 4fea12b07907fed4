"""The keys of the `running` topic, called *slots*, are reused, so their number stays near that of concurrent tasks."""

from kafkalite.tasks import Tasks, running
from tests.unit.tasks.kit import declare, deliver, lose_worker


def test_slots_are_reused_and_only_idle_ones_are_removed(app: Tasks) -> None:
    topics = app.task_store.topics
    task = declare(app, lambda: 1)
    started = task.enqueue()
    lose_worker(app, started)

    for _ in range(3):
        deliver(app, task.enqueue())
    assert len(list(topics.running.items())) == 2

    running.remove_idle_slots(topics)
    assert [slot.value for slot in topics.running.items()] == [started.id.encode()]
