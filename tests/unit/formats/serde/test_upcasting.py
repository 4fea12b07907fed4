"""`upcast=`, `unknown=` and the advice for a missing field, with each library and each kind of union."""

import pickle
from decimal import Decimal
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest

import kafkalite
from kafkalite.errors import ConfigError, DeserializationError, SerializationError
from kafkalite.formats.serde import resolve, resolve_key
from tests.unit.formats.serde.libraries_kit import LIBRARIES, Define, model, struct
from tests.unit.formats.serde.upcasting_kit import NEWER, OLD, Deposited, Unknown, Withdrawn, rename_sum

each_library = pytest.mark.parametrize("define", LIBRARIES.values(), ids=LIBRARIES)


def serde_of(tp: Any = Deposited | Withdrawn, **options: Any) -> Any:
    return resolve(kafkalite.json(tp, **options))


@each_library
@pytest.mark.parametrize("is_union", [True, False])
def test_old_events_are_upcast(define: Define, is_union: bool) -> None:
    deposited = define("Deposited", amount=int)
    tp = deposited | define("Closed", reason=str) if is_union else deposited
    serde = serde_of(tp, upcast=rename_sum, unknown=Unknown)
    stored = [OLD, b'{"sum":6}', *serde.serialize_many([deposited(amount=7)])]

    assert serde.deserialize_many(stored) == [deposited(amount=amount) for amount in (5, 6, 7)]
    assert serde.deserialize(OLD) == deposited(amount=5)


@pytest.mark.parametrize("tp", [Deposited, Deposited | Withdrawn])
def test_an_unknown_type_is_read_beside_known_ones(tp: Any) -> None:
    values = serde_of(tp, unknown=Unknown).deserialize_many([b'{"type":"Deposited","amount":1}', NEWER])

    assert values == [Deposited(1), Unknown("Frozen", {"days": 3})]


@pytest.mark.parametrize(
    ("tp", "field"),
    [
        (struct("A", tag=True, n=int), "type"),
        (struct("A", tag=True, n=int) | struct("B", tag=True), "type"),
        (msgspec.defstruct("A", [("n", int)], tag_field="op"), "op"),
        (model("A", type=Literal["A"], n=int), "type"),
        (model("A", kind=Literal["A"], n=int) | model("B", kind=Literal["B"]), "kind"),
        (
            Annotated[
                model("A", op=Literal["A"], n=int) | model("B", op=Literal["B"]), pydantic.Field(discriminator="op")
            ],
            "op",
        ),
    ],
)
def test_a_declared_discriminator_names_the_unknown_type(tp: Any, field: str) -> None:
    serde = serde_of(tp, unknown=Unknown)

    assert serde.deserialize(msgspec.json.encode({"n": 1, field: "C"})) == Unknown("C", {"n": 1})
    with pytest.raises(DeserializationError):
        serde.deserialize(msgspec.json.encode({field: "A", "n": "one"}))


@pytest.mark.parametrize("tp", [Deposited, Deposited | Withdrawn])
@pytest.mark.parametrize("data", [OLD, b'{"type":"Deposited","amount":"5"}', b'{"type":[]}', b"{}", b"[]", b"{", None])
def test_a_wrong_record_is_not_an_unknown_type(tp: Any, data: bytes | None) -> None:
    with pytest.raises(DeserializationError):
        serde_of(tp, unknown=Unknown).deserialize(data)


def test_a_literal_field_of_a_single_class_is_not_its_type() -> None:
    serde = serde_of(model("Paid", currency=Literal["EUR"]), unknown=Unknown)

    with pytest.raises(DeserializationError, match="currency"):
        serde.deserialize(b'{"currency":"USD"}')


def test_upcast_can_change_the_type() -> None:
    def upcast(event: dict[str, Any]) -> dict[str, Any]:
        return {"amount": event["days"], "type": "Withdrawn"}

    assert serde_of(upcast=upcast, unknown=Unknown).deserialize(NEWER) == Withdrawn(3)
    assert serde_of(Deposited, upcast=upcast, unknown=Unknown).deserialize(NEWER).name == "Withdrawn"


def test_upcast_keeps_all_digits() -> None:
    serde = serde_of(struct("Paid", amount=Decimal, count=int), upcast=rename_sum)

    paid = serde.deserialize(b'{"sum":0.12345678901234567890123,"count":123456789012345678901234567890}')

    assert paid.amount == Decimal("0.12345678901234567890123")
    assert paid.count == 123456789012345678901234567890


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"upcast": lambda event: event["sum"]}, "upcast= raised KeyError: 'sum'"),
        ({"upcast": lambda _: None}, "upcast= returned None"),
        ({"upcast": lambda _: object()}, "upcast= must return plain JSON"),
        ({"unknown": lambda *_: None}, "unknown= returned None"),
        ({"unknown": Deposited}, "unknown= failed"),
        ({}, r"kafkalite.json\(..., unknown=\)"),
    ],
)
def test_a_failed_function_is_named(options: dict[str, Any], message: str) -> None:
    with pytest.raises(DeserializationError, match=message):
        serde_of(**options).deserialize_many([NEWER])


def test_a_write_that_upcast_would_change_is_refused() -> None:
    serde = serde_of(upcast=lambda event: event | {"amount": event["amount"] * 100})

    with pytest.raises(SerializationError, match=r"upcast=.* 500"):
        serde.serialize(Deposited(5))
    with pytest.raises(SerializationError, match=r"upcast=.* 500"):
        serde.serialize_many([Deposited(5)])


def test_an_unknown_event_cannot_be_written() -> None:
    serde = serde_of(unknown=Unknown)

    with pytest.raises(SerializationError, match="cannot send Unknown"):
        serde.serialize(serde.deserialize(NEWER))


def test_the_functions_survive_pickling_and_other_options() -> None:
    spec = kafkalite.optional(serde_of(upcast=rename_sum, unknown=Unknown))
    serde = pickle.loads(pickle.dumps(resolve(spec, validate=False)))

    assert serde.deserialize_many([OLD, None, NEWER]) == [Deposited(5), None, Unknown("Frozen", {"days": 3})]
    assert serde_of(upcast=rename_sum) != serde_of()


def test_invalid_options_are_refused() -> None:
    with pytest.raises(ConfigError, match="upcast='sum' is not valid"):
        serde_of(upcast="sum")
    with pytest.raises(ConfigError, match="names their class"):
        serde_of(dict, unknown=Unknown)
    with pytest.raises(ConfigError, match="only in value="):
        resolve_key(serde_of(upcast=rename_sum))


def error_of(tp: Any, data: bytes) -> str:
    with pytest.raises(DeserializationError) as raised:
        resolve(tp).deserialize(data)
    return str(raised.value)


@pytest.mark.parametrize("library", ["dataclass", "struct", "model"])
@pytest.mark.parametrize("outer_library", ["dataclass", "model"])
@pytest.mark.parametrize(("fields", "is_renamed"), [(b'"id":1,"amount":5', True), (b'"id":1', False)])
def test_a_default_is_advised_only_for_a_new_field(
    library: str, outer_library: str, fields: bytes, is_renamed: bool
) -> None:
    paid = LIBRARIES["model" if outer_library == "model" else library]("Paid", id=int, cents=int)
    outer = LIBRARIES[outer_library]
    errors = [
        error_of(paid, b"{%s}" % fields),
        error_of(paid, b'{"type":"Paid",%s}' % fields),
        error_of(paid | outer("Other", cents=int, amount=int), b'{"type":"Paid",%s}' % fields),
        error_of(outer("Order", amount=int, paid=list[paid]), b'{"amount":1,"paid":[{%s}]}' % fields),
        error_of(outer("Order", paid=dict[str, paid]), b'{"paid":{"a":{%s}}}' % fields),
    ]

    for error in errors:
        assert ("default" in error) is not is_renamed
        assert ("has `amount`, which the class lacks. If `cents` was renamed" in error) is is_renamed
