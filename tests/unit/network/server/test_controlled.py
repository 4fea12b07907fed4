"""Fault injection in the test broker. Its documentation page shows the same faults with a real client."""

import select
from collections.abc import Iterator
from typing import Any

import pytest
from confluent_kafka import ShareConsumer

import kafkalite
from kafkalite import ControlledServer
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, GroupNotFoundError
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.protocol.apis.produce import PRODUCE
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.controlled import API_KEYS, ERROR_APIS, TOPIC_APIS
from kafkalite.system import clock
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch, produce, produce_request, sent
from tests.unit.network.server.security.permissions_kit import codes, request_of

INJECTED = ErrorCode.KAFKA_STORAGE_ERROR


@pytest.fixture
def server(kafkalite_store: kafkalite.Store, kafkalite_server: ControlledServer) -> ControlledServer:
    kafkalite_store.topic("t")
    kafkalite_store.topic("other")
    return kafkalite_server


@pytest.fixture
def client(server: ControlledServer) -> Iterator[WireClient]:
    with WireClient(server.host, server.port) as connected:
        yield connected


def call(client: WireClient, store: kafkalite.Store, api_name: str) -> set[int]:
    """Send a request about the topic `t`, and return the error codes of its response."""
    endpoint = ENDPOINTS[API_KEYS[api_name]]
    version = endpoint.api.last
    topic_id = store.topic("t")._state.topic_id
    request: Any = request_of(endpoint.api.request, version, topic_id)
    if api_name == "CreateTopics":
        request.topics[0].assignments = request.topics[0].configs = ()
    return codes(client.call(endpoint.api, request, version)) - {0}


def test_every_listed_api_returns_the_error_and_changes_nothing(
    server: ControlledServer, client: WireClient, kafkalite_store: kafkalite.Store
) -> None:
    before = engine_of(kafkalite_store).positions()
    outcomes = {}
    without_session = [api for api in TOPIC_APIS if not api.startswith("Share")]
    for api, topic in [*((api, None) for api in ERROR_APIS), *((api, "t") for api in without_session)]:
        fault = server.fail(api, INJECTED, topic=topic)
        outcomes[api, topic] = call(client, kafkalite_store, api), fault.count
    assert {case: outcome for case, outcome in outcomes.items() if outcome != ({INJECTED}, 1)} == {}
    assert engine_of(kafkalite_store).positions() == before


def test_a_request_for_all_topics_gets_the_error(server: ControlledServer, client: WireClient) -> None:
    server.fail("Metadata", INJECTED, topic="t")
    topics = client.call(METADATA, MetadataRequest(topics=None), 12).topics
    assert {topic.name: topic.error_code for topic in topics} == {"t": INJECTED, "other": 0}


def test_a_share_consumer_gets_the_errors_of_one_topic(
    server: ControlledServer, kafkalite_store: kafkalite.Store
) -> None:
    for name in ("t", "other"):
        kafkalite_store.topic(name).append(name.encode())
    fetching = server.fail("ShareFetch", INJECTED, times=None, topic="t")
    acknowledging = server.fail("ShareAcknowledge", INJECTED, topic="other")
    with ShareConsumer({"bootstrap.servers": server.bootstrap, "group.id": "g"}) as consumer:
        consumer.subscribe(["t", "other"])
        assert [message.value() for message in consumer.poll(30)] == [b"other"]
        assert [error.args[0].code() for error in consumer.commit_sync().values()] == [INJECTED]
    assert fetching.count >= acknowledging.count == 1


def test_errors_come_in_order_and_only_for_their_topic(server: ControlledServer, client: WireClient) -> None:
    server.fail("Produce", "NOT_LEADER_OR_FOLLOWER", times=2, topic="t")
    server.fail("Produce", 19, times=None, topic="t")
    error_codes = [produce(client, topic, sent(b"v")).error_code for topic in ("t", "other", "t", "t", "t")]
    assert error_codes == [6, 0, 6, 19, 19]
    server.clear_faults()
    assert produce(client, "t", sent(b"v")).base_offset == 0


def test_a_dropped_response_comes_after_the_append(
    server: ControlledServer, client: WireClient, kafkalite_store: kafkalite.Store
) -> None:
    server.drop_response(topic="t")
    assert produce(client, "other", sent(b"v")).error_code == 0
    with pytest.raises((ConnectionError, EOFError)):
        produce(client, "t", sent(b"v"))
    assert [record.value for record in kafkalite_store.topic("t").read()] == [b"v"]


def test_a_delay_holds_up_only_its_connection(server: ControlledServer, client: WireClient) -> None:
    fault = server.delay("Produce", 3600)
    client.send(PRODUCE, produce_request("t", sent(b"v")), BY_NAME)
    with WireClient(server.host, server.port) as other:
        until(lambda: fetch(other, "t", 0).high_watermark == 1)
    assert fault.count == 1
    assert select.select([client.socket], [], [], 0)[0] == []
    server.disconnect()
    with pytest.raises((ConnectionError, EOFError)):
        client.receive(PRODUCE, BY_NAME)


def test_a_restart_keeps_the_address_the_records_and_the_faults(server: ControlledServer, client: WireClient) -> None:
    produce(client, "t", sent(b"v"))
    server.fail("Fetch", INJECTED)
    server.stop()
    with pytest.raises(ConnectionError):
        WireClient(server.host, server.port)
    server.start()
    server.restart()
    with WireClient(server.host, server.port) as again:
        assert fetch(again, "t", 0).error_code == INJECTED
        assert fetch(again, "t", 0).high_watermark == 1


def test_the_clock_advances_until_the_server_is_closed(
    server: ControlledServer, kafkalite_store: kafkalite.Store
) -> None:
    topic = kafkalite_store.topic("short", retention_ms=60_000)
    before_ms = clock.now_ms()
    topic.append(b"old")
    server.advance_clock(40)
    topic.append(b"new")
    server.advance_clock(40)
    assert [record.value for record in topic.read()] == [b"new"]
    server.close()
    assert clock.now_ms() < before_ms + 40_000


def test_bad_arguments_are_refused(server: ControlledServer) -> None:
    for call_it, text in [
        (lambda: server.fail("produce", 6), "Produce, Fetch"),
        (lambda: server.fail("ApiVersions", 6), "cannot return"),
        (lambda: server.fail("Produce", "NOT_LEADER"), "NOT_LEADER_OR_FOLLOWER"),
        (lambda: server.fail("Produce", "NONE"), "error='NONE'"),
        (lambda: server.fail("Heartbeat", 27, topic="t"), "not valid for Heartbeat"),
        (lambda: server.drop_response(times=0), "times=0"),
        (lambda: server.delay("Fetch", -1), "seconds=-1"),
        (lambda: server.advance_clock(float("nan")), "seconds=nan"),
    ]:
        with pytest.raises(ConfigError, match=text):
            call_it()
    with pytest.raises(GroupNotFoundError):
        server.rebalance("nobody")
