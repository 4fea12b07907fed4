"""Replacement of a host by an empty one at a new address. The name, and with it the broker id, stays the same.

1. One compare-and-set records the new address and removes the host's replica from the in-sync replicas (rule 9 in
   `node`). The other hosts learn the address from the record, and the old host stops when it reads it.
2. If the hosts run their own etcd, the old host's member is removed. The new host adds its own when it starts.

The new host then receives a copy like any host that lost its disk. Both steps can be repeated.
"""

from collections.abc import Callable, Mapping
from typing import Final

from kafkalite.errors import ConfigError, KafkaTimeoutError, NotEnoughReplicasError
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError
from kafkalite.network.replication.member import ClusterMember
from kafkalite.network.replication.node import POLL_SECONDS
from kafkalite.network.replication.record import MIN_IN_SYNC, RECORD, LeadershipRecord, host_of
from kafkalite.network.replication.status import request_status
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

STEP_TIMEOUT: Final = 30.0


def replace_host(members: Mapping[str, ClusterMember], name: str, etcd: Etcd, *, is_own_etcd: bool) -> None:
    """Move the host `name` to its address in `members`.

    Raises `ConfigError` if the other hosts could not work with it, `NotEnoughReplicasError` if its replica is still
    needed, and `KafkaTimeoutError` if etcd does not respond.
    """
    if name not in members:
        raise ConfigError(f"--peers lacks {name!r}: list all hosts, and {name} with its new address")
    new = members[name]
    if new.secret is not None and not new.secret.is_valid_for(new.host):
        raise ConfigError(
            f"{new.secret.path} was not created for {new.host}: create a file that is, with `kafkalite cluster secret "
            f"FILE --peers … --from {new.secret.path}`, and pass that one"
        )
    _repeat(lambda: _move(members, new, etcd), "the record in etcd keeps changing")
    if is_own_etcd:  # a takeover must not have to wait for an election in etcd
        _repeat(lambda: _is_led_by_others(name, etcd), f"no other host has taken over from {name}")
        _repeat(lambda: _remove_from_etcd(members, name, etcd), "etcd keeps the old host")


def _repeat(step: Callable[[], bool], problem: str) -> None:
    deadline = Deadline(STEP_TIMEOUT)
    while not deadline.passed():
        try:
            if step():
                return
        except EtcdUnavailableError as error:
            problem = str(error)
        clock.sleep(POLL_SECONDS)
    raise KafkaTimeoutError(f"{problem}: check `kafkalite cluster status`, and run this command again")


def _move(members: Mapping[str, ClusterMember], new: ClusterMember, etcd: Etcd) -> bool:
    (found,) = etcd.get(RECORD)
    if found.value is None:
        raise ConfigError("etcd has no record of a replicated store: check --peers and --etcd")
    record = LeadershipRecord(**found.value)
    if record.moved.get(new.name) == [new.host, new.port]:
        return True
    rest = [copy for copy in record.in_sync if host_of(copy) != new.name]
    answers = {name: request_status(member) for name, member in members.items() if name != new.name}
    live = [
        copy for copy in rest if (one := answers.get(host_of(copy), {})).get("copy") == copy and not one["is_damaged"]
    ]
    if len(live) < MIN_IN_SYNC:
        raise NotEnoughReplicasError(
            f"without {new.name}, the intact in-sync replicas that answer are {', '.join(live) or 'none'}, and "
            f"{MIN_IN_SYNC} are needed: start the other hosts, and wait until `kafkalite cluster status` shows them in "
            "sync. If another host is lost too, replace that one first"
        )
    running = answers[host_of(live[0])]["members"]
    _check_addresses(members, new, running)
    wanted = record._replace(in_sync=rest, moved={**record.moved, new.name: [new.host, new.port]})
    return etcd.replace(RECORD, found, wanted.to_write())[0]


def _check_addresses(
    members: Mapping[str, ClusterMember], new: ClusterMember, running: Mapping[str, list[object]]
) -> None:
    """Raise `ConfigError` unless the address of `new` is the only difference from the hosts that are `running`."""
    changed = {name for name, one in members.items() if running.get(name) != [one.host, one.port]}
    if changed != {new.name} or members.keys() != running.keys():
        now = ",".join(f"{name}={host}:{port}" for name, (host, port) in running.items())
        raise ConfigError(
            f"the hosts are {now}: in --peers, change the address of {new.name} and nothing else. A machine at the "
            "same address needs no command: start it with an empty directory"
        )


def _is_led_by_others(name: str, etcd: Etcd) -> bool:
    record = LeadershipRecord(**etcd.get(RECORD)[0].value)
    return host_of(record.leader) != name or record.leader in record.in_sync  # the new host may lead by now


def _remove_from_etcd(members: Mapping[str, ClusterMember], name: str, etcd: Etcd) -> bool:
    """Remove the old host's member. One that was added but has never run has no name."""
    current = {
        one.etcd_peer for one in LeadershipRecord(**etcd.get(RECORD)[0].value).with_current_addresses(members).values()
    }
    for member in etcd.call("cluster/member/list", {})["members"]:
        if member.get("name", name) == name and current.isdisjoint(member["peerURLs"]):
            etcd.call("cluster/member/remove", {"ID": member["ID"]})
    return True
