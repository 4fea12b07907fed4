"""Pass the id of a request from the code that enqueues a task to the task."""

import contextlib
import contextvars
from collections.abc import Iterator

from kafkalite import interceptors
from kafkalite.interceptors import AttemptInfo, SendInfo
from kafkalite.tasks import Tasks

request_id = contextvars.ContextVar("request_id", default="")


def add_request_id(_send: SendInfo) -> dict[str, str]:
    """Return the header for a record or a task that is being sent."""
    return {"request-id": request_id.get()}


@contextlib.contextmanager
def restore_request_id(attempt: AttemptInfo) -> Iterator[None]:
    """Set the sender's request id while a pool handles records, or a task runs."""
    headers = attempt.records[0].headers if attempt.records else attempt.task_headers
    encoded_id = dict(headers).get("request-id") or b""
    with request_id.set(encoded_id.decode()):
        yield


interceptors.add("request-id", on_send=add_request_id, around_attempt=restore_request_id)
app = Tasks("jobs.klite")


@app.task(name="greet")
def greet() -> str:
    """Return a greeting that shows the request id."""
    return f"hello from {request_id.get()}"


if __name__ == "__main__":
    with request_id.set("request-7"):
        greeting = greet.enqueue()

    app.run_due()  # runs the task in this process
    print(greeting.get())
    app.close()
