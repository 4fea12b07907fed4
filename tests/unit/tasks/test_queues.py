"""The topics that a pool reads."""

import pytest

from kafkalite.tasks import Tasks
from kafkalite.tasks.queues import Subscription
from tests.unit.tasks.kit import declare


@pytest.mark.parametrize("finds_queues", [False, True])
def test_a_pool_without_named_queues_finds_a_new_one(app: Tasks, finds_queues: bool) -> None:
    subscription = Subscription(app.task_store.topics, ["default"], finds_queues=finds_queues)

    declare(app, lambda: 1, queue_name="later").enqueue()

    assert ("tasks.queue.later.normal" in subscription.current_names()) == finds_queues
    assert (subscription.changed_group() is not None) == finds_queues
    assert subscription.changed_group() is None
