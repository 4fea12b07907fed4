"""A program whose handlers and tasks fail in many ways. Each process appends its Sentry events to a file."""

import asyncio
import json
import os
import time
from pathlib import Path
from typing import Any

import sentry_sdk
from sentry_sdk.transport import Transport

from kafkalite.contrib.sentry import KafkaliteIntegration
from kafkalite.tasks import Tasks

SECRET = "-".join(["card", "4242"])  # noqa: FLY002  (events quote the source code)
USERS = [f"user-{number}" for number in range(20)]
"""More than the log's limit on similar lines."""


class FileTransport(Transport):
    """Like the real transport, it loses the events that are still queued when its process is killed."""

    def __init__(self, options: Any) -> None:
        super().__init__(options)
        self.queued: list[Any] = []

    def capture_envelope(self, envelope: Any) -> None:
        event = envelope.get_event()
        if event is not None:
            self.queued.append(event)

    def flush(self, timeout: float, callback: Any = None) -> None:
        with Path(f"events-{os.getpid()}.jsonl").open("a") as file:
            while self.queued:
                print(json.dumps(self.queued.pop()), file=file)


sentry_sdk.init(
    "http://key@localhost/1",
    transport=FileTransport,
    integrations=[KafkaliteIntegration()],
    auto_enabling_integrations=False,  # They would import every framework that the other tests need.
)
app = Tasks("shop.klite")


def fail_for(user: str, card: str) -> None:
    """Raise an exception that names the user. "nobody" sets none, so the scope must not have an earlier one."""
    if user != "nobody":
        sentry_sdk.set_user({"id": user})
    raise LookupError(user)


@app.task(name="charge", retries=1, backoff=0)
def charge(user: str, card: str) -> None:
    fail_for(user, card)


@app.task(name="hang", timeout=0.2)
def hang() -> None:
    sentry_sdk.set_user({"id": "sleeper"})
    time.sleep(60)


def handle(record: Any) -> None:
    fail_for(record.key.decode(), record.value)


async def handle_async(record: Any) -> None:
    try:
        handle(record)
    finally:
        await asyncio.sleep(0.01)  # Other attempts set their users meanwhile.


def crash(_record: Any) -> None:
    os._exit(1)


if __name__ == "__main__":
    store = app.store
    names = [*USERS, "nobody"]
    orders = store.topic("orders")
    orders.append_many([SECRET.encode()] * len(names), keys=[name.encode() for name in names])
    for name in names:
        charge.enqueue(name, SECRET)
    hang.enqueue()
    poison = store.topic("poison")
    poison.append(b"")

    app.run(burst=True)
    store.consumer_group("blocking", orders).run(handle, retries=1, backoff=0, on_error="skip", until="end")
    store.share_group("async", orders).run(handle_async, concurrency=8, retries=1, backoff=0, until="end")
    store.share_group("crashing", poison).run(crash, retries=0, until="end")
    store.share_group("decoding", store.topic("orders", value=int)).run(handle, until="end")

    # With on_error="raise", the first record ends this program with a `WorkerError`.
    store.consumer_group("stopping", orders).run(handle, retries=1, backoff=0, until="end")
