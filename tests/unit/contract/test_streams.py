"""A key is a stream: one key and one mapping of headers for several records."""

from collections.abc import Callable
from typing import Any

import pytest

import kafkalite
from kafkalite import OffsetConflictError
from kafkalite.errors import ConfigError
from tests.unit.contract.kit import over

needs_kafkalite = over(clusters="Kafka has no conditional appends and no key index")

Topic = kafkalite.Topic[Any, Any]


def append_many(_store: kafkalite.Store, topic: Topic, values: Any, **options: Any) -> None:
    topic.append_many(values, **options)


def send_many(store: kafkalite.Store, topic: Topic, values: Any, **options: Any) -> None:
    with store.producer() as producer:
        producer.send_many(topic, values, **options)


def send_many_in_transaction(store: kafkalite.Store, topic: Topic, values: Any, **options: Any) -> None:
    with store.transaction() as tx:
        tx.send_many(topic, values, **options)


WRITES: list[Callable[..., None]] = [append_many, send_many, send_many_in_transaction]


@needs_kafkalite
def test_one_key_and_one_mapping_of_headers_apply_to_all_records(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=3, key=str, value=int, key_index=True)
    expected_headers = (("command", b"c1"), ("user", b"ann"))

    for write in WRITES:
        for kind in list, iter:
            key = f"{write.__name__} of {kind.__name__}"
            write(store, topic, kind(range(300)), key=key, headers={"command": "c1", "user": b"ann"})

            records = list(topic.read(key=key))
            assert [record.value for record in records] == list(range(300))
            assert {tuple(record.headers) for record in records} == {expected_headers}


@needs_kafkalite
def test_keys_that_are_not_one_per_value_are_refused(store: kafkalite.Store) -> None:
    topic = store.topic("t", key=str, value=str)

    for write in WRITES:
        for keys in "a1", b"a1", bytearray(b"a1"):
            with pytest.raises(ConfigError, match=r"keys=.*a1.* pass it as key="):
                write(store, topic, ["opened", "paid"], keys=keys)
        with pytest.raises(ConfigError, match="key= and keys= cannot be combined"):
            write(store, topic, ["opened"], key="a", keys=["b"])
        with pytest.raises(ConfigError, match="keys= has too many entries"):
            write(store, topic, iter([]), keys=["a"], headers={"command": "c1"})

    assert list(topic.read()) == []


@needs_kafkalite
@pytest.mark.parametrize("write", [append_many, send_many_in_transaction])
def test_the_offset_of_one_key_is_checked_even_without_records(
    store: kafkalite.Store, write: Callable[..., None]
) -> None:
    topic = store.topic("t", partitions=3, key=str, value=str, key_index=True)
    write(store, topic, ["opened", "paid"], key="a1", expected_key_offset=-1)

    for values in ["late"], []:
        with pytest.raises(OffsetConflictError):
            write(store, topic, values, key="a1", expected_key_offset=0)
    write(store, topic, [], key="a1", expected_key_offset=1)
    write(store, topic, iter(["sent"]), key="a1", expected_key_offset=1)

    assert [record.value for record in topic.read(key="a1")] == ["opened", "paid", "sent"]
