"""The targets of the contract: what `kafkalite.connect` opens. One suite runs over all of them.

A test takes `store`, which is empty. `@over(clusters="reason")` excludes a target, and says why. Apache Kafka and three
replicas take seconds to start, so they run only with `--full`.

A test that takes `store` or `connect` runs once with the blocking API, and once with asyncio (`tests.kit.awaiting`).
`@blocking_only("reason")` excludes asyncio. Without `--full`, asyncio runs only on a file, and counts as `slow`.
"""

import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

import kafkalite
from kafkalite import aio
from kafkalite.errors import GroupNotEmptyError, GroupNotFoundError
from tests.conftest import SUPER_USERS
from tests.kit.awaiting import running_loop
from tests.kit.manual_clock import until
from tests.unit.contract.kit import TARGETS, case

OpenStore = Callable[..., kafkalite.Store]


@pytest.fixture
def served_store(open_store: OpenStore) -> kafkalite.Store:
    """The store that the targets `served` and `plain` serve."""
    return open_store(":memory:")


@pytest.fixture(params=[case(name) for name in TARGETS])
def target(request: pytest.FixtureRequest, tmp_path: Path, open_store: OpenStore) -> Iterator[str]:
    """What to connect to: there is nothing there yet."""
    places = {"file": str(tmp_path / "store.klite"), "directory": str(tmp_path / "store"), "memory": ":memory:"}
    if request.param in places:
        yield places[request.param]
    elif request.param in ("served", "plain"):
        from tests.kit.plain_server import without_extensions  # as in `replicated`

        with without_extensions() if request.param == "plain" else contextlib.nullcontext():
            served = request.getfixturevalue("served_store")
            server = kafkalite.serve(served, port=0, auto_create_topics_enable=False, super_users=SUPER_USERS)
        with server:
            yield f"kafka://{server.bootstrap}"
    else:
        is_kafka = request.param == "kafka"
        url = f"kafka://{request.getfixturevalue('broker')}" if is_kafka else request.getfixturevalue("replicated").url
        yield url
        with kafkalite.connect(url) as store:
            for name in store.topics():
                store.delete_topic(name)
            if is_kafka:  # a killed member stays for 45 s, so tests that kill one use a group id of their own
                delete_groups(store)
            else:
                until(lambda: delete_groups(store), "the members that the test killed have left their groups")


def delete_groups(store: kafkalite.Store) -> bool:
    """Delete the empty groups. Return whether the others have only static members, which stay for a whole session."""
    remaining = []
    for group in store.admin.groups():
        try:
            store.admin.delete_group(group.group_id)
        except GroupNotEmptyError:
            remaining.append(group)
        except GroupNotFoundError:
            pass
    return all(group.members and all(member.instance_id for member in group.members) for group in remaining)


def pytest_itemcollected(item: pytest.Item) -> None:
    chosen = item.callspec.params if isinstance(item, pytest.Function) and hasattr(item, "callspec") else {}
    if chosen.get("connect") == "asyncio":
        item.add_marker(pytest.mark.real_time)
        is_sampled = chosen.get("target") == "file" and item.path.parent == Path(__file__).parent
        item.add_marker(pytest.mark.slow if is_sampled else pytest.mark.full)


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
    """A new store at the target. A store of kafkalite is checked at the end."""
    with connect(target) as found:
        yield found
        if not target.startswith("kafka://"):
            assert (report := found.check()).ok, report
