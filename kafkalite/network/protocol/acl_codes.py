"""Kafka's numbers for the parts of an ACL."""

from collections.abc import Mapping
from typing import Final

from kafkalite.model import AclOperation, PatternType, Permission, ResourceType

OPERATIONS: Final[Mapping[AclOperation, int]] = {
    "ALL": 2,
    "READ": 3,
    "WRITE": 4,
    "CREATE": 5,
    "DELETE": 6,
    "ALTER": 7,
    "DESCRIBE": 8,
    "CLUSTER_ACTION": 9,
    "DESCRIBE_CONFIGS": 10,
    "ALTER_CONFIGS": 11,
    "IDEMPOTENT_WRITE": 12,
    "CREATE_TOKENS": 13,
    "DESCRIBE_TOKENS": 14,
    "TWO_PHASE_COMMIT": 15,
}
RESOURCE_TYPES: Final[Mapping[ResourceType, int]] = {"TOPIC": 2, "GROUP": 3, "CLUSTER": 4, "TRANSACTIONAL_ID": 5}
PATTERN_TYPES: Final[Mapping[PatternType, int]] = {"LITERAL": 3, "PREFIXED": 4}
PERMISSIONS: Final[Mapping[Permission, int]] = {"DENY": 2, "ALLOW": 3}
ANYTHING: Final = 1
"""The filter value that matches anything."""
