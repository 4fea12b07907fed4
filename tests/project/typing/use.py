"""A user's program, as a type checker must see it: it is checked, never run.

Every `assert_type` holds, and every line marked error is rejected: `warn_unused_ignores` complains when it is not.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, TypedDict, assert_type
from uuid import UUID

import msgspec
import pydantic

import kafkalite
from kafkalite import Delivery, Record, RecordBatch, RecordMetadata, Serde, Topic
from kafkalite.errors import DeserializationError


@dataclass
class Order:
    id: int
    amount: float


class Placed(msgspec.Struct, tag=True):
    id: int


class Paid(msgspec.Struct, tag=True):
    id: int


class Refund(pydantic.BaseModel):
    id: int


Event = Order | Refund
Declared = Annotated[Order | Refund, pydantic.Field(discriminator="kind")]


class Line(TypedDict):
    text: str


class Reversed:
    """A serde of the user's own."""

    def serialize(self, value: str, /) -> bytes:
        return value[::-1].encode()

    def deserialize(self, data: bytes | None, /) -> str:
        return (data or b"").decode()[::-1]


def handle(record: Record[bytes, Order]) -> None: ...


with kafkalite.connect("shop.klite", durability="interval", flush_interval_ms=50) as store:
    # Topics
    assert_type(store.topic("raw"), Topic[bytes, bytes | None])
    orders = store.topic("orders", partitions=3, value=Order)
    assert_type(orders, Topic[bytes, Order])
    assert_type(store.topic("orders", key=str, value=Order), Topic[str, Order])
    assert_type(store.topic("keyed", key=str), Topic[str, bytes | None])
    assert_type(store.topic("names", value=str, retention_ms=5), Topic[bytes, str])
    assert_type(store.topic("lines", value=Line), Topic[bytes, Line])
    assert_type(store.topic("own", value=Reversed()), Topic[bytes, str])
    assert_type(store.topic("anything", value=kafkalite.JSON), Topic[bytes, Any])
    assert_type(store.topic("packed", value=kafkalite.MSGPACK), Topic[bytes, Any])
    assert_type(store.topic("table", key=str, value=kafkalite.optional(Order)), Topic[str, Order | None])
    events = store.topic("events", key=str, value=kafkalite.json(Placed | Paid))
    assert_type(events, Topic[str, Placed | Paid])
    assert_type([record.value for record in events.read()], list[Placed | Paid])
    assert_type(kafkalite.json(Placed | Paid, unknown=lambda name, _: name), Serde[Placed | Paid | str])
    assert_type(kafkalite.optional(kafkalite.json(dict[str, int])), Serde[dict[str, int] | None])
    assert_type(store.topic("refunds", key=UUID, value=Refund, validate=False), Topic[UUID, Refund])
    assert_type(store.topic("counts", key=list[str], value=dict[str, int]), Topic[list[str], dict[str, int]])
    assert_type(store.topic("events", value=Order | Refund), Topic[bytes, Order | Refund])
    assert_type(store.topic("events", key=str, value=Event), Topic[str, Order | Refund])
    assert_type(store.topic("events", value=Declared), Topic[bytes, Order | Refund])
    assert_type(store.topic("table", value=Refund | None), Topic[bytes, Refund | None])
    assert_type(store.topic("table", value=kafkalite.optional(Event)), Topic[bytes, Order | Refund | None])
    store.topic("events", value=Event).append(Paid(1))  # type: ignore[arg-type]  # error
    serde: Serde[str] = Reversed()
    store.topic("dotted", config={"retention.ms": 5})
    store.topic("typo", retenton_ms=5)  # type: ignore[call-overload]  # error
    store.topic("typed", retention_ms="5")  # type: ignore[call-overload]  # error
    orders.alter(partitions=6, retention_ms=5)
    orders.alter(partitions="6")  # type: ignore[arg-type]  # error
    store.alter(durability="sometimes")  # type: ignore[arg-type]  # error
    assert_type(store.topics(), list[str])

    # Appending
    assert_type(orders.append(Order(1, 42.0), key=b"alice", headers={"source": b"web"}), RecordMetadata)
    assert_type(orders.append_many([Order(1, 2.0)], keys=[None]), kafkalite.OffsetRanges)
    events.append(Placed(1), key="alice")
    events.append(Paid(1), key="alice", expected_end_offset=1, partition=0)
    orders.append(None)  # type: ignore[arg-type]  # error: nulls need optional()
    orders.append(Order(1, 42.0), key="alice")  # type: ignore[arg-type]  # error
    store.topic("table", key=str, value=kafkalite.optional(Order)).append(None, key="gone")

    # Producing
    with store.producer(linger_ms=1, compression_type="zstd") as producer:
        assert_type(producer.send(orders, Order(1, 42.0), key=b"alice"), Delivery[RecordMetadata])
        assert_type(producer.send(orders, Order(1, 42.0)).result(timeout=5), RecordMetadata)
        producer.send("orders", b"{}")
        producer.send("orders", None, key=b"gone")
        producer.send(orders, Placed(1))  # type: ignore[misc]  # error
        producer.send("orders", "text")  # type: ignore[call-overload]  # error
        assert_type(producer.send_many(orders, [Order(1, 2.0)]).result(), kafkalite.OffsetRanges)
        producer.send_many(orders, (Order(number, 1.0) for number in range(9)), keys=[b"k"] * 9)
        producer.send(orders, Order(1, 1.0)).add_done_callback(lambda delivery: print(delivery.result().offset))
    store.producer(linger=1)  # type: ignore[call-arg]  # error

    # Reading
    for record in orders.read(start="earliest", until="end"):
        assert_type(record, Record[bytes, Order])
        assert_type(record.key, bytes | None)
        assert_type(record.timestamp, datetime)
        handle(record)
    assert_type(orders.read(0, start=5, until=9), Iterator[Record[bytes, Order]])
    orders.read(start={0: 5}, until={0: 9})
    orders.read(start=timedelta(hours=1), until=datetime.now(UTC))
    orders.read(start="first")  # type: ignore[arg-type]  # error
    for batch in orders.batches():
        assert_type(batch, RecordBatch[bytes, Order])
        assert_type(batch.values, Sequence[Order])
        assert_type(batch.keys, Sequence[bytes | None])
        assert_type(batch[0], Record[bytes, Order])
        assert_type(batch[1:], list[Record[bytes, Order]])
    for event in events.tail(3):
        match event.value:
            case Placed(id=number) | Paid(id=number):
                assert_type(number, int)
    for raw in store.topic("raw").read(0, start=5, until=None):
        if raw.value is not None:
            print(raw.value.decode(), raw.timestamp.isoformat())
    for mixed in store.read([orders, "raw"]):
        assert_type(mixed, Record[Any, Any])
    try:
        next(orders.read())
    except DeserializationError as error:
        print(error.record)
    assert_type(store.check().ok, bool)


def pass_on(
    tx: kafkalite.Transaction, names: Topic[str, str], record: Record[str, int], raw: Record[bytes, int]
) -> None:
    """What one call returns fits the next, without a test for None."""
    assert_type(tx.get(names, record.key), Record[str, str] | None)
    assert_type(tx.get("names", raw.key), Record[bytes, bytes | None] | None)
    assert_type(names.get(record.key), Record[str, str] | None)
    names.delete_key(record.key)
    appended = names.append("a", delay=1)
    sent = tx.send(names, "a", delay=1)
    names.cancel(appended.schedule_id)
    tx.cancel(names, sent.schedule_id)
    tx.get(names, raw.key)  # type: ignore[misc]  # error
    names.get(raw.key)  # type: ignore[arg-type]  # error
    names.delete_key(raw.key)  # type: ignore[arg-type]  # error
    names.read(key=b"raw")  # type: ignore[arg-type]  # error
    names.read(key=None)  # type: ignore[arg-type]  # error
    names.read(key=record.key)  # type: ignore[arg-type]  # error
    names.batches(key=record.key)  # type: ignore[arg-type]  # error
    names.tail(key=record.key)  # type: ignore[arg-type]  # error


def habits(producer: kafkalite.Producer) -> None:
    """The errors that answer other libraries' names hide neither those names nor typos."""
    producer.send("orders", b"", headers={"source": "web", "trace": b"1"})
    producer.produce("orders", b"")  # type: ignore[attr-defined]  # error
    producer.sned("orders", b"")  # type: ignore[attr-defined]  # error
    kafkalite.KafkaProducer()  # type: ignore[attr-defined]  # error
    kafkalite.conect("shop.klite")  # type: ignore[attr-defined]  # error


def a_topic_is_not_a_collection(topic: kafkalite.Topic[str, str]) -> None:
    list(topic)  # type: ignore[call-overload]  # error
    topic[0]  # type: ignore[index]  # error


def columns_are_attributes(row: kafkalite.Row) -> None:
    assert_type(row.total, Any)
    assert_type(row.count, Any)
    assert_type(row.key, bytes | None)
