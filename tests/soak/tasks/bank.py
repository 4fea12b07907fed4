"""The application of `test_kills`. Each version has one more kind of step than the previous one."""

import asyncio
import os
import time

from kafkalite import DoNotRetry
from kafkalite.tasks import TaskContext, Tasks

STEPS = 4
KEYS = 7
LONG_SECONDS = 4
"""A task that takes this long is stopped by a cancellation. A step usually returns first."""
app = Tasks(os.environ["BANK_STORE"], max_lost_workers=20)


def book(context: TaskContext, entry: str) -> None:
    context.transaction.send("ledger", entry.encode(), key=context.id.encode())


def step(context: TaskContext, chain: int, number: int, padding: str) -> int:
    tx = context.transaction
    book(context, f"step {chain} {number}")
    if number + 1 < STEPS:
        steps[-1].using(transaction=tx).enqueue(chain, number + 1, padding)
    else:
        total = tx.get("totals", key := b"%d" % (chain % KEYS))
        tx.send("totals", b"%d" % (int(total.value or 0) + 1 if total else 1), key=key)
    time.sleep(0.05 if chain % 20 == 3 else 0)
    if chain % 10 == 1 and context.attempt == 1:
        raise OSError("once")
    if chain % 50 == 2 and number == 2:
        raise DoNotRetry
    return chain


steps = [
    app.task(name=f"step{version}", takes_context=True, retries=1, backoff=0.1)(step)
    for version in range(int(os.environ["BANK_VERSION"]) + 1)
]


@app.task(name="index", takes_context=True, priority=1)
async def index(context: TaskContext) -> None:
    book(context, "index")


@app.task(name="audit", takes_context=True, priority=1)
def audit(context: TaskContext) -> None:
    book(context, "audit")
    time.sleep(LONG_SECONDS)


@app.task(name="download", takes_context=True, priority=1)
async def download(context: TaskContext) -> None:
    book(context, "download")
    await asyncio.sleep(LONG_SECONDS)


@app.task(name="tick", takes_context=True, priority=1, cron="*/2 * * * * *")
def tick(context: TaskContext) -> None:
    book(context, "tick")
