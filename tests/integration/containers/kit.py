"""The types of this folder's fixtures."""

from collections.abc import Callable

from tests.kit.containers import Container

Start = Callable[..., Container]
