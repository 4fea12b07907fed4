"""Handlers that write the events of each call to one file, whose lines are therefore in the order of real time."""

import asyncio
import itertools
import logging
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from pathlib import Path

import kafkalite
from kafkalite import Record
from tests.kit.procs import AckFile

HEARTBEAT_S = 0.02
CLEANUP_S = 0.2
"""Longer than the backoff, so that a retry which did not wait for a canceled call would overlap it."""
DEFER_S = 2.0
"""Long enough that most stops and rebalances meet a deferred record."""
_call_numbers = itertools.count()


class Event(IntEnum):
    STARTED = 0
    STILL_RUNNING = 1
    FAILED = 2
    FINISHED = 3


@dataclass
class Step:
    """A record's value. `sequence` counts the records of its key. Only its first call has the `fault`."""

    sequence: int
    seconds: float
    fault: str | None


def open_events(path: str) -> Iterator[AckFile]:
    with AckFile(Path(path)) as events:
        yield events


@contextmanager
def reporting(record: Record[int, Step], events: AckFile) -> Iterator[Callable[[Event], None]]:
    report = partial(events.append, os.getpid(), next(_call_numbers), record.key, record.value.sequence)
    report(Event.STARTED)
    try:
        yield report
    except BaseException:
        report(Event.FAILED)
        raise
    report(Event.FINISHED)


def claim_fault(record: Record[int, Step], events: AckFile) -> str | None:
    """Return a record's fault, unless an earlier call has had it."""
    fault = record.value.fault
    if fault is not None:
        try:
            events.path.with_name(f"{fault}-{record.partition}-{record.offset}.fault").touch(exist_ok=False)
        except FileExistsError:
            return None
    return fault


def handle(record: Record[int, Step], events: AckFile) -> None:
    with reporting(record, events) as report:
        time.sleep(record.value.seconds)
        fault = claim_fault(record, events)
        if fault == "error":
            raise RuntimeError("planned")
        if fault == "deferral":
            raise kafkalite.Defer(DEFER_S)

        while fault in ("hang", "uninterruptible"):
            time.sleep(HEARTBEAT_S)
            report(Event.STILL_RUNNING)


async def handle_async(record: Record[int, Step], events: AckFile) -> None:
    with reporting(record, events) as report:
        await asyncio.sleep(record.value.seconds)
        fault = claim_fault(record, events)
        if fault == "error":
            raise RuntimeError("planned")
        if fault == "deferral":
            raise kafkalite.Defer(DEFER_S)

        if fault == "hang":
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(CLEANUP_S)

        while fault == "uninterruptible":
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(HEARTBEAT_S)
            report(Event.STILL_RUNNING)


def run(location: str, name: str, events_path: str, api: str, job_timeout: float | None, workers: int) -> None:
    """Run a pool without a dead letter topic, so that it exits if a record fails permanently."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    with kafkalite.connect(location) as store:
        store.consumer_group(name, store.topic(name, key=int, value=Step)).run(
            handle_async if api == "async" else handle,
            ordering="key",
            workers=workers,
            concurrency=8,
            lifespan=partial(open_events, events_path),
            backoff=0.05,
            job_timeout=job_timeout,
        )
