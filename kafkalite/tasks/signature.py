"""Converts a task's arguments and its return value to JSON and back, by the annotations of its function.

Arguments are stored as `[args, kwargs]`, by name wherever Python permits. So a deploy may reorder parameters, or add
one with a default. A value is accepted only if it reads back equal, except that a tuple may become a list.

A third element lists the fields of Pydantic models that were not set, by path, so that `exclude_unset` works in a task.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import NoneType, SimpleNamespace
from typing import Any, Final, Never, NoReturn, Union, get_args, get_type_hints

import msgspec
from msgspec import Raw

from kafkalite import interrupts
from kafkalite.errors import ConfigError, DeserializationError, SerializationError
from kafkalite.formats.serde.codecs import Codec, explain, make_codec
from kafkalite.formats.serde.hints import is_model, is_union, walk
from kafkalite.formats.serde.validation import check_value, parts_of


class _Arguments(msgspec.Struct, array_like=True):
    args: list[Raw]
    kwargs: dict[str, Raw]
    unset: dict[str, set[str]] = {}


_decode_arguments: Final = msgspec.json.Decoder(_Arguments).decode


class Signature:
    """A function's parameters, without its context. Raises `ConfigError` for an annotation that is not supported."""

    def __init__(self, name: str, function: Callable[..., Any], *, takes_context: bool) -> None:
        whole = inspect.signature(function)
        parameters = list(whole.parameters.values())[takes_context:]
        self._name = name
        self._signature = whole.replace(parameters=parameters)
        self._is_by_name = all(one.kind not in (one.POSITIONAL_ONLY, one.VAR_POSITIONAL) for one in parameters)
        self._has_models = False
        self._codecs: dict[str, Codec] = {}
        for part, hint in (
            {one.name: one.annotation for one in parameters} | {"return": whole.return_annotation}
        ).items():
            try:
                holder = SimpleNamespace(__annotations__={part: Any if hint is whole.empty else hint})
                names = getattr(inspect.unwrap(function), "__globals__", {})
                self._codecs[part] = _codec(kind := get_type_hints(holder, names, include_extras=True)[part])
                self._has_models |= any(map(is_model, walk(kind, [], into_classes=True)))
            except Exception as error:  # a forward reference may fail in any way
                interrupts.reraise()
                raise ConfigError(
                    f"the type of {self._text(part)} cannot be converted to JSON: {error}; use a built-in type, a "
                    "dataclass or a Pydantic model, and import it at run time"
                ) from error
        self._plain = [one.name for one in parameters if one.kind is one.POSITIONAL_OR_KEYWORD and not self._has_models]

    def _text(self, part: str) -> str:
        return f"{'the return value' if part == 'return' else f'argument {part!r}'} of task {self._name}"

    def encode(self, part: str, value: object) -> bytes:
        """Convert the value of a parameter, or of "return". Raises `SerializationError`."""
        codec = self._codecs[part]
        try:
            data = codec.encode(value)
            try:
                check_value(codec, value, data)
            except ValueError:
                check_value(codec, _with_lists(value), data)
        except Exception as error:  # noqa: BLE001  (a value's own hooks may raise anything)
            interrupts.reraise()
            why = str(error).partition(". Send ")[0]
            raise SerializationError(
                f"{self._text(part)} is not valid: {why}; change the value, or annotate its type"
            ) from None
        return data

    def decode(self, part: str, data: Raw) -> Any:
        """Restore the value of a parameter, or of "return". Raises `DeserializationError`."""
        try:
            return self._codecs[part].decode(bytes(data))
        except Exception as error:  # noqa: BLE001  (as above)
            interrupts.reraise()
            raise DeserializationError(f"{self._text(part)} does not match its type: {explain(error)}") from None

    def encode_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Convert the arguments of a call. Raises `SerializationError`."""
        if not kwargs and len(args) == len(self._plain) == len(self._signature.parameters):  # it needs no binding
            values = zip(self._plain, args, strict=True)
            return msgspec.json.encode(((), {part: Raw(self.encode(part, value)) for part, value in values}))
        bound = self._converted(args, kwargs, lambda part, value: Raw(self.encode(part, value)))
        stored: list[object] = [bound.args, named := bound.kwargs]
        if self._is_by_name:
            stored = [(), dict(zip(self._codecs, bound.args, strict=False)) | named]
        if self._has_models:
            models = _models(self._signature.bind(*args, **kwargs).arguments, "")
            stored.append({at: unset for at, one in models if (unset := {*vars(one)} - one.model_fields_set)})
        return msgspec.json.encode(stored)

    def decode_arguments(self, data: bytes) -> inspect.BoundArguments:
        """Restore the arguments of a call, or raise if the function no longer takes them."""
        stored = _decode_arguments(data)
        bound = self._converted(stored.args, stored.kwargs, self._decode_all)
        for path, model in _models(bound.arguments, "") if stored.unset else ():
            model.model_fields_set.difference_update(stored.unset.get(path, ()))
        return bound

    def _decode_all(self, part: str, data: Raw) -> Any:
        """Decode an argument, and refuse it if that has dropped a field, which other code has sent."""
        again = self._codecs[part].encode(value := self.decode(part, data))
        if again != bytes(data) and (dropped := _dropped(msgspec.json.decode(data), msgspec.json.decode(again))):
            raise DeserializationError(f"{self._text(part)} has the field {min(dropped)!r}, and its type does not")
        return value

    def _converted(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], convert: Callable[[str, Any], Any]
    ) -> inspect.BoundArguments:
        try:
            if kwargs.keys() - self._codecs.keys():
                self._signature.bind_partial(*args, **kwargs)  # names a misspelled argument first
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise SerializationError(f"task {self._name}{self._signature} cannot be called that way: {error}") from None
        for part, value in bound.arguments.items():
            match self._signature.parameters[part].kind:
                case inspect.Parameter.VAR_POSITIONAL:
                    bound.arguments[part] = tuple(convert(part, one) for one in value)
                case inspect.Parameter.VAR_KEYWORD:
                    bound.arguments[part] = {name: convert(part, one) for name, one in value.items()}
                case _:
                    bound.arguments[part] = convert(part, value)
        return bound


def _codec(hint: Any) -> Codec:
    if hint in (NoReturn, Never):
        hint = Any
    if not is_union(hint) or NoneType not in get_args(hint):
        return make_codec(hint, True, False)
    inner = _codec(Union[tuple(one for one in get_args(hint) if one is not NoneType)])  # noqa: UP007
    return Codec(
        lambda value: b"null" if value is None else inner.encode(value),
        lambda data: None if data == b"null" else inner.decode(data),
    )


def _with_lists(value: Any) -> Any:
    if type(value) is dict:
        return {name: _with_lists(one) for name, one in value.items()}
    return list(map(_with_lists, value)) if type(value) in (tuple, list) else value


def _models(value: Any, path: str) -> Iterator[tuple[str, Any]]:
    if hasattr(type(value), "model_fields_set"):
        yield path, value
    for step, part in (parts_of(value) or {}).items():
        yield from _models(part, path + step)


def _dropped(sent: Any, kept: Any) -> set[str]:
    """Return the names that one JSON value has, at any depth, and another one lacks and has not renamed."""
    if isinstance(sent, dict) and isinstance(kept, dict):
        renamed = [value for name, value in kept.items() if name not in sent]
        missing = {name for name in sent.keys() - kept.keys() if sent[name] not in renamed}
        return missing or _dropped(list(sent.values()), list(map(kept.get, sent)))
    return set().union(*map(_dropped, sent, kept)) if isinstance(sent, list) and isinstance(kept, list) else set()
