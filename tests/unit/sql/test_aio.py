"""The async SQL API: rows and tables, queries that wait, canceled tasks, and a closed store."""

import asyncio
from pathlib import Path

import pytest

import kafkalite
from kafkalite import aio
from kafkalite.errors import ClosedError, QueryError
from kafkalite.system import background
from tests.unit.aio.kit import in_loop, sockets, soon

pytestmark = pytest.mark.real_time

pytest.importorskip("duckdb")


@pytest.fixture(autouse=True)
def no_idle_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """End the thread of a result as soon as it is idle, because `path` waits for it."""
    monkeypatch.setattr(background, "IDLE_SECONDS", 0.0)


@in_loop
async def test_a_result_is_rows_or_a_table(path: Path) -> None:
    async with aio.connect(path) as store:
        orders = await store.topic("orders", value=kafkalite.MSGPACK)
        await orders.append_many([{"n": number} for number in range(1500)])
        result = await store.sql("SELECT n FROM orders WHERE n >= ? ORDER BY n", [100], topics=[orders])
        assert result.columns == ("n",)
        assert result.is_endless is False
        assert (await result.arrow()).num_rows == 1400
        assert [row["n"] async for row in result] == list(range(100, 1500))
        with pytest.raises(QueryError, match="ordrs"):
            await store.sql("SELECT n FROM ordrs")


@in_loop
async def test_a_task_that_waits_can_be_canceled(path: Path) -> None:
    async with aio.connect(path) as store:
        orders = await store.topic("orders", value=kafkalite.JSON)
        await orders.append({"n": 1})
        changes = await store.sql("SELECT n FROM orders EMIT CHANGES")
        assert await anext(changes) == (1,)
        waiting = asyncio.create_task(anext(changes))
        await soon(lambda: bool(sockets(store)))
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        await orders.append_many([{"n": 2}, {"n": 3}])
        assert await anext(changes) == (2,)
        assert await anext(changes) == (3,)


@in_loop
async def test_closing_the_store_ends_a_query_that_waits(path: Path) -> None:
    async with aio.connect(path) as store:
        await (await store.topic("orders", value=kafkalite.JSON)).append({"n": 1})
        changes = await store.sql("SELECT n FROM orders EMIT CHANGES")
        assert await anext(changes) == (1,)
        waiting = asyncio.create_task(anext(changes))
        await soon(lambda: bool(sockets(store)))
    with pytest.raises(ClosedError):
        await waiting
