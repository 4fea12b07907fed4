"""The application whose task notifies the passengers of a canceled flight. Each worker imports this module."""

import os
import signal
from typing import Literal

from examples.flights import STORE_VARIABLE
from kafkalite.tasks import TaskContext, Tasks

app = Tasks(os.environ[STORE_VARIABLE])
notices = app.store.topic("notices", value=int)


@app.task(takes_context=True, retries=2, backoff=0.1)
def notify(context: TaskContext, flight: int, fault: Literal["kill", "error"] | None) -> None:
    """Send a notice, which commits with the task's result. The first attempt then has the given fault."""
    context.transaction.send(notices, flight)

    # Each attempt adds its worker's id to the task's state, even if that worker is then killed.
    is_repeated_attempt = len(context.state.worker_ids) > 1
    if is_repeated_attempt:
        return

    if fault == "kill":
        if kill := getattr(signal, "SIGKILL", None):
            signal.raise_signal(kill)
        os._exit(1)  # Windows has no SIGKILL.
    if fault == "error":
        raise ConnectionError("the mail server is busy")
