"""Calls that are habitual in confluent-kafka, kafka-python or sqlite3 either work, or name the alternative."""

import re
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, aio
from kafkalite.api.habits import ADVICE
from kafkalite.errors import SerializationError
from tests.unit.contract.kit import only

both_packages = pytest.mark.parametrize("package", [kafkalite, aio])


@both_packages
@pytest.mark.parametrize(
    ("class_name", "method"),
    [("Topic", "topic"), ("Producer", "producer"), ("ConsumerGroup", "consumer_group"), ("ShareGroup", "share_group")],
)
def test_calling_a_class_names_the_method_of_the_store(package: Any, class_name: str, method: str) -> None:
    with kafkalite.connect(":memory:") as store:
        calls: list[tuple[tuple[object, ...], dict[str, object]]] = [
            ((), {}),
            ((), {"bootstrap_servers": "localhost"}),
            (({"bootstrap.servers": "localhost"},), {}),
            ((store, "orders"), {}),
            ((store, "orders"), {"key": str, "value": str}),
            ((store, "billing", ["orders"]), {}),
        ]

        for args, kwargs in calls:
            with pytest.raises(TypeError, match=rf"store\.{method}\("):
                getattr(package, class_name)(*args, **kwargs)


@both_packages
def test_calling_the_store_class_names_connect(package: Any) -> None:
    for args, kwargs in [((), {}), (("shop.klite",), {}), ((), {"path": "shop.klite"})]:
        with pytest.raises(TypeError, match=rf"{package.__name__}\.connect\("):
            package.Store(*args, **kwargs)


@both_packages
def test_a_foreign_class_names_ours(package: Any) -> None:
    with pytest.raises(AttributeError, match=r"store\.producer\("):
        package.KafkaProducer()
    with pytest.raises(ImportError, match=r"store\.consumer_group\("):
        exec(f"from {package.__name__} import Consumer")
    with pytest.raises(AttributeError, match=r"has no attribute 'conect'$"):
        package.conect()


@only("file")
def test_a_foreign_method_names_ours_and_is_not_listed(store: Store) -> None:
    topic = store.topic("orders")

    with store.producer() as producer:
        for owner, foreign_name, our_name in [
            (store, "execute", "store.sql"),
            (topic, "send", "topic.append"),
            (producer, "produce", "producer.send"),
            (producer, "send_and_wait", "topic.append"),
            (store.consumer_group("billing", topic), "subscribe", "store.consumer_group"),
            (store.share_group("mailers", topic), "subscribe", "store.share_group"),
        ]:
            instance = getattr(owner, "wrapped", owner)  # with asyncio, inspect the object inside the test's adapter
            with pytest.raises(AttributeError, match=our_name):
                getattr(instance, foreign_name)
            assert foreign_name not in dir(instance)
            assert foreign_name not in dir(type(instance))
            assert not hasattr(instance, "__getattr__"), "it would slow down every attribute lookup"


@pytest.mark.parametrize(
    ("class_name", "method"),
    [("ConsumerGroup", "run"), ("ConsumerGroup", "run_batches"), ("ShareGroup", "run"), ("Topic", "to_arrow")],
)
def test_a_method_that_asyncio_lacks_names_the_blocking_api(class_name: str, method: str) -> None:
    with pytest.raises(AttributeError, match="only the blocking API"):
        getattr(getattr(aio, class_name), method)
    assert callable(getattr(getattr(kafkalite, class_name), method))


def test_get_of_a_delivery_names_result() -> None:
    with kafkalite.connect(":memory:") as store, store.producer() as producer:
        delivery: Any = producer.send(store.topic("orders"), b"tea")
        with pytest.raises(AttributeError, match=r"delivery\.result"):
            delivery.get(timeout=10)


def test_the_advice_names_only_methods_that_exist() -> None:
    for variable, method in re.findall(r"(\w+)\.(\w+)", str(ADVICE)):
        class_name = "ConsumerGroup" if variable == "group" else variable.title()
        assert hasattr(getattr(kafkalite, class_name), method)


def test_a_text_header_is_stored_as_utf_8(store: Store) -> None:
    topic = store.topic("orders")
    headers: dict[str, str | bytes | None] = {"city": "Köln", "empty": "", "raw": b"\xff", "null": None}

    topic.append(b"", headers=headers)
    topic.append_many([b""], headers=[headers])
    for new_sender in store.producer, store.transaction:
        with new_sender() as sender:
            sender.send(topic, b"", headers=iter(headers.items()))
            sender.send_many(topic, [b""], headers=[headers])

    stored_headers = (("city", b"K\xc3\xb6ln"), ("empty", b""), ("raw", b"\xff"), ("null", None))
    assert [record.headers for record in topic.read()] == [stored_headers] * 6


@only("file")
@pytest.mark.parametrize("headers", [("id", "42"), [{"key": "id", "value": "42"}], {"id": "\ud83d"}])
def test_text_that_is_not_a_header_is_refused(store: Store, headers: Any) -> None:
    with pytest.raises(SerializationError, match="header"):
        store.topic("orders").append(b"", headers=headers)


def test_sending_an_object_to_a_name_says_to_pass_the_typed_topic(store: Store) -> None:
    store.topic("orders", key=str, value=kafkalite.JSON)
    sender: Any

    for new_sender in store.producer, store.transaction:
        with new_sender() as sender:
            with pytest.raises(SerializationError, match="pass the typed topic"):
                sender.send("orders", {"item": "tea"})
            with pytest.raises(SerializationError, match="pass the typed topic"):
                sender.send("orders", b"{}", key="alice")
            with pytest.raises(SerializationError, match="pass the typed topic"):
                sender.send_many("orders", [{"item": "tea"}])
