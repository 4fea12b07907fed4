"""The async API has the names, parameters and docstrings of the blocking API."""

import inspect
from typing import Any

import pytest

import kafkalite
from kafkalite import aio

NOT_HERE: dict[str, set[str]] = {
    "Store": {"projection"},
    "Admin": set(),
    "ConsumerGroup": {"run", "run_batches"},
    "ShareGroup": {"run"},
    "Topic": {"to_arrow"},
    "QueryResult": set(),
    "Producer": set(),
    "Transaction": set(),
}
"""What only the blocking API has; `docs/how-to/asyncio.md` says so."""

BOTH = [(name, getattr(kafkalite, name), getattr(aio, name)) for name in NOT_HERE if hasattr(kafkalite, name)]


def names(face: type) -> set[str]:
    return {name for name in dir(face) if not name.startswith("_")}


@pytest.mark.parametrize(("name", "face", "ours"), BOTH)
def test_async_api_has_every_name_of_the_blocking_api(name: str, face: type, ours: type) -> None:
    assert names(face) - names(ours) <= NOT_HERE[name]
    assert names(ours) - names(face) == set()


@pytest.mark.parametrize(("name", "face", "ours"), BOTH)
def test_async_methods_take_the_same_parameters(name: str, face: Any, ours: Any) -> None:
    assert name
    for attribute in names(face) & names(ours):
        if inspect.isfunction(getattr(face, attribute)):
            expected = list(inspect.signature(getattr(face, attribute)).parameters)
            assert list(inspect.signature(getattr(ours, attribute)).parameters) == expected, attribute
    assert list(inspect.signature(aio.connect).parameters) == list(inspect.signature(kafkalite.connect).parameters)


def test_forwarded_method_is_a_coroutine_with_the_blocking_signature_and_docstring() -> None:
    assert inspect.iscoroutinefunction(aio.Topic.alter)
    assert inspect.signature(aio.Topic.alter) == inspect.signature(kafkalite.Topic.alter)
    assert aio.Topic.alter.__doc__ == kafkalite.Topic.alter.__doc__


def test_aio_is_available_without_a_separate_import(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(kafkalite, "aio")  # as before the first import
    assert kafkalite.aio is aio
