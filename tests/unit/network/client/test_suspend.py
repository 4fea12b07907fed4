"""A server keeps running while its client's machine is suspended."""

import pytest

import kafkalite
from kafkalite.errors import InvalidRecordStateError
from kafkalite.system import clock
from tests.conftest import OpenStore


def test_a_client_knows_that_its_lock_and_its_login_have_expired(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(":memory:")
    boot_ns = clock.boot_ns
    password = "a long enough password"
    store.topic("t").append(b"v")
    store.admin.add_user("alice", password)
    login = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "alice",
        "sasl.password": password,
    }

    with (
        kafkalite.serve(store, port=0, connections_max_reauth_ms=600_000) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}", config=login) as remote,
        remote.share_group("g", "t", acquire_timeout_ms=30_000) as group,
    ):
        [record] = group.poll(timeout=60)
        member = group._acquisitions.member
        member_id = member.member_id

        # The machine was suspended for an hour.
        monkeypatch.setattr(clock, "boot_ns", lambda: boot_ns() + 3600 * 10**9)
        with pytest.raises(InvalidRecordStateError, match="lock expired"):
            group.accept(record)

        redelivered = group.poll(timeout=60)
        assert [delivery.delivery_count for delivery in redelivered] == [2]
        assert member.member_id == member_id, "it logged in again, and kept its connection"
