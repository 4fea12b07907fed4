"""A schema as clients send it and as `_schemas` stores it: its text, its type, and related fields."""

import contextlib
import json
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple, NoReturn

from kafkalite.registry import avro, json_schema
from kafkalite.registry.api_error import INVALID_SCHEMA, ApiError

AVRO: Final = "AVRO"
LANGUAGES: Final[Mapping[str, Any]] = {AVRO: avro, "JSON": json_schema}
"""The module that parses and compares each `schemaType`."""
MAX_DEPTH: Final = 200
FIELDS: Final = ("schemaType", "references", "metadata", "ruleSet", "schema")
"""The fields of a schema, under Confluent's names. Empty fields and the default type AVRO are omitted."""

Fields = Mapping[str, Any]


class Reference(NamedTuple):
    """A named reference to a version of another subject."""

    name: str
    subject: str
    version: int


def from_request(body: Any) -> Fields:
    """Return the schema in a request body. Raises `ApiError`."""
    if not isinstance(body, dict) or not isinstance(body.get("schema"), str):
        reject('the request has no schema: send {"schema": "…"}, with the schema as a string')
    kind = body.get("schemaType") or AVRO
    if not isinstance(kind, str) or kind not in LANGUAGES:
        reject(f"schemaType {kind!r} is not supported: use {' or '.join(LANGUAGES)}")
    fields = {name: body[name] for name in FIELDS if body.get(name)}
    if kind == AVRO:
        fields.pop("schemaType", None)
    references(fields)
    return {"schema": "", **fields}


def references(fields: Fields) -> list[Reference]:
    """Return a schema's references. Raises `ApiError`."""
    try:
        parsed = [Reference(each["name"], each["subject"], each["version"]) for each in fields.get("references", ())]
    except (TypeError, KeyError):
        reject("a reference needs the fields name, subject and version")
    if not all(isinstance(each.subject, str) and type(each.version) is int for each in parsed):
        reject("the subject of a reference is a string, and its version a number")
    return parsed


def identity(fields: Fields) -> str:
    """Return a canonical text. Equal schemas share it, and therefore their id.

    Whitespace, the order of attributes, and the spelling of qualified Avro names do not matter.
    """
    parsed = document(fields["schema"])
    if fields.get("schemaType", AVRO) == AVRO:
        parsed = avro.normalize(parsed)
    return json.dumps({**fields, "schema": parsed}, sort_keys=True)


def check(fields: Fields, referenced: Iterable[str]) -> None:
    """Raise `ApiError` if a schema is not valid."""
    _parsed(fields.get("schemaType", AVRO), fields["schema"], tuple(referenced))


def difference(
    reader: Fields,
    writer: Fields,
    dependencies_of: Callable[[Fields], Iterable[str]],
    is_timed_out: Callable[[], bool] = bool,
) -> str | None:
    """Explain why the reader cannot read the writer's data, or return None. Gives up once `is_timed_out()`."""
    kind, written = (each.get("schemaType", AVRO) for each in (reader, writer))
    if identity(reader) == identity(writer):
        return None
    if kind != written:
        return f"{kind} cannot read {written}"
    schemas = [_parsed(kind, each["schema"], tuple(dependencies_of(each))) for each in (reader, writer)]
    try:
        message: str | None = LANGUAGES[kind].difference(*schemas, is_timed_out)
    except (TypeError, AttributeError, LookupError, RecursionError):
        return "the schemas cannot be compared: they have parts that are not valid"
    return message


@lru_cache(maxsize=64)
def _parsed(kind: str, text: str, referenced: tuple[str, ...]) -> Any:
    documents = [document(each) for each in referenced]
    try:
        return LANGUAGES[kind].parse(document(text), documents)
    except ValueError as error:
        reject(f"this is not a valid schema of type {kind}: {error}")


def document(text: str) -> Any:
    """Parse a schema's text as JSON. Raises `ApiError`."""
    try:
        return parse_json(text)
    except ValueError as error:
        reject(f"the schema is not JSON: {error}")


def parse_json(text: str | bytes) -> Any:
    """Parse JSON from a client. Raises `ValueError`, also if it is nested too deeply to process safely."""
    with contextlib.suppress(RecursionError):
        value = json.loads(text, parse_constant=_reject_constant)
        level = [value]
        for _ in range(MAX_DEPTH):
            level = [part for each in level if isinstance(each, dict | list) for part in _parts(each)]
            if not level:
                return value
    raise ValueError(f"it is nested more than {MAX_DEPTH} levels deep")


def _parts(value: dict[str, Any] | list[Any]) -> Iterable[Any]:
    return value.values() if isinstance(value, dict) else value


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not valid JSON")


def reject(message: str) -> NoReturn:
    """Raise the error for an invalid schema."""
    raise ApiError(INVALID_SCHEMA, message)
