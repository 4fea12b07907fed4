"""Helpers that write a record through each of the APIs that can write one."""

from collections.abc import Callable
from typing import Any

import kafkalite

AnyTopic = kafkalite.Topic[Any, Any]
Write = Callable[[kafkalite.Store, AnyTopic, Any, Any], None]


def append(_: kafkalite.Store, topic: AnyTopic, key: Any, value: Any) -> None:
    topic.append(value, key=key)


def append_many(_: kafkalite.Store, topic: AnyTopic, key: Any, value: Any) -> None:
    topic.append_many([value], keys=[key])


def send(store: kafkalite.Store, topic: AnyTopic, key: Any, value: Any) -> None:
    with store.producer() as producer:
        producer.send(topic, value, key=key)


def send_many(store: kafkalite.Store, topic: AnyTopic, key: Any, value: Any) -> None:
    with store.producer() as producer:
        producer.send_many(topic, [value], keys=[key])


def send_in_transaction(store: kafkalite.Store, topic: AnyTopic, key: Any, value: Any) -> None:
    with store.transaction() as transaction:
        transaction.send(topic, value, key=key)


def send_many_in_transaction(store: kafkalite.Store, topic: AnyTopic, key: Any, value: Any) -> None:
    with store.transaction() as transaction:
        transaction.send_many(topic, [value], keys=[key])


WRITES: list[Write] = [append, append_many, send, send_many, send_in_transaction, send_many_in_transaction]
