"""The requests with which a member joins a classic group."""

from typing import Any

from kafkalite.network.protocol.apis.join_group import JOIN_GROUP, JoinGroupRequest, JoinGroupRequestProtocol
from kafkalite.network.protocol.apis.sync_group import SYNC_GROUP, SyncGroupRequest, SyncGroupRequestAssignment
from tests.kit.wire_client import WireClient


def join_request(member_id: str = "", group_id: str = "g") -> JoinGroupRequest:
    return JoinGroupRequest(
        group_id=group_id, session_timeout_ms=30_000, rebalance_timeout_ms=30_000, member_id=member_id,
        protocol_type="consumer", protocols=[JoinGroupRequestProtocol(name="range", metadata=b"meta")],
    )  # fmt: skip


def join(client: WireClient, version: int = JOIN_GROUP.last) -> Any:
    """A member of its own group, with its generation begun."""
    joined = client.call(JOIN_GROUP, join_request(), version)
    if version >= 4:
        assert joined.error_code == 79
        joined = client.call(JOIN_GROUP, join_request(joined.member_id), version)
    assert joined.error_code == 0
    assert joined.leader == joined.member_id
    assert joined.protocol_name == "range"
    return joined


def sync(client: WireClient, joined: Any, assignment: bytes, version: int = SYNC_GROUP.last) -> Any:
    mine = [SyncGroupRequestAssignment(member_id=joined.member_id, assignment=assignment)]
    request = SyncGroupRequest(
        group_id="g", generation_id=joined.generation_id, member_id=joined.member_id, protocol_type="consumer",
        protocol_name="range", assignments=mine,
    )  # fmt: skip
    return client.call(SYNC_GROUP, request, version)
