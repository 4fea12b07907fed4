"""The error of a failed commit can outlive its store. It must not keep the store's files open."""

import asyncio
import errno
import gc
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import kafkalite
from kafkalite import StoreFullError, aio
from kafkalite.storage.journal.segment import FIRST_SIZE
from kafkalite.system import disk

NEEDS_NEW_SEGMENT = bytes(FIRST_SIZE)


@contextmanager
def full_disk() -> Iterator[None]:
    def refuse(step: str) -> None:
        if step == "zeros":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    disk.on_fault_point = refuse
    try:
        yield
    finally:
        disk.on_fault_point = None


def open_files(directory: Path) -> list[Path]:
    targets = []
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            targets.append(link.readlink())
    return [path for path in targets if path.is_relative_to(directory)]


def fail_to_send(path: Path) -> BaseException | None:
    with kafkalite.connect(path) as store, store.producer(delivery_timeout_ms=1) as producer:
        topic = store.topic("t")
        with full_disk():
            return producer.send(topic, NEEDS_NEW_SEGMENT).exception()


def fail_to_commit(path: Path) -> BaseException:
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        with full_disk(), pytest.raises(StoreFullError) as raised, store.transaction() as transaction:
            transaction.send(topic, NEEDS_NEW_SEGMENT)
    return raised.value


def fail_to_append_in_a_task(path: Path) -> BaseException:
    async def append() -> BaseException:
        async with aio.connect(path) as store:
            topic = await store.topic("t")
            with full_disk(), pytest.raises(StoreFullError) as raised:
                await topic.append(NEEDS_NEW_SEGMENT)
        return raised.value

    return asyncio.run(append())


@pytest.mark.parametrize("fail", [fail_to_send, fail_to_commit, fail_to_append_in_a_task])
@pytest.mark.needs("proc")
def test_an_error_keeps_no_file_of_a_closed_store_open(
    path: Path, fail: Callable[[Path], BaseException | None]
) -> None:
    """Otherwise deleting the store frees no disk space until the garbage collector happens to run."""
    gc.disable()
    try:
        error = fail(path)
        assert isinstance(error, StoreFullError)
        assert open_files(path.parent) == []
    finally:
        gc.enable()
