"""Interceptors add headers to every kind of send, on every target."""

import asyncio
import contextvars
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from kafkalite import Store, Topic, aio, interceptors
from kafkalite.errors import ConfigError
from kafkalite.interceptors import SendInfo
from tests.unit.contract.kit import only

ORIGIN = ("origin", b"shop")


@pytest.fixture
def sends() -> Iterator[list[SendInfo]]:
    """The calls of an interceptor that adds `ORIGIN`. A test may replace it under the name "test"."""
    calls: list[SendInfo] = []

    def add_origin(send: SendInfo) -> Mapping[str, str]:
        calls.append(send)
        return {"origin": "shop"}

    interceptors.add("test", on_send=add_origin)
    yield calls
    interceptors.remove("test")


def send_in_every_way(store: Store, topic: Topic[bytes, Any]) -> None:
    """Send nine records in six calls."""
    topic.append(b"a")
    topic.append_many([b"b", b"c"])
    with store.producer() as producer:
        producer.send(topic, b"d")
        producer.send_many(topic, [b"e", b"f"])
    with store.transaction() as transaction:
        transaction.send(topic, b"g")
        transaction.send_many(topic, [b"h", b"i"])


def headers_in(topic: Topic[Any, Any]) -> list[list[tuple[str, bytes | None]]]:
    return [list(record.headers) for record in topic.read()]


def test_every_kind_of_send_gets_the_headers(store: Store, sends: list[SendInfo]) -> None:
    orders = store.topic("orders")

    send_in_every_way(store, orders)

    assert headers_in(orders) == [[ORIGIN]] * 9
    assert sends == [SendInfo("orders", 1), SendInfo("orders", 2)] * 3


def test_a_record_keeps_its_own_headers(store: Store, sends: list[SendInfo]) -> None:
    interceptors.add("test", on_send=lambda _: {"parent": "new", "state": b"new"})
    orders = store.topic("orders")

    orders.append(b"", headers={"other": "1"})
    orders.append_many([b"", b""], headers=[{"parent": "old"}, ()])

    added = [("parent", b"new"), ("state", b"new")]
    assert headers_in(orders) == [[("other", b"1"), *added], [("parent", b"old")], added]


@pytest.mark.parametrize("result", [ZeroDivisionError, {"a": 1}, {"a\0": "b"}, {"a": "\ud800"}, ["a"]], ids=ascii)
def test_a_failing_interceptor_is_logged_and_loses_no_record(
    store: Store, sends: list[SendInfo], result: Any, caplog: pytest.LogCaptureFixture
) -> None:
    interceptors.add("broken", on_send=lambda _: 1 / 0 if result is ZeroDivisionError else result)
    orders = store.topic("orders")

    try:
        send_in_every_way(store, orders)
    finally:
        interceptors.remove("broken")

    assert headers_in(orders) == [[ORIGIN]] * 9
    report = next(record for record in caplog.records if "'broken' failed" in record.getMessage())
    assert report.exc_info is not None


def test_copies_and_internal_topics_are_not_intercepted(store: Store, sends: list[SendInfo]) -> None:
    orders = store.topic("orders")

    with store.transaction() as transaction:
        transaction.send_many(orders, [b""], headers=[{"own": "1"}], validate=False)
    store.topic("_state").append(b"")

    assert headers_in(orders) == [[("own", b"1")]]
    assert sends == []


def test_a_removed_interceptor_adds_nothing(store: Store, sends: list[SendInfo]) -> None:
    orders = store.topic("orders")

    interceptors.remove("test")
    orders.append(b"")

    assert headers_in(orders) == [[]]


@pytest.mark.real_time
def test_asyncio_calls_the_interceptor_in_the_context_of_the_sender(target: str, sends: list[SendInfo]) -> None:
    request = contextvars.ContextVar("request", default="none")
    interceptors.add("test", on_send=lambda _: {"request": request.get()})

    async def send_for(name: str, store: aio.Store, producer: aio.Producer) -> None:
        request.set(name)
        orders = await store.topic("orders")
        value = name.encode()

        await orders.append(value)
        await orders.append_many([value])
        await producer.send(orders, value)
        await producer.send_many(orders, [value])
        async with store.transaction() as transaction:
            await transaction.send(orders, value)
            await transaction.send_many(orders, [value])
            await transaction.apply(lambda blocking: blocking.send("orders", value))

    async def send_and_read() -> list[Any]:
        async with aio.connect(target) as store, store.producer() as producer:
            orders = await store.topic("orders")
            await asyncio.gather(send_for("first", store, producer), send_for("second", store, producer))
            return [record async for record in orders.read()]

    records = asyncio.run(send_and_read())

    assert len(records) == 14
    assert [dict(record.headers)["request"] for record in records] == [record.value for record in records]


@only("file")
def test_an_interceptor_can_send_records_itself(target: str, sends: list[SendInfo], open_store: Any) -> None:
    store = open_store(target)
    audit = store.topic("audit")
    orders = store.topic("orders")

    def record_send(send: SendInfo) -> None:
        audit.append(send.destination.encode())

    interceptors.add("test", on_send=record_send)
    orders.append(b"")

    assert [record.value for record in audit.read()] == [b"orders"]


async def coroutine_hook(_: object) -> None: ...


def undecorated_generator(_: object) -> Iterator[None]:
    yield


@pytest.mark.parametrize(
    ("hooks", "advice"),
    [
        ({}, "has no function"),
        ({"on_send": {"a": "b"}}, "pass a function"),
        ({"on_send": coroutine_hook}, "not `async def`"),
        ({"around_attempt": undecorated_generator}, "contextmanager"),
    ],
)
def test_an_invalid_interceptor_is_refused(hooks: dict[str, Any], advice: str) -> None:
    with pytest.raises(ConfigError, match=advice):
        interceptors.add("test", **hooks)
