"""Members: the hosts of a replicated store, as listed in `--peers`, and their ports."""

import socket
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from kafkalite.errors import ConfigError
from kafkalite.network.replication.secret import Secret
from kafkalite.system.network import host_and_port

PORT: Final = 9092
PORTS: Final = 4
"""Consecutive ports that a host uses: one for Kafka clients, one for replication, and two for etcd."""
MAX_PORT: Final = 65536 - PORTS


class ClusterMember(NamedTuple):
    """A host of a replicated store."""

    name: str
    host: str
    port: int
    secret: Secret | None = None
    """The shared secret; None if the hosts trust their network."""

    @property
    def bootstrap(self) -> str:
        """The address for Kafka clients."""
        return host_and_port(self.host, self.port)

    @property
    def replication(self) -> tuple[str, int]:
        """The address for replication."""
        return self.host, self.port + 1

    def resolved(self) -> "ClusterMember":
        """Return the same host with an IP address, on which it listens. Raises `OSError` for an unknown name."""
        family = socket.AF_INET6 if ":" in self.host else socket.AF_INET
        *_, socket_address = socket.getaddrinfo(self.host, None, family)[0]
        return self._replace(host=str(socket_address[0]))

    def at(self, address: Sequence[Any]) -> "ClusterMember":
        """Return the same host at another address: a host and a port."""
        return self._replace(host=address[0], port=address[1])

    @property
    def etcd_client(self) -> str:
        """The client URL of the host's etcd."""
        return self._url(2)

    @property
    def etcd_peer(self) -> str:
        """The peer URL of the host's etcd."""
        return self._url(3)

    def _url(self, port_offset: int) -> str:
        scheme = "https" if self.secret else "http"
        return f"{scheme}://{host_and_port(self.host, self.port + port_offset)}"


def parse_peers(text: str, secret: Secret | None = None) -> dict[str, ClusterMember]:
    """Parse `a=host:port,b=host:port` into members by name; raise `ConfigError` if it is invalid."""
    members: dict[str, ClusterMember] = {}
    for part in text.split(","):
        name, _, address = part.strip().partition("=")
        try:
            parts = urlsplit(f"//{address}")
            host = parts.hostname
            port = PORT if parts.port is None else parts.port
        except ValueError:
            host = None
            port = 0
        if not name.isidentifier() or not host or not 0 < port <= MAX_PORT:
            raise ConfigError(
                f"{part.strip()!r} in --peers={text!r} is not valid: name each host with its address, such as "
                "a=10.0.0.1,b=10.0.0.2,c=10.0.0.3 or a=host-a:9092,b=host-b:9092,c=host-c:9092"
            )
        if name in members:
            raise ConfigError(f"--peers={text!r} names {name!r} twice: use a unique name for each host")
        members[name] = ClusterMember(name, host, port, secret)

    taken = [(member.host, port) for member in members.values() for port in range(member.port, member.port + PORTS)]
    if len(set(taken)) < len(taken):
        raise ConfigError(
            f"--peers={text!r} has two hosts whose ports overlap: each uses {PORTS} consecutive ports, so keep them "
            f"{PORTS} apart on one machine"
        )
    return members


def addresses(members: Mapping[str, ClusterMember]) -> dict[str, tuple[str, int]]:
    """Return the host and port of each member, for a message."""
    return {name: (member.host, member.port) for name, member in members.items()}
