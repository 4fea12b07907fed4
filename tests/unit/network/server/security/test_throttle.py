"""Client quotas: which quota applies to a client, and how long the client is throttled."""

from types import SimpleNamespace
from typing import Any

import confluent_kafka
import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.formats.records import envelope, native
from kafkalite.network.protocol.apis.alter_client_quotas import (
    ALTER_CLIENT_QUOTAS,
    AlterClientQuotasRequest,
    AlteredEntry,
    OpData,
)
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS, ApiVersionsRequest
from kafkalite.network.protocol.apis.commit import COMMIT, CommitBatch, CommitData, CommitRequest
from kafkalite.network.protocol.apis.describe_client_quotas import (
    DESCRIBE_CLIENT_QUOTAS,
    ComponentData,
    DescribeClientQuotasRequest,
    EntityData,
)
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.network.protocol.apis.lookup import LOOKUP, LookupRequest
from kafkalite.network.protocol.apis.produce import PRODUCE
from kafkalite.network.server.security import throttle
from kafkalite.network.server.security.throttle import Throttle
from kafkalite.storage.access.quotas import CONSUMER, PRODUCER, alter_quotas, quotas_of
from kafkalite.system import clock, disk
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch_request, produce_request, sent

USER = "user"
CLIENT = "client-id"
RATE = 10_000.0
INVALID_REQUEST = 42


class Simulated:
    """Stands for the authorizer, with the quotas and the time that a test sets."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self.known = SimpleNamespace(quotas={})
        self.throttle = Throttle(self)  # type: ignore[arg-type]

    def wait_ms(self, at: float, size: int, quotas: Any, user: str = "bob", client_id: str = "app") -> int:
        """How long a client waits that produces so many bytes at this time, in seconds."""
        self.seconds = at
        self.known.quotas = {entity: {PRODUCER: rate} for entity, rate in quotas.items()}
        return self.throttle.wait_ms(PRODUCER, user, client_id, size)


@pytest.fixture
def simulated(monkeypatch: pytest.MonkeyPatch) -> Simulated:
    simulation = Simulated()
    monkeypatch.setattr(clock, "boot_ms", lambda: simulation.seconds * 1000)
    return simulation


def test_a_quota_allows_only_a_short_burst(simulated: Simulated) -> None:
    quotas = {((USER, "bob"),): 100.0}
    assert simulated.wait_ms(0, 1000, quotas) == 0
    assert simulated.wait_ms(0, 50, quotas) == 500
    assert simulated.wait_ms(0.5, 50, quotas) == 500
    assert simulated.wait_ms(0.5, 100_000, quotas) == 10_000
    assert simulated.wait_ms(10.5, 0, quotas) == 10_000  # the rest of the long wait
    assert simulated.wait_ms(5000, 1000, quotas) == 0


def test_the_most_specific_quota_applies(simulated: Simulated) -> None:
    entities = [
        ((CLIENT, "app"), (USER, "bob")),
        ((CLIENT, None), (USER, "bob")),
        ((USER, "bob"),),
        ((CLIENT, "app"), (USER, None)),
        ((CLIENT, None), (USER, None)),
        ((USER, None),),
        ((CLIENT, "app"),),
        ((CLIENT, None),),
    ]
    quotas = {entity: 10.0 * 2**number for number, entity in enumerate(entities)}
    at = 0
    while quotas:
        at += 100_000
        rate = min(quotas.values())
        assert simulated.wait_ms(at, int(11 * rate), quotas) == 1000
        quotas.pop(next(iter(quotas)))
    assert simulated.wait_ms(at, 10**9, quotas) == 0


def test_clients_with_a_default_quota_do_not_share_it(simulated: Simulated) -> None:
    quotas = {((USER, None),): 100.0}
    assert simulated.wait_ms(0, 1000, quotas, "alice") == 0
    assert simulated.wait_ms(0, 1000, quotas, "bob") == 0
    assert simulated.wait_ms(0, 100, quotas, "bob", "other") == 1000


def test_buckets_of_clients_that_have_gone_are_forgotten(simulated: Simulated, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(throttle, "MAX_BUCKETS", 3)
    quotas = {((CLIENT, None),): 100.0}
    for number in range(10):
        simulated.wait_ms(number, 100 if number else 2000, quotas, "bob", f"app-{number}")
        assert len(simulated.throttle._buckets) <= 3
    assert simulated.wait_ms(10, 100, quotas, "bob", "app-0") == 1000  # its bucket was not empty, so it was kept


def test_changing_client_ids_use_bounded_memory(simulated: Simulated, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(throttle, "MAX_BUCKETS", 10)
    quotas = {((CLIENT, None),): 100.0}
    assert simulated.wait_ms(0, 1100, quotas, "bob", "slow") == 1000
    for number in range(100):
        simulated.wait_ms(0, 500, quotas, "bob", f"app-{number}")
        assert len(simulated.throttle._buckets) <= 10
    assert simulated.wait_ms(0, 100, quotas, "bob", "slow") == 2000  # the fullest buckets are kept


def test_a_producer_waits_on_its_connection_alone(store: kafkalite.Store, client: WireClient) -> None:
    store.topic("t")
    alter_quotas(engine_of(store), ((CLIENT, "test"),), {PRODUCER: RATE})
    batch = sent(b"x" * 105_000)
    started = clock.boot_ms()
    response = client.call(PRODUCE, produce_request("t", batch), BY_NAME)
    assert response.responses[0].partition_responses[0].error_code == 0
    assert 500 <= response.throttle_time_ms < 600
    client.call(API_VERSIONS, ApiVersionsRequest())
    assert clock.boot_ms() - started >= response.throttle_time_ms


def test_a_consumer_gets_no_more_at_once_than_its_quota_allows(
    store: kafkalite.Store, client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = clock.boot_ms()
    monkeypatch.setattr(clock, "boot_ms", lambda: now)  # with each second it may have more
    for _ in range(30):
        store.topic("t").append(disk.random_bytes(10_000))
    alter_quotas(engine_of(store), ((USER, "ANONYMOUS"),), {CONSUMER: RATE})
    request = fetch_request("t", 0)
    first, second = (client.call(FETCH, request, BY_NAME) for _ in range(2))
    assert 80_000 < sum(map(len, first.responses[0].partitions[0].records)) < 110_000
    assert second.throttle_time_ms > 1000


def test_confluent_kafka_receives_the_throttle_time(store: kafkalite.Store, server: kafkalite.Server) -> None:
    store.topic("t")
    alter_quotas(engine_of(store), ((CLIENT, None),), {PRODUCER: RATE})
    events: list[Any] = []
    producer = confluent_kafka.Producer({"bootstrap.servers": server.bootstrap, "throttle_cb": events.append})
    producer.produce("t", b"x" * 102_000)
    assert producer.flush(60) == 0
    while not events:
        producer.poll(1)
    assert events[0].throttle_time > 0


def altered(client: WireClient, entity: dict[str, str | None], **rates: float | None) -> tuple[int, str | None]:
    """Change quotas; return the error's code and message."""
    ops = [OpData(key=key, value=rate or 0.0, remove=rate is None) for key, rate in rates.items()]
    parts = [EntityData(entity_type=kind, entity_name=name) for kind, name in entity.items()]
    entry = AlteredEntry(entity=parts, ops=ops)
    request = AlterClientQuotasRequest(entries=[entry], validate_only=False)
    (result,) = client.call(ALTER_CLIENT_QUOTAS, request).entries
    return result.error_code, result.error_message


def test_quotas_are_set_found_and_removed(store: kafkalite.Store, client: WireClient) -> None:
    assert altered(client, {USER: "bob", CLIENT: "app"}, producer_byte_rate=5, consumer_byte_rate=7) == (0, None)
    assert altered(client, {USER: None}, producer_byte_rate=9) == (0, None)

    def found(*parts: tuple[str, int, str | None], strict: bool = False) -> list[dict[str, str | None]]:
        components = [ComponentData(entity_type=kind, match_type=how, match=name) for kind, how, name in parts]
        request = DescribeClientQuotasRequest(components=components, strict=strict)
        entries = client.call(DESCRIBE_CLIENT_QUOTAS, request).entries
        return [{part.entity_type: part.entity_name for part in entry.entity} for entry in entries]

    both = {CLIENT: "app", USER: "bob"}
    everybody = {USER: None}
    assert sorted(found(), key=len) == [everybody, both]
    assert found((USER, 0, "bob")) == [both]
    assert found((USER, 0, "bob"), strict=True) == []
    assert found((USER, 1, None)) == [everybody]
    assert len(found((USER, 2, None))) == 2
    assert altered(client, {CLIENT: "app", USER: "bob"}, producer_byte_rate=None) == (0, None)
    assert quotas_of(engine_of(store)) == {
        ((CLIENT, "app"), (USER, "bob")): {CONSUMER: 7.0},
        ((USER, None),): {PRODUCER: 9.0},
    }
    altered(client, {CLIENT: "app", USER: "bob"}, consumer_byte_rate=None)
    assert len(quotas_of(engine_of(store))) == 1


@pytest.mark.parametrize(
    ("entity", "rates", "message"),
    [
        ({USER: "bob"}, {"request_percentage": 50.0}, "no quota 'request_percentage'"),
        ({USER: "bob"}, {PRODUCER: -1.0}, "a positive number"),
        ({USER: "bob"}, {PRODUCER: float("nan")}, "a positive number"),
        ({"ip": "10.0.0.7"}, {PRODUCER: 1.0}, "name a user"),
        ({}, {PRODUCER: 1.0}, "name a user"),
    ],
)
def test_an_invalid_quota_is_refused(
    store: kafkalite.Store, client: WireClient, entity: dict[str, str | None], rates: dict[str, float], message: str
) -> None:
    code, said = altered(client, entity, **rates)
    assert code == INVALID_REQUEST
    assert message in str(said)
    assert not quotas_of(engine_of(store))


def test_commits_and_lookups_count_against_quotas(store: kafkalite.Store, client: WireClient) -> None:
    topic = store.topic("t", key_index=True)
    topic.append(bytes(105_000), key=b"k")
    alter_quotas(engine_of(store), ((CLIENT, "test"),), {PRODUCER: RATE, CONSUMER: RATE})
    response = client.call(LOOKUP, LookupRequest(name="t", topic_id=NO_UUID, partition=0, record_key=b"k"))
    assert response.throttle_time_ms >= 500
    records = envelope.to_bytes(native.encode_one(bytes(105_000), b"k", 0, None, 0, 0))
    batch = CommitBatch(name="t", topic_id=NO_UUID, log_id=topic._state.log_id(0), partition_count=1, records=records)
    stored = client.call(COMMIT, CommitRequest(commits=[CommitData(producer_id=1, producer_epoch=0, batches=[batch])]))
    assert stored.throttle_time_ms >= 500
    assert stored.results[0].base_offsets == (1,)
