"""The C module adds records to batches as Python does."""

import gc
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, tzinfo
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from kafkalite import JSON, Store, accelerator
from kafkalite.api import transaction
from kafkalite.errors import SerializationError
from tests.kit import random_sends

pytestmark = [pytest.mark.skipif(not accelerator.is_enabled, reason="needs the accelerator"), pytest.mark.store("file")]


@pytest.mark.gate
def test_random_sends_give_the_same_journal_and_errors(path: Path, seed: int) -> None:
    random_sends.compare(path, seed, 50)


@pytest.mark.parametrize("method", ["open_batch", "view"])
def test_no_record_is_added_while_a_transaction_relies_on_its_batches(
    store: Store, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    topic = store.topic("t", key_index=True)
    original = getattr(transaction._Batches, method)
    racing_deliveries = []

    def race_after(batches: transaction._Batches, *arguments: Any) -> Any:
        result = original(batches, *arguments)
        builder = batches.builders[topic._state]
        racing_deliveries.append(accelerator.c.add_to_transaction(builder, 1, b"", b"key", tx._views, batches))
        return result

    with store.transaction() as tx:
        tx.send(topic, b"first")
        monkeypatch.setattr(transaction._Batches, method, race_after)
        tx.send(topic, b"second", expected_end_offset=1)
        tx.get(topic, b"key")

    assert racing_deliveries == [None]


@pytest.mark.parametrize(
    "row",
    [
        [b"", None, 999, None, 1],
        [b"", None, 1128, None, 1],
        [b"", None, 2**63, None, 1],
        [b"", None, 1000, (("name", b""),), 1],
        [bytearray(), None, 1000, None, 1],
        [b""],
    ],
)
def test_python_packs_unusual_rows(row: list[Any]) -> None:
    assert accelerator.c.pack_rows([b"", None, 1000, None, 0, *row], 2) is None


@pytest.fixture
def serialize(store: Store) -> Callable[[Any], object]:
    serialize = store.topic("t", value=JSON)._encoder.serialize_value
    serialize({})  # Python creates the codec.
    return serialize


def value_that_calls(hook: Mock) -> list[datetime]:
    zone_type = type("Zone", (tzinfo,), {"utcoffset": hook})
    return [datetime(2020, 1, 1, tzinfo=zone_type())]


@pytest.mark.parametrize("value", random_sends.ODD_JSON_VALUES, ids=ascii)
def test_json_is_serialized_as_in_python(serialize: Callable[[Any], object], value: Any) -> None:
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
        for value in random_sends.ODD_JSON_VALUES * rounds:
            with suppress(SerializationError):
                serialize(value)

        # Python's cache of attributes keeps up to 4,096 of the temporary names with which C code has looked them up.
        if sys.version_info >= (3, 13):
            sys._clear_internal_caches()
        else:
            sys._clear_type_cache()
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
