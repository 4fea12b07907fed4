"""An operation costs the same in a store that has many more topics, batches, keys, groups and so on."""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from kafkalite.network.server.apis import ENDPOINTS
from tests.conftest import OpenStore
from tests.kit import large_store
from tests.kit.cost import Cost, Measure, assert_flat, metered
from tests.kit.large_store import FILLERS, OPERATIONS, Operation
from tests.kit.manual_clock import until
from tests.kit.table import check_each
from tests.kit.wire_client import WireClient
from tests.unit.network.server.security.permissions_kit import request_of

MORE: Final = 160
SLACK: Final = 250
"""Lines for bisections. A scan of `MORE` rows takes more."""
MAX_TRIES: Final = 10
"""Background threads add to some measurements."""
LISTINGS: Final = {"ListGroups", "ListTransactions", "ListConfigResources", "DescribeAcls", "DeleteAcls"}


def assert_all_flat(measure: Measure, store: Store, user: Store, operations: Mapping[str, Operation]) -> None:
    """Compare the costs of operations on `user` before and after `store` has grown."""

    def cost(name: str) -> Cost:
        operation = operations[name](user)
        # A cleaning that earlier writes have started would be counted too, and may outlast all tries.
        until(lambda: not engine_of(store).locks.is_cleaning())
        return measure(operation)

    def check(name: str) -> None:
        costs = []
        while len(costs) < MAX_TRIES and all(measured.lines > small[name].lines + SLACK for measured in costs):
            costs.append(cost(name))
        assert_flat(small[name], min(costs, key=lambda measured: measured.lines), slack=SLACK)

    large_store.prepare(store)
    for fill in FILLERS.values():
        fill(store, 4)
    # The median, because a first call may take another path, and a client may need one fetch less than usual.
    small = {
        name: sorted((cost(name) for _ in range(5)), key=lambda measured: measured.lines)[2] for name in operations
    }
    for fill in FILLERS.values():
        fill(store, MORE)
    check_each(operations, check)


def test_embedded_operations(open_store: OpenStore, tmp_path: Path) -> None:
    with metered() as measure:
        store = open_store(tmp_path / "store", durability="none")
        assert_all_flat(measure, store, store, OPERATIONS)


@pytest.mark.full
@pytest.mark.real_time
def test_remote_operations(open_store: OpenStore) -> None:
    """Except for a change of ACLs, after which the server reads them all."""
    operations = {name: operation for name, operation in OPERATIONS.items() if name != "change ACLs"}
    with metered() as measure:
        store = open_store(":memory:", durability="none")
        with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
            assert_all_flat(measure, store, remote, operations)


@pytest.mark.real_time
def test_kafka_apis(open_store: OpenStore) -> None:
    def prepared(key: int, store: Store) -> Callable[[], object]:
        store.topic("t")
        store.delete_topic("t")
        store.topic("t").append(b"value")
        store.topic(large_store.unique("unrelated"))  # so that no cache of the catalog is current
        api = APIS[key]
        if api is METADATA:  # by default it lists all topics
            return partial(client.call, api, MetadataRequest(topics=[MetadataRequestTopic(name="t")]))
        version = api.last
        return partial(
            client.call, api, request_of(api.request, version, engine_of(store).topic("t").topic_id), version
        )

    names = {APIS[key].request.__name__.removesuffix("Request"): key for key in ENDPOINTS if ENDPOINTS[key].permissions}
    operations: dict[str, Operation] = {
        name: partial(prepared, key) for name, key in names.items() if name not in LISTINGS
    }
    with metered() as measure:
        store = open_store(":memory:", durability="none")
        with kafkalite.serve(store, port=0) as server, WireClient(server.host, server.port) as client:
            assert_all_flat(measure, store, store, operations)
