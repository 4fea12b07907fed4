"""Calls that are habitual in confluent-kafka, kafka-python, sqlite3 or Celery either work, or name the alternative."""

import asyncio
import contextlib
import copy
import pickle
import re
from collections.abc import Container, Iterable, Sized
from dataclasses import make_dataclass
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, aio, tasks
from kafkalite.api.groups import loops
from kafkalite.errors import ClosedError, ConfigError, DeserializationError, SerializationError, TopicSettingsError
from kafkalite.runtime.habits import ADVICE
from kafkalite.storage.engine import DEFAULT_TIMEOUT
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
            (store.consumer_group("billing", topic), "seek_to_beginning", 'group.seek.*"earliest"'),
            (store.consumer_group("billing", topic), "seek_to_end", 'group.seek.*"latest"'),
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
    owners = {
        "kafkalite": kafkalite,
        "group": kafkalite.ConsumerGroup,
        "app": tasks.Tasks,
        "task": tasks.Task,
        "result": tasks.TaskResult,
    }

    for variable, method in re.findall(r"(\w+)\.(\w+)", str(ADVICE)):
        owner = owners.get(variable) or getattr(kafkalite, variable.title())
        assert hasattr(owner, method)


@pytest.mark.parametrize("class_name", sorted(ADVICE.keys() - {"module"}))
def test_every_foreign_name_gives_its_advice_and_is_hidden(class_name: str) -> None:
    modules = (kafkalite, aio, tasks, loops)
    classes = [getattr(module, class_name) for module in modules if hasattr(module, class_name)]
    assert classes

    for owner in classes:
        for foreign_names, advice in ADVICE[class_name].items():
            if owner.__module__.startswith("kafkalite.api") and advice.startswith("only the blocking API"):
                continue
            for foreign_name in foreign_names:
                with pytest.raises(AttributeError, match=re.escape(advice)):
                    getattr(owner, foreign_name)
                assert foreign_name not in dir(owner)


@both_packages
@pytest.mark.parametrize(
    ("foreign_name", "ours"),
    [
        ("AIOKafkaConsumer", "kafkalite.aio.connect"),
        ("AIOKafkaProducer", "kafkalite.aio.connect"),
        ("KafkaException", "KafkaliteError"),
        ("Error", "KafkaliteError"),
        ("Tasks", "from kafkalite.tasks import Tasks"),
    ],
)
def test_a_foreign_name_of_the_package_names_ours(package: Any, foreign_name: str, ours: str) -> None:
    with pytest.raises(AttributeError, match=ours):
        getattr(package, foreign_name)


@only("file")
@pytest.mark.parametrize(("foreign_name", "ours"), [("on_assign", "on_assigned"), ("on_revoke", "on_revoked")])
def test_a_foreign_callback_names_ours(store: Store, foreign_name: str, ours: str) -> None:
    options: dict[str, Any] = {foreign_name: print}

    with pytest.raises(ConfigError, match=f"did you mean '{ours}'"):
        store.consumer_group("billing", store.topic("orders"), **options)


@only("file")
def test_committing_a_record_shows_the_offsets_to_pass(store: Store) -> None:
    topic = store.topic("orders")
    topic.append_many([b"tea", b"milk"])

    with store.consumer_group("billing", topic, enable_auto_commit=False) as group:
        record: Any = next(iter(group))
        with pytest.raises(ConfigError) as raised:
            group.commit(record)
        group.commit(eval(str(raised.value).partition(" pass ")[2]))

        assert group.committed() == {kafkalite.TopicPartition("orders", 0): 1}


@only("file")
@pytest.mark.parametrize("factory", ["consumer_group", "share_group"])
def test_using_a_poll_as_one_message_says_to_loop_over_it(store: Store, factory: str) -> None:
    topic = store.topic("orders")
    topic.append(b"tea")

    with getattr(store, factory)("billing", topic) as group:
        polled = group.poll(None)
        empty = group.poll(0)

    assert len(polled) == 1
    assert empty == []
    for records in polled, empty:
        with pytest.raises(AttributeError, match="returns a list"):
            records.error()
        with pytest.raises(AttributeError, match="returns a list"):
            records.value()


@only("file")
@pytest.mark.parametrize("factory", ["consumer_group", "share_group"])
def test_the_lag_of_a_group_that_is_not_entered_names_the_admin_api(store: Store, factory: str) -> None:
    group = getattr(store, factory)("billing", store.topic("orders"))

    with pytest.raises(ClosedError, match=re.escape("store.admin.groups('billing')")):
        group.lag()


@only("file")
def test_sending_a_pydantic_model_as_plain_json_names_its_class(store: Store) -> None:
    pydantic = pytest.importorskip("pydantic")
    order_class = pydantic.create_model("Order", item=(str, ...))
    order = order_class(item="tea")
    topic = store.topic("orders", value=kafkalite.JSON)

    with pytest.raises(SerializationError, match="value=Order"):
        topic.append(order)
    with pytest.raises(SerializationError, match="value=Order"):
        topic.append_many([order])
    with store.producer() as producer, pytest.raises(SerializationError, match="value=Order"):
        producer.send(topic, order)
    store.topic("orders", value=order_class).append(order)

    assert [record.value for record in topic.read()] == [{"item": "tea"}]


@only("file")
def test_a_negative_start_names_tail(store: Store) -> None:
    with pytest.raises(ConfigError, match=r"topic\.tail\(3\)"):
        list(store.topic("orders").read(start=-3))


def test_a_timeout_for_connect_says_how_long_it_waits() -> None:
    options: dict[str, Any] = {"timeout": 5}

    with pytest.raises(ConfigError, match=f"waits up to {DEFAULT_TIMEOUT:g} s for a lock"):
        kafkalite.connect(":memory:", **options)


@pytest.mark.parametrize(("options", "advice"), [({"bind": True}, "takes_context"), ({"cron": 30}, "'*/5 * * * *'")])
def test_a_wrong_task_option_shows_a_right_one(options: dict[str, Any], advice: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(advice)):
        tasks.Tasks(":memory:").task(**options)


def test_the_url_of_a_celery_broker_is_quoted_as_it_was_passed() -> None:
    with pytest.raises(ConfigError, match=r"^'redis://localhost:6379/0' is a URL"):
        tasks.Tasks("redis://localhost:6379/0").counts()


@only("file")
def test_differing_groups_of_delete_finished_are_shown_as_lists(store: Store) -> None:
    store.topic("orders", delete_finished=["billing", "mail"])

    with pytest.raises(TopicSettingsError) as raised:
        store.topic("orders", delete_finished=["parse"])

    assert "has delete_finished=['billing', 'mail'], not ['parse']" in str(raised.value)
    assert "topic.alter(delete_finished=['parse'])" in str(raised.value)


@only("file")
def test_a_record_of_another_version_names_the_likely_cause(store: Store) -> None:
    added, done, tagged = (make_dataclass(name, [("title", str)]) for name in ("Added", "Done", "Tagged"))
    tagged_with_color = make_dataclass("Tagged", [("title", str), ("color", str)])
    written: Any = added | tagged
    older: Any = added | done
    newer: Any = added | tagged_with_color
    store.topic("events", value=written).append(tagged("tea"))

    with pytest.raises(DeserializationError, match="A newer version of your program may have written it"):
        list(store.topic("events", value=older).read())
    with pytest.raises(DeserializationError, match=r"`color`.*If the field is new, give it a default"):
        list(store.topic("events", value=newer).read())


@only("file")
def test_a_differing_format_says_that_alter_converts_nothing(store: Store) -> None:
    store.topic("cents", value=int)

    with pytest.raises(TopicSettingsError, match=r"use another topic.*does not convert the stored records"):
        store.topic("cents", value=str).append("12")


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


# Treating a topic or a store as a collection

COLLECTION_HABITS = ["for record in owner: pass", "list(owner)", "'alice' in owner", "owner[0]", "owner['alice']"]


@pytest.mark.parametrize("statement", COLLECTION_HABITS)
@only("file")
def test_using_a_topic_or_a_store_as_a_collection_names_the_method(store: Store, statement: str) -> None:
    for owner, our_name in [(store.topic("orders"), r"topic\.read\(\)"), (store, r"store\.topics\(\)")]:
        instance = getattr(owner, "wrapped", owner)
        with pytest.raises(TypeError, match=our_name):
            exec(statement, {"owner": instance})


@pytest.mark.real_time
def test_async_for_over_a_topic_or_a_store_names_the_method() -> None:
    async def iterate(owner: Any) -> None:
        async for _ in owner:
            pass

    async def main() -> None:
        async with aio.connect(":memory:") as store:
            with pytest.raises(TypeError, match=r"topic\.read\(\).*async for"):
                await iterate(await store.topic("orders"))
            with pytest.raises(TypeError, match=r"store\.topics\(\)"):
                await iterate(store)

    asyncio.run(main())


@only("file")
def test_a_topic_or_a_store_does_not_look_like_a_collection(store: Store) -> None:
    for owner in store.topic("orders"), store:
        instance = getattr(owner, "wrapped", owner)

        assert not isinstance(instance, Iterable | Sized | Container)
        assert not hasattr(instance, "__iter__")
        assert bool(instance)


# Passing an object to another process


def assert_cannot_be_copied(instance: object, advice: str) -> None:
    """Assert that pickling and both kinds of copying raise an error with this advice."""
    for duplicate in pickle.dumps, copy.copy, copy.deepcopy:
        with pytest.raises(TypeError, match=f"cannot be pickled or copied.*{re.escape(advice)}"):
            duplicate(instance)


@only("file", "served")
def test_pickling_a_producer_a_group_or_a_transaction_says_to_pass_the_store(store: Store) -> None:
    topic = store.topic("orders")

    with store.producer() as producer, store.transaction() as transaction:
        for owner, factory in [
            (producer, "store.producer("),
            (transaction, "store.transaction("),
            (store.consumer_group("billing", topic), "store.consumer_group("),
            (store.share_group("mailers", topic), "store.share_group("),
        ]:
            assert_cannot_be_copied(getattr(owner, "wrapped", owner), f"pass the store, and call {factory}")


def test_pickling_a_delivery_names_result() -> None:
    with kafkalite.connect(":memory:") as store, store.producer() as producer:
        delivery = producer.send(store.topic("orders"), b"tea")

        assert_cannot_be_copied(delivery, "delivery.result()")


def test_pickling_a_reader_says_to_pass_the_topic() -> None:
    with kafkalite.connect(":memory:") as store:
        topic = store.topic("orders", key_index=True)
        readers = [topic.read(), topic.read(until=None, timeout=1), topic.batches(), topic.items(), topic.tail()]

        for reader in readers:
            assert_cannot_be_copied(reader, "pass the topic")


@pytest.mark.real_time
def test_pickling_an_asyncio_reader_says_to_pass_the_topic() -> None:
    async def main() -> None:
        async with aio.connect(":memory:") as store:
            topic = await store.topic("orders", key_index=True)

            for reader in topic.read(), topic.batches(), topic.items(), topic.tail():
                assert_cannot_be_copied(reader, "pass the topic")

    asyncio.run(main())


@pytest.mark.real_time
def test_pickling_a_query_result_says_to_pass_its_rows() -> None:
    pytest.importorskip("duckdb")

    async def main() -> None:
        async with aio.connect(":memory:") as store:
            assert_cannot_be_copied(await store.sql("SELECT 1"), "a list of its rows")

    asyncio.run(main())
    with kafkalite.connect(":memory:") as store:
        assert_cannot_be_copied(store.sql("SELECT 1"), "a list of its rows")


def send_receipt() -> None:
    """A task that does nothing."""


def test_pickling_tasks_says_what_to_import_or_pass() -> None:
    app = tasks.Tasks(":memory:")
    task = app.task(send_receipt)

    with contextlib.closing(app):
        assert_cannot_be_copied(app, "import it")
        assert_cannot_be_copied(task, "task.enqueue(")
        assert_cannot_be_copied(task.using(priority=0).enqueue(), "result.id")
