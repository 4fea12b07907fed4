"""Validation: unequal values that it must accept, the constraints that it enforces, and ways to write a type."""

from collections import defaultdict, deque
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from typing import Annotated, Generic, Literal, NotRequired, TypeAliasType, TypedDict, TypeVar, Union
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest
from annotated_types import Len, Timezone, Unit
from pydantic import UUID4, AfterValidator, AwareDatetime, BaseModel, Field, JsonValue, PositiveInt, RootModel

from kafkalite.errors import ConfigError, DeserializationError, SerializationError
from kafkalite.formats.serde import json, resolve, resolve_key
from tests.unit.formats.serde.models import Cat, Dog, Empty, Fish, Item
from tests.unit.formats.serde.shapes import Box, Order

T = TypeVar("T")
K = TypeVar("K")
BERLIN = ZoneInfo("Europe/Berlin")
REPEATED = datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN)


class Envelope(BaseModel, Generic[T]):
    body: T


@dataclass(frozen=True)
class Visit:
    at: datetime


class Line(TypedDict):
    quantity: NotRequired[PositiveInt]


class On(msgspec.Struct, omit_defaults=True, rename="upper"):
    kind: Literal["up", "on"] = "on"
    level: int = 0


class Off(msgspec.Struct, omit_defaults=True, rename="upper"):
    kind: Literal["off"] = "off"


def written(spec, value):
    serde = resolve(spec)
    assert serde.serialize_many([value]) == [serde.serialize(value)]
    return serde.serialize(value)


@pytest.mark.parametrize(
    ("at", "text"),
    [
        (REPEATED, b"2026-10-25T02:30:00+02:00"),
        (REPEATED.replace(fold=1), b"2026-10-25T02:30:00+01:00"),
        (datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN), b"2026-03-29T02:30:00+01:00"),
    ],
)
def test_time_in_a_repeated_or_skipped_hour_is_written(at, text):
    for spec, value in [
        (Visit, Visit(at)),
        (Envelope[datetime], Envelope(body=at)),
        (Envelope[deque[datetime]], Envelope[deque[datetime]](body=deque([at]))),
        (Box[set[Visit]], Box({Visit(at)})),
        (dict[datetime, int], {at: 1}),
        (dict[str, list[datetime]], defaultdict(list, a=[at])),
    ]:
        assert text in written(spec, value)


def test_times_that_would_change_or_merge_are_refused():
    with pytest.raises(SerializationError, match=r"00:00\+00:53:28.*00:00\+00:53\b.*UTC"):
        written(Visit, Visit(datetime(1880, 1, 1, tzinfo=BERLIN)))
    same = [REPEATED, REPEATED.astimezone(UTC)]
    for spec, value in [(Box[set[datetime]], Box(set(same))), (dict[datetime, int], dict.fromkeys(same, 1))]:
        with pytest.raises(SerializationError, match="would be read back"):
            written(spec, value)


def test_error_shows_where_long_values_differ():
    with pytest.raises(SerializationError, match=r"is str \.\.\.a+Xa+\.\.\., but .* str \.\.\.a+xa+\.\.\."):
        written(list[Annotated[str, AfterValidator(str.lower)]], ["a" * 500 + "X" + "a" * 500])


@pytest.mark.parametrize(("base", "args"), [(str, ["a"]), (int, [1]), (float, [0.5]), (datetime, [2026, 1, 1])])
def test_subclass_of_a_scalar_is_written_like_its_base(base, args):
    value = type("Sub", (base,), {})(*args)
    assert written(Box[base], Box(value)) == written(Box[base], Box(base(*args)))
    key = resolve_key(dict[int, base])
    assert key.serialize({1: value}) == key.serialize({1: base(*args)})


def test_nan_of_a_float_subclass_is_refused_without_validation():
    with pytest.raises(SerializationError, match="NaN"):
        resolve(Box[float], False).serialize(Box(type("Sub", (float,), {})("nan")))


def test_constraints_outside_classes_are_enforced():
    for spec, valid, invalid in [
        (list[PositiveInt], [1], [-1]),
        (Annotated[list[int], Len(1)], [1], []),
        (json(PositiveInt), 1, 0),
        (list[AwareDatetime], [REPEATED], [REPEATED.replace(tzinfo=None)]),
    ]:
        written(spec, valid)
        with pytest.raises(SerializationError):
            written(spec, invalid)
        with pytest.raises(DeserializationError):
            resolve(spec).deserialize(msgspec.json.encode(invalid))


@pytest.mark.parametrize(
    "spec",
    [
        make_dataclass("Plain", [("n", PositiveInt)]),
        make_dataclass("Plain", [("n", int, Field(gt=0))]),
        list[msgspec.defstruct("Plain", [("n", list[Annotated[int, Field(gt=0)]] | None)])],
        Line,
        Box[PositiveInt] | Item,
        Annotated[Cat | Dog, AfterValidator(id)] | Fish,
        dict[Annotated[str, msgspec.Meta(min_length=1)], PositiveInt],
        list[Annotated[datetime, Timezone(None)]],
    ],
)
def test_constraint_that_would_be_ignored_is_refused(spec):
    with pytest.raises(ConfigError, match="would be ignored"):
        resolve(spec)


def test_descriptions_are_not_constraints():
    assert written(Box[Annotated[int, Field(description="length"), Unit("m")]], Box(1)) == b'{"content":1}'


def test_models_are_not_constraints():
    class Frozen(BaseModel, frozen=True):
        n: PositiveInt = 1

    outer = make_dataclass("Outer", [("root", RootModel[int]), ("frozen", Frozen, Frozen())])
    assert written(outer, outer(RootModel[int](2))) == b'{"root":2,"frozen":{"n":1}}'


def test_advice_for_a_constrained_scalar_keeps_the_constraint():
    with pytest.raises(ConfigError, match=r"use kafkalite.json\(.*Gt\(gt=0\)"):
        resolve(PositiveInt)
    with pytest.raises(ConfigError, match=r"use kafkalite.json\(.*uuid_version=4"):
        resolve(UUID4 | None)


def test_union_writes_a_discriminator_that_its_class_omits():
    for value, data in [
        (On(), b'{"KIND":"on"}'),
        (On(level=1), b'{"KIND":"on","LEVEL":1}'),
        (On("up"), b'{"KIND":"up"}'),
        (Off(), b'{"KIND":"off"}'),
    ]:
        assert written(On | Off, value) == data


def test_alias_is_the_same_as_its_value():
    event = TypeAliasType("event", Order | Empty)
    maybe = TypeAliasType("maybe", event | None)
    empty = TypeAliasType("empty", Empty)
    table = TypeAliasType("table", dict[K, T], type_params=(T, K))
    wrapped = TypeAliasType("wrapped", Union[Envelope[T], Box[T]], type_params=(T,))  # noqa: UP007
    for alias, spec, value in [
        (event, Order | Empty, Empty()),
        (maybe | Item, Order | Empty | Item | None, None),
        (empty | Item, Empty | Item, Empty()),
        (Box[empty] | Item, Box[Empty] | Item, Box(Empty())),
        (list[empty], list[Empty], [Empty()]),
        (table[Item, int], dict[int, Item], {1: Item(name="tea")}),
        (wrapped[int], Envelope[int] | Box[int], Envelope[int](body=1)),
        (TypeAliasType("Id", UUID), UUID, UUID(int=1)),
        (dict[str, JsonValue], dict, {"a": [{"b": 1}]}),  # recursive
    ]:
        assert written(alias, value) == written(spec, value)


def test_generic_model_may_be_created_without_its_arguments():
    value = Envelope(body=Cat())
    assert written(Envelope[Cat], value) == b'{"body":{"kind":"cat"}}'
    assert written(Envelope[Cat] | Item, value) == b'{"type":"Envelope[Cat]","body":{"kind":"cat"}}'
    with pytest.raises(SerializationError, match="read back"):
        written(Envelope[Dog], value)
    with pytest.raises(SerializationError, match=r"create it as Envelope\[Cat\] or Envelope\[Dog\]"):
        written(Envelope[Cat] | Envelope[Dog], value)
