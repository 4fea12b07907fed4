"""The web application: `uvicorn examples.web.app:app`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Literal
from uuid import UUID

from fastapi import Depends, FastAPI, Header, HTTPException, Request
from fastapi.responses import JSONResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent

import kafkalite

from .shop import Event, OrderStateError, Paid, Placed, Shop, UnknownOrderError, open_shop


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, Shop]]:
    async with open_shop() as shop:
        yield {"shop": shop}


async def get_shop(request: Request) -> Shop:
    shop: Shop = request.state.shop
    return shop


app = FastAPI(title="Shop", lifespan=lifespan)
ShopDep = Annotated[Shop, Depends(get_shop)]


@app.exception_handler(UnknownOrderError)
async def not_found(_: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, status_code=404)


@app.exception_handler(OrderStateError)
async def refused(_: Request, error: Exception) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, status_code=409)


@app.exception_handler(kafkalite.OffsetConflictError)
async def conflict(_: Request, __: Exception) -> JSONResponse:
    return JSONResponse({"detail": "another request created or changed the order first"}, status_code=409)


@app.put("/orders/{order_id}", status_code=201)
async def place(order_id: UUID, placed: Placed, shop: ShopDep) -> Placed:
    """Place an order. The client chooses the ID, so repeating the request cannot place a second one."""
    await shop.place(order_id, placed)
    return placed


@app.post("/orders/{order_id}/payment")
async def pay(order_id: UUID, paid: Paid, shop: ShopDep) -> Paid:
    """Pay for an order, unless it has been paid or has expired."""
    await shop.pay(order_id, paid)
    return paid


@app.get("/orders/{order_id}")
async def status(order_id: UUID, shop: ShopDep) -> Event:
    """Get the order's latest event."""
    return await shop.latest(order_id)


Start = int | Literal["earliest"]


async def resume_offset(shop: ShopDep, last_event_id: Annotated[int | None, Header(ge=0)] = None) -> Start:
    """Return where a client's stream starts, which is in partition 0, the topic's only one.

    This is a dependency, because the status code can no longer change once the stream has started.
    """
    # A browser that reconnects sends the ID of its last event in the header `Last-Event-ID`. IDs are offsets.
    if last_event_id is None:
        return "earliest"
    start = last_event_id + 1

    beginning_offsets = await shop.events.beginning_offsets()
    if start < beginning_offsets[0]:
        raise HTTPException(410, f"events after {last_event_id} were deleted: connect without Last-Event-ID")

    end_offsets = await shop.events.end_offsets()
    if start > end_offsets[0]:
        raise HTTPException(400, f"there is no event {last_event_id}")
    return start


@app.get("/events", response_class=EventSourceResponse)
async def follow(start: Annotated[Start, Depends(resume_offset)], shop: ShopDep) -> AsyncIterator[ServerSentEvent]:
    """Stream the events of all orders, from the oldest one that exists, or after `Last-Event-ID`."""
    async for record in shop.events.read(start=start, until=None):
        yield ServerSentEvent(id=str(record.offset), data={"order_id": record.key, **record.value.model_dump()})
