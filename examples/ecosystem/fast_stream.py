"""A FastStream service that prices orders, tested against a kafkalite server.

pip install '.[wire]' 'faststream[confluent]' pytest
pytest examples/ecosystem/fast_stream.py
"""

import asyncio
from pathlib import Path

from faststream.confluent import KafkaBroker
from pydantic import BaseModel

import kafkalite

PRICES = {"tea": 4, "pot": 20}
ORDERS = 1000


class Order(BaseModel):
    """A customer's order."""

    item: str
    count: int


class Bill(BaseModel):
    """The price of an order."""

    amount: int


def service(bootstrap: str) -> KafkaBroker:
    """Create the service, which writes a bill for each order."""
    broker = KafkaBroker(bootstrap)

    @broker.subscriber("orders", group_id="billing", auto_offset_reset="earliest")
    @broker.publisher("bills")
    async def bill(order: Order) -> Bill:
        return Bill(amount=PRICES[order.item] * order.count)

    return broker


def test_each_order_gets_a_bill(tmp_path: Path) -> None:
    """The service writes one bill for each order, with the right amount."""
    with kafkalite.connect(tmp_path / "shop.klite") as store, kafkalite.serve(store, port=0) as server:
        orders = store.topic("orders", value=kafkalite.json(dict))
        bills = store.topic("bills", value=kafkalite.json(dict))
        orders.append_many({"item": "tea", "count": count} for count in range(ORDERS))

        async def serve_until_all_is_billed() -> None:
            async with service(server.bootstrap) as broker:
                await broker.start()
                while sum(bills.end_offsets().values()) < ORDERS:
                    await asyncio.sleep(0.05)

        asyncio.run(asyncio.wait_for(serve_until_all_is_billed(), timeout=60))

        amounts = sorted(record.value["amount"] for record in bills.read())
        assert amounts == [PRICES["tea"] * count for count in range(ORDERS)]
        assert store.check().ok
