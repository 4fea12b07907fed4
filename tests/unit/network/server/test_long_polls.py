"""Requests that wait for records."""

from collections.abc import Callable

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.network.server.broker import Broker
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.waiting import LogWatcher
from kafkalite.system.wakeup import Interest
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch_request

pytestmark = pytest.mark.real_time


@pytest.fixture
def outcomes(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Whether each wait of a server ended because of a change. The index is busy whenever a waiting request checks."""
    wait_results: list[bool] = []
    until = LogWatcher.until

    async def busy(self: LogWatcher, interest: Interest, ready: Callable[[], bool], deadline: Deadline) -> bool:
        def check() -> bool:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(Broker, "can_read", lambda _: False)
                return ready()

        wait_results.append(await until(self, interest, check, deadline))
        return wait_results[-1]

    monkeypatch.setattr(LogWatcher, "until", busy)
    return wait_results


def test_a_busy_index_is_not_a_change(store: Store, outcomes: list[bool]) -> None:
    """Otherwise each idle request reads again, which keeps the index busy for the others, and starves the rest."""
    store.topic("quiet")
    with kafkalite.serve(store, port=0) as server, WireClient(server.host, server.port) as client:
        client.call(FETCH, fetch_request("quiet", 0, max_wait_ms=100), BY_NAME)
        with kafkalite.connect(f"kafka://{server.bootstrap}") as remote, remote.share_group("g", "quiet") as group:
            assert not group.poll(timeout=0.3)
            assert (
                0 < len(outcomes) < 50
            )  # a few waits, for timers and the group's own writes; a busy loop makes thousands
            store.topic("quiet").append(b"1")
            assert [record.value for record in group.poll(timeout=60)] == [b"1"]
