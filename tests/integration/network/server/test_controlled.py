"""Rebalances and timeouts on demand, with a real client and both group protocols."""

from functools import partial

import pytest

import kafkalite
from tests.kit.manual_clock import until

confluent_kafka = pytest.importorskip("confluent_kafka")


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("event", ["rebalance", "session timeout"])
def test_a_member_is_assigned_again(kafkalite_store: kafkalite.Store, protocol: str, event: str) -> None:
    kafkalite_store.topic("t")
    settings = {"group.id": "g", "group.protocol": protocol} | (
        {"heartbeat.interval.ms": 100} if protocol == "classic" else {}
    )
    events: list[str] = []
    with kafkalite.ControlledServer(kafkalite_store) as server:
        consumer = confluent_kafka.Consumer({"bootstrap.servers": server.bootstrap, "log_level": 0, **settings})
        callbacks = {f"on_{name}": lambda *_, name=name: events.append(name) for name in ("assign", "revoke", "lost")}
        consumer.subscribe(["t"], **callbacks)
        until(lambda: consumer.poll(0.05) or events)
        if event == "rebalance":
            server.rebalance("g")
        else:
            server.advance_clock(60)
        until(lambda: consumer.poll(0.05) or len(events) >= 3)
        consumer.close()
    assert events[:3] == ["assign", "revoke" if (protocol, event) == ("classic", "rebalance") else "lost", "assign"]


@pytest.mark.parametrize("instance_id", [None, "desk"])
def test_a_rebalance_ends_although_heartbeats_time_out(kafkalite_store: kafkalite.Store, instance_id: str) -> None:
    kafkalite_store.topic("t", partitions=4)
    events: list[tuple[str, int]] = []

    def record(name: str, _consumer: object, partitions: list[object]) -> None:
        if partitions:
            events.append((name, len(partitions)))

    with kafkalite.ControlledServer(kafkalite_store) as server:
        settings = {"group.id": "g", "group.protocol": "consumer", "group.instance.id": instance_id, "log_level": 0}
        consumer = confluent_kafka.Consumer({"bootstrap.servers": server.bootstrap, **settings})
        consumer.subscribe(["t"], **{f"on_{name}": partial(record, name) for name in ("assign", "revoke", "lost")})
        until(lambda: consumer.poll(0.05) or events)
        with kafkalite_store.consumer_group("g", ["t"]) as other:
            server.delay("ConsumerGroupHeartbeat", 30, times=2)
            until(lambda: consumer.poll(0.05) or other.poll(timeout=0) or other.assignment)
            server.delay("ConsumerGroupHeartbeat", 30, times=2)
        until(lambda: consumer.poll(0.05) or len(events) >= 3)
        assert events == [("assign", 4), ("revoke", 2), ("assign", 2)]
        consumer.close()
