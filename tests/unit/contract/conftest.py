"""The targets of the contract: what `kafkalite.connect` opens. One suite runs over all of them.

A test takes `store`, which is empty. `@over(clusters="reason")` excludes a target, and says why. Apache Kafka and three
replicas take seconds to start, so they run only with `--full`.

A test that takes `store` or `connect` has a case for the blocking API, and one for asyncio (`tests.kit.awaiting`).
`@blocking_only("reason")` excludes asyncio. On a remote target, a run takes only one of the two (`tests.kit.tiers`).
"""

import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import aio
from kafkalite.errors import GroupNotEmptyError, GroupNotFoundError
from tests.conftest import SUPER_USERS
from tests.kit.awaiting import running_loop
from tests.kit.manual_clock import until
from tests.kit.measured_costs import parameters_of
from tests.unit.contract.kit import TARGETS, case

OpenStore = Callable[..., kafkalite.Store]


@pytest.fixture
def served_store(open_store: OpenStore) -> kafkalite.Store:
    """The store that the targets `served` and `plain` serve."""
    return open_store(":memory:")


@pytest.fixture(params=[case(name) for name in TARGETS])
def target(request: pytest.FixtureRequest, tmp_path: Path, open_store: OpenStore) -> Iterator[str]:
    """The path or URL to connect to. It has no topics yet."""
    locations = {"file": str(tmp_path / "store.klite"), "directory": str(tmp_path / "store"), "memory": ":memory:"}
    if request.param in locations:
        yield locations[request.param]
    elif request.param in ("served", "plain"):
        with start_server(request, hides_extensions=request.param == "plain") as server:
            yield f"kafka://{server.bootstrap}"
    elif request.param == "kafka":
        url = f"kafka://{request.getfixturevalue('broker')}"
        yield url
        # A killed member stays for 45 s on Kafka, so tests that kill one use a group id of their own.
        clear_cluster(url, waits_for_members=False)
    else:
        url = request.getfixturevalue("replicated").url
        yield url
        clear_cluster(url, waits_for_members=True)


def start_server(request: pytest.FixtureRequest, *, hides_extensions: bool) -> Any:
    """Serve `served_store`, and return the server. Without its extension APIs, clients treat it as Apache Kafka."""
    # This is imported here, so that the local targets also run without the optional packages.
    from tests.kit.plain_server import without_extensions

    api_patch = without_extensions() if hides_extensions else contextlib.nullcontext()
    with api_patch:
        store = request.getfixturevalue("served_store")
        return kafkalite.serve(store, port=0, auto_create_topics_enable=False, super_users=SUPER_USERS)


def clear_cluster(url: str, *, waits_for_members: bool) -> None:
    """Delete a test's topics and groups from a cluster that the next test uses too."""
    with kafkalite.connect(url) as store:
        for name in store.topics():
            store.delete_topic(name)

        if waits_for_members:
            until(lambda: delete_groups(store), "the members that the test killed have left their groups")
        else:
            delete_groups(store)


def delete_groups(store: kafkalite.Store) -> bool:
    """Delete the empty groups. Return whether the others have only static members, which stay for a whole session."""
    is_finished = True
    for group in store.admin.groups():
        try:
            store.admin.delete_group(group.group_id)
        except GroupNotEmptyError:
            has_only_static_members = bool(group.members) and all(member.instance_id for member in group.members)
            if not has_only_static_members:
                is_finished = False
        except GroupNotFoundError:
            pass

    return is_finished


def pytest_itemcollected(item: pytest.Item) -> None:
    """Give the asyncio cases the system's clocks, because an event loop keeps its own time."""
    if parameters_of(item).get("connect") == "asyncio":
        item.add_marker(pytest.mark.real_time)


@pytest.fixture(params=["blocking", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Iterator[OpenStore]:
    """`connect` of one API. With asyncio, it returns an adapter that is used like a blocking store."""
    if request.param == "blocking":
        yield kafkalite.connect
        return

    with running_loop() as loop:
        yield partial(loop.call, aio.connect)


@pytest.fixture
def store(target: str, connect: OpenStore) -> Iterator[kafkalite.Store]:
    """A new store at the target. A local store is checked at the end."""
    with connect(target) as store:
        yield store

        if not target.startswith("kafka://"):
            report = store.check()
            assert report.ok, report
