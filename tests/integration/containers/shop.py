"""An application with one task."""

import os

from kafkalite.tasks import TaskContext, Tasks

app = Tasks(os.environ["STORE"])


@app.task(takes_context=True, name="ship")
def ship(context: TaskContext, number: int) -> int:
    context.transaction.send(app.store.topic("shipped", value=int), number)
    return number
