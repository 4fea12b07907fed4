"""Pydantic models and members of unions for the serde tests, at the top level of a module."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, TypedDict

import msgspec
from pydantic import BaseModel, ConfigDict, Field, RootModel, SecretStr, computed_field, field_validator


class Item(BaseModel):
    name: str
    price: float | None = None


class GiftItem(Item):
    card: str = ""


class Strict(BaseModel, strict=True, extra="forbid"):
    at: datetime
    unit_price: Decimal = Field(alias="unitPrice")

    @computed_field
    def doubled(self) -> Decimal:
        return self.unit_price * 2


class WriteAlias(BaseModel):
    user_id: int = Field(default=0, serialization_alias="userId")


class ReadAlias(BaseModel):
    user_id: int = Field(default=0, validation_alias="userId")


class Doubling(BaseModel):
    n: int

    @field_validator("n")
    @classmethod
    def double(cls, n: int) -> int:
        return n * 2


class Login(BaseModel):
    password: SecretStr


class Open(BaseModel, extra="allow"):
    pass


class Measured(BaseModel):
    model_config = ConfigDict(ser_json_inf_nan="strings")
    value: float


class Tags(BaseModel):
    names: set[str]


class Counts(RootModel[dict[str, int]]):
    pass


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog", "puppy"] = "dog"


Pet = Annotated[Cat | Dog, Field(discriminator="kind")]


@dataclass
class Cart:
    items: list[Item]
    strict: Strict | None = None


@dataclass
class Fish:
    kind: Literal["fish"] = "fish"


@dataclass
class Empty:
    pass


@dataclass
class Typed:
    type: str


@dataclass
class Named:
    type: Literal["named.v1"] = "named.v1"


@dataclass(eq=False)
class Identity:
    n: int


@dataclass
class Key:
    flag: bool = False
    ratio: float = 0.5
    anything: Any = None
    amount: Decimal | None = None
    at: datetime | None = None


class Closed(msgspec.Struct, forbid_unknown_fields=True):
    id: int


class Up(TypedDict):
    op: Literal["up"]


class Down(TypedDict):
    op: Literal["down"]
