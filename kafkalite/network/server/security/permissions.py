"""Permissions in the protocol: Kafka's numbers for operations, and its error codes for a missing permission."""

from collections.abc import Mapping
from typing import Final

from kafkalite.model import AclOperation, ResourceType
from kafkalite.network.protocol.error_codes import ErrorCode

RequiredPermissions = Mapping[ResourceType, AclOperation]
"""What an API needs: one operation for each type of resource that it touches."""

AUTHORIZATION_ERRORS: Final[Mapping[ResourceType, ErrorCode]] = {
    "TOPIC": ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    "GROUP": ErrorCode.GROUP_AUTHORIZATION_FAILED,
    "CLUSTER": ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    "TRANSACTIONAL_ID": ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
"""Kafka's error codes for a missing permission."""

OPERATIONS_OMITTED: Final = -(2**31)
"""The authorized operations in a response to a client that did not request them."""
