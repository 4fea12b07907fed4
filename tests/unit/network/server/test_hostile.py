"""Every request gets a response or closes its connection. None triggers a bug or damages the store."""

import logging
import random
from collections.abc import Callable, Iterator
from functools import partial

import pytest

import kafkalite
from kafkalite.formats.codec.fields import Struct
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT,
    ConsumerGroupHeartbeatRequest,
)
from kafkalite.network.protocol.apis.fetch import FetchRequest
from kafkalite.network.protocol.apis.produce import ProduceRequest
from kafkalite.network.protocol.apis.sasl_authenticate import SASL_AUTHENTICATE
from kafkalite.network.protocol.apis.share_group_heartbeat import SHARE_GROUP_HEARTBEAT, ShareGroupHeartbeatRequest
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.server import Server
from tests.kit.messages import generated
from tests.kit.wire_client import WireClient

MUTATIONS = 200


def requests(key: int, version: int) -> Iterator[Struct]:
    """Requests with any values, which do not wait and want an answer."""
    for request in generated(APIS[key].request, version):
        if isinstance(request, FetchRequest):
            request.max_wait_ms = 0
        if isinstance(request, ProduceRequest):
            request.acks = request.acks or 1
        yield request


@pytest.fixture(autouse=True)
def _no_defect(store: kafkalite.Store, caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    store.topic("orders", partitions=2).append(b"one")
    with caplog.at_level(logging.ERROR, "kafkalite"):
        yield
    assert [record.getMessage() for record in caplog.get_records("call")] == []


@pytest.mark.parametrize("key", sorted(ENDPOINTS), ids=lambda key: APIS[key].request.__name__)
def test_a_request_with_any_values_is_answered(server: Server, client: WireClient, key: int) -> None:
    for version in range(APIS[key].first, APIS[key].last + 1):
        for request in requests(key, version):
            if key != SASL_AUTHENTICATE.key:
                client.call(APIS[key], request, version)
                continue
            with WireClient(server.host, server.port) as another:  # the server ends a connection whose login fails
                another.call(APIS[key], request, version)


@pytest.mark.parametrize(
    "request_",
    [partial(ConsumerGroupHeartbeatRequest, rebalance_timeout_ms=1, topic_partitions=()), ShareGroupHeartbeatRequest],
)
def test_a_subscription_has_a_size_limit(client: WireClient, request_: Callable[..., Struct]) -> None:
    api = CONSUMER_GROUP_HEARTBEAT if isinstance(request_, partial) else SHARE_GROUP_HEARTBEAT

    def code(count: int) -> int:
        names = [f"topic-{number}" for number in range(count)]
        request = request_(group_id="g", member_id="m", member_epoch=0, subscribed_topic_names=names)
        return int(client.call(api, request).error_code)

    assert code(100_000) == 42
    assert code(1_000) == 0


def test_a_damaged_request_does_no_harm(server: Server, seed: int) -> None:
    rng = random.Random(seed)
    client = WireClient(server.host, server.port)
    for _ in range(MUTATIONS):
        api = APIS[rng.choice(sorted(ENDPOINTS))]
        version = rng.randint(api.first, api.last)
        raw = bytearray(client.encoded(api, rng.choice(list(requests(api.key, version))), version))
        for _ in range(rng.randint(1, 3)):
            raw[rng.randrange(4, len(raw))] = rng.randrange(256)
        try:
            client.socket.sendall(raw)
            client.socket.settimeout(0.05)  # it may be one that waits, or has no answer
            client.receive_frame()
        except ConnectionError, TimeoutError:
            client.socket.close()
            client = WireClient(server.host, server.port)
    client.socket.close()
