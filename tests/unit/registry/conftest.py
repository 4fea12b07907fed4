"""A registry on a store, and Confluent's client for it."""

from collections.abc import Callable, Iterator

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient

import kafkalite
from kafkalite.registry import Registry


@pytest.fixture
def store(open_store: Callable[..., kafkalite.Store]) -> kafkalite.Store:
    return open_store(":memory:")


@pytest.fixture
def registry(store: kafkalite.Store) -> Iterator[Registry]:
    with Registry(store, port=0) as running:
        yield running


@pytest.fixture
def client(registry: Registry) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": registry.url, "ssl.ca.location": False}) as connected:  # CAs load slowly
        yield connected
