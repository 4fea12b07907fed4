"""A schema as clients send it and as `_schemas` stores it: its text, its type, and related fields."""

import contextlib
import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple, NoReturn

from kafkalite.formats.avro import bounded
from kafkalite.formats.protobuf import descriptors
from kafkalite.registry import avro, json_constraints, json_schema, protobuf, protobuf_canonical, protobuf_printer
from kafkalite.registry.api_error import INVALID_SCHEMA, ApiError
from kafkalite.runtime.noop import never

AVRO: Final = "AVRO"
PROTOBUF: Final = "PROTOBUF"
LANGUAGES: Final[Mapping[str, Any]] = {AVRO: avro, "JSON": json_schema, PROTOBUF: protobuf}
"""The module that compares the schemas of each `schemaType`."""
MAX_DEPTH: Final = 200
FIELDS: Final = ("schemaType", "references", "metadata", "ruleSet", "schema")
"""The fields of a schema, under Confluent's names. Empty fields and the default type AVRO are omitted."""
DESCRIPTOR: Final = "descriptor"
"""A field of our own in `_schemas`: the compiled form of a Protobuf schema, so that readers need no compiler."""

Fields = Mapping[str, Any]
Dependencies = Sequence[tuple[str, Fields]]
"""The schemas that a schema uses, with the names of their references, dependencies first."""


class Reference(NamedTuple):
    """A named reference to a version of another subject."""

    name: str
    subject: str
    version: int


def from_request(
    body: Any, dependencies_of: Callable[[Fields], Dependencies], latest_number: Callable[[str], int]
) -> Fields:
    """Return the schema in a request body. Raises `ApiError`.

    A Protobuf schema gets both of its forms, and a reference to version -1 gets the subject's latest version.
    """
    if not isinstance(body, dict) or not isinstance(body.get("schema"), str):
        reject('the request has no schema: send {"schema": "…"}, with the schema as a string')
    kind = body.get("schemaType") or AVRO
    if not isinstance(kind, str) or kind not in LANGUAGES:
        reject(f"schemaType {kind!r} is not supported: use {', '.join(LANGUAGES)}")

    fields = {name: body[name] for name in FIELDS if body.get(name)}
    if kind == AVRO:
        fields.pop("schemaType", None)
    if "references" in fields:
        fields["references"] = _resolved_references(fields, latest_number)
    fields = {"schema": "", **fields}
    if kind != PROTOBUF:
        return fields

    if not fields["schema"].strip():
        reject("the schema is empty")
    loaded = _parse(fields, dependencies_of(fields))
    with _rejecting(kind):
        text = protobuf_printer.to_text(loaded) if is_serialized(fields) else fields["schema"]
    return fields | {"schema": text, DESCRIPTOR: descriptors.encode(loaded.proto)}


def _resolved_references(fields: Fields, latest_number: Callable[[str], int]) -> list[Any]:
    """Return the references as they were sent, with the subject's latest version in place of -1."""
    resolved = []
    for reference, sent in zip(references(fields), fields["references"], strict=True):
        if reference.version == -1:
            resolved.append(sent | {"version": latest_number(reference.subject)})
        else:
            resolved.append(sent)
    return resolved


def is_serialized(fields: Fields) -> bool:
    """Return whether a schema is a Protobuf descriptor in base64."""
    return fields.get("schemaType") == PROTOBUF and descriptors.is_descriptor(str(fields.get("schema", "")))


def compiled(fields: Fields, dependencies_of: Callable[[Fields], Dependencies]) -> Fields:
    """Return a schema with its descriptor, if it is Protobuf and lacks one. Raises `ApiError`."""
    if fields.get("schemaType") != PROTOBUF or DESCRIPTOR in fields:
        return fields
    return {**fields, DESCRIPTOR: descriptors.encode(_parse(fields, dependencies_of(fields)).proto)}


def may_equal(fields: Fields, other: Fields) -> bool:
    """Return whether a Protobuf schema that Confluent's registry stored is worth compiling to compare it."""
    if DESCRIPTOR not in fields or DESCRIPTOR in other or other.get("schemaType") != PROTOBUF:
        return False
    proto = descriptors.decode(fields[DESCRIPTOR])
    names = [proto.package, *(definition.name for definition in (*proto.message_type, *proto.enum_type))]
    return references(fields) == references(other) and all(name in other["schema"] for name in names)


def references(fields: Fields) -> list[Reference]:
    """Return a schema's references. Raises `ApiError`."""
    try:
        parsed = [Reference(sent["name"], sent["subject"], sent["version"]) for sent in fields.get("references", ())]
    except TypeError, KeyError:
        reject("a reference needs the fields name, subject and version")
    for name, subject, version in parsed:
        if not (isinstance(name, str) and isinstance(subject, str) and type(version) is int):
            reject("the name and the subject of a reference are strings, and its version a number")
    return parsed


def identity(fields: Fields) -> str:
    """Return a canonical text. Equal schemas share it, and therefore their id.

    Whitespace, the order of attributes, and the spelling of qualified Avro names do not matter, nor does the form of a
    Protobuf schema.
    """
    if fields.get("schemaType") == PROTOBUF:
        with _rejecting(PROTOBUF):
            text = protobuf_canonical.canonical(fields[DESCRIPTOR]) if DESCRIPTOR in fields else fields["schema"]
        return json.dumps({**fields, "schema": text, DESCRIPTOR: None}, sort_keys=True)
    parsed = document(fields["schema"])
    if fields.get("schemaType", AVRO) == AVRO:
        with _rejecting(AVRO):
            parsed = avro.normalize(bounded(parsed))
    return json.dumps({**fields, "schema": parsed}, sort_keys=True)


def check(fields: Fields, dependencies: Dependencies) -> None:
    """Raise `ApiError` if a new schema is not valid."""
    _parse(fields, dependencies, is_strict=True)


def difference(
    reader: Fields,
    writer: Fields,
    dependencies_of: Callable[[Fields], Dependencies],
    is_timed_out: Callable[[], bool] = never,
) -> str | None:
    """Explain why the reader cannot read the writer's data, or return None. Gives up once `is_timed_out()`."""
    kind = reader.get("schemaType", AVRO)
    written = writer.get("schemaType", AVRO)
    if identity(reader) == identity(writer):
        return None
    if kind != written:
        return f"{kind} cannot read {written}"

    schemas = [_parse(fields, dependencies_of(fields)) for fields in (reader, writer)]
    try:
        message: str | None = LANGUAGES[kind].difference(*schemas, is_timed_out)
    except TypeError, AttributeError, LookupError, RecursionError:
        return "the schemas cannot be compared: they have parts that are not valid"
    return message


def _parse(fields: Fields, dependencies: Dependencies, *, is_strict: bool = False) -> Any:
    """Return a schema in the form that its type's `difference` takes. Raises `ApiError`.

    `is_strict` adds the checks that only a new schema must pass.
    """
    kind = fields.get("schemaType", AVRO)
    for name, dependency in dependencies:
        dependency_kind = dependency.get("schemaType", AVRO)
        if dependency_kind != kind:
            reject(f"the reference {name!r} is of type {dependency_kind}, and must be of type {kind}")

    with _rejecting(kind):
        if kind == PROTOBUF:
            sources = tuple(descriptors.source_of(name, dependency) for name, dependency in dependencies)
            return descriptors.load(descriptors.source_of("", fields).schema, sources)
        referenced = tuple((name, dependency["schema"]) for name, dependency in dependencies)
        return _parse_texts(kind, fields["schema"], referenced, is_strict)


@lru_cache(maxsize=64)
def _parse_texts(kind: str, text: str, referenced: tuple[tuple[str, str], ...], is_strict: bool) -> Any:
    """Parse an Avro or JSON schema. `referenced` has the name and text of each dependency, hashable for the cache."""
    if kind == AVRO:
        distinct_texts = dict.fromkeys(referenced_text for _, referenced_text in referenced)
        parsed = avro.parse(document(text), map(document, distinct_texts))
        if is_strict:
            avro.check(document(text), parsed)
        return parsed
    documents = [(name, document(referenced_text)) for name, referenced_text in referenced]
    return json_constraints.translate(document(text), documents, is_strict=is_strict)


@contextlib.contextmanager
def _rejecting(kind: str) -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        reject(f"it is not valid as type {kind}: {error}")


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
            level = [part for parent in level if isinstance(parent, dict | list) for part in _parts(parent)]
            if not level:
                return value
    raise ValueError(f"it is nested more than {MAX_DEPTH} levels deep")


def _parts(value: dict[str, Any] | list[Any]) -> Iterable[Any]:
    return value.values() if isinstance(value, dict) else value


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not valid JSON")


def reject(message: str) -> NoReturn:
    """Raise the error for an invalid schema. Confluent's clients look for its first two words."""
    raise ApiError(INVALID_SCHEMA, f"Invalid schema: {message}")
