"""The Share API: lost connections, local and remote members in one group, permissions and limits."""

import socket
from collections.abc import Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite import Acl, Store
from kafkalite.errors import FencedMemberError, InvalidRecordStateError, InvalidRequestError, StorePermissionError
from kafkalite.network.protocol.apis.share import SHARE, OffsetRange, ShareAction, ShareRequest
from kafkalite.network.server.apis import share
from kafkalite.system.clock import Deadline
from tests.conftest import OpenStore

pytestmark = pytest.mark.real_time
PATIENCE = 60


@pytest.fixture
def local(open_store: OpenStore) -> Store:
    store = open_store(":memory:")
    store.topic("jobs").append_many([b"a", b"b", b"c"])
    store.topic("dead")
    return store


@pytest.fixture
def remote(local: Store) -> Iterator[Store]:
    with kafkalite.serve(local, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as store:
        yield store


def member_of(group: kafkalite.ShareGroup[Any, Any]) -> Any:
    return group._acquisitions.member


def test_a_lost_connection_frees_its_records_and_the_member_joins_again(local: Store, remote: Store) -> None:
    with remote.share_group("g", "jobs", acquire_timeout_ms=3_600_000) as group:
        [record] = group.poll(max_records=1)
        first_id = member_of(group).member_id
        with local.share_group("g", "jobs") as other:
            assert [delivered.value for delivered in other.records(until="end", timeout=0)] == [b"b", b"c"]
            member_of(group)._link.interrupt()
            [again] = other.poll(timeout=PATIENCE)
            assert (again.value, again.delivery_count) == (b"a", 2)
            other.release(again)
        group.accept(record)
        with pytest.raises(InvalidRecordStateError, match=r"accept offsets 0 to 0 .* connection was lost"):
            group.commit()
        assert [(delivered.value, delivered.delivery_count) for delivered in group.records(until="end")] == [(b"a", 3)]
        assert member_of(group).member_id != first_id


def test_permissions_are_checked_in_every_request(local: Store, remote: Store) -> None:
    needed = [
        Acl("User:*", "READ", "GROUP", "g"),
        Acl("User:*", "READ", "TOPIC", "jobs"),
        Acl("User:*", "WRITE", "TOPIC", "dead"),
    ]
    local.admin.add_acls(Acl("User:*", "DESCRIBE", "TOPIC", "*"), *needed)
    with remote.share_group("g", "jobs", dead_letter="dead") as group:
        for acl in needed:
            local.admin.delete_acls(acl)
            for call in (group.poll, group.lag, remote.share_group("g", "jobs", dead_letter="dead").__enter__):
                with pytest.raises(StorePermissionError):
                    call()
            local.admin.add_acls(acl)
        assert [record.delivery_count for record in group.poll()] == [1, 1, 1]


def test_a_response_is_limited_in_bytes(remote: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(share, "MAX_BYTES", 2)
    with remote.share_group("g", "jobs") as group:
        polls = [[(record.value, record.delivery_count) for record in group.poll()] for _ in range(2)]
    assert polls == [[(b"a", 1), (b"b", 1)], [(b"c", 1)]]


def test_invalid_requests_change_nothing(remote: Store) -> None:
    with remote.share_group("g", "jobs") as group:
        group.poll()
        member = member_of(group)

        def exchange(last: int, kind: int) -> ShareRequest:
            ranges = [OffsetRange(topic="jobs", partition=0, first=0, last=last, type=kind)]
            return ShareRequest(
                action=ShareAction.EXCHANGE, group_id="g", member_id=member.member_id, acknowledgements=ranges
            )

        with pytest.raises(FencedMemberError):  # another connection
            member._connection.call(SHARE, exchange(2, 1))
        for request in (exchange(-1, 1), exchange(2**62, 1), exchange(2, 7), member._request(ShareAction.JOIN)):
            response = member._link.call(SHARE, request, Deadline(PATIENCE), SHARE.last)
            assert response.failure.error_class == InvalidRequestError.__name__
        assert sum(group.lag().values()) == 3


@pytest.mark.full
def test_a_member_with_locks_outlasts_the_idle_timeout(local: Store) -> None:
    with (
        kafkalite.serve(local, port=0, connections_max_idle_ms=1000) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}") as remote,
        remote.share_group("g", "jobs", acquire_timeout_ms=3_600_000) as group,
    ):
        [record] = group.poll(max_records=1)
        with socket.create_connection((server.host, server.port), PATIENCE) as idle:
            assert idle.recv(1) == b""
        group.accept(record)
        group.commit()
