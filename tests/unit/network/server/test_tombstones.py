"""A full store accepts tombstones from the clients of its server."""

from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
import kafkalite.aio
from kafkalite import Store
from tests.conftest import OpenStore
from tests.unit.storage.space_kit import BOUND
from tests.unit.storage.tombstones_kit import KEYS, ROUTES, assert_keys_are_freed, fill_table


@pytest.fixture
def store(open_store: OpenStore, path: Path) -> Store:
    return open_store(path, max_store_bytes=BOUND, durability="none")


@pytest.mark.real_time
@pytest.mark.parametrize("delete", ROUTES)
def test_keys_are_deleted_through_a_server(store: Store, delete: Callable[[Store], None]) -> None:
    fill_table(store)

    with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        delete(remote)

    assert_keys_are_freed(store)


@pytest.mark.real_time
@pytest.mark.parametrize("is_transactional", [False, True])
def test_a_kafka_client_deletes_keys(store: Store, is_transactional: bool) -> None:
    confluent_kafka = pytest.importorskip("confluent_kafka")
    fill_table(store)

    with kafkalite.serve(store, port=0) as server:
        settings = {"bootstrap.servers": server.bootstrap, "compression.type": "gzip"}
        if is_transactional:
            settings["transactional.id"] = "eraser"
        producer = confluent_kafka.Producer(settings)
        if is_transactional:
            producer.init_transactions(60)
            producer.begin_transaction()
        for key in KEYS:
            producer.produce("table", None, key)
        assert producer.flush(60) == 0
        if is_transactional:
            producer.commit_transaction(60)

    assert_keys_are_freed(store)
