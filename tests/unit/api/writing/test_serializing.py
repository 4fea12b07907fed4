"""A topic's serializer of JSON values, when a value is odd or fails, and the memory that sends keep."""

import gc
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, tzinfo
from typing import Any
from unittest.mock import Mock

import pytest

from kafkalite import JSON, Store
from kafkalite.errors import SerializationError

pytestmark = pytest.mark.store("file")

ODD_JSON_VALUES: list[Any] = [None, [None], [float("nan")], [1j], ["\ud800"], "null", "\0", 2**70, 1.5, True, b"", ()]


@pytest.fixture
def serialize(store: Store) -> Callable[[Any], object]:
    serialize = store.topic("t", value=JSON)._encoder.serialize_value
    serialize({})  # The first call creates the codec.
    return serialize


def value_that_calls(hook: Mock) -> list[datetime]:
    zone_type = type("Zone", (tzinfo,), {"utcoffset": hook})
    return [datetime(2020, 1, 1, tzinfo=zone_type())]


@pytest.mark.parametrize("value", ODD_JSON_VALUES, ids=ascii)
def test_a_topic_serializes_as_its_serde_does(serialize: Callable[[Any], object], value: Any) -> None:
    def outcome_of(function: Callable[[Any], object]) -> object:
        try:
            return function(value)
        except SerializationError as error:
            return str(error), repr(error.__cause__)

    assert outcome_of(serialize) == outcome_of(JSON.serialize)


def test_a_value_that_fails_is_encoded_once(serialize: Callable[[Any], object]) -> None:
    def fail(_: datetime) -> None:
        raise OSError("no zone")

    hook = Mock(side_effect=fail)

    with pytest.raises(SerializationError, match="no zone"):
        serialize(value_that_calls(hook))

    hook.assert_called_once()


@pytest.mark.parametrize("error_type", [KeyboardInterrupt, TimeoutError])
def test_an_interrupt_passes_through_a_serializer(
    serialize: Callable[[Any], object], error_type: type[BaseException]
) -> None:
    def interrupt(_number: int, _frame: object) -> None:
        raise error_type

    hook = Mock(side_effect=lambda _: signal.raise_signal(signal.SIGINT))
    original_handler = signal.signal(signal.SIGINT, interrupt)
    try:
        with pytest.raises(error_type):
            serialize(value_that_calls(hook))
    finally:
        signal.signal(signal.SIGINT, original_handler)


def test_serializing_leaks_nothing(serialize: Callable[[Any], object]) -> None:
    rounds = 200

    def blocks_after_serializing() -> int:
        for value in ODD_JSON_VALUES * rounds:
            with suppress(SerializationError):
                serialize(value)

        # Python's cache of attributes keeps up to 4,096 of the temporary names with which msgspec has looked them up.
        sys._clear_internal_caches()
        gc.collect()
        return sys.getallocatedblocks()

    blocks_before = blocks_after_serializing()

    assert blocks_after_serializing() - blocks_before < rounds / 2


def test_sends_leak_nothing(store: Store) -> None:
    topic = store.topic("t", key=str, value=str, partitions=2)
    record_count = 2000

    def blocks_after_sends() -> int:
        with store.producer(batch_size=2000) as producer, producer.transaction() as tx:
            for _ in range(record_count):
                tx.send(topic, "value", key="key")
        gc.collect()
        return sys.getallocatedblocks()

    blocks_before = blocks_after_sends()

    assert blocks_after_sends() - blocks_before < record_count / 2
