"""Every supported API checks permissions. Requests are generated from the protocol tables, so new APIs are covered."""

import re
from collections.abc import Iterator
from typing import Any, Final

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.api.store import engine_of
from kafkalite.backend.acls import CLUSTER
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.model import ResourceType
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.add_offsets_to_txn import ADD_OFFSETS_TO_TXN
from kafkalite.network.protocol.apis.add_partitions_to_txn import ADD_PARTITIONS_TO_TXN
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS, ApiVersionsRequest
from kafkalite.network.protocol.apis.commit import COMMIT
from kafkalite.network.protocol.apis.consumer_group_describe import (
    CONSUMER_GROUP_DESCRIBE,
    ConsumerGroupDescribeRequest,
)
from kafkalite.network.protocol.apis.delete_topics import DELETE_TOPICS, DeleteTopicsRequest, DeleteTopicState
from kafkalite.network.protocol.apis.describe_groups import DESCRIBE_GROUPS, DescribeGroupsRequest
from kafkalite.network.protocol.apis.describe_share_group_offsets import (
    DESCRIBE_SHARE_GROUP_OFFSETS,
    DescribeShareGroupOffsetsRequest,
    RequestGroup,
)
from kafkalite.network.protocol.apis.list_groups import LIST_GROUPS
from kafkalite.network.protocol.apis.list_transactions import LIST_TRANSACTIONS
from kafkalite.network.protocol.apis.offset_commit import OFFSET_COMMIT
from kafkalite.network.protocol.apis.offset_fetch import OFFSET_FETCH
from kafkalite.network.protocol.apis.share_group_describe import SHARE_GROUP_DESCRIBE, ShareGroupDescribeRequest
from kafkalite.network.protocol.apis.txn_offset_commit import TXN_OFFSET_COMMIT
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from tests.kit.wire_client import WireClient
from tests.unit.network.server.security.permissions_kit import codes, request_of

UNSUPPORTED: Final = (ErrorCode.UNSUPPORTED_VERSION, ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT)
LEAVES_OUT: Final = {LIST_GROUPS.key, LIST_TRANSACTIONS.key}
"""These leave out what a client may not see, which is no error."""


@pytest.fixture
def client(store: kafkalite.Store) -> Iterator[WireClient]:
    store.topic("t")
    with kafkalite.serve(store, port=0) as server, WireClient(server.host, server.port) as connected:
        yield connected


def granted(operation: Any, kind: ResourceType) -> Acl:
    return Acl("User:ANONYMOUS", operation, kind, CLUSTER if kind == "CLUSTER" else "*")


@pytest.mark.parametrize(
    "key",
    [key for key in sorted(ENDPOINTS) if ENDPOINTS[key].permissions],
    ids=lambda key: str(APIS[key].request.__name__),
)
def test_a_request_is_refused_exactly_when_it_lacks_its_permissions(
    store: kafkalite.Store, client: WireClient, key: int
) -> None:
    api = APIS[key]
    refusals = set(AUTHORIZATION_ERRORS.values())
    version = api.last
    request = request_of(api.request, version, engine_of(store).topic("t").topic_id)
    store.admin.add_acls(Acl("User:alice", "ALL", "TOPIC", "*"))
    error_codes = codes(client.call(api, request, version))
    assert error_codes & refusals or key in LEAVES_OUT
    assert error_codes <= refusals | {0}
    store.admin.add_acls(*(granted(operation, kind) for kind, operation in ENDPOINTS[key].permissions.items()))
    if api is COMMIT:  # for its expectation and its offset
        store.admin.add_acls(granted("READ", "TOPIC"))
    assert not codes(client.call(api, request, version)) & refusals
    store.admin.clear_acls()
    assert not codes(client.call(api, request, version)) & refusals


def test_every_advertised_version_is_served(store: kafkalite.Store) -> None:
    """No version is refused as such. The differential suite compares their responses with Kafka's."""
    topic_id = store.topic("t")._state.topic_id
    refusals = {*AUTHORIZATION_ERRORS.values(), *UNSUPPORTED}
    refused = []
    with kafkalite.serve(store, port=0) as server, WireClient(server.host, server.port) as first:
        for row in first.call(API_VERSIONS, ApiVersionsRequest(), 0).api_keys:
            api = APIS[row.api_key]
            for version in range(row.min_version, row.max_version + 1):
                with WireClient(server.host, server.port) as client:
                    request = request_of(api.request, version, topic_id)
                    if hasattr(request, "group_id"):  # a new member would wait for the previous one
                        request.group_id = f"g{api.key}-{version}"
                    if codes(client.call(api, request, version)) & refusals:
                        refused.append((api.request.__name__, version))
    assert refused == [("ProduceRequest", version) for version in range(3)]  # as by Kafka; see `api_versions`


@pytest.mark.parametrize(
    "api",
    [OFFSET_COMMIT, OFFSET_FETCH, ADD_PARTITIONS_TO_TXN, ADD_OFFSETS_TO_TXN, TXN_OFFSET_COMMIT],
    ids=lambda api: str(api.request.__name__),
)
def test_a_request_about_several_resources_needs_all_its_permissions(
    store: kafkalite.Store, client: WireClient, api: Api
) -> None:
    version = api.last
    request = request_of(api.request, version, engine_of(store).topic("t").topic_id)
    rights = [granted(operation, kind) for kind, operation in ENDPOINTS[api.key].permissions.items()]
    for missing in rights:
        store.admin.add_acls(*(right for right in rights if right != missing))
        assert AUTHORIZATION_ERRORS[missing.resource_type] in codes(client.call(api, request, version))
        store.admin.delete_acls(*store.admin.acls())


def test_no_response_depends_on_resources_that_the_client_may_not_see(
    store: kafkalite.Store, client: WireClient
) -> None:
    """Every API, in its first and last version, before and after its topic, group, id and user exist."""
    store.admin.add_acls(Acl("User:alice", "ALL", "TOPIC", "*"))
    store.delete_topic("t")

    def responses() -> dict[str, Any]:
        by_request = {}
        for api in (APIS[key] for key in sorted(ENDPOINTS) if ENDPOINTS[key].permissions):
            for version in {api.first, min(api.last, api.last)}:
                request = request_of(api.request, version, NO_UUID)
                by_request[f"{api.request.__name__} {version}"] = client.call(api, request, version)
        return by_request

    before = responses()
    store.topic("t").append(b"1")
    with store.consumer_group("g", ["t"]) as member, store.producer(transactional_id="x"):
        member.poll(timeout=0)
        assert responses() == before


def test_a_group_does_not_reveal_its_topics(store: kafkalite.Store, client: WireClient) -> None:
    topic_id = store.topic("secret")._state.topic_id
    store.topic("secret").append(b"1")
    store.topic("secret-to-go")
    store.admin.add_acls(granted("ALL", "GROUP"), Acl("User:ANONYMOUS", "ALL", "TOPIC", "t"))

    with (
        store.consumer_group("g", ["secret"]) as member,
        store.consumer_group("waiting", [re.compile("t"), "secret-to-go"]),
        store.share_group("s", ["secret"]) as worker,
    ):
        store.delete_topic("secret-to-go")
        for consumer in (member, worker):
            consumer.poll(timeout=0)

        groups = ["g", "waiting", "s"]
        for api, request in [
            (DESCRIBE_GROUPS, DescribeGroupsRequest(groups=groups)),
            (CONSUMER_GROUP_DESCRIBE, ConsumerGroupDescribeRequest(group_ids=groups)),
            (SHARE_GROUP_DESCRIBE, ShareGroupDescribeRequest(group_ids=groups)),
            (
                DESCRIBE_SHARE_GROUP_OFFSETS,
                DescribeShareGroupOffsetsRequest(groups=[RequestGroup(group_id="s", topics=None)]),
            ),
            (DELETE_TOPICS, DeleteTopicsRequest(topics=[DeleteTopicState(name="t", topic_id=topic_id)], timeout_ms=1)),
        ]:
            client.send(api, request)
            assert b"secret" not in client.receive_frame(), request


def test_a_refusal_does_not_reveal_the_name_of_a_topic(store: kafkalite.Store, client: WireClient) -> None:
    topic_id = store.topic("secret")._state.topic_id
    store.admin.add_acls(Acl("User:alice", "ALL", "TOPIC", "*"))
    request = DeleteTopicsRequest(topics=[DeleteTopicState(name=None, topic_id=topic_id)], timeout_ms=1000)
    (outcome,) = client.call(DELETE_TOPICS, request).responses
    assert outcome.error_code == AUTHORIZATION_ERRORS["TOPIC"]
    assert outcome.name is None
    assert "secret" not in outcome.error_message
