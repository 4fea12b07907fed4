"""The rules for the entries of access control lists, which `storage.access.acls` stores."""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address
from typing import Final, get_args

from kafkalite.errors import ConfigError
from kafkalite.model import Acl, AclOperation, PatternType, Permission, ResourceType

CLUSTER: Final = "kafka-cluster"
"""The name of the only resource of type CLUSTER."""
ANY: Final = "*"
OPERATIONS_BY_RESOURCE: Final[Mapping[ResourceType, Sequence[AclOperation]]] = {
    "TOPIC": ("READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"),
    "GROUP": ("READ", "DELETE", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"),
    "CLUSTER": (
        "CREATE", "ALTER", "DESCRIBE", "CLUSTER_ACTION", "DESCRIBE_CONFIGS", "ALTER_CONFIGS", "IDEMPOTENT_WRITE",
    ),
    "TRANSACTIONAL_ID": ("WRITE", "DESCRIBE", "TWO_PHASE_COMMIT"),
}  # fmt: skip
"""The operations that apply to each resource type, besides ALL."""


def sorted_acls(acls: Iterable[Acl]) -> list[Acl]:
    """Sort entries by resource."""
    return sorted(acls, key=lambda acl: (acl.resource_type, acl.resource_name, acl))


def has_name(acl: Acl, name: str) -> bool:
    """Return whether an entry applies to the resource with this name."""
    if acl.pattern_type == "PREFIXED":
        return name.startswith(acl.resource_name)
    return acl.resource_name in (name, ANY)


def address_of(host: str) -> str | None:
    """Return an entry's host in canonical form; None if it is neither an IP address nor ANY."""
    if host == ANY:
        return host
    try:
        return str(ip_address(host))
    except ValueError:
        return None


def check_acl(acl: Acl) -> None:
    """Raise `ConfigError` for an entry that is not valid."""
    choices = {
        "operation": (acl.operation, get_args(AclOperation)),
        "resource_type": (acl.resource_type, get_args(ResourceType)),
        "pattern_type": (acl.pattern_type, get_args(PatternType)),
        "permission": (acl.permission, get_args(Permission)),
    }
    for field, (value, valid_values) in choices.items():
        if value not in valid_values:
            raise ConfigError(f"{field}={value!r} of an ACL is not valid: use one of {', '.join(valid_values)}")

    principal = acl.principal
    if not principal.startswith("User:") or principal == "User:":
        raise ConfigError(f"principal={principal!r} of an ACL is not valid: use 'User:' and a name, or 'User:*'")

    name = acl.resource_name
    if not name:
        raise ConfigError(f"an ACL of {principal} has no resource_name: pass a name, or '*' for any")
    if not acl.host:
        raise ConfigError(f"an ACL of {principal} has no host: pass an IP address, or '*' for any")
    if address_of(acl.host) is None:
        raise ConfigError(f"host={acl.host!r} of an ACL is not valid: use an IP address, or '*' for any")

    names_cluster = name == CLUSTER and acl.pattern_type == "LITERAL"
    if acl.resource_type == "CLUSTER" and not names_cluster:
        raise ConfigError(f"resource_name={name!r} of an ACL is not valid: the only 'CLUSTER' is {CLUSTER!r}")
