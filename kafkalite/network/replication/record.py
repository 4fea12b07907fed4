"""The leadership record in etcd: the leader and the in-sync replicas. It changes only by compare-and-set."""

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Self

from kafkalite.errors import ConfigError
from kafkalite.network.replication.member import ClusterMember
from kafkalite.system import disk

RECORD: Final = "record"
FLOOR: Final = "published"
"""The key of a published position, with the journal's checksum up to there: a replica that lacks it may not lead."""
MIN_IN_SYNC: Final = 2
"""Nothing is published while fewer replicas are in sync."""
EPOCHS_AHEAD: Final = 1 << 20
"""What a recovery adds: more epochs than a host can have started alone, and 1/2,048 of Kafka's leader epochs."""


class LeadershipRecord(NamedTuple):
    """One version of the leadership record. Each member of `in_sync` is a replica id: `host:number`."""

    epoch: int
    leader: str
    in_sync: Sequence[str]
    term: str
    """Identifies this leader's term. A restarted process has a different one."""
    store: str
    nonce: str = ""
    """Makes each record unique."""
    moved: Mapping[str, Sequence[Any]] = MappingProxyType({})
    """The host and port of each host that was replaced, by name. They take precedence over `--peers`."""

    @classmethod
    def from_value(cls, value: Mapping[str, Any]) -> Self:
        """Return the record that etcd has, without the fields that a later release added.

        A host that is too old must get as far as the leader's greeting, where both learn which one to upgrade.
        """
        return cls(**{name: value[name] for name in cls._fields if name in value})

    def to_write(self) -> dict[str, Any]:
        """Return the value to write to etcd, with a new nonce."""
        return self._replace(nonce=disk.random_bytes(8).hex(), moved=dict(self.moved))._asdict()

    def with_current_addresses(self, members: Mapping[str, ClusterMember]) -> dict[str, ClusterMember]:
        """Return the members at their current addresses."""
        current = dict(members)
        for name, member in members.items():
            if name in self.moved:
                current[name] = member.at(self.moved[name])
        return current

    def check_address(self, me: ClusterMember) -> None:
        """Raise `ConfigError` if another machine has this host's name."""
        current = self.with_current_addresses({me.name: me})[me.name]
        if current != me:
            raise ConfigError(
                f"host {me.name} was replaced: its address is {current.bootstrap}, so this one at {me.bootstrap} "
                "stops. Its store is unchanged, and no longer needed. To use this machine instead, run `kafkalite "
                "cluster replace` and start it with an empty directory"
            )


def replica_id_of(host: str, number: int) -> str:
    """Return the id of a host's replica, given the random number in its superblock."""
    return f"{host}:{number:x}"


def host_of(replica_id: str) -> str:
    """Return the host name in a replica id."""
    return replica_id.partition(":")[0]
