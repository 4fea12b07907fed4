"""Defines classes with each library that kafkalite can serialize."""

import dataclasses
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import pydantic

Define = Callable[..., Any]


def dataclass(name: str, **fields: Any) -> Any:
    return dataclasses.make_dataclass(name, fields.items())


def struct(name: str, *, is_strict: bool = False, tag: Any = None, **fields: Any) -> Any:
    return msgspec.defstruct(name, list(fields.items()), forbid_unknown_fields=is_strict, tag=tag)


def model(name: str, *, extra: Any = "ignore", **fields: Any) -> Any:
    return pydantic.create_model(name, __config__=pydantic.ConfigDict(extra=extra), **fields)


LIBRARIES: dict[str, Define] = {
    "dataclass": dataclass,
    "struct": struct,
    "strict struct": partial(struct, is_strict=True),
    "model": model,
    "strict model": partial(model, extra="forbid"),
    "open model": partial(model, extra="allow"),
}
