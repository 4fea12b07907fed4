"""The cluster's record in etcd: who leads, and who is in sync. It changes only by compare-and-set."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from kafkalite.system import disk

RECORD: Final = "record"
FLOOR: Final = "published"
"""A position that was published, and the chain there: a copy that lacks it may not lead."""
MIN_IN_SYNC: Final = 2
"""Nothing is published while fewer copies are in sync."""


class ClusterRecord(NamedTuple):
    """One state of a cluster. A member of `in_sync` is one copy of the store: `host:copy`."""

    epoch: int
    leader: str
    in_sync: Sequence[str]
    term: str
    """Names the time for which this leader leads. A restarted process has another one."""
    store: str
    nonce: str = ""
    """Makes each record unique."""

    def to_write(self) -> dict[str, Any]:
        """The value for etcd, unique."""
        return self._replace(nonce=disk.random_bytes(8).hex())._asdict()


def host_of(copy: str) -> str:
    """The host's name, of a member of `in_sync`."""
    return copy.partition(":")[0]
