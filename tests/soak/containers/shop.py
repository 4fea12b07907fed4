"""The task that every node's pool runs."""

from kafkalite.tasks import TaskContext, Tasks
from tests.soak.containers.model import store_name

app = Tasks(store_name(), max_lost_workers=100)


@app.task(takes_context=True, name="ship")
def ship(context: TaskContext, order: int) -> None:
    context.transaction.send(app.store.topic("shipped", value=int), order)
