"""Converts a task's arguments and its return value to JSON and back, by the annotations of its function.

Arguments are checked strictly, because nothing has happened yet. They are stored as `[args, kwargs]`, by name wherever
Python permits. So a deploy may reorder parameters, or add one with a default. `_Arguments` has the optional elements.

A decorator may supply leading parameters, so a positional argument may fit several of them. Such an *ambiguous call*
is stored by position, and a worker refuses it if a deploy has moved any of those parameters. Stores also hold
two older forms of such a call, which a worker runs only if their meaning is certain: by position without a
`skipped_count`, and under the names of parameters that were guessed.

A return value arrives after the work, so it is stored even if it does not match its annotation. If it cannot be
stored, `{"$not_stored": "the reason"}` takes its place. Both are errors only for whoever reads the result.
"""

import inspect
import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, ValuesView
from contextlib import suppress
from functools import cache
from inspect import BoundArguments, Parameter
from io import IOBase
from itertools import islice
from types import SimpleNamespace
from typing import Any, Final, NamedTuple, get_type_hints

import msgspec
from msgspec import Raw

from kafkalite.errors import ConfigError, DeserializationError, SerializationError
from kafkalite.formats.serde.codecs import Codec, explain
from kafkalite.formats.serde.hints import class_of, is_model, members, walk
from kafkalite.formats.serde.validation import parts_of
from kafkalite.runtime import interrupts
from kafkalite.tasks.conversion import check_numbers, codec_of, json_form
from kafkalite.tasks.logs import rarely
from kafkalite.tasks.state import MAX_VALUE_BYTES, limited

_RETURN: Final = "return"
"""Stands for the return value among the names of parameters, as in `__annotations__`."""
_NOT_STORED: Final = "$not_stored"
_POSITIONAL: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIADIC: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


class _Arguments(msgspec.Struct, array_like=True):
    """The stored form of a call: a JSON array of these fields, of which all but the first two are optional."""

    args: list[Raw]
    kwargs: dict[str, Raw]
    unset: dict[str, set[str]] = {}
    """The fields of Pydantic models that were not set, by path, so that `exclude_unset` works in a task."""
    skipped_count: int = 0
    """With a decorator, how many leading parameters were left for it to supply."""
    positional_count: int | None = None
    """With a decorator or `args`, how many arguments were passed by position. The task gets them in the same way."""
    leading_parameters: list[str] | None = None
    """For an ambiguous call, the names of the parameters up to the last one that a positional argument may be for.

    It is empty for any other call that has a `positional_count`. If it is missing there, the names may be guesses.
    """


_decode_arguments: Final = msgspec.json.Decoder(_Arguments).decode


class _Type(NamedTuple):
    """An annotation that can be converted."""

    codec: Codec
    encode_strictly: Callable[[Any], bytes]
    has_models: bool
    accepts_iterators: bool


class Signature:
    """The parameters that a task's caller passes, and its result. Raises `ConfigError` if no context can be passed.

    An annotation is resolved on first use: it may name a class that is defined later, or never be needed.
    """

    def __init__(self, name: str, function: Callable[..., Any], *, takes_context: bool) -> None:
        self._name = name
        self._namespace = getattr(inspect.unwrap(function), "__globals__", {})
        self._type_of = cache(self._resolve)
        """Returns the `_Type` of a parameter by its name, or that of `_RETURN`."""

        self.is_decorated = hasattr(function, "__wrapped__")
        """Whether a decorator may supply any of the parameters."""
        self._signature = inspect.signature(function)
        if takes_context:
            self._remove_context()

        kinds = {parameter.kind for parameter in self._signature.parameters.values()}
        self._is_stored_by_name = not kinds & {Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL}
        self._has_plain_parameters = kinds <= {Parameter.POSITIONAL_OR_KEYWORD}

    def _remove_context(self) -> None:
        """Drop the first parameter, for which the worker passes the `TaskContext`."""
        try:
            self._signature.bind_partial(None)
        except TypeError:
            if not self.is_decorated:
                raise ConfigError(
                    f"task {self._name}{self._signature} has takes_context=True: add a first parameter for the context"
                ) from None
        self._signature = _without_leading(self._signature, 1)

    # Annotations

    def required_parameters(self) -> list[str]:
        """Return the names of the parameters that every call is known to need."""
        if self.is_decorated:
            return []
        return [
            parameter.name
            for parameter in self._signature.parameters.values()
            if parameter.default is Parameter.empty and parameter.kind not in _VARIADIC
        ]

    def check_parameter_types(self) -> None:
        """Raise `ConfigError` if the annotation of a required parameter is not supported."""
        for name in self.required_parameters():
            self._type_of(name)

    def check_return_type(self) -> None:
        """Raise `ConfigError` if the return annotation is not supported."""
        self._type_of(_RETURN)

    def _resolve(self, name: str) -> _Type:
        """Create the codecs for the annotation of a parameter, or of `_RETURN`. Raises `ConfigError`."""
        fix = "use a built-in type, a dataclass or a Pydantic model, and import it at run time"
        if name == _RETURN:
            annotation = self._signature.return_annotation
            fix += ", or pass discard_result=True"
        else:
            annotation = self._signature.parameters[name].annotation
        if annotation is Parameter.empty:
            annotation = Any

        try:
            # This evaluates only one annotation, so that another one that cannot be resolved does no harm.
            holder = SimpleNamespace(__annotations__={name: annotation})
            hint = get_type_hints(holder, self._namespace, include_extras=True)[name]
            return _Type(
                codec=codec_of(hint, is_strict=False),
                encode_strictly=codec_of(hint, is_strict=True).encode,
                has_models=any(map(is_model, walk(hint, [], into_classes=True))),
                accepts_iterators=Iterable in map(class_of, members(hint)),
            )
        except Exception as error:  # A forward reference may fail in any way.
            interrupts.reraise()
            raise ConfigError(
                f"the type of {self._describe(name)} cannot be converted to JSON: {error}; {fix}"
            ) from error

    def _describe(self, name: str) -> str:
        if name == _RETURN:
            return f"the return value of task {self._name}"
        return f"argument {name!r} of task {self._name}"

    # Storing arguments

    def encode_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Convert the arguments of a call. Raises `SerializationError`, or `ConfigError` for an unsupported type."""
        names = self._signature.parameters
        needs_binding = kwargs or len(args) != len(names) or not self._has_plain_parameters
        if not needs_binding and not self._has_models(names):
            encoded = {name: self._encode(name, value) for name, value in zip(names, args, strict=True)}
            return msgspec.json.encode(((), encoded))

        if self.is_decorated:
            return self._encode_for_decorated(args, kwargs)

        stored = self._encode_bound(self._bind(args, kwargs))
        if stored.args:  # A deploy may add a decorator, and the worker must then know that no parameter was skipped.
            stored.positional_count = len(stored.args)
            return msgspec.json.encode(stored)
        if stored.unset:
            return msgspec.json.encode((stored.args, stored.kwargs, stored.unset))
        return msgspec.json.encode((stored.args, stored.kwargs))

    def _encode_for_decorated(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Find parameters whose types fit the arguments, since the decorator may put its own before them.

        Even if they are the wrong ones, the worker passes equal values in the same positions.
        """
        args = [_listed(value) for value in args]
        kwargs = {name: _listed(value) for name, value in kwargs.items()}

        bindings = {0: self._bind(args, kwargs)}
        max_skipped = len(self._signature.parameters) - (len(args) if self._is_stored_by_name else 1)
        with suppress(SerializationError):
            for skipped_count in range(1, max_skipped + 1 if args else 0):
                bindings[skipped_count] = self._bind(args, kwargs, skipped_count)

        # The stored calls that fit. Those with more typed arguments come first.
        candidates: list[_Arguments] = []
        errors: list[Exception] = []
        for skipped_count in sorted(bindings, key=lambda count: _count_untyped(bindings[count])):
            try:
                stored = self._encode_bound(bindings[skipped_count])
            except (SerializationError, ConfigError) as error:
                errors.append(error)
            else:
                stored.skipped_count = skipped_count
                stored.positional_count = len(args)
                candidates.append(stored)

        if not candidates:
            # A parameter of an unsupported type is probably the decorator's, so a mismatch is the better explanation.
            raise next((error for error in errors if isinstance(error, SerializationError)), errors[0])
        if len(candidates) == 1:
            return msgspec.json.encode(candidates[0])

        # The call is ambiguous. A guessed name would let a deploy pass the value to the wrong parameter.
        stored = self._most_faithful(candidates, args)
        stored.args, stored.kwargs = _split(bindings[stored.skipped_count], len(args))
        reached_count = max(candidate.skipped_count for candidate in candidates) + len(args)
        stored.leading_parameters = list(self._signature.parameters)[:reached_count]
        return msgspec.json.encode(stored)

    def _most_faithful(self, candidates: list[_Arguments], args: list[Any]) -> _Arguments:
        """Prefer a stored call that keeps the types of `args`: the wrong parameter could turn 1 into 1.0."""
        for candidate in candidates:
            with suppress(DeserializationError):
                restored_args, _ = self.decode_arguments(msgspec.json.encode(candidate))
                if repr(restored_args) == repr(args):
                    return candidate
        return candidates[0]

    def _bind(self, args: Sequence[Any], kwargs: Mapping[str, Any], skipped_count: int = 0) -> BoundArguments:
        """Match arguments to parameters. A decorator is assumed to supply the first `skipped_count` ones."""
        try:
            if self.is_decorated:
                return _without_leading(self._signature, skipped_count).bind_partial(*args, **kwargs)
            if kwargs.keys() - self._signature.parameters.keys():
                # Report a misspelled argument, instead of the one that is missing because of it.
                self._signature.bind_partial(*args, **kwargs)
            return self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise SerializationError(f"task {self._name}{self._signature} cannot be called that way: {error}") from None

    def _has_models(self, names: Iterable[str]) -> bool:
        return any(self._type_of(name).has_models for name in names)

    def _encode_bound(self, bound: BoundArguments) -> _Arguments:
        """Return the stored form of a call. This replaces the values in `bound` with their JSON."""
        unset = {}
        if self._has_models(bound.arguments):
            # An iterator can be read only once, but its items are both searched for models and encoded.
            _convert(bound, self._listed_if_accepted)
            for path, model in _models(bound.arguments, ""):
                if fields := vars(model).keys() - model.model_fields_set:
                    unset[path] = fields

        _convert(bound, self._encode)
        args, kwargs = _split(bound, 0 if self._is_stored_by_name else None)
        return _Arguments(args, kwargs, unset, leading_parameters=[])

    def _listed_if_accepted(self, name: str, value: object) -> object:
        return _listed(value) if self._type_of(name).accepts_iterators else value

    def _encode(self, name: str, value: object) -> Raw:
        encode = self._type_of(name).encode_strictly
        value = self._listed_if_accepted(name, value)
        try:
            return Raw(encode(value))
        except Exception as error:  # noqa: BLE001  (a value's own hooks may raise anything)
            interrupts.reraise()
            reason, _, _advice_for_topics = str(error).partition(". Send ")
            raise SerializationError(
                f"{self._describe(name)} is not valid: {reason}; change the value, or annotate its type"
            ) from None

    # Restoring arguments

    def decode_arguments(self, data: bytes) -> tuple[list[Any], dict[str, Any]]:
        """Restore the `args` and `kwargs` of a call, or raise if the function no longer takes them."""
        stored = _decode_arguments(data)
        if stored.leading_parameters:
            self._check_positions(stored.leading_parameters)
        if self.is_decorated and stored.args and stored.positional_count is None:
            return self._restore_with_any_skipped(stored)

        bound = self._restore(stored, stored.skipped_count)
        if stored.positional_count and stored.leading_parameters is None and not stored.args:
            self._check_guessed_names(stored, bound)
        return _split(bound, stored.positional_count)

    def _restore(self, stored: _Arguments, skipped_count: int) -> BoundArguments:
        bound = self._bind(stored.args, stored.kwargs, skipped_count)
        _convert(bound, self._decode_without_loss)

        if stored.unset:
            for path, model in _models(bound.arguments, ""):
                model.model_fields_set.difference_update(stored.unset.get(path, ()))
        return bound

    def _restore_with_any_skipped(self, stored: _Arguments) -> tuple[list[Any], dict[str, Any]]:
        """Restore a call that does not say how many parameters the decorator supplies, if that makes no difference."""
        kinds = [parameter.kind for parameter in self._signature.parameters.values()]
        calls = []
        errors: list[Exception] = []
        for skipped_count in range(1 + sum(kind in _POSITIONAL for kind in kinds)):
            try:
                bound = self._restore(stored, skipped_count)
            except (SerializationError, DeserializationError, ConfigError) as error:
                errors.append(error)
            else:
                if not _lacks_positional_only(bound):
                    calls.append(_split(bound, len(stored.args)))

        if not calls and errors:
            raise errors[0]
        if len(set(map(repr, calls))) != 1:
            raise self._uncertain_call_error()
        return calls[0]

    def _check_guessed_names(self, stored: _Arguments, bound: BoundArguments) -> None:
        """Refuse positional arguments under names that may have been guessed, unless their positions are the same."""
        names = list(stored.kwargs)[: stored.positional_count]
        if list(bound.signature.parameters)[: len(names)] != names:
            raise self._uncertain_call_error()

    def _uncertain_call_error(self) -> DeserializationError:
        return DeserializationError(
            f"task {self._name} was enqueued with positional arguments, and because of a decorator it is not certain "
            "which parameters they are for: run it with the release and the code that enqueued it, or cancel it and "
            "enqueue it again"
        )

    def _check_positions(self, old_names: list[str]) -> None:
        """Refuse an ambiguous call if its leading parameters are no longer at their positions."""
        names = list(self._signature.parameters)
        if names[: len(old_names)] != old_names:
            raise DeserializationError(
                f"the decorated task {self._name} was enqueued with positional arguments for the parameters "
                f"({', '.join(old_names)}), which have moved: restore them, and add new ones at the end"
            )

    def _decode_without_loss(self, name: str, data: Raw) -> Any:
        """Decode an argument, and refuse it if that drops a field, which another version of the code has sent."""
        value = self._decode(name, data)
        kept = self._type_of(name).codec.encode(value)
        if kept == bytes(data):
            return value

        if dropped := _dropped_fields(msgspec.json.decode(data), msgspec.json.decode(kept)):
            raise DeserializationError(
                f"{self._describe(name)} has the field {min(dropped)!r}, and its type does not: run the task in a "
                "worker whose version of that type has the field"
            )
        return value

    def _decode(self, name: str, data: Raw) -> Any:
        codec = self._type_of(name).codec
        try:
            return codec.decode(bytes(data))
        except Exception as error:  # noqa: BLE001  (a type's own hooks may raise anything)
            interrupts.reraise()
            raise DeserializationError(f"{self._describe(name)} does not match its type: {explain(error)}") from None

    # Results

    def encode_result(self, value: object) -> bytes:
        """Convert a return value. If that is not possible, return a note that says why."""
        try:
            data = self._typed_or_json_form(_listed(value))
            limited(data, "the return value")
        except Exception as error:  # noqa: BLE001  (a value's own hooks may raise anything)
            interrupts.reraise()
            reason = (
                f"task {self._name} has succeeded, but its return value was not stored: {explain(error):.1000}; "
                "return another value, or pass discard_result=True"
            )
            rarely.warning("%s", reason)
            return json_form({_NOT_STORED: reason})
        return data

    def _typed_or_json_form(self, value: object) -> bytes:
        try:
            codec = self._type_of(_RETURN).codec
            data = codec.encode(value)
        except Exception:  # noqa: BLE001  (a value's own hooks may raise anything)
            interrupts.reraise()
            codec = codec_of(Any, is_strict=False)
            data = json_form(value)

        check_numbers(codec, value, data)
        return data

    def decode_result(self, data: Raw) -> Any:
        """Restore a return value. Raises `DeserializationError`."""
        _check_stored(data)
        try:
            return self._decode(_RETURN, data)
        except DeserializationError as error:
            raise DeserializationError(
                f"{error}; the task has succeeded, so correct its annotation, or read the JSON in `state.return_value`"
            ) from None


def decode_untyped_result(data: Raw) -> Any:
    """Restore the return value of a task that this process does not know. Raises `DeserializationError`."""
    _check_stored(data)
    return json.loads(bytes(data))


def _check_stored(result: Raw) -> None:
    if bytes(result).startswith(f'{{"{_NOT_STORED}":'.encode()):
        raise DeserializationError(str(msgspec.json.decode(result)[_NOT_STORED]))


def _without_leading(signature: inspect.Signature, count: int) -> inspect.Signature:
    """Return the parameters that are left for the caller after `count` positional arguments."""
    parameters = [
        parameter
        for position, parameter in enumerate(signature.parameters.values())
        if position >= count or parameter.kind not in _POSITIONAL
    ]
    return signature.replace(parameters=parameters)


def _convert(bound: BoundArguments, convert: Callable[[str, Any], Any]) -> None:
    """Replace each argument with `convert(parameter_name, argument)`."""
    for name, value in bound.arguments.items():
        match bound.signature.parameters[name].kind:
            case Parameter.VAR_POSITIONAL:
                bound.arguments[name] = tuple(convert(name, item) for item in value)
            case Parameter.VAR_KEYWORD:
                bound.arguments[name] = {keyword: convert(name, item) for keyword, item in value.items()}
            case _:
                bound.arguments[name] = convert(name, value)


def _split(bound: BoundArguments, max_positional: int | None) -> tuple[list[Any], dict[str, Any]]:
    """Return `args` and `kwargs`. Without a maximum, as many arguments as possible are positional."""
    args = list(bound.args)
    if max_positional is None:
        return args, bound.kwargs
    named_args = list(zip(bound.signature.parameters, args, strict=False))
    return args[:max_positional], dict(named_args[max_positional:]) | bound.kwargs


def _lacks_positional_only(bound: BoundArguments) -> bool:
    """Return whether a required parameter has no argument, although no decorator could supply it by keyword."""
    return any(
        parameter.kind is Parameter.POSITIONAL_ONLY and parameter.default is Parameter.empty
        for parameter in bound.signature.parameters.values()
        if parameter.name not in bound.arguments
    )


def _count_untyped(bound: BoundArguments) -> int:
    annotations = [bound.signature.parameters[name].annotation for name in bound.arguments]
    return annotations.count(Parameter.empty) + annotations.count(Any)


def _listed(value: object) -> object:
    """Read an iterator, or a dict's values, into a list. An endless one stops when it is too large to be stored."""
    if isinstance(value, Iterator | ValuesView) and not isinstance(value, IOBase):
        return list(islice(value, MAX_VALUE_BYTES))
    return value


def _models(value: Any, path: str) -> Iterator[tuple[str, Any]]:
    """Yield the Pydantic models in a value, with their paths."""
    if hasattr(type(value), "model_fields_set"):
        yield path, value
    for step, part in (parts_of(value) or {}).items():
        yield from _models(part, path + step)


def _dropped_fields(sent: Any, kept: Any) -> set[str]:
    """Return the names that one JSON value has, at any depth, and another one lacks and has not renamed."""
    if isinstance(sent, list) and isinstance(kept, list):
        return set().union(*map(_dropped_fields, sent, kept, strict=False))
    if not (isinstance(sent, dict) and isinstance(kept, dict)):
        return set()

    renamed_values = [value for name, value in kept.items() if name not in sent]
    missing = {name for name in sent.keys() - kept.keys() if sent[name] not in renamed_values}
    if missing:
        return missing
    return _dropped_fields(list(sent.values()), [kept.get(name) for name in sent])
