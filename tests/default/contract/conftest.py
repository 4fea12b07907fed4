"""The targets of the contract: what `kafkalite.connect` opens. One suite runs over all of them.

A test takes `store`, which is new. `@over(served="reason")` leaves a target out, and says why. Apache Kafka takes
seconds to start, so it runs only with `--full`.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import kafkalite
from tests.default.contract.kit import TARGETS, case
from tests.kit.apache_kafka import apache_kafka

OpenStore = Callable[..., kafkalite.Store]


@pytest.fixture(scope="session")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """One Apache Kafka for all tests: its address. `KAFKALITE_BROKER` names one that runs already."""
    if running := os.environ.get("KAFKALITE_BROKER"):
        yield running
        return
    with apache_kafka(tmp_path_factory.mktemp("kafka"), 1) as found:
        yield found.bootstrap


@pytest.fixture(params=[case(name) for name in TARGETS])
def target(request: pytest.FixtureRequest, tmp_path: Path, open_store: OpenStore) -> Iterator[str]:
    """What to connect to: there is nothing there yet."""
    places = {"file": str(tmp_path / "store.klite"), "directory": str(tmp_path / "store"), "memory": ":memory:"}
    if request.param in places:
        yield places[request.param]
    elif request.param == "served":
        with kafkalite.serve(open_store(":memory:"), port=0, auto_create_topics_enable=False) as server:
            yield f"kafka://{server.bootstrap}"
    else:
        address = f"kafka://{request.getfixturevalue('broker')}"
        yield address
        with kafkalite.connect(address) as store:
            for name in store.topics():
                store.delete_topic(name)


@pytest.fixture
def store(target: str, open_store: OpenStore) -> Iterator[kafkalite.Store]:
    """A new store at the target. A store of kafkalite is checked at the end."""
    if not target.startswith("kafka://"):
        yield open_store(target)
        return
    with kafkalite.connect(target) as found:
        yield found
