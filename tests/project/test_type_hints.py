"""`typing.get_type_hints` works on the public API, because validators and documentation tools call it."""

import inspect
from collections.abc import Iterator
from importlib import import_module
from typing import Any, get_overloads, get_type_hints

import pytest

OPTIONAL_PACKAGES = {"pa", "pd", "pl"}
"""The names of PyArrow, pandas and Polars in annotations."""


def methods(cls: type) -> Iterator[Any]:
    """Yield the public and special methods of a class, and the getters of its properties."""
    for name, member in inspect.getmembers_static(cls):
        if name.startswith("_") and not name.endswith("__"):
            continue
        function = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
        if inspect.isfunction(function) and function.__module__.startswith("kafkalite"):
            yield function
            yield from get_overloads(function)


def public_callables(module_name: str) -> Iterator[Any]:
    module = import_module(module_name)
    defined_here = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module_name]
    for name in getattr(module, "__all__", defined_here):
        value = getattr(module, name)
        if inspect.isclass(value):
            yield value
            yield from methods(value)
        elif inspect.isfunction(value):
            yield value
            yield from get_overloads(value)


@pytest.mark.parametrize(
    "module_name",
    [
        "kafkalite",
        "kafkalite.aio",
        "kafkalite.backup",
        "kafkalite.errors",
        "kafkalite.interceptors",
        "kafkalite.metrics",
        "kafkalite.mirror",
        "kafkalite.streams",
        "kafkalite.registry",
        "kafkalite.reports",
        "kafkalite.sql",
        "kafkalite.stats",
        "kafkalite.tasks",
    ],
)
def test_type_hints_can_be_resolved(module_name: str) -> None:
    unresolved = []
    for value in public_callables(module_name):
        try:
            get_type_hints(value)
        except NameError as error:
            if error.name not in OPTIONAL_PACKAGES:
                unresolved.append(f"{value.__qualname__}: {error}")

    assert unresolved == []
