"""Names for the numbers of Kafka's protocol that the scenarios use.

They are plain integers rather than enums, because some appear in the labels of recorded requests.
"""

from typing import Final

RETRIABLE_CODES: Final = {
    14,  # COORDINATOR_LOAD_IN_PROGRESS
    15,  # COORDINATOR_NOT_AVAILABLE
    16,  # NOT_COORDINATOR
    51,  # CONCURRENT_TRANSACTIONS
}
"""Kafka's error codes while it loads a coordinator or writes transaction markers. Clients retry after them."""

# The key types of FindCoordinator.
GROUP_COORDINATOR: Final = 0
TRANSACTION_COORDINATOR: Final = 1
SHARE_COORDINATOR: Final = 2

# Isolation levels.
READ_UNCOMMITTED: Final = 0
READ_COMMITTED: Final = 1

# Special timestamps in ListOffsets. Those from -4 to -6 concern tiered storage.
LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3

# Special member epochs in the heartbeats of consumer groups and share groups.
JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2

# Types of resources that have settings.
TOPIC_CONFIG: Final = 2
BROKER_CONFIG: Final = 4
CLIENT_METRICS_CONFIG: Final = 16
GROUP_CONFIG: Final = 32

# The fields of an ACL. The first two values have the same meaning in all of them.
ACL_UNKNOWN: Final = 0
ACL_ANY: Final = 1
RESOURCE_TOPIC: Final = 2
RESOURCE_GROUP: Final = 3
RESOURCE_CLUSTER: Final = 4
PATTERN_MATCH: Final = 2
PATTERN_LITERAL: Final = 3
PATTERN_PREFIXED: Final = 4
OPERATION_ALL: Final = 2
OPERATION_READ: Final = 3
PERMISSION_DENY: Final = 2
PERMISSION_ALLOW: Final = 3

SCRAM_SHA_256: Final = 1
