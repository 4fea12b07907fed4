"""A shop that commits each order together with its event and its task. Running this file starts the relay."""

import os
import sys

import outbox
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from kafkalite import Transaction
from kafkalite.tasks import Tasks

engine = sa.create_engine(os.environ.get("SHOP_DATABASE_URL", "sqlite:///shop.sqlite3"))
app = Tasks("shop.klite")


class Base(DeclarativeBase):
    metadata = outbox.table.metadata


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item: Mapped[str]


@app.task
def send_receipt(order_id: int) -> None:
    print(f"receipt for order {order_id}")


def place_order(session: Session, item: str) -> int:
    order = Order(item=item)
    session.add(order)
    session.flush()  # assigns the id
    outbox.add(session, "order_placed", {"id": order.id, "item": item})
    return order.id


def publish(tx: Transaction, kind: str, payload: outbox.Payload) -> None:
    match kind:
        case "order_placed":
            orders = app.store.topic("orders", key=str, value=str)
            tx.send(orders, payload["item"], key=str(payload["id"]))
            send_receipt.using(transaction=tx).enqueue(payload["id"])
        case _:
            raise ValueError(f"unknown kind {kind!r}")


if __name__ == "__main__":
    outbox.Relay(engine, app.store, publish).run(burst="--burst" in sys.argv)
