"""Every way to read a typed topic sees upcast events, and the fallback for unknown types."""

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.errors import QueryError
from tests.unit.contract.kit import only
from tests.unit.formats.serde.upcasting_kit import NEWER, OLD, Deposited, Unknown, Withdrawn, rename_sum

EVENT = kafkalite.json(Deposited | Withdrawn, upcast=rename_sum, unknown=Unknown)
EXPECTED = [Deposited(5), Unknown("Frozen", {"days": 3})]


@pytest.fixture
def events(store: Store) -> kafkalite.Topic[str, Deposited | Withdrawn | Unknown]:
    store.topic("events", key=str).append_many([OLD, NEWER], keys=["a", "b"])
    return store.topic("events", key=str, value=EVENT)


def test_reads(events: kafkalite.Topic) -> None:
    assert [record.value for record in events.read()] == EXPECTED
    assert [record.value for record in events.read(key="a")] == EXPECTED[:1]


@only("file", "served")
def test_lookups(store: Store, events: kafkalite.Topic) -> None:
    events.alter(key_index=True)

    assert [record.value for record in events.items()] == EXPECTED
    assert [events.get(key).value for key in "ab"] == EXPECTED
    with store.transaction() as tx:
        assert [tx.get(events, key).value for key in "ab"] == EXPECTED


@only("file", "served")
@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_groups(store: Store, events: kafkalite.Topic, kind: str) -> None:
    with getattr(store, kind)("readers", events) as group:
        assert [record.value for record in group.records(until="end")] == EXPECTED


@only("file", "served")
def test_sql(store: Store, events: kafkalite.Topic) -> None:
    rows = store.sql("SELECT type, amount, _value, _value_bytes FROM events ORDER BY _offset", topics=[events])

    assert list(map(tuple, rows)) == [
        ("Deposited", 5, '{"type":"Deposited","amount":5}', OLD),
        ("Frozen", None, NEWER.decode(), NEWER),
    ]


@only("file")
def test_a_failed_upcast_fails_a_query(store: Store, events: kafkalite.Topic) -> None:
    broken = store.topic(events.name, value=kafkalite.json(Deposited | Withdrawn, upcast=lambda event: event["typo"]))

    with pytest.raises(QueryError, match="upcast= raised KeyError"):
        list(store.sql("SELECT amount FROM events", topics=[broken]))
