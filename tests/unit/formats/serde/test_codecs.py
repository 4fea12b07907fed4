"""Pydantic models, containers, UUIDs and unions: their bytes, their validation, and their use in topics."""

import math
import pickle
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import pydantic
import pytest

from kafkalite import aio
from kafkalite.errors import ConfigError, DeserializationError, SerializationError
from kafkalite.formats.serde import optional, resolve, resolve_key
from tests.unit.aio.kit import in_loop
from tests.unit.formats.serde import models as m
from tests.unit.formats.serde.shapes import Box, Carrier, GiftOrder, Order, Paid, Placed

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
STRICT = m.Strict(at=NOON, unitPrice=Decimal("1.5"))
STRICT_FIELDS = b'"at":"2026-01-01T12:00:00Z","unitPrice":"1.5"}'
TEA = m.Item(name="tea")
TEA_JSON = b'{"name":"tea","price":null}'
ID = UUID("0123ABCD-89ab-4def-8123-456789abcdef")
BAD = m.Item.model_construct(name=5)


def mutated(model, **fields):
    model = model.model_copy()
    for name, value in fields.items():
        setattr(model, name, value)
    return model


WRITTEN = [
    (UUID, ID, b"0123abcd-89ab-4def-8123-456789abcdef"),  # recorded from the UUIDSerializer of Kafka 4.3.2
    (dict, {"b": 1, "a": [None]}, b'{"b":1,"a":[null]}'),
    (dict[int, UUID], {1: ID}, b'{"1":"%s"}' % str(ID).encode()),
    (list[int], [1], b"[1]"),
    (m.Item, TEA, TEA_JSON),
    (m.Item | None, None, None),
    (m.Strict, STRICT, b"{" + STRICT_FIELDS),
    (m.WriteAlias, m.WriteAlias(user_id=7), b'{"user_id":7}'),
    (m.ReadAlias, m.ReadAlias(userId=7), b'{"user_id":7}'),
    (m.Counts, m.Counts({"a": 1}), b'{"a":1}'),
    (list[m.Item], [TEA], b"[%s]" % TEA_JSON),
    (dict[str, m.Cat | m.Dog], {"a": m.Dog()}, b'{"a":{"kind":"dog"}}'),
    (m.Cart, m.Cart([TEA], STRICT), b'{"items":[%s],"strict":{%s}' % (TEA_JSON, STRICT_FIELDS)),
    (m.Strict | Order, STRICT, b'{"type":"Strict",' + STRICT_FIELDS),
    (m.Closed | Order, m.Closed(1), b'{"type":"Closed","id":1}'),
    (m.Empty | m.Open, m.Empty(), b'{"type":"Empty"}'),
    (m.Empty | m.Open, m.Open(a=1), b'{"type":"Open","a":1}'),
    (m.Item | m.GiftItem | None, m.GiftItem(name="a"), b'{"type":"GiftItem","name":"a","price":null,"card":""}'),
    (m.Named | Paid | m.Item, m.Named(), b'{"type":"named.v1"}'),
    (m.Named | Paid | m.Item, Paid(1), b'{"type":"Paid","id":1,"method":"card"}'),
    (Placed | Paid, Placed(1), b'{"type":"Placed","id":1,"amount":0.0}'),
    (m.Pet, m.Dog(kind="puppy"), b'{"kind":"puppy"}'),
    (m.Pet | None, m.Cat(), b'{"kind":"cat"}'),
    (m.Pet | m.Fish, m.Fish(), b'{"kind":"fish"}'),
    (m.Up | m.Down, {"op": "down"}, b'{"op":"down"}'),
]


def test_values_have_these_bytes_and_read_back_equal():
    for spec, value, data in WRITTEN:
        for serde in (resolve(spec), pickle.loads(pickle.dumps(resolve(spec, False)))):
            assert [serde.serialize(value)] == serde.serialize_many([value]) == [data], spec
            assert [serde.deserialize(data)] == serde.deserialize_many([data]) == [value], spec
        key = resolve_key(spec)
        assert key.deserialize(key.serialize(value)) == value


def test_union_reads_the_type_field_anywhere():
    serde = resolve(m.Closed | m.Open)
    assert serde.deserialize(b'{ "id": 1, "type": "Closed" }') == m.Closed(1)
    for data, words in [(b'{"id":1}', "no field `type`, and is ambiguous"), (b'{"type":"Lost"}', "'Lost'.*'Closed'")]:
        with pytest.raises(DeserializationError, match=words):
            serde.deserialize(data)


@pytest.mark.parametrize(
    ("spec", "value", "words"),
    [
        (Order, Order("1", 1.0), r"Expected `int`, got `str` - at `\$.id`"),
        (Order, Order(1, 1.0, tags=("a",)), r"`\$.tags` is tuple .* as list"),
        (Order, GiftOrder(1, 1.0), "is GiftOrder .* as Order"),
        (Carrier, {"code": "AA", "typo": 1}, r"\['typo'\]` is int 1, .* as missing"),
        (dict, {"at": NOON}, r"\['at'\]` is datetime .* as str"),
        (dict, {1: 2}, r"`\$\[1\]` is int 2"),
        (list[int], [1, "2"], r"at `\$\[1\]`"),
        (UUID, str(ID), "UUID is expected"),
        (m.Item, BAD, r"valid string - at `\$.name`"),
        (m.Item, m.Item.model_construct(), r"required - at `\$.name`"),
        (m.Item, mutated(TEA, price="5"), r"`\$.price` is str '5', .* as float 5.0"),
        (m.Item, m.Item(name="a", price=math.nan), r"`\$.price` is nan"),
        (m.Item, m.GiftItem(name="a"), "is GiftItem .* as Item"),
        (m.Item, {"name": "tea"}, "Item is expected"),
        (m.Doubling, m.Doubling(n=1), r"`\$.n` is int 2, .* as int 4"),
        (m.Login, m.Login(password="hunter2"), r"^(?!.*hunter2).*`\$.password` is SecretStr"),
        (m.Cart, m.Cart([TEA, BAD]), r"`\$.name` - at `\$.items\[1\]`"),
        (m.Open | Order, m.Open(type="other"), r"at `\$.type`"),
        (m.Item | Order, m.GiftItem(name="a"), "is GiftItem .* as Item"),
        (m.Up | m.Down, {"op": "left"}, r"'left'.* at `\$.op`"),
    ],
)
def test_value_that_would_not_read_back_equal_is_refused(spec, value, words):
    serde = resolve(spec)
    for send in (serde.serialize, lambda single: serde.serialize_many([single])):
        with pytest.raises(SerializationError, match=words):
            send(value)


def test_values_that_never_compare_equal_are_compared_by_fields():
    assert resolve(m.Identity).serialize_many([m.Identity(1)]) == [b'{"n":1}']
    assert resolve(m.Measured).serialize(m.Measured(value=math.nan)) == b'{"value":"NaN"}'


def test_type_that_cannot_be_read_is_refused_before_the_topic_is_created(open_store):
    store = open_store(":memory:")
    for spec, words in [
        (Order | make_dataclass("Order", [("id", int)]), "both .*type 'Order'"),
        (m.Typed | Order, "Typed .*field `type`"),
        (Carrier | Order, "Carrier .*plain dict"),
        (m.Counts | Order, "Counts .*JSON object"),
        (pydantic.PositiveInt, r"use kafkalite.json\("),
        (Box[int] | Box[str], "the same class"),
        (pydantic.create_model("Early", later=("Undefined", ...)), "Undefined"),
    ]:
        with pytest.raises(ConfigError, match=words):
            store.topic("t", value=spec)
    with pytest.raises(ConfigError, match="set in arbitrary order"):
        store.topic("t", key=m.Tags)
    with pytest.raises(ConfigError, match="validate='no'"):
        store.topic("t", validate="no")
    assert store.topics() == []


def test_accepted_equal_keys_have_the_same_bytes():
    east = NOON.astimezone(timezone(timedelta(hours=1)))
    for spec, accepted, refused in [
        (dict, [{"a": 1, "b": {"x": 1, "y": 2}}, {"b": {"y": 2, "x": 1}, "a": 1}], []),
        (dict, [{"a": [1]}], [{"a": [1.0]}, {"a": [True]}]),
        (dict[int, str], [{1: "a", 2: "b"}, {2: "b", 1: "a"}], []),
        (dict[int, m.Counts], [{1: m.Counts({}), 2: m.Counts({})}, {2: m.Counts({}), 1: m.Counts({})}], []),
        (dict[int, set[int]], [{1: {0, 8}}, {1: {8, 0}}], []),
        (m.Counts, [m.Counts({"a": 1, "b": 2}), m.Counts({"b": 2, "a": 1})], []),
        (m.Open | Order, [m.Open(a=1, b=2), m.Open(b=2, a=1)], [m.Open(a=True, b=2)]),
        (m.Key, [m.Key(True, 0.0, 1)], [m.Key(True, -0.0, 1), m.Key(True, 0, 1), m.Key(True, 0.0, True)]),
        (m.Key, [m.Key(amount=Decimal(10))], [m.Key(amount=Decimal("10.0")), m.Key(amount=Decimal("1E+1"))]),
        (m.Key, [m.Key(at=NOON)], [m.Key(at=east)]),
    ]:
        serde = resolve_key(spec)
        assert len({*serde.serialize_many(accepted), *map(serde.serialize, accepted)}) == 1

        for key in refused:
            assert key == accepted[0]
            with pytest.raises(SerializationError, match="equal bytes"):
                serde.serialize_many([key])
            assert resolve_key(spec, False).serialize(key) != serde.serialize(accepted[0])


def test_invalid_record_fails_alone_on_every_write_path(open_store, monkeypatch):
    monkeypatch.setattr("kafkalite.api.producer.RECORDS_PER_CHUNK", 2)
    store = open_store(":memory:")
    topic = store.topic("t", key=UUID, value=optional(m.Item), key_index=True)

    def refuses(call, *arguments, words=r"Item\(name=5.*`\$.name`", **options):
        with pytest.raises(SerializationError, match=words):
            call(*arguments, **options)

    refuses(topic.append, BAD)
    refuses(topic.append_many, [None, TEA, BAD], words=r"^values\[2\]: .*`\$.name`")
    refuses(topic.append_many, [TEA, TEA], keys=[ID, "id"], words=r"^keys\[1\]: ")
    with store.producer(linger_ms=1000) as producer:
        producer.send(topic, TEA)
        refuses(producer.send, topic, BAD)
        refuses(producer.send_many, topic, [TEA, TEA, TEA, BAD], words=r"^values\[3\]: ")
    with store.transaction() as tx:
        refuses(tx.send, topic, BAD)
        refuses(tx.send_many, topic, [TEA, BAD], words=r"^values\[1\]: ")
        tx.send(topic, TEA, key=ID)
    assert [record.value for record in topic.read()] == [TEA] * 4
    assert topic.get(ID).key == ID
    assert topic.get(ID).offset == 3
    store.topic("t", value=m.Item | None, validate=False).append(BAD)
    with pytest.raises(DeserializationError, match=r"\$.name"):
        next(topic.read(start=4))


@in_loop
async def test_invalid_record_fails_alone_with_asyncio(monkeypatch):
    monkeypatch.setattr("kafkalite.aio.producer.CHUNK_RECORDS", 2)
    async with aio.connect(":memory:") as store, store.producer(linger_ms=0) as producer:
        topic = await store.topic("t", value=m.Item)
        with pytest.raises(SerializationError, match=r"\$.name"):
            await topic.append(BAD)
        with pytest.raises(SerializationError, match=r"\$.name"):
            await producer.send(topic, BAD)
        with pytest.raises(SerializationError, match=r"^values\[3\]: "):
            await producer.send_many(topic, [TEA, TEA, TEA, BAD])
        await producer.flush()
        assert (await (await store.topic("t", value=m.Item, validate=False)).append(BAD)).offset == 0


def test_columns_come_from_models_and_unions(open_store):
    pytest.importorskip("pyarrow")
    store = open_store(":memory:")

    def columns(name, spec, values):
        topic = store.topic(name, key=UUID, value=spec)
        topic.append_many(values, keys=[ID] * len(values))
        table = topic.to_arrow().read_all()
        assert [str(key) for key in table["_key"].to_pylist()] == [str(ID)] * len(values)
        assert table["_error"].null_count == len(values)
        return {name: column for name, column in table.to_pydict().items() if name[0] != "_"}

    assert columns("empty", m.Item, []) == {"name": [], "price": []}
    assert columns("union", m.Strict | m.Closed, [STRICT, m.Closed(1)]) == {
        "type": ["Strict", "Closed"], "at": [NOON, None], "unitPrice": [Decimal("1.5"), None], "id": [None, 1],
    }  # fmt: skip
    assert columns("pets", m.Pet, [m.Cat()]) == {"kind": ["cat"]}
    assert columns("dicts", dict, [{"a": 1}]) == columns("counts", m.Counts, [m.Counts({"a": 1})]) == {"a": [1]}
    assert columns("carts", m.Cart, [m.Cart([TEA])])["items"] == [f"[{TEA_JSON.decode()}]"]
    assert columns("lists", list[m.Cat | m.Dog], [[m.Cat()]]) == columns("ids", UUID, [ID]) == {}
