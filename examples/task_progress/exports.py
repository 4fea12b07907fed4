"""A task that reports its progress in a topic."""

from kafkalite import Topic
from kafkalite.tasks import TaskContext, Tasks

WEEK_MS = 7 * 24 * 60 * 60 * 1000

app = Tasks("jobs.klite")


def progress() -> Topic[str, int]:
    """Open the topic that has each task's progress, in percent, under the task's id."""
    return app.store.topic("progress", key=str, value=int, key_index=True, retention_ms=WEEK_MS)


@app.task(takes_context=True)
def export(context: TaskContext, pages: int) -> None:
    """Export pages, and report the progress after each."""
    for page in range(1, pages + 1):
        # Export the page here.
        percent = 100 * page // pages
        progress().append(percent, key=context.id)
