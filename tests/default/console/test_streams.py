"""The routes that stream without end. Starlette's test client waits for a whole response, so these call the app."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import kafkalite
from kafkalite.console.app import app
from tests.default.aio.kit import in_loop
from tests.default.console.test_app import TOKEN, client_of, shop

__all__ = ["shop"]  # fixtures


@contextlib.asynccontextmanager
async def events(store: kafkalite.Store, path: str, query: str = "") -> AsyncIterator[Callable[[], Awaitable[Any]]]:
    """Send a GET request, and yield a function that returns the next event. The browser disconnects at the end."""
    browser = client_of(store)
    browser.get("/", params={"token": TOKEN})
    cookie = "; ".join(f"{name}={value}" for name, value in browser.cookies.items())
    scope = {
        "type": "http", "method": "GET", "scheme": "http", "server": ("127.0.0.1", 8080), "path": path,
        "query_string": query.encode(), "headers": [(b"host", b"127.0.0.1:8080"), (b"cookie", cookie.encode())],
    }  # fmt: skip
    received: asyncio.Queue[Any] = asyncio.Queue()
    sent: asyncio.Queue[Any] = asyncio.Queue()

    async def next_event() -> Any:
        return json.loads((await sent.get())["body"].removeprefix(b"data: "))

    console = app(store, str(store.path), TOKEN, write=False)
    async with console.router.lifespan_context(console):
        response = asyncio.create_task(console(scope, received.get, sent.put))
        assert (await sent.get())["status"] == 200
        yield next_event
        await received.put({"type": "http.disconnect"})
        await response


@in_loop
async def test_follow_streams_new_records_that_match_until_the_topic_is_deleted(shop: kafkalite.Store) -> None:
    async with events(shop, "/api/follow", 'topic=orders&text=cake&cursor={"0":2}') as next_event:
        shop.topic("orders", value=kafkalite.JSON).append_many([{"item": "soup"}, {"item": "cake"}])
        assert [record["offset"] for record in (await next_event())["records"]] == [3]
        shop.delete_topic("orders")
        assert "orders" in (await next_event())["error"]


@in_loop
async def test_metrics_are_streamed_after_their_history(shop: kafkalite.Store) -> None:
    async with events(shop, "/api/metrics") as next_event:
        assert "history" in await next_event()
        assert [(topic["topic"], topic["records"]) for topic in (await next_event())["topics"]] == [("orders", 2)]
