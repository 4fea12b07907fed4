"""Quick start: write typed records to a topic and read them back.

    python examples/quick_start.py

A store is one file. There is no server or daemon to run.
"""

import tempfile
from dataclasses import dataclass
from pathlib import Path

import kafkalite


@dataclass
class Order:
    """The topic's value type, stored as JSON and validated when read."""

    id: int
    amount: float


def main() -> None:
    """Write three orders and read them back."""
    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(Path(directory) / "shop.klite") as store,
    ):
        # The topic is created if it does not exist.
        orders = store.topic("orders", partitions=3, key=str, value=Order)

        # `append` writes one record, which is on disk when the call returns.
        metadata = orders.append(Order(1, 42.0), key="alice")
        print(f"order 1 is record {metadata.offset} of partition {metadata.partition}")

        # A producer batches records for throughput. Exiting the block flushes them and raises any errors.
        with store.producer() as producer:
            producer.send(orders, Order(2, 7.5), key="bob")
            producer.send(orders, Order(3, 12.0), key="alice")

        # Records with the same key go to the same partition, which preserves their order.
        for record in orders.read():
            print(f"{record.key} ordered {record.value.id} for {record.value.amount}")

        print("total:", sum(record.value.amount for record in orders.read()))


if __name__ == "__main__":
    main()
