"""The application of `compose.yaml`: a web server that appends orders, and the function that its workers run."""

import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from fastapi import FastAPI, Request

import kafkalite
from kafkalite import aio

log = logging.getLogger("shop")


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, Any]]:
    """Connect to the store for as long as the web server runs."""
    async with aio.connect(os.environ["KAFKALITE_STORE"]) as store:
        # FastAPI makes the entries of this dict available to each request as `request.state`.
        yield {"orders": await store.topic("orders", partitions=4, value=kafkalite.JSON)}


app = FastAPI(lifespan=lifespan)


@app.post("/orders", status_code=202)
async def place_order(order: dict[str, Any], request: Request) -> None:
    """Respond once the order is on disk."""
    await request.state.orders.append(order)


def bill(record: kafkalite.Record[Any, Any]) -> None:
    """Bill an order. This runs at least once for each."""
    log.info("billed %s", record.value.get("item"), extra={"offset": record.offset})
