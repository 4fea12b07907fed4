"""The arguments and results of the Admin API, derived from the annotations in `backend.protocols`.

Both are MessagePack. The arguments are a map by parameter name, and a named tuple is an array. For example,
`Topics.choose_partitions(topic, 4)` is sent as:

    method     "Topics.choose_partitions"
    arguments  {"topic": ["orders", <16 bytes of topic id>], "partitions": 4}

A `TopicState` is a `TopicReference` as an argument, and a `TopicDescription` as a result. A method that takes a topic
and returns None has changed it, so its result is the topic's description too.

Every argument is limited before it is decoded. A parameter whose type has no limit here is a programmer's error.
"""

import inspect
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Final, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Meta, msgpack
from msgspec.inspect import CollectionType, NamedTupleType, type_info

from kafkalite.backend.topic_state import TopicState
from kafkalite.config import INT64_MAX
from kafkalite.errors import InvalidRequestError, UnsupportedError
from kafkalite.formats.codec.encoder import MAX_STRING_SIZE
from kafkalite.network.protocol.apis.admin import MAX_ARGUMENT_BYTES, MAX_ITEMS
from kafkalite.reports import CompactReport
from kafkalite.stats import DiskUsage, PartitionStats, Stats

_LAZY_TYPES: Final = {
    "CompactReport": CompactReport,
    "DiskUsage": DiskUsage,
    "PartitionStats": PartitionStats,
    "Stats": Stats,
}
"""The types that `backend.py` imports only for type checkers."""
_SCALARS: Final[Mapping[Any, Any]] = {
    NoneType: NoneType,
    bool: bool,
    int: Annotated[int, Meta(ge=-INT64_MAX - 1, le=INT64_MAX)],
    float: float,
    str: Annotated[str, Meta(max_length=MAX_STRING_SIZE)],
    bytes: bytes,
}


class TopicReference(NamedTuple):
    """A topic as an argument. The server refuses it if the name belongs to another topic by now."""

    name: str
    topic_id: bytes


class TopicDescription(NamedTuple):
    """A topic as a result: its name, and its record in the catalog with the settings that the client may see."""

    name: str
    id: bytes
    created_ms: int
    unchosen: bool
    logs: list[list[int]]
    settings: dict[str, Any]
    added_start: int = 0


class Signature:
    """Encodes and decodes the calls of one protocol method."""

    def __init__(self, method: Callable[..., object]) -> None:
        self.name = method.__qualname__
        self._signature = inspect.signature(method)
        hints = get_type_hints(method, localns=_LAZY_TYPES)
        result = hints.pop("return")
        self.changes_topic = result is NoneType and TopicState in hints.values()
        self._result = TopicDescription if result is TopicState or self.changes_topic else result

        fields = []
        for parameter in self._signature.parameters.values():
            if parameter.name != "self":
                default = msgspec.NODEFAULT if parameter.default is parameter.empty else parameter.default
                fields.append((parameter.name, _limited(hints[parameter.name]), default))
        self._decoder = msgpack.Decoder(msgspec.defstruct(self.name, fields, kw_only=True, forbid_unknown_fields=True))

    def encode_arguments(self, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> bytes:
        """Encode a call. Raises `UnsupportedError` if a server would refuse it as too large."""
        named = self._signature.bind(None, *arguments, **keywords).arguments
        del named["self"]
        encoded = msgpack.encode(named, enc_hook=_as_builtin)
        try:
            self.decode_arguments(encoded)
        except InvalidRequestError as error:
            raise UnsupportedError(f"{error}: pass at most {MAX_ITEMS} items per call") from None
        return encoded

    def decode_arguments(self, encoded: bytes) -> tuple[Any, ...]:
        """Return all arguments, in the order of the parameters. Raises `InvalidRequestError`."""
        try:
            if len(encoded) > MAX_ARGUMENT_BYTES:
                raise ValueError(f"they have {len(encoded)} bytes, where {MAX_ARGUMENT_BYTES} are allowed")
            return msgspec.structs.astuple(self._decoder.decode(encoded))
        except (msgspec.DecodeError, ValueError) as error:
            raise InvalidRequestError(f"the arguments of {self.name} are not valid for a request ({error})") from None

    def encode_result(self, result: object) -> bytes:
        """Encode what the method has returned."""
        return msgpack.encode(result, enc_hook=_as_builtin)

    def decode_result(self, encoded: bytes) -> Any:
        """Decode a result, without the fields that a newer server has added. Raises `UnsupportedError`."""
        try:
            # This pass allocates nothing, so it refuses a false array length before memory is reserved for it.
            msgpack.decode(encoded, type=msgspec.Raw)
            try:
                return msgpack.decode(encoded, type=self._result)
            except msgspec.ValidationError:
                known = _known_fields(msgpack.decode(encoded), type_info(self._result))
                return msgspec.convert(known, self._result)
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise UnsupportedError(
                f"the server's result of {self.name} cannot be read ({error}): check that its version matches this "
                "client's"
            ) from None


signature_of = cache(Signature)


def _limited(hint: Any) -> Any:
    """Return the type in which an argument is decoded. `Any` stands for the value of a setting."""
    origin = get_origin(hint)
    parameters = get_args(hint)
    if hint is TopicState:
        return TopicReference
    if hint is Any:
        return _limited(bool | int | float | str | None)
    if origin in (Union, UnionType):
        return Union[tuple(map(_limited, parameters))]  # noqa: UP007  (the number of members varies)
    if origin in (Collection, Sequence, Mapping):
        container: Any = dict if origin is Mapping else list
        return Annotated[container[tuple(map(_limited, parameters))], Meta(max_length=MAX_ITEMS)]
    if hasattr(hint, "_fields"):
        assert _SCALARS.keys() >= set(get_type_hints(hint).values()), f"{hint} has a field without a limit"
        return hint
    return _SCALARS[hint]


def _as_builtin(value: Any) -> object:
    """Convert a value that MessagePack cannot encode to one that it can."""
    if isinstance(value, TopicState):
        return TopicReference(value.name, value.topic_id)
    if isinstance(value, Mapping):
        return dict(value)

    # The API accepts subclasses of these types, such as enums, but the encoder does not.
    if isinstance(value, int):
        return int(value)
    if isinstance(value, float):
        return float(value)
    if isinstance(value, str):
        return str.__str__(value)  # A subclass may override `__str__`.
    return list(value)


def _known_fields(value: Any, kind: msgspec.inspect.Type) -> Any:
    """Shorten the named tuples in a decoded value to the fields that this version has."""
    if isinstance(value, list) and isinstance(kind, NamedTupleType):
        return [_known_fields(item, field.type) for item, field in zip(value, kind.fields, strict=False)]
    if isinstance(value, list) and isinstance(kind, CollectionType):
        return [_known_fields(item, kind.item_type) for item in value]
    if isinstance(kind, msgspec.inspect.UnionType):
        for member in kind.types:
            value = _known_fields(value, member)
    return value
