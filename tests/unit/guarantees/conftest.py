"""The guarantees hold on a file and on a server, for the blocking API and for asyncio.

A test that takes `store` has those four cases. The fixtures have the names of the contract's, which the tiers know.
"""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import kafkalite
from kafkalite import aio
from tests.conftest import SUPER_USERS, OpenStore
from tests.kit.measured_costs import parameters_of
from tests.unit.contract.kit import case
from tests.unit.guarantees.kit import MAX_STORE_BYTES, Site
from tests.unit.guarantees.one_task_kit import OneTask


def pytest_itemcollected(item: pytest.Item) -> None:
    """Give the asyncio cases the system's clocks, because an event loop keeps its own time."""
    if parameters_of(item).get("connect") == "asyncio":
        item.add_marker(pytest.mark.real_time)


@pytest.fixture
def owner(tmp_path: Path, open_store: OpenStore) -> kafkalite.Store:
    """A blocking connection to the store's file, through which a test prepares, fills and inspects it."""
    return open_store(tmp_path / "store.klite", max_store_bytes=MAX_STORE_BYTES)


@pytest.fixture(params=[case("file"), case("served")])
def target(request: pytest.FixtureRequest, owner: kafkalite.Store) -> Iterator[str]:
    """The path or the URL of the store."""
    if request.param == "file":
        yield str(owner.path)
        return

    with kafkalite.serve(owner, port=0, auto_create_topics_enable=False, super_users=SUPER_USERS) as server:
        yield f"kafka://{server.bootstrap}"


@pytest.fixture(params=["blocking", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Iterator[OpenStore]:
    """`connect` of one API. With asyncio, it returns an adapter that is used like a blocking store."""
    if request.param == "blocking":
        yield kafkalite.connect
        return

    task = OneTask()
    yield partial(task.call, aio.connect)
    task.stop()


@pytest.fixture
def store(target: str, connect: OpenStore) -> Iterator[kafkalite.Store]:
    """The connection under test."""
    with connect(target) as store:
        yield store


@pytest.fixture
def site(store: kafkalite.Store, owner: kafkalite.Store, target: str, connect: OpenStore, tmp_path: Path) -> Site:
    return Site(store, owner, target, connect, tmp_path)
