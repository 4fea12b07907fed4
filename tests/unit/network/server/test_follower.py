"""How a broker that cannot append responds, and which requests it forwards to the leader."""

from collections.abc import Iterator
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import KafkaliteError, NotEnoughReplicasError, NotLeaderError, OutcomeUnknownError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.formats.records.envelope import TRANSACTIONAL
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.admin import ADMIN
from kafkalite.network.protocol.apis.commit import COMMIT
from kafkalite.network.protocol.apis.find_coordinator import FIND_COORDINATOR, FindCoordinatorRequest
from kafkalite.network.protocol.apis.incremental_alter_configs import (
    INCREMENTAL_ALTER_CONFIGS,
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from kafkalite.network.protocol.apis.init_producer_id import INIT_PRODUCER_ID, InitProducerIdRequest
from kafkalite.network.protocol.apis.lookup import LOOKUP
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from kafkalite.network.protocol.apis.produce import PRODUCE
from kafkalite.network.server.cluster_metadata import ForwardedRequest, Replication
from kafkalite.storage.index import index
from tests.conftest import OpenStore
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BROKERS, BY_NAME, produce_request, sent, served
from tests.unit.network.server.security.permissions_kit import request_of

LEADER_NOT_AVAILABLE = 5
COORDINATOR_NOT_AVAILABLE = 15
TOPIC_AUTHORIZATION_FAILED = 29
NEW_TOPIC = MetadataRequest(topics=[MetadataRequestTopic(name="new")], allow_auto_topic_creation=True)


@pytest.fixture
def replica(open_store: OpenStore) -> kafkalite.Store:
    """A follower's store, to which nothing is replicated."""
    replica = open_store(":memory:")
    engine_of(replica).follow()
    return replica


@pytest.fixture
def follower(store: kafkalite.Store, replica: kafkalite.Store) -> Iterator[WireClient]:
    """A client of a follower, whose leader has `store`."""

    def forward(envelope: ForwardedRequest) -> bytes:
        return leader._handle_forwarded(envelope).result()

    with (
        served(store, Replication(True, lambda: BROKERS)) as leader,
        served(replica, Replication(False, lambda: BROKERS, forward)) as server,
        WireClient(server.host, server.port) as client,
    ):
        yield client


def test_a_topic_is_created_through_a_follower(store: kafkalite.Store, follower: WireClient) -> None:
    (topic,) = follower.call(METADATA, NEW_TOPIC).topics
    assert topic.error_code == 0
    assert topic.partitions[0].leader_id == 1
    assert store.topics() == ["new"]


def test_settings_are_changed_through_a_follower(store: kafkalite.Store, follower: WireClient) -> None:
    store.topic("t")
    change = AlterableConfig(name="retention.ms", config_operation=0, value="1000")
    resource = AlterConfigsResource(resource_type=2, resource_name="t", configs=[change])
    request = IncrementalAlterConfigsRequest(resources=[resource], validate_only=False)
    assert follower.call(INCREMENTAL_ALTER_CONFIGS, request).responses[0].error_code == 0
    assert engine_of(store).topic("t").settings["retention_ms"] == 1000


def test_the_leader_checks_the_permissions_of_the_client(store: kafkalite.Store, follower: WireClient) -> None:
    store.admin.add_acls(kafkalite.Acl("User:alice", "ALL", "TOPIC", "new"))
    assert follower.call(METADATA, NEW_TOPIC).topics[0].error_code == TOPIC_AUTHORIZATION_FAILED
    assert not store.topics()


def test_without_a_leader_the_client_gets_a_retriable_error(replica: kafkalite.Store) -> None:
    with served(replica, Replication(False, lambda: BROKERS)) as server, WireClient(server.host, server.port) as client:
        assert client.call(METADATA, NEW_TOPIC).topics[0].error_code == LEADER_NOT_AVAILABLE
        with pytest.raises(ConnectionError):  # only then does Java's AdminClient ask another broker
            client.call(INCREMENTAL_ALTER_CONFIGS, IncrementalAlterConfigsRequest(resources=[], validate_only=False))


def test_an_isolated_broker_names_no_leader_and_sends_its_clients_elsewhere(store: kafkalite.Store) -> None:
    store.topic("t")
    isolated = BROKERS._replace(leader=-1, in_sync=(), is_isolated=True)
    with served(store, Replication(False, lambda: isolated)) as server:
        with WireClient(server.host, server.port) as client:
            response = client.call(METADATA, MetadataRequest(topics=None))
            assert len(response.brokers) == 2
            assert response.topics[0].partitions[0].error_code == LEADER_NOT_AVAILABLE
            assert client.socket.recv(1) == b""
        with WireClient(server.host, server.port) as client:
            response = client.call(FIND_COORDINATOR, FindCoordinatorRequest(coordinator_keys=["g"]))
            assert response.coordinators[0].error_code == COORDINATOR_NOT_AVAILABLE
            assert client.socket.recv(1) == b""


@pytest.mark.parametrize("transactional_id", [None, "writer"])
@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize("error", [NotLeaderError("test"), NotEnoughReplicasError("test"), OutcomeUnknownError("test")])
def test_batches_after_one_that_could_not_be_replicated_get_the_same_error(
    store: kafkalite.Store, client: WireClient, error: KafkaliteError, first: int, transactional_id: str | None
) -> None:
    """After OUT_OF_ORDER_SEQUENCE_NUMBER a client would take a new epoch, and send stored batches again."""
    store.topic("t")
    request = InitProducerIdRequest(transactional_id=transactional_id, transaction_timeout_ms=60_000)
    producer = client.call(INIT_PRODUCER_ID, request)
    fields = {"producer_id": producer.producer_id, "producer_epoch": producer.producer_epoch}

    def send(sequence: int) -> int:
        batch = sent(b"x", base_sequence=sequence, attributes=TRANSACTIONAL if transactional_id else 0, **fields)
        response = client.call(PRODUCE, produce_request("t", batch, transactional_id=transactional_id), BY_NAME)
        return int(response.responses[0].partition_responses[0].error_code)

    assert not any(map(send, range(first)))
    committer = engine_of(store).committer
    committer.leadership = Mock()
    getattr(committer.leadership, "confirm" if isinstance(error, OutcomeUnknownError) else "check").side_effect = error
    assert [send(first), send(first + 1)] == [error.code] * 2
    committer.leadership = None  # the replicas are back
    assert send(first + 2) == error.code
    assert [send(first + number) for number in (0, 1, 1, 2)] == [0] * 4
    with engine_of(store).reading, engine_of(store).snapshot() as transaction:
        assert index.log_end(transaction, engine_of(store).topic("t").log_id(0))[0] == first + 3


@pytest.mark.parametrize("api", [COMMIT, LOOKUP, ADMIN], ids=lambda api: api.request.__name__)
def test_a_follower_refuses_the_extension_apis(follower: WireClient, api: Api) -> None:
    failure = follower.call(api, request_of(api.request, 0, NO_UUID)).failure
    assert failure.error_code == NotLeaderError.code
    assert failure.error_class == "NotLeaderError"
