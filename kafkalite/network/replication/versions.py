"""The versions that hosts exchange in HELLO, TAIL and STATUS, and which of them may replicate together.

Raise `PROTOCOL` when a message or the record in etcd changes, and use the change only once all hosts have it.
`MIN_PROTOCOL` must still include the previous release: docs/how-to/upgrades.md promises that.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from kafkalite.storage.journal.superblock import FORMAT_VERSION
from kafkalite.version import __version__

PROTOCOL: Final = 3
MIN_PROTOCOL: Final = 3


class HostVersions(NamedTuple):
    """A host's versions. One that sends none has the defaults, and is refused."""

    software: str = "unknown"
    protocol: int = 0
    min_protocol: int = 0
    """The oldest protocol that it still speaks."""
    format: int = 0
    """The store format that it writes. Replicas are byte-identical, so all hosts must write the same one."""

    def __str__(self) -> str:
        return f"{self.software} (protocol {self.protocol}, format {self.format})"


def own_versions() -> dict[str, Any]:
    """Return this host's versions, for the field `versions` of a message."""
    return HostVersions(__version__, PROTOCOL, MIN_PROTOCOL, FORMAT_VERSION)._asdict()


def versions_in(body: Mapping[str, Any]) -> HostVersions:
    """Return the versions in a message's body. Fields that a later release added are ignored."""
    sent = dict(body.get("versions", {}))
    return HostVersions(**{name: sent[name] for name in HostVersions._fields if name in sent})


def incompatibility(hosts: Mapping[str, HostVersions]) -> str:
    """Return why two of these hosts cannot replicate together, and which one to upgrade; empty if all can."""
    for older, old in hosts.items():
        for newer, new in hosts.items():
            if old.protocol < new.min_protocol or old.format < new.format:
                return (
                    f"{older} runs kafkalite {old}, but {newer} runs {new} and needs protocol {new.min_protocol} or "
                    f"later and format {new.format}: upgrade {older}, or return {newer} to its previous release"
                )
    return ""


def refusal(me: str, peer: str, body: Mapping[str, Any]) -> str:
    """Return why this host cannot replicate with the peer that sent a message; empty if it can."""
    return incompatibility({f"host {me}": HostVersions(**own_versions()), f"host {peer}": versions_in(body)})
