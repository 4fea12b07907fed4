"""A response that can be decoded, but has impossible contents, raises an error."""

from collections.abc import Callable
from contextlib import closing
from itertools import count
from typing import Any

import msgpack
import pytest

import kafkalite
from kafkalite import config
from kafkalite.errors import UnsupportedError
from kafkalite.network.client.connection import BrokerLink, ClusterConnection
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.server.apis import metadata

Forge = Callable[..., None]


@pytest.fixture
def forge(served: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> Forge:
    """Return a function that replaces fields in the first responses to a kind of request, or to an Admin method."""
    served.topic("t", partitions=1, key_index=True).append(b"v", key=b"k")
    original = BrokerLink.call
    calls = count()

    def install(kind: str, **fields: Any) -> None:
        def call(link: BrokerLink, api: Any, request: Any, *arguments: Any, **keywords: Any) -> Any:
            response = original(link, api, request, *arguments, **keywords)
            if getattr(request, "method", type(request).__name__) == kind and next(calls) < 3:
                for name, value in fields.items():
                    setattr(response, name, value(getattr(response, name)) if callable(value) else value)
            return response

        monkeypatch.setattr(BrokerLink, "call", call)

    return install


def each(name: str, value: object) -> Callable[[Any], Any]:
    def change(items: Any) -> Any:
        for item in items:
            setattr(item, name, value)
        return items

    return change


def description(logs: object, **settings: object) -> dict[str, bytes]:
    return {"result": msgpack.packb(["t", bytes(16), 0, False, logs, settings])}


def scheduled(*fields: object) -> dict[str, bytes]:
    return {"result": msgpack.packb([[b"st\0" + bytes(32), msgpack.packb(fields)]])}


def use(store: kafkalite.Store) -> None:
    topic = store.topic("t", create=False)
    list(topic.read(key=b"k"))
    list(topic.keys())
    list(topic.scheduled())
    topic.end_offsets()
    topic.beginning_offsets()
    with store.share_group("g", topic) as group:
        next(iter(group))


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("Topics.get", description([[16, 2**31]])),
        ("Topics.get", description([[16]])),
        ("Topics.get", description([])),
        ("Topics.get", description([[16, 1]], retention_ms=[])),
        ("Topics.keys", {"result": msgpack.packb([[], b"the same page again", b"", [1], [0]])}),
        ("Topics.keys", {"result": msgpack.packb([[], None, b"", []])}),
        ("Topics.keys", {"result": msgpack.packb([[], None, b"", [1], []])}),
        ("Topics.read_bounds", {"result": msgpack.packb([{}, 0])}),
        ("Topics.read_bounds", {"result": msgpack.packb([{"t": {1: [0, 1]}}, 0])}),
        ("Topics.scheduled", scheduled(1)),
        ("Topics.scheduled", scheduled(0, 0, None, b"the same page again", [], bytes(16))),
        ("LookupRequest", {"partition_count": 2}),
        ("LookupRequest", {"start": 0, "end": 1}),
        ("ListOffsetsRequest", {"topics": []}),
        ("ShareRequest", {"acquired": each("topic", "other")}),
    ],
)
def test_it_is_a_protocol_error(cluster: kafkalite.Store, forge: Forge, kind: str, fields: dict[str, Any]) -> None:
    forge(kind, **fields)
    with pytest.raises(UnsupportedError, match="violates the protocol"):
        use(cluster)


def test_a_commit_without_offsets_is_retried_and_stored_once(cluster: kafkalite.Store, forge: Forge) -> None:
    forge("CommitRequest", results=each("base_offsets", ()))
    cluster.topic("t").append(b"w", key=b"k")
    assert cluster.topic("t").end_offsets() == {0: 2}


def test_an_invalid_address_counts_as_unreachable(server: kafkalite.Server, forge: Forge) -> None:
    forge("MetadataRequest", brokers=each("host", "x" * 100))
    with kafkalite.connect(f"kafka://{server.bootstrap}") as store:
        assert store.topic("t").partition_count == 1


def test_metadata_lists_a_limited_number_of_partitions(
    served: kafkalite.Store, server: kafkalite.Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(metadata, "MAX_LISTED_PARTITIONS", 3)
    for name, partitions in (("a", 2), ("b", 2), ("c", 1)):
        served.topic(name, partitions=partitions)
    with closing(ClusterConnection(server.bootstrap, config.defaults("cluster"))) as connection:
        topics = connection.call_any(METADATA, MetadataRequest(topics=None), 4).topics
    assert [(topic.error_code, len(topic.partitions)) for topic in topics] == [(0, 2), (44, 0), (0, 1)]
