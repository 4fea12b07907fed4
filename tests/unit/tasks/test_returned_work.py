"""A task does not succeed if it has only returned its work."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any

import pytest

from kafkalite.tasks import TaskContext, Tasks
from tests.unit.tasks.kit import declare, deliver


async def async_generator() -> AsyncIterator[None]:
    yield


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("discard_result", [False, True])
def test_a_returned_generator_runs_as_a_part_of_its_task(app: Tasks, is_async: bool, discard_result: bool) -> None:
    out = app.store.topic("out")

    def generator(context: TaskContext) -> Iterator[None]:
        context.transaction.send(out, b"done")
        yield

    async def async_wrapper(context: TaskContext) -> Iterator[None]:
        return generator(context)

    def wrapper(context: TaskContext) -> Any:
        if is_async:
            return async_wrapper(context)
        return generator(context)

    result = declare(app, wrapper, takes_context=True, discard_result=discard_result).enqueue()

    deliver(app, result)

    assert result.status == "SUCCESSFUL"
    assert [record.value for record in out.read()] == [b"done"]


@pytest.mark.parametrize("make_work", [async_generator, partial(asyncio.sleep, 0), Future, asyncio.Future])
def test_a_task_that_returns_other_work_fails(app: Tasks, make_work: Any) -> None:
    async def job() -> Any:
        return make_work()

    result = declare(app, job).enqueue()

    deliver(app, result)

    assert result.status == "FAILED"
