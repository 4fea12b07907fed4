"""The protocols of serdes, and the errors that serdes share.

A serde turns a key or value into the bytes of a record and back. Users write a `Serde`: two methods. The engine calls a
`BatchSerde`: the same two, and two for a whole batch, because a Python call for each record costs more than the
conversion.

Invariants:
- `None` is Kafka's null on both sides. A serde without null rejects both.
- The batch functions return what the single ones return for each element. If an element fails, they raise its error and
  return nothing. The caller finds the element by trying them one at a time.
- Every failure is a `SerializationError` or a `DeserializationError`, with the cause chained.
- Serdes are immutable, compare equal when made from the same spec, and can be pickled (stores are, for `spawn`).
"""

import reprlib
from collections.abc import Iterable, Sequence
from itertools import product
from types import NoneType, UnionType
from typing import Annotated, Any, Protocol, TypeVar, Union, get_args, get_origin

from kafkalite.errors import DeserializationError, SerializationError, text_of
from kafkalite.runtime import interrupts

T = TypeVar("T")

NO_NAN = "JSON has no NaN and no infinity. Send None in a field that allows it, or use kafkalite.MSGPACK."


class Immutable:
    """An immutable value. Two values are equal if they have the same class and equal fields.

    (dataclasses would do the same, but importing them takes a fifth of the time that importing kafkalite may take.)
    """

    __slots__: tuple[str, ...] = ()

    def __setattr__(self, name: str, value: object) -> None:
        if hasattr(self, name):
            raise AttributeError(f"{name}={value!r} cannot be set: {self!r} is immutable, create another serde")
        object.__setattr__(self, name, value)

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and other._fields() == self._fields()

    def __hash__(self) -> int:
        return hash((type(self), *self._fields()))

    def _fields(self) -> tuple[Any, ...]:
        return tuple(getattr(self, name) for name in self.__slots__)


class Serde(Protocol[T]):
    """A serializer and deserializer for the keys or values of a topic, like Kafka's `Serde`.

    Any object with these two methods can be passed as `key=` or `value=`. `None` instead of bytes is Kafka's null. The
    serde's exceptions reach the caller as `SerializationError` or `DeserializationError`. It must be picklable to be
    used in spawned processes.
    """

    def serialize(self, value: T, /) -> bytes | None:
        """Serialize a key or value.

        Args:
            value: The object to serialize.

        Returns:
            Its bytes, or `None` for Kafka's null.
        """

    def deserialize(self, data: bytes | None, /) -> T:
        """Deserialize a key or value.

        Args:
            data: The stored bytes, or `None` for Kafka's null.

        Returns:
            The deserialized object.
        """


class BatchSerde(Serde[T], Protocol[T]):
    """A serde that also converts whole batches: `resolve` returns one, and the engine calls it."""

    @property
    def is_identity(self) -> bool:
        """Whether values are the bytes of a record, or null, as they are. Reading may then skip the serde.

        Writing may not: `serialize` also checks the type.
        """

    def serialize_many(self, values: Sequence[T], /) -> list[bytes | None]:
        """Return the bytes of each value, in a new list."""

    def deserialize_many(self, datas: Sequence[bytes | None], /) -> list[T]:
        """Return the value of each element, in a new list."""


class SerializedColumn(list[bytes | None]):
    """Keys or values that their serde has serialized already, in order to measure them."""


def serialize_column[T](serde: BatchSerde[T], values: Sequence[T], name: str, first: int) -> list[bytes | None]:
    """Serialize the argument `name` of a call, from its index `first` on. An error names the index of its record."""
    if type(values) is SerializedColumn:
        return values
    try:
        return serde.serialize_many(values)
    except SerializationError:
        for index, value in enumerate(values, first):
            try:
                serde.serialize(value)
            except SerializationError as error:
                raise SerializationError(f"{name}[{index}]: {error}") from error.__cause__
        raise


_SHORT = reprlib.Repr()
_SHORT.maxstring = _SHORT.maxother = 60
_SHORT.maxlevel = 3
_BYTES_SHOWN = 24
_TEXT_SHOWN = 80


def brief(value: object) -> str:
    """Shorten a value for an error message to about 80 characters, however large or ill-behaved it is."""
    if isinstance(value, bytes):
        cut = value[:_BYTES_SHOWN]
        return repr(cut) if len(cut) == len(value) else f"{cut!r}... ({len(value)} bytes)"
    try:
        text = _SHORT.repr(value)
    except Exception:  # noqa: BLE001  (a __repr__ may raise anything, and so does an int of 5000 digits)
        interrupts.reraise()
        return f"<{type(value).__qualname__} without a repr>"
    return text if len(text) <= _TEXT_SHOWN else f"{text[:_TEXT_SHOWN]}..."


def type_name(tp: Any) -> str:
    """Return a type's name as users write it: `Order`, `list[int]`, `Placed | Paid`."""
    if get_origin(tp) is Annotated:
        return type_name(get_args(tp)[0])
    if get_origin(tp) in (Union, UnionType):
        return " | ".join("None" if part is NoneType else type_name(part) for part in get_args(tp))
    if isinstance(tp, type) and not get_args(tp):
        return tp.__name__
    return str(tp)


def redefinition(value: object, declared: Iterable[type]) -> str:
    """Explain that a value's class only has the name of a declared one, or return "" if that is not the case."""
    for cls, other in product(type(value).__mro__, declared):
        if cls.__name__ == other.__name__ and other not in type(value).__mro__:
            return (
                f"its class {cls.__module__}.{cls.__qualname__} is not the topic's class of that name. If it was "
                "defined again, as by a notebook cell or a reload, also rerun the definitions of the classes that "
                "contain it, call store.topic() again, and create the value again."
            )
    return ""


def wrong_type(value: object, expected: str, fix: str = "") -> SerializationError:
    """Create the error for a value of the wrong type."""
    if value is None:
        return SerializationError(
            f"cannot send None: it is Kafka's null, and {expected} does not allow nulls. Use "
            f"kafkalite.optional({expected}) for a topic with nulls (tombstones)."
        )
    name = type(value).__qualname__
    advice = f" {fix}" if fix else ""
    return SerializationError(f"cannot send {name} {brief(value)}: {expected} is expected.{advice}")


def failed_write(value: object, expected: str, cause: BaseException | str) -> SerializationError:
    """Create the error for a value of the right type that cannot be turned into bytes."""
    return SerializationError(f"cannot send {brief(value)} as {expected}: {_reason(cause)}")


def failed_read(data: object, expected: str, cause: BaseException | str) -> DeserializationError:
    """Create the error for bytes, or a null, that cannot be turned into a value."""
    if data is None:
        return DeserializationError(
            f"a null cannot be read as {expected}. Use kafkalite.optional({expected}) for a topic with nulls "
            "(tombstones)."
        )
    return DeserializationError(f"{brief(data)} cannot be read as {expected}: {_reason(cause)}")


def _reason(cause: BaseException | str) -> str:
    return cause if isinstance(cause, str) else f"{text_of(cause)} ({type(cause).__name__})"
