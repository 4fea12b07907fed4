"""What a Kafka cluster cannot do: refused before anything is sent, with what to do instead."""

from collections.abc import Callable, Mapping
from typing import Any, NoReturn, TypeVar

from kafkalite.errors import UnsupportedError

C = TypeVar("C", bound=type)


def refused(what: str, instead: str) -> UnsupportedError:
    """The error for a call or an argument."""
    return UnsupportedError(f"a Kafka cluster has no {what}: {instead}")


def refuses(methods: Mapping[str, str]) -> Callable[[C], C]:
    """Let methods of a class raise `UnsupportedError`: their names, and what to do instead."""

    def decorate(cls: C) -> C:
        for name, instead in methods.items():
            setattr(cls, name, _refusing(name, instead))
        return cls

    return decorate


def _refusing(name: str, instead: str) -> Callable[..., NoReturn]:
    def method(_: object, *_given: Any, **_settings: Any) -> NoReturn:
        raise refused(f"{name}()", instead)

    method.__name__ = name
    method.__doc__ = f"Raise `UnsupportedError`: {instead}."
    return method


def refuse_expectations(end_offset: int | None, key_offset: int | None) -> None:
    """Raise `UnsupportedError` for an append that is to happen only if nobody else has appended."""
    if end_offset is not None or key_offset is not None:
        name = "expected_end_offset" if end_offset is not None else "expected_key_offset"
        raise refused(f"{name}=", "let one process write these records, or keep the topic in a store of kafkalite")
