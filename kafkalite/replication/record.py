"""The leadership record in etcd: the leader and the in-sync replicas. It changes only by compare-and-set."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from kafkalite.system import disk

RECORD: Final = "record"
FLOOR: Final = "published"
"""A position that was published, and the chain there: a replica that lacks it may not lead."""
MIN_IN_SYNC: Final = 2
"""Nothing is published while fewer replicas are in sync."""


class LeadershipRecord(NamedTuple):
    """One version of the leadership record. Each member of `in_sync` is a replica id: `host:copy`."""

    epoch: int
    leader: str
    in_sync: Sequence[str]
    term: str
    """Identifies this leader's term. A restarted process has a different one."""
    store: str
    nonce: str = ""
    """Makes each record unique."""

    def to_write(self) -> dict[str, Any]:
        """Return the value to write to etcd, with a new nonce."""
        return self._replace(nonce=disk.random_bytes(8).hex())._asdict()


def host_of(copy: str) -> str:
    """Return the host name in a replica id."""
    return copy.partition(":")[0]
