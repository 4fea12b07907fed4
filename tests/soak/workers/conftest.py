"""The backends of the pools.

A release run uses their default settings. Other runs shorten the sessions, because each killed pool would stall its
group for 45 s.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from tests.conftest import OpenStore
from tests.kit import budget
from tests.kit.apache_kafka import apache_kafka

SESSION_TIMEOUT_MS = 10_000
HEARTBEAT_INTERVAL_MS = 500
SHORT_SERVER_SESSIONS = {
    "group_consumer_session_timeout_ms": SESSION_TIMEOUT_MS,
    "group_consumer_heartbeat_interval_ms": HEARTBEAT_INTERVAL_MS,
}
SHORT_KAFKA_SESSIONS = [
    f"group.consumer.session.timeout.ms={SESSION_TIMEOUT_MS}",
    f"group.consumer.min.session.timeout.ms={SESSION_TIMEOUT_MS}",
    f"group.consumer.heartbeat.interval.ms={HEARTBEAT_INTERVAL_MS}",
    f"group.consumer.min.heartbeat.interval.ms={HEARTBEAT_INTERVAL_MS}",
]


@pytest.fixture(scope="session")
def short_session_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with apache_kafka(tmp_path_factory.mktemp("kafka"), 1, *SHORT_KAFKA_SESSIONS) as broker:
        yield broker.bootstrap


@pytest.fixture
def location(backend: str, request: pytest.FixtureRequest, open_store: OpenStore, tmp_path: Path) -> Iterator[str]:
    """A path or URL for `kafkalite.connect`."""
    if backend == "kafka":
        fixture_name = budget.size("short_session_broker", release="broker")
        yield f"kafka://{request.getfixturevalue(fixture_name)}"
        return

    path = tmp_path / "store.klite"
    store = open_store(path)
    if backend == "file":
        yield str(path)
        return

    settings = budget.size(SHORT_SERVER_SESSIONS, release={})
    with kafkalite.serve(store, port=0, **settings) as server:
        yield f"kafka://{server.bootstrap}"
