"""The topics of tasks cannot be repartitioned, because tasks are looked up only in partition 0."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import InvalidTopicError
from kafkalite.tasks import Tasks
from tests.conftest import OpenStore
from tests.unit.tasks.kit import declare


def test_every_topic_of_tasks_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "tasks.klite"
    app = Tasks(path, prefix="my.jobs")
    declare(app, lambda: 1).enqueue()
    topics = app.task_store.topics
    names = {topics.queue("mail.out", "low").name}
    names.update(name for name in app.store.topics() if name.startswith("my.jobs."))
    app.close()

    for name in names:
        with pytest.raises(InvalidTopicError, match=r"prefix 'my\.jobs'"):
            kafkalite.repartition(path, name, 3)

    app = Tasks(path, prefix="my.jobs")
    declare(app, lambda: 1)
    assert app.run_due() == 1
    app.close()


@pytest.mark.parametrize("name", ["tasks.progress", "orders.failed"])
def test_a_topic_with_a_similar_name_is_repartitioned(open_store: OpenStore, tmp_path: Path, name: str) -> None:
    path = tmp_path / "tasks.klite"
    app = Tasks(path)
    declare(app, lambda: 1).enqueue()
    app.store.topic(name)
    app.close()

    kafkalite.repartition(path, name, 3)

    assert open_store(path).topic(name).partition_count == 3
