"""A topic's type grows from one class to a union, and its classes are renamed, with each library."""

import dataclasses
import pickle
from typing import Annotated, Any, Literal, TypedDict

import msgspec
import pydantic
import pytest

import kafkalite
from kafkalite.errors import ConfigError, DeserializationError
from kafkalite.formats.serde import resolve
from kafkalite.formats.serde.codecs import make_codec
from tests.unit.formats.serde.libraries_kit import LIBRARIES, Define, dataclass, model, struct


@pytest.fixture(params=LIBRARIES)
def define(request: pytest.FixtureRequest) -> Define:
    return LIBRARIES[request.param]


def read(tp: Any, *records: bytes | None) -> list[Any]:
    return resolve(tp).deserialize_many(records)


def test_a_union_reads_the_records_of_its_first_class(define: Define) -> None:
    placed = define("Placed", order=int, item=str)
    canceled = dataclass("Canceled", order=int)
    union = model("Ping") | canceled | placed

    values = read(union, b'{"order":1,"item":"tea"}', b'{"type":"Canceled","order":1}')

    assert values == [placed(order=1, item="tea"), canceled(order=1)]


@pytest.mark.parametrize("record", [b'{"order":1,"item":5}', b'{"other":1}'])
def test_an_invalid_record_is_not_read_as_a_class_with_fewer_fields(record: bytes) -> None:
    union = dataclass("Ping") | dataclass("Canceled", order=int) | dataclass("Placed", order=int, item=str)

    with pytest.raises(DeserializationError, match="fits no class"):
        read(union, record)


def test_fields_of_the_first_class_can_be_added_renamed_and_removed() -> None:
    renamed = Annotated[float, pydantic.Field(validation_alias=pydantic.AliasChoices("distance", "km"))]
    trip = model("Trip", distance=renamed, tip=(int, 0))

    assert read(trip | model("Refund", cents=int), b'{"km":8.0,"driver":"al"}') == [trip(distance=8.0)]


def test_an_ambiguous_record_says_how_to_decide(define: Define) -> None:
    opened = define("Opened", account=int)
    closed = define("Closed", account=int)

    with pytest.raises(DeserializationError, match=r"Opened and Closed.*json\(Opened \| Closed, untagged=Opened\)"):
        read(opened | closed, b'{"account":1}')
    decided = kafkalite.optional(kafkalite.json(opened | closed, untagged=closed))
    values = read(resolve(decided, validate=False), b'{"account":1}', b'{"type":"Opened","account":2}', None)

    assert values == [closed(account=1), opened(account=2), None]


def test_a_new_default_does_not_give_the_history_to_another_class() -> None:
    union = model("Opened", account=int, note=(str, "")) | model("Closed", account=int)

    with pytest.raises(DeserializationError, match="ambiguous"):
        read(union, b'{"account":1}')


class Deposit(TypedDict):
    type: Literal["deposit"]
    cents: int


class Withdrawal(TypedDict):
    type: Literal["withdrawal"]
    cents: int


def test_the_decision_reaches_a_spawned_process() -> None:
    pickled = pickle.dumps(kafkalite.json(Deposit | Withdrawal, untagged=Deposit))

    assert read(pickle.loads(pickled), b'{"cents":1}') == [{"type": "deposit", "cents": 1}]


def test_untagged_must_be_a_class_of_the_union() -> None:
    with pytest.raises(ConfigError, match="untagged=int is not valid"):
        kafkalite.json(Deposit | Withdrawal, untagged=int)


def test_tagged_structs_read_untagged_records() -> None:
    trip = struct("Trip", tag=True, km=float)
    union = struct("Refund", tag=True, cents=int) | trip

    assert read(union, b'{"km":8.0}') == [trip(8.0)]
    with pytest.raises(DeserializationError, match="Walk"):
        read(union, b'{"type":"Walk","km":8.0}')


def test_a_discriminator_of_pydantic_reads_untagged_records() -> None:
    trip = model("Trip", kind=Literal["trip"], km=float)
    classes = model("Refund", kind=Literal["refund"], cents=int) | trip

    values = read(Annotated[classes, pydantic.Field(discriminator="kind")], b'{"km":8.0}')

    assert values == [trip(kind="trip", km=8.0)]


@pytest.mark.parametrize("field", ["account", "user"])  # one sorts before "type", and one after it
def test_old_code_reads_its_own_class_and_no_other(define: Define, field: str) -> None:
    opened = define("Opened", **{field: int})
    closed = define("Closed", **{field: int})
    event = opened(**{field: 1})
    old_record = resolve(opened).serialize(event)
    new_record, other_record = resolve(opened | closed).serialize_many([event, closed(**{field: 1})])

    assert read(opened, old_record, new_record) == [event, event]
    with pytest.raises(DeserializationError, match="written as the class 'Closed'"):
        read(opened, old_record, other_record)


def test_a_single_class_reads_an_ordinary_field_named_type() -> None:
    visit = dataclass("Visit", page=int)
    event = dataclass("Event", type=str)

    assert read(kafkalite.json(visit, untagged=visit), b'{"type":"click","page":1}') == [visit(1)]
    assert read(visit, b'{"page":1,"type":"click"}') == [visit(1)]
    assert read(event, b'{"type":"Closed","account":1}') == [event("Closed")]


@pytest.mark.parametrize("base", [object, msgspec.Struct, pydantic.BaseModel])
def test_a_renamed_class_keeps_its_stored_name(base: Any) -> None:
    class Ride(base):  # type: ignore[misc]
        __stored_name__ = "Trip"
        km: float

    class SharedRide(Ride):
        pass

    if base is object:
        dataclasses.dataclass(Ride)
    union: Any = Ride | SharedRide
    events = [Ride(km=8.0), SharedRide(km=1.0)]

    records = resolve(union).serialize_many(events)

    assert records == [b'{"type":"Trip","km":8.0}', b'{"type":"SharedRide","km":1.0}']
    assert read(union, *records) == events
    assert read(Ride, records[0]) == events[:1]


def test_a_record_of_a_renamed_class_says_how_to_read_it() -> None:
    with pytest.raises(DeserializationError, match="__stored_name__ = 'Trip'"):
        read(dataclass("Ride", km=float) | dataclass("Refund", cents=int), b'{"type":"Trip","km":8.0}')


@pytest.mark.parametrize(
    ("tag", "name", "message"),
    [
        (True, "Trip", "would be ignored"),
        (None, 5, "is 5"),
        (None, "Refund", "both have"),
    ],
)
def test_an_unusable_stored_name_is_refused(tag: Any, name: Any, message: str) -> None:
    ride = struct("Ride", tag=tag, km=float)
    ride.__stored_name__ = name

    with pytest.raises(ConfigError, match=message):
        resolve(ride | struct("Refund", tag=tag, cents=int))


@pytest.mark.parametrize("field", ["kind", "type"])
def test_stored_names_decide_after_the_classes_gain_a_discriminator(define: Define, field: str) -> None:
    paid = define("Paid", cents=int, **{field: Literal["p"]})
    refund = define("Refund", cents=int, **{field: Literal["r"]})

    for union in paid | refund, kafkalite.json(paid | refund, untagged=paid):
        assert read(union, b'{"type":"Refund","cents":1}') == [refund(cents=1, **{field: "r"})]
        with pytest.raises(DeserializationError, match="'Chargeback'"):
            read(union, b'{"type":"Chargeback","cents":1}')


def test_a_class_with_a_new_discriminator_can_be_renamed() -> None:
    paid = dataclass("Paid", kind=Literal["p"])
    repaid = dataclass("Repaid", kind=Literal["r"])
    repaid.__stored_name__ = "Refund"

    assert read(paid | repaid, b'{"type":"Refund"}') == [repaid("r")]


@pytest.mark.parametrize("method", ["Card", "Überweisung"])
def test_a_single_class_can_declare_that_type_is_an_ordinary_field(method: str) -> None:
    paid = dataclass("Paid", cents=int)
    record = msgspec.json.encode({"type": method, "cents": 1})

    with pytest.raises(DeserializationError, match=r"ambiguous.*json\(Paid, untagged=Paid\).*__stored_name__"):
        read(paid, record)
    assert read(kafkalite.json(paid, untagged=paid), record) == [paid(1)]


@pytest.mark.parametrize("method", ["card", "Card", "Refund"])
def test_a_first_class_with_its_own_type_field_joins_a_union(define: Define, method: str) -> None:
    paid = define("Paid", type=str, kind=Literal["p"])
    union = kafkalite.json(paid | define("Refund", kind=Literal["r"]), untagged=paid)

    assert read(union, msgspec.json.encode({"type": method})) == [paid(type=method, kind="p")]


def test_untagged_does_not_get_the_records_of_an_unknown_class() -> None:
    paid = dataclass("Paid")

    with pytest.raises(DeserializationError, match=r"keep that field.*`kind`"):
        read(kafkalite.json(paid | dataclass("Refund"), untagged=paid), b'{"type":"card"}')


def test_a_new_class_with_a_type_field_does_not_get_the_records_of_others() -> None:
    paid = dataclass("Paid", kind=Literal["p"])
    refund = dataclass("Refund", kind=Literal["r"])
    union = paid | refund | dataclass("Fee", type=str, kind=Literal["f"])

    with pytest.raises(DeserializationError, match="fits Refund and Fee"):
        read(union, b'{"type":"Refund"}')
    assert read(kafkalite.json(union, untagged=paid), b'{"type":"Refund"}') == [refund("r")]


@pytest.mark.parametrize("name", ["Letter", "SMS", "fax", "_push"])
def test_a_single_class_refuses_another_class_whatever_its_name(define: Define, name: str) -> None:
    email = define("Email", to=str)
    other = define(name, to=str)
    record = resolve(email | other).serialize(other(to="alice"))

    with pytest.raises(DeserializationError, match=f"written as the class '{name}'"):
        read(email, record)


def test_a_single_class_refuses_a_class_that_declares_its_type_last(define: Define) -> None:
    email = define("Email", to=str)
    sms = define("SMS", to=str, type=Literal["sms.sent"])
    message = sms(to="alice", type="sms.sent")

    record = resolve(email | sms).serialize(message)

    assert read(email | sms, record) == [message]
    with pytest.raises(DeserializationError, match=r"written as the class 'sms\.sent'"):
        read(email, record)


def test_a_key_keeps_the_order_of_its_fields() -> None:
    sms = dataclass("SMS", to=str, type=Literal["sms"])
    codec = make_codec(dataclass("Email", to=str) | sms, is_json=True, is_sorted=True)

    assert codec.encode(sms("alice", "sms")) == b'{"to":"alice","type":"sms"}'


def test_a_union_with_a_new_discriminator_refuses_a_class_that_it_lacks() -> None:
    union = dataclass("Email", to=str, kind=Literal["e"]) | dataclass("Letter", street=str, kind=Literal["l"])

    with pytest.raises(DeserializationError, match="written as the class 'SMS'"):
        read(union, b'{"type":"SMS","to":"alice"}')


def test_a_class_with_any_name_can_be_renamed() -> None:
    text = dataclass("TextMessage", to=str)
    text.__stored_name__ = "SMS"

    assert read(dataclass("Email", to=str) | text, b'{"type":"SMS","to":"alice"}') == [text("alice")]
