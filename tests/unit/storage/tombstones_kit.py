"""A compacted topic that fills its store, and the ways to send it tombstones."""

from itertools import count, islice

from kafkalite import GroupMetadata, Store
from tests.unit.storage.space_kit import VALUE, fill

KEYS = [b"%30d" % number for number in range(150)]


def fill_table(store: Store, value_size: int = 10_000, *, key_index: bool = False) -> None:
    """Fill the store with a compacted topic, until not even an empty value fits."""
    table = store.topic("table", cleanup_policy="compact", key_index=key_index)
    keys = (b"%30d" % number for number in count())
    batch_size = 10_000 // value_size
    fill(lambda _: table.append_many([bytes(value_size)] * batch_size, keys=list(islice(keys, batch_size))))
    fill(lambda _: table.append(b"", key=next(keys)))


def assert_keys_are_freed(store: Store) -> None:
    table = store.topic("table")
    table.append(VALUE, key=b"new")
    values = {record.key: record.value for record in table.read()}
    assert {values[key] for key in KEYS} == {None}


def by_append(store: Store) -> None:
    for key in KEYS:
        store.topic("table").append(None, key=key)


def by_append_many(store: Store) -> None:
    store.topic("table").append_many([None] * len(KEYS), keys=KEYS)


def by_producer(store: Store) -> None:
    with store.producer() as producer:
        for key in KEYS:
            producer.send("table", None, key=key)


def by_transaction(store: Store) -> None:
    with store.transaction() as transaction:
        for key in KEYS:
            transaction.send("table", None, key=key)
        transaction.send_offsets({("table", 0): 1}, GroupMetadata("g"))


ROUTES = [by_append, by_append_many, by_producer, by_transaction]
