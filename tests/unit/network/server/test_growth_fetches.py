"""A fetch reads only the partitions that have changed, and idle clients cause no writes."""

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.local.groups.group_log import Committed
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.groups import offsets
from kafkalite.network.server.logs.partition_log import FetchedPartition, FetchRange, PartitionLogs
from kafkalite.system import clock, wakeup
from tests.kit.cost import cost_of
from tests.kit.wire_client import WireClient
from tests.unit.network.server.apis.kit import until_a_fetch_waits
from tests.unit.network.server.kit import BY_NAME, fetch_request


def test_a_fetch_needs_no_lookup_in_unchanged_partitions(store: kafkalite.Store) -> None:
    logs = PartitionLogs(engine_of(store))

    def rows(partitions: int) -> int:
        topic = store.topic(f"t{partitions}", partitions=partitions)
        ranges = [FetchRange(topic._state, number, int(number == 0), 1000) for number in range(partitions)]

        def bounds() -> list[tuple[int, int]]:
            outcomes = logs.fetch(ranges, 1000)[:2]
            return [
                (outcome.log_start_offset, len(outcome.batches))
                for outcome in outcomes
                if isinstance(outcome, FetchedPartition)
            ]

        topic.append(b"x", partition=0)
        assert bounds() == [(0, 0), (0, 0)]
        topic.append(b"x", partition=1)
        cost = cost_of(bounds)
        topic.delete_records({0: 1})
        assert bounds() == [(1, 0), (0, 1)]
        return cost.rows

    assert rows(3) == rows(50)


def test_a_fetch_gets_a_record_whose_writer_woke_nobody(
    client: WireClient, server: kafkalite.Server, store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 0.01)
    monkeypatch.setattr(engine_of(store).wakeup, "notify", lambda _: None)
    topic = store.topic("t")
    client.send(FETCH, fetch_request("t", 0, max_wait_ms=60_000), BY_NAME)
    until_a_fetch_waits(server)
    topic.append(b"x")
    assert client.receive(FETCH, BY_NAME).responses[0].partitions[0].records


def test_an_unchanged_offset_is_written_only_to_renew_its_time(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = engine_of(store)
    partition = kafkalite.TopicPartition(store.topic("t").name, 0)

    now_ms = clock.now_ms()
    monkeypatch.setattr(clock, "now_ms", lambda: now_ms)

    def is_written(committed: Committed) -> bool:
        before = engine.last_transaction()
        assert offsets.commit(engine, "g", {partition: committed}, ErrorCode.NONE, lambda _: None) == {partition: 0}
        return engine.last_transaction() != before

    for committed in (Committed(1), Committed(2), Committed(2, "text"), Committed(2, "text", 7)):
        assert is_written(committed)
        now_ms += 5000
        assert not is_written(committed)
    now_ms += 3_600_000
    assert is_written(committed)
    store.alter(offsets_retention_minutes=60)
    now_ms += 5000
    assert is_written(committed)
