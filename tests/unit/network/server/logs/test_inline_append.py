"""Without a flush, the event loop appends a small batch itself. It must neither wait nor append the batch twice."""

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.network.protocol.apis.produce import PRODUCE
from tests.conftest import OpenStore
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch, produce, produce_request, sent
from tests.unit.storage.kit import held_by_thread


@pytest.mark.parametrize("obstacle", ["the write lock", "a change of durability"])
def test_an_append_that_would_wait_continues_in_the_thread(open_store: OpenStore, obstacle: str) -> None:
    store = open_store(":memory:", durability="interval")
    topic = store.topic("t")
    locks = engine_of(store).locks

    with (
        kafkalite.serve(store, port=0) as server,
        WireClient(server.host, server.port) as client,
        WireClient(server.host, server.port) as other,
    ):
        first = produce(client, "t", sent(b"0"))
        assert first.base_offset == 0

        if obstacle == "a change of durability":
            store.alter(durability="commit")
        with held_by_thread(locks.write if obstacle == "the write lock" else locks.flush):
            for value in (b"1", b"2"):
                count = server.request_count
                (client if value == b"1" else other).send(PRODUCE, produce_request("t", sent(value)), BY_NAME)
                until(lambda count=count: server.request_count > count)

        responses = [
            connection.receive(PRODUCE, BY_NAME).responses[0].partition_responses[0] for connection in (client, other)
        ]
        assert [(response.error_code, response.base_offset) for response in responses] == [(0, 1), (0, 2)]
        assert fetch(client, "t", 0).high_watermark == 3
    assert [record.value for record in topic.read()] == [b"0", b"1", b"2"]
