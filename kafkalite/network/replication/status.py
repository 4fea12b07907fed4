"""Status: queries the hosts of a replicated store, and combines their responses."""

import contextlib
import ssl
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from kafkalite.errors import KafkaTimeoutError
from kafkalite.network.replication.connection import STATUS, Message, connect
from kafkalite.network.replication.member import ClusterMember, parse_peers
from kafkalite.network.replication.secret import Secret
from kafkalite.network.replication.versions import incompatibility, versions_in

TIMEOUT: Final = 2.0


class HostStatus(NamedTuple):
    """A row of `kafkalite cluster status`. The store is healthy if no row has a problem."""

    host: str
    role: str
    in_sync: bool
    epoch: int | None
    published: int | None
    version: str | None
    """The release, with its replication protocol and store format."""
    problem: str


def request_cluster_status(address: str, secret: Secret | None = None) -> dict[str, dict[str, Any]]:
    """Return the status of every host, given the address of one; it is empty for a host that does not respond."""
    (member,) = parse_peers(f"given={address}", secret).values()
    first = request_status(member)
    if not first:
        raise KafkaTimeoutError(
            f"no host answers at {member.bootstrap}: pass the address of another one, and the --secret that the hosts "
            "use"
        )
    return {
        name: request_status(ClusterMember(name, host, port, secret)) for name, (host, port) in first["members"].items()
    }


def request_status(member: ClusterMember, timeout: float = TIMEOUT) -> dict[str, Any]:
    """Return a host's status; empty if it does not respond."""
    try:
        return _request_status(member, timeout)
    except OSError, ValueError:
        return {}


def _request_status(member: ClusterMember, timeout: float = TIMEOUT) -> dict[str, Any]:
    with contextlib.closing(connect(member.replication, timeout, member.secret)) as connection:
        connection.send(Message(STATUS))
        return dict(connection.receive().json)


def summarize(answers: Mapping[str, Mapping[str, Any]]) -> list[HostStatus]:
    """Summarize the responses. A host is in sync only if it responds, is intact, and follows the latest leader."""
    epoch = max((answer.get("epoch") or 0 for answer in answers.values()), default=0)
    leaders = (answer for answer in answers.values() if answer.get("role") == "leader" and answer["epoch"] == epoch)
    leader = next(leaders, None)
    replica_ids = () if leader is None else leader["copies_in_sync"]
    leader_name = next((name for name, answer in answers.items() if answer is leader), "")
    versions = {name: versions_in(answer) for name, answer in answers.items() if answer}

    rows = []
    for name, answer in answers.items():
        role = answer.get("role", "does not answer")
        if role == "leader" and answer is not leader:
            role = "former leader"
        in_sync = answer.get("copy") in replica_ids and not answer["is_damaged"]
        mismatch = incompatibility({host: versions[host] for host in (name, leader_name) if host in versions})

        if not answer:
            problem = "unreachable"
        elif mismatch:
            problem = mismatch
        elif answer.get("problem"):
            problem = answer["problem"]
        elif in_sync:
            problem = ""
        elif leader is None:
            problem = "no host leads"
        else:
            problem = "not in sync"

        version = str(versions[name]) if answer else None
        rows.append(
            HostStatus(
                host=name,
                role=role,
                in_sync=in_sync,
                epoch=answer.get("epoch"),
                published=answer.get("published"),
                version=version,
                problem=problem,
            )
        )
    return rows


def peer_problems(members: Mapping[str, ClusterMember], me: str) -> list[str]:
    """Return, for each other host that this one cannot work with, the reason."""
    problems = []
    expected = [[name, [member.host, member.port]] for name, member in members.items()]
    for name, member in members.items():
        if name == me:
            continue
        try:
            its_members = _request_status(member).get("members", {})
            if [list(entry) for entry in its_members.items()] != expected:
                problems.append(f"{name} runs with different --peers")
        except (OSError, ValueError) as error:
            is_connected = isinstance(error, (ssl.SSLError, ConnectionError, ValueError))
            if is_connected and not isinstance(error, ConnectionRefusedError):
                problems.append(f"{name} refuses this host: start both with the same --secret")
            else:
                problems.append(f"{name} does not answer at {member.host}, port {member.replication[1]} ({error})")
    return problems
