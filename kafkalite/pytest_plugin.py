"""The pytest plugin: fixtures for tests of an application that uses kafkalite.

It is part of the wheel, and pytest finds it by its entry point (`pytest11`): no import or configuration is needed. A
test that requests the fixture `kafkalite_store` gets its own store; other tests open none. `kafkalite_server` serves
that store to Kafka clients, and `kafkalite_registry` is its schema registry.
`-p no:kafkalite` disables the plugin.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

import kafkalite
from kafkalite.errors import ClosedError

if TYPE_CHECKING:
    from kafkalite.registry import Registry


@pytest.fixture
def kafkalite_store() -> Iterator[kafkalite.Store]:
    """Provide a new, empty store for one test, and check and close it afterward.

    It is a `":memory:"` store, with the same code and guarantees as a store on disk. Other processes can open it by
    its `path`. Closing it raises any delivery errors of its producers. If the test closes the store itself, nothing is
    checked, because closing deletes the store.

    Yields:
        The open store.
    """
    with kafkalite.connect(":memory:") as store:
        yield store
        try:
            report = store.check()
        except ClosedError:
            return
    if not report.ok:
        pytest.fail(f"the test left a damaged store: {report}", pytrace=False)


@pytest.fixture
def kafkalite_server(kafkalite_store: kafkalite.Store) -> "Iterator[kafkalite.ControlledServer]":
    """Serve the test's store to Kafka clients, on a free port.

    Args:
        kafkalite_store: The store to serve.

    Yields:
        The running server. Pass its `bootstrap` to clients as `bootstrap.servers`. It can fail on demand.
    """
    with kafkalite.ControlledServer(kafkalite_store) as server:
        yield server


@pytest.fixture
def kafkalite_registry(kafkalite_store: kafkalite.Store) -> "Iterator[Registry]":
    """Run a schema registry on the test's store, on a free port. It needs the extra `registry`.

    Args:
        kafkalite_store: The store that holds the schemas.

    Yields:
        The running registry. Pass its `url` to clients.
    """
    from kafkalite.registry import Registry  # noqa: PLC0415  (it needs the extra)

    with Registry(kafkalite_store, port=0) as registry:
        yield registry
