"""A leader that cannot verify its leadership serves no request from its own state, except fetches."""

from collections.abc import Iterator
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.config import resolved
from kafkalite.errors import NotLeaderError
from kafkalite.network.server.cluster_metadata import Brokers, Replication
from tests.conftest import OpenStore

pytestmark = pytest.mark.real_time


@pytest.fixture
def verify() -> Mock:
    return Mock()


@pytest.fixture
def client(open_store: OpenStore, verify: Mock, monkeypatch: pytest.MonkeyPatch) -> Iterator[kafkalite.Store]:
    monkeypatch.setattr("kafkalite.network.client.native.server.METADATA_SECONDS", 3600)
    store = open_store(":memory:")
    store.topic("t", partitions=1, key_index=True).append(b"old", key=b"k")
    addresses: dict[int, tuple[str, int]] = {}
    cluster = Replication(is_leading=True, brokers=lambda: Brokers(addresses, 1, (1,), 0), verify_leadership=verify)
    with kafkalite.Server(
        store, "127.0.0.1", 0, resolved("server", {}), None, insecure=False, cluster=cluster
    ) as server:
        addresses[1] = server.host, server.port
        with kafkalite.connect(f"kafka://{server.bootstrap}") as connected:
            yield connected


def test_reads_and_refusals_are_retried_until_leadership_is_verified(client: kafkalite.Store, verify: Mock) -> None:
    topic = client.topic("t")

    def refused() -> None:
        with pytest.raises(kafkalite.OffsetConflictError):
            topic.append(b"new", key=b"k", expected_key_offset=7)

    for call in (lambda: topic.get(b"k"), topic.end_offsets, refused):
        call()  # the first one also looks up the topic
        verify.reset_mock()
        call()
        count = verify.call_count
        assert count
        for failing in range(count):
            verify.side_effect = answers = iter(
                [*[None] * failing, NotLeaderError("deposed"), *[None] * (count - failing)]
            )
            call()
            assert list(answers) == []
        verify.side_effect = None


def test_a_stored_commit_needs_no_leadership_check(client: kafkalite.Store, verify: Mock) -> None:
    topic = client.topic("t")
    topic.append(b"first", key=b"k")
    verify.reset_mock()
    topic.append(b"new", key=b"k", expected_key_offset=1)
    assert not verify.called
