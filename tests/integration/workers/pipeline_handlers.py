"""Handlers for batches, transactions, order by key and timeouts. Events go where those of `worker_handlers` go.

The part of a record's value before any "-" says what to do:

    bad      raise an error               flaky    raise an error in the first call
    later    raise `RetryAfter` once      crash    kill the worker
    gate     wait for the file "release"  killer   kill the whole pool
    hang     sleep for a long time        late     return after two seconds
    slow     take 60 ms                   regex    hold the GIL for a long time
    spawn    wait for a subprocess that sleeps
    defer    raise a long `Defer` until the file "release" exists
"""

import asyncio
import contextlib
import contextvars
import os
import re
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from types import SimpleNamespace
from typing import Any

import kafkalite
from tests.integration.workers.worker_handlers import PATIENCE_S, directory, note, values
from tests.kit.procs import KILL

tenant = contextvars.ContextVar("tenant", default="unset")


def _note(event: str, text: object) -> None:
    note(event, SimpleNamespace(value=str(text).encode()))


def act(record: Any) -> None:
    note("began", record)
    value = record.value.decode()
    match value.partition("-")[0]:
        case "bad":
            raise ValueError("this one is bad")
        case "flaky" if values("began").count(value) == 1:
            raise ValueError("not yet")
        case "later" if values("began").count(value) == 1:
            raise kafkalite.RetryAfter(0.1)
        case "defer" if not (directory() / "release").exists():
            raise kafkalite.Defer(600)
        case "crash":
            os.kill(os.getpid(), KILL)
        case "killer" if sys.platform != "win32":
            os.killpg(0, KILL)
        case action:
            _take_time(action)
    note("handled", record)


def _take_time(action: str) -> None:
    if action == "gate":
        while not (directory() / "release").exists():
            time.sleep(0.01)
    elif action == "regex":
        re.match(r"(a+)+b", "a" * 60)
    elif action == "spawn":
        with subprocess.Popen([sys.executable, "-c", f"import time; time.sleep({PATIENCE_S})"]) as program:
            _note("spawned", program.pid)
    else:
        time.sleep({"hang": 10 * PATIENCE_S, "late": 2, "slow": 0.06}.get(action, 0))


async def act_async(record: Any) -> None:
    await asyncio.to_thread(act, record)


async def act_without_awaiting(record: Any) -> None:
    act(record)


async def act_in_loop(record: Any) -> None:
    """Block the event loop from a task that the handler has created, while a "gate" waits without blocking."""

    async def block() -> None:
        await asyncio.sleep(0.2)
        act(record)

    if record.value == b"gate":
        await act_async(record)
    else:
        await asyncio.create_task(block())


def act_with_limit(record: Any) -> None:
    """Give only the records that are meant to time out a limit."""
    is_limited = record.value.startswith((b"hang", b"late", b"spawn"))
    with kafkalite.workers.time_limit(0.5 if is_limited else None):
        act(record)


def load(records: Any) -> None:
    _note("batch", len(records))
    for record in records:
        act(record)
    for record in records:
        note("loaded", record)


async def load_async(records: Any) -> None:
    await asyncio.to_thread(load, records)


# These write before they act, so that a failure has something to abort.


def copy(record: Any, *, tx: Any) -> None:
    tx.send("out", record.value, partition=0)
    act(record)


async def copy_async(record: Any, *, tx: Any) -> None:
    await tx.send("out", record.value, partition=0)
    await act_async(record)


async def copy_without_await(record: Any, *, tx: Any) -> None:
    tx.send("out", record.value, partition=99 if record.value == b"bad" else 0)


def copy_batch(records: Any, *, tx: Any) -> None:
    tx.send_many("out", records.values, partition=0)
    load(records)


async def copy_batch_async(records: Any, *, tx: Any) -> None:
    await tx.send_many("out", records.values, partition=0)
    await load_async(records)


def misuse(record: Any, *, tx: Any) -> None:
    tx.send("out", record.value, expected_end_offset=999 if record.value == b"conflict" else None)
    if record.value == b"commit":
        tx.commit()
    elif record.value == b"abort":
        tx.abort()
    elif record.value == b"deferred":
        raise kafkalite.Defer(20 * 86400)


def reserve_seat(record: Any, *, tx: Any) -> None:
    expected_offset = None if record.value == b"owner" else -1
    tx.send("seats", record.value, key=b"seat", expected_key_offset=expected_offset)


def inflate(records: Any, *, tx: Any) -> None:
    _note("batch", len(records))
    tx.send_many("out", [os.urandom(400_000) for _ in records])


def open_counts(target: str) -> Iterator[Any]:
    with kafkalite.connect(target) as store:
        yield store.topic("counts", key=str, value=int)


def count_through_topic(record: Any, counts: Any, *, tx: Any) -> None:
    tx.send(counts, counts.get("total").value + 1, key="total")
    if record.value == b"append":
        counts.append(0, key="total")


async def open_async_counts(target: str) -> AsyncIterator[Any]:
    async with kafkalite.aio.connect(target) as store:
        yield await store.topic("counts", key=str, value=int)


async def count_through_async_topic(record: Any, counts: Any, *, tx: Any) -> None:
    previous = await counts.get("total")
    await tx.send(counts, previous.value + 1, key="total")
    if record.value == b"append":
        await counts.append(0, key="total")


def count(record: Any, counts: Any, *, tx: Any) -> None:
    previous = tx.get(counts, "total")
    tx.send(counts, previous.value + 1, key="total")

    note("began", record)
    if record.value.startswith(b"overtaken") and values("began").count(record.value.decode()) <= 2:
        # Writing the same total again outdates the transaction's read. If the other partition commits first, that
        # outdates it too, and its count must not be overwritten.
        with counts._store.autocommit():
            latest = counts.get("total")
            with contextlib.suppress(kafkalite.errors.OffsetConflictError):
                counts.append(latest.value, key="total", expected_key_offset=latest.offset)
        if record.value.endswith(b"raises"):
            raise ValueError("the state is inconsistent")


def losing_responses() -> Iterator[None]:
    """Make the outcome of two commits unknown. The first is not stored, and the second is."""
    commit = kafkalite.Transaction.commit
    outcomes = ["stored", "lost"]

    def commit_in_doubt(transaction: kafkalite.Transaction, timeout: float | None = None) -> None:
        outcome = outcomes.pop() if outcomes else "known"
        if outcome != "lost":
            commit(transaction, timeout)
        if outcome != "known":
            raise kafkalite.errors.OutcomeUnknownError("the response was lost")

    kafkalite.Transaction.commit = commit_in_doubt  # type: ignore[method-assign, assignment]
    yield


def refusing_commits() -> Iterator[None]:
    def refuse(_: kafkalite.Transaction) -> None:
        raise kafkalite.errors.StorePermissionError("not authorized to write")

    kafkalite.Transaction.commit = refuse  # type: ignore[method-assign, assignment]
    yield


def set_tenant() -> Iterator[None]:
    tenant.set("lifespan")
    yield


def change_tenant(_: Any, **_transaction: Any) -> None:
    _note("tenant", tenant.get())
    tenant.set("leaked")


async def change_tenant_async(record: Any, **_transaction: Any) -> None:
    change_tenant(record)


def commit_on_rebalance(group: Any, _: object) -> None:
    group.commit()
    _note("callback", "committed")


def rewind_on_rebalance(group: Any, _: object, *, commits: bool) -> None:
    for partition in group.assignment:
        group.seek(partition, "earliest")
    if commits:
        group.commit()
