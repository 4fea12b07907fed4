"""FindCoordinator: the broker that coordinates a group or a transactional id.

Version 4 and later ask for several keys at once. Key types: 0 group, 1 transactional id, 2 share partition.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int8, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class FindCoordinatorRequest(Struct):
    """The groups or transactional ids."""

    key: String = field("0-3", default="")
    key_type: Int8 = field("1+", default=0)
    coordinator_keys: Sequence[String] = field("4+", default=())


class Coordinator(Struct):
    """The broker for one key."""

    key: String
    node_id: Int32
    host: String
    port: Int32
    error_code: Int16
    error_message: String | None


class FindCoordinatorResponse(Struct):
    """The brokers; before version 4 there is one, in fields of its own."""

    throttle_time_ms: Int32 = field("1+", default=0)
    error_code: Int16 = field("0-3", default=0)
    error_message: String | None = field("1-3", default=None)
    node_id: Int32 = field("0-3", default=0)
    host: String = field("0-3", default="")
    port: Int32 = field("0-3", default=0)
    coordinators: Sequence[Coordinator] = field("4+", default=())


FIND_COORDINATOR = Api(10, FindCoordinatorRequest, FindCoordinatorResponse, first=0, last=6, flexible=3)
