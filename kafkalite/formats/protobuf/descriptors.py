"""Loads a schema and its imports from either form."""

import base64
import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

from kafkalite.formats.decoded import MAX_NAME_CHARACTERS
from kafkalite.formats.protobuf.compiler import FILE_NAME, compile_text
from kafkalite.formats.protobuf.known_imports import known_imports

_MEMBERS: Final = (
    "message_type",
    "nested_type",
    "enum_type",
    "value",
    "field",
    "extension",
    "oneof_decl",
    "service",
    "method",
)
_BASE64: Final = re.compile(r"[A-Za-z0-9+/]+={0,2}")
"""No schema's text matches this: every statement has a space or punctuation."""


class SchemaSource(NamedTuple):
    """A schema, in either form, and the name under which another schema imports it."""

    name: str
    schema: str


class LoadedSchema(NamedTuple):
    """A valid schema."""

    proto: Any
    """Its `FileDescriptorProto`, which must not be modified."""
    file: Any
    """Its `FileDescriptor`, in a pool of its own."""


def source_of(name: str, registered: Mapping[str, Any]) -> SchemaSource:
    """Return the source for a value of the topic `_schemas`. Confluent's registry stores only the text."""
    return SchemaSource(name, registered.get("descriptor") or registered["schema"])


def is_descriptor(schema: str) -> bool:
    """Return whether a schema is in base64, not text."""
    return _BASE64.fullmatch(schema) is not None


def decode(schema: str) -> Any:
    """Return the `FileDescriptorProto` of a schema in base64. Raises `ValueError`."""
    try:
        return FileDescriptorProto.FromString(base64.b64decode(schema, validate=True))
    except (DecodeError, ValueError) as error:
        raise ValueError(f"it is neither the text of a .proto file nor a descriptor in base64: {error}") from None


def encode(proto: Any) -> str:
    """Return a `FileDescriptorProto` in base64."""
    return base64.b64encode(proto.SerializeToString(deterministic=True)).decode()


@lru_cache(maxsize=64)
def load(schema: str, references: tuple[SchemaSource, ...]) -> LoadedSchema:
    """Validate a schema. `references` are the schemas that it uses, dependencies first. Raises `ValueError`."""
    files = dict(known_imports())
    for name, referenced in references:
        files[name] = _renamed(_parse(referenced, files), name)
    proto = _parse(schema, files)
    pool = DescriptorPool()
    try:
        for file in (*_imports(proto.dependency, files), proto):
            _check_names(file)
        for file in _imports(proto.dependency, files):
            pool.AddSerializedFile(file.SerializeToString())
        return LoadedSchema(proto, pool.AddSerializedFile(_renamed(proto, FILE_NAME).SerializeToString()))
    except (TypeError, DecodeError) as error:
        raise ValueError(str(error)) from None


def _check_names(file: Any) -> None:
    """Refuse long names of scopes, which the pool copies into the full name of everything that they contain."""
    total = 0
    parts = [(file, len(file.package))]
    for part, length in parts:  # the list grows while the loop runs
        total += length
        inner = length if part is file else length + len(part.name)
        parts += [(member, inner) for name in _MEMBERS for member in getattr(part, name, ())]
    if total > MAX_NAME_CHARACTERS:
        raise ValueError(f"the full names of its members have more than {MAX_NAME_CHARACTERS} characters: shorten them")


def _parse(schema: str, files: Mapping[str, Any]) -> Any:
    if is_descriptor(schema):
        return decode(schema)
    return compile_text(schema, _imports([name for name in files if name in schema], files))


def _renamed(proto: Any, name: str) -> Any:
    copy = FileDescriptorProto()
    copy.CopyFrom(proto)
    copy.name = name
    return copy


def _imports(names: Iterable[str], files: Mapping[str, Any]) -> list[Any]:
    """Return these files and everything that they import, dependencies first."""
    ordered: list[Any] = []
    seen: set[str] = set()
    stack = [(name, False) for name in names]
    while stack:
        name, is_ready = stack.pop()  # a file is ready once its imports are in `ordered`
        if name not in files:
            raise ValueError(f"it imports {name!r}: register that file, and add a reference with this name")
        if is_ready:
            ordered.append(files[name])
        elif name not in seen:
            seen.add(name)
            stack.append((name, True))
            stack += [(imported, False) for imported in files[name].dependency]
    return ordered
