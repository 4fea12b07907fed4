"""A schema as clients send it, and as the records of `_schemas` keep it: its text, its type, and what belongs to it."""

import contextlib
import json
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple, NoReturn

from kafkalite.registry import avro, json_schema
from kafkalite.registry.api_error import INVALID_SCHEMA, ApiError

AVRO: Final = "AVRO"
LANGUAGES: Final[Mapping[str, Any]] = {AVRO: avro, "JSON": json_schema}
"""By `schemaType`, the module that parses and compares such schemas."""
MAX_DEPTH: Final = 200
FIELDS: Final = ("schemaType", "references", "metadata", "ruleSet", "schema")
"""What belongs to a schema, under Confluent's names. Fields that say nothing are left out, and so is the type AVRO."""

Fields = Mapping[str, Any]


class Reference(NamedTuple):
    """A version of a subject whose types a schema uses, under a name."""

    name: str
    subject: str
    version: int


def given(body: Any) -> Fields:
    """The schema in a request. Raises `ApiError`."""
    if not isinstance(body, dict) or not isinstance(body.get("schema"), str):
        refuse('the request has no schema: send {"schema": "…"}, with the schema as a string')
    kind = body.get("schemaType") or AVRO
    if not isinstance(kind, str) or kind not in LANGUAGES:
        refuse(f"schemaType {kind!r} is not supported: use {' or '.join(LANGUAGES)}")
    fields = {name: body[name] for name in FIELDS if body.get(name)}
    if kind == AVRO:
        fields.pop("schemaType", None)
    references(fields)
    return {"schema": "", **fields}


def references(fields: Fields) -> list[Reference]:
    """What a schema refers to. Raises `ApiError`."""
    try:
        found = [Reference(each["name"], each["subject"], each["version"]) for each in fields.get("references", ())]
    except (TypeError, KeyError):
        refuse("a reference needs the fields name, subject and version")
    if not all(isinstance(each.subject, str) and type(each.version) is int for each in found):
        refuse("the subject of a reference is a string, and its version a number")
    return found


def identity(fields: Fields) -> str:
    """The same text for equal schemas, which get one id: spaces and the order of attributes do not count, nor does how
    an Avro schema writes names.
    """
    found = document(fields["schema"])
    if fields.get("schemaType", AVRO) == AVRO:
        found = avro.in_full(found)
    return json.dumps({**fields, "schema": found}, sort_keys=True)


def check(fields: Fields, referenced: Iterable[str]) -> None:
    """Raise `ApiError` if a schema is not valid."""
    _parsed(fields.get("schemaType", AVRO), fields["schema"], tuple(referenced))


def difference(
    reader: Fields, writer: Fields, referenced_by: Callable[[Fields], Iterable[str]], is_late: Callable[[], bool] = bool
) -> str | None:
    """Why one schema cannot read what was written with another; None if it can. It gives up once `is_late()`."""
    kind, written = (each.get("schemaType", AVRO) for each in (reader, writer))
    if identity(reader) == identity(writer):
        return None
    if kind != written:
        return f"{kind} cannot read {written}"
    schemas = [_parsed(kind, each["schema"], tuple(referenced_by(each))) for each in (reader, writer)]
    try:
        found: str | None = LANGUAGES[kind].difference(*schemas, is_late)
    except (TypeError, AttributeError, LookupError, RecursionError):
        return "the schemas cannot be compared: they have parts that are not valid"
    return found


@lru_cache(maxsize=64)
def _parsed(kind: str, text: str, referenced: tuple[str, ...]) -> Any:
    documents = [document(each) for each in referenced]
    try:
        return LANGUAGES[kind].parse(document(text), documents)
    except ValueError as error:
        refuse(f"this is not a valid schema of type {kind}: {error}")


def document(text: str) -> Any:
    """A schema's text as JSON. Raises `ApiError`."""
    try:
        return parse_json(text)
    except ValueError as error:
        refuse(f"the schema is not JSON: {error}")


def parse_json(text: str | bytes) -> Any:
    """What a client sent. Raises `ValueError`, also for values that are nested so deeply that work on them may fail."""
    with contextlib.suppress(RecursionError):
        value = json.loads(text, parse_constant=_refuse_constant)
        level = [value]
        for _ in range(MAX_DEPTH):
            level = [part for each in level if isinstance(each, dict | list) for part in _parts(each)]
            if not level:
                return value
    raise ValueError(f"it is nested more than {MAX_DEPTH} levels deep")


def _parts(value: dict[str, Any] | list[Any]) -> Iterable[Any]:
    return value.values() if isinstance(value, dict) else value


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a value of JSON")


def refuse(message: str) -> NoReturn:
    """Raise the error for a schema that is not valid."""
    raise ApiError(INVALID_SCHEMA, message)
