"""The Commit API on a replicated store."""

from typing import Any

import pytest

from kafkalite.backend.operation import Cancellation
from kafkalite.backend.protocols import Commit, Topics
from kafkalite.network.client.connection import BrokerLink
from kafkalite.network.client.native import extensions
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.commit import COMMIT
from tests.integration.network.replication.kit import Hosts, needs_etcd
from tests.kit.manual_clock import until
from tests.unit.network.client.kit import TIMEOUT, append, conditional, connected, writer_of

pytestmark = needs_etcd


def test_a_new_leader_returns_the_first_outcome(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts.start("abc")
    until(lambda: not hosts.problems())
    stopped: list[str] = []
    call = BrokerLink.call

    def lose_the_leader(link: BrokerLink, api: Api, request: Any, *arguments: Any, **named: Any) -> Any:
        response = call(link, api, request, *arguments, **named)
        if api is COMMIT and not stopped and response.results and response.results[0].failure is None:
            stopped.extend(name for name, port in hosts.ports.items() if port == link.address[1])
            hosts.stop(stopped[0])
            raise ConnectionResetError
        return response

    monkeypatch.setattr(BrokerLink, "call", lose_the_leader)
    with connected(f"127.0.0.1:{hosts.ports['b']}") as connection:
        topic = extensions.call(connection, Topics.create, "t", 1, {"key_index": True})
        commits = [conditional(topic, b"%d" % number, number - 1) for number in range(8)]
        writer = writer_of(connection)
        ids = [b"\x10" * 16, b"\x11" * 16]
        scheduling = Commit([append(topic, b"a", b"b")._replace(schedule_ids=ids)])
        early = Commit()
        late = Commit()
        early.cancellations, late.cancellations = ([Cancellation(topic, schedule_id)] for schedule_id in ids)
        writer.commit_all([*commits[:7], scheduling, early], TIMEOUT)
        writer.commit_all([*commits[7:], late], TIMEOUT)
        assert early.error is None
        assert late.error is None
        assert extensions.call(connection, Topics.scheduled_count, topic) == 0
    assert [(commit.error, list(commit.offsets)) for commit in commits] == [(None, [number]) for number in range(8)]
    for name in {*"abc"} - {stopped[0]}:
        until(lambda name=name: hosts.values(name) == [b"%d" % number for number in range(8)])  # type: ignore[misc]
