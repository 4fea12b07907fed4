"""The workers: `python -m examples.web.worker`.

A job runs at least once, so `handle` checks whether it is still needed. If the order changes in the meantime, the
transaction raises `OffsetConflictError`, and the pool retries the job as it does after any other exception.
"""

import asyncio
import logging
from uuid import UUID

import kafkalite

from .shop import STORE_URL, Expired, Job, Paid, Placed, Shipped, Shop, open_shop


async def book_parcel(order_id: UUID) -> str:
    """Stand in for a carrier's API. It may be called twice, so send the order's ID as an idempotency key."""
    await asyncio.sleep(0.05)
    return f"PARCEL-{order_id.hex[-8:]}"


async def handle(job: kafkalite.ShareRecord[bytes, Job], shop: Shop) -> None:
    """Expire an order that is still unpaid, or ship a paid one. In any other state, the job is no longer needed."""
    order_id = job.value.order_id
    async with shop.store.transaction() as tx:
        latest = await tx.get(shop.events, order_id)
        if latest is None:
            raise kafkalite.DoNotRetry(f"there is no order {order_id}")

        match job.value.action, latest.value:
            case "expire", Placed():
                await tx.send(shop.events, Expired(), key=order_id)
            case "ship", Paid():
                tracking_number = await book_parcel(order_id)
                await tx.send(shop.events, Shipped(tracking_number=tracking_number), key=order_id)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    with kafkalite.connect(STORE_URL) as store:
        jobs = store.topic("jobs", value=Job)
        dead_letters = store.topic("jobs.failed")
        group = store.share_group("workers", jobs, dead_letter=dead_letters)
        # Each worker enters `open_shop` once, and passes the shop to `handle` as its second argument.
        group.run(handle, lifespan=open_shop, concurrency=20)
