"""Count the words of several files in parallel tasks, and report their total once."""

from dataclasses import dataclass
from pathlib import Path

from kafkalite import Topic, Transaction
from kafkalite.tasks import TaskContext, Tasks

app = Tasks("jobs.klite")


@dataclass
class Tally:
    """The number of files that are not counted yet, and the words of the others."""

    remaining: int
    words: int


def tallies() -> Topic[str, Tally]:
    """Open the topic that has the tally of each job."""
    return app.store.topic("tallies", key=str, value=Tally, key_index=True, cleanup_policy="compact")


def save(tx: Transaction, job_id: str, tally: Tally) -> None:
    """Store a tally, and enqueue the report if no file remains."""
    tx.send(tallies(), tally, key=job_id)
    if tally.remaining == 0:
        report.using(transaction=tx).enqueue(tally.words)


@app.task(takes_context=True)
def count_all(context: TaskContext, paths: list[str]) -> None:
    """Start a job, with a task for each file."""
    save(context.transaction, context.id, Tally(remaining=len(paths), words=0))
    for path in paths:
        count.using(transaction=context.transaction).enqueue(context.id, path)


@app.task(takes_context=True)
def count(context: TaskContext, job_id: str, path: str) -> None:
    """Count the words of one file."""
    words = len(Path(path).read_text().split())  # the expensive work
    collect.using(transaction=context.transaction).enqueue(job_id, words)


@app.task(takes_context=True)
def collect(context: TaskContext, job_id: str, words: int) -> None:
    """Add the words of one file to the job's tally."""
    latest = context.transaction.get(tallies(), job_id)
    assert latest is not None
    tally = Tally(remaining=latest.value.remaining - 1, words=latest.value.words + words)
    save(context.transaction, job_id, tally)


@app.task
def report(words: int) -> None:
    """Print the total."""
    print(f"{words} words")
