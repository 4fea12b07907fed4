"""The shop's events, jobs and rules, shared by the web processes and the workers."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Literal
from uuid import UUID

from pydantic import BaseModel, Field

from kafkalite import aio

STORE_URL = os.environ.get("KAFKALITE_STORE", "shop.klite")
"""A path, or `kafka://host:port`."""


class Placed(BaseModel):
    type: Literal["placed"] = "placed"
    item: str = Field(max_length=200)
    pay_within_seconds: float = Field(default=900, gt=0, le=900)


class Paid(BaseModel):
    type: Literal["paid"] = "paid"
    reference: str = Field(max_length=200)


class Shipped(BaseModel):
    type: Literal["shipped"] = "shipped"
    tracking_number: str


class Expired(BaseModel):
    type: Literal["expired"] = "expired"


Event = Placed | Paid | Shipped | Expired


class Job(BaseModel):
    action: Literal["ship", "expire"]
    order_id: UUID


class UnknownOrderError(Exception):
    """The order has no events."""


class OrderStateError(Exception):
    """The order's latest event does not allow the change."""


@dataclass
class Shop:
    """Changes to orders. Each raises `OffsetConflictError`, and stores nothing, if another change came first."""

    store: aio.Store
    events: aio.Topic[UUID, Event]
    jobs: aio.Topic[bytes, Job]

    async def place(self, order_id: UUID, placed: Placed) -> None:
        async with self.store.transaction() as tx:
            # An expected offset of -1 means that the order must have no events yet.
            await tx.send(self.events, placed, key=order_id, expected_key_offset=-1)
            await tx.send(self.jobs, Job(action="expire", order_id=order_id), delay=placed.pay_within_seconds)

    async def pay(self, order_id: UUID, paid: Paid) -> None:
        async with self.store.transaction() as tx:
            latest = await tx.get(self.events, order_id)  # The commit fails unless this is still the latest event.
            if latest is None:
                raise UnknownOrderError(f"there is no order {order_id}")
            if not isinstance(latest.value, Placed):
                raise OrderStateError(f"the order is already {latest.value.type}")

            await tx.send(self.events, paid, key=order_id)
            await tx.send(self.jobs, Job(action="ship", order_id=order_id))

    async def latest(self, order_id: UUID) -> Event:
        record = await self.events.get(order_id)
        if record is None:
            raise UnknownOrderError(f"there is no order {order_id}")
        return record.value


@asynccontextmanager
async def open_shop() -> AsyncIterator[Shop]:
    async with aio.connect(STORE_URL) as store:
        # One partition, so that a single offset is a position in the stream of all events.
        events = await store.topic("events", partitions=1, key=UUID, value=Event, key_index=True)
        jobs = await store.topic("jobs", value=Job)
        yield Shop(store, events, jobs)
