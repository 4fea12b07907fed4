"""Members: the hosts of a cluster, as `--peers` names them, and the ports that each of them uses."""

import socket
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from kafkalite.errors import ConfigError
from kafkalite.replication.secret import Secret

PORT: Final = 9092
PORTS: Final = 4
"""Ports that a host uses, from its own on: for Kafka's clients, for the other hosts, and two for etcd."""
MOST_PORT: Final = 65536 - PORTS


class Member(NamedTuple):
    """A host of the cluster."""

    name: str
    host: str
    port: int
    secret: Secret | None = None
    """The cluster's; None if its hosts trust their network."""

    @property
    def bootstrap(self) -> str:
        """Where Kafka's clients reach it."""
        return _joined(self.host, self.port)

    @property
    def replication(self) -> tuple[str, int]:
        """Where the other hosts reach it."""
        return self.host, self.port + 1

    def resolved(self) -> "Member":
        """The same host with an IP address, at which it listens. Raises `OSError` for an unknown name."""
        family = socket.AF_INET6 if ":" in self.host else socket.AF_INET
        return self._replace(host=str(socket.getaddrinfo(self.host, None, family)[0][4][0]))

    @property
    def etcd_client(self) -> str:
        """Where its own etcd answers the hosts."""
        return self._url(2)

    @property
    def etcd_peer(self) -> str:
        """Where its own etcd answers the others."""
        return self._url(3)

    def _url(self, number: int) -> str:
        return f"http{'s' if self.secret else ''}://{_joined(self.host, self.port + number)}"


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_peers(text: str, secret: Secret | None = None) -> dict[str, Member]:
    """Members by name, from `a=host:port,b=host:port`; raises `ConfigError`."""
    members: dict[str, Member] = {}
    for part in text.split(","):
        name, _, address = part.strip().partition("=")
        try:
            parts = urlsplit(f"//{address}")
            host, port = parts.hostname, PORT if parts.port is None else parts.port
        except ValueError:
            host, port = None, 0
        if not name.isidentifier() or not host or not 0 < port <= MOST_PORT:
            raise ConfigError(
                f"{part.strip()!r} in --peers={text!r} is not valid: name each host with its address, such as "
                "a=10.0.0.1,b=10.0.0.2,c=10.0.0.3 or a=host-a:9092,b=host-b:9092,c=host-c:9092"
            )
        if name in members:
            raise ConfigError(f"--peers={text!r} names {name!r} twice: give each host a name of its own")
        members[name] = Member(name, host, port, secret)
    taken = [(one.host, port) for one in members.values() for port in range(one.port, one.port + PORTS)]
    if len(set(taken)) < len(taken):
        raise ConfigError(
            f"--peers={text!r} has two hosts whose ports overlap: each uses {PORTS} ports from its own on: keep them "
            f"{PORTS} apart on one machine"
        )
    return members


def addresses(members: Mapping[str, Member]) -> dict[str, tuple[str, int]]:
    """Host and port of each member, for a message."""
    return {name: (one.host, one.port) for name, one in members.items()}
