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
            f"{new.secret.path} was not created for {new.host}: create a secret that includes this address, with "
            f"`kafkalite cluster secret FILE --peers … --from {new.secret.path}`, and pass the new file to --secret"
        )

    _repeat(lambda: _move(members, new, etcd), "the record in etcd keeps changing")
    if is_own_etcd:  # a takeover must not have to wait for an election in etcd
        _repeat(lambda: _is_led_by_others(name, etcd), f"no other host has taken over from {name}")
        _repeat(lambda: _remove_from_etcd(members, name, etcd), "the old host could not be removed from etcd")


def _repeat(step: Callable[[], bool], problem: str) -> None:
    """Call `step` until it returns True. After `STEP_TIMEOUT`, raise `KafkaTimeoutError` with `problem`."""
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
    """Record the host's new address in etcd. Return False if another process changed the record first."""
    (stored,) = etcd.get(RECORD)
    if stored.value is None:
        raise ConfigError("etcd has no record of a replicated store: check --peers and --etcd")
    record = LeadershipRecord.from_value(stored.value)
    if record.moved.get(new.name) == [new.host, new.port]:
        return True

    rest = [replica_id for replica_id in record.in_sync if host_of(replica_id) != new.name]
    answers = {name: request_status(member) for name, member in members.items() if name != new.name}
    live = []
    for replica_id in rest:
        answer = answers.get(host_of(replica_id), {})
        if answer.get("copy") == replica_id and not answer["is_damaged"]:
            live.append(replica_id)
    if len(live) < MIN_IN_SYNC:
        raise NotEnoughReplicasError(
            f"without {new.name}, the intact in-sync replicas that answer are {', '.join(live) or 'none'}, and "
            f"{MIN_IN_SYNC} are needed: start the other hosts, and wait until `kafkalite cluster status` shows them in "
            "sync. If another host is lost too, replace that one first"
        )

    running = answers[host_of(live[0])]["members"]
    _check_addresses(members, new, running)
    updated = record._replace(in_sync=rest, moved={**record.moved, new.name: [new.host, new.port]})
    is_written, _ = etcd.replace(RECORD, stored, updated.to_write())
    return is_written


def _check_addresses(
    members: Mapping[str, ClusterMember], new: ClusterMember, running: Mapping[str, list[object]]
) -> None:
    """Raise `ConfigError` unless the address of `new` is the only difference from the hosts that are `running`."""
    changed = {name for name, member in members.items() if running.get(name) != [member.host, member.port]}
    if changed != {new.name} or members.keys() != running.keys():
        peers = ",".join(f"{name}={host}:{port}" for name, (host, port) in running.items())
        raise ConfigError(
            f"the hosts are {peers}: in --peers, change the address of {new.name} and nothing else. To replace a "
            "machine and keep its address, you do not need this command: start the new one with an empty directory"
        )


def _read_record(etcd: Etcd) -> LeadershipRecord:
    (stored,) = etcd.get(RECORD)
    return LeadershipRecord.from_value(stored.value)


def _is_led_by_others(name: str, etcd: Etcd) -> bool:
    record = _read_record(etcd)
    return host_of(record.leader) != name or record.leader in record.in_sync  # the new host may lead by now


def _remove_from_etcd(members: Mapping[str, ClusterMember], name: str, etcd: Etcd) -> bool:
    """Remove the old host's member. One that was added but has never run has no name."""
    current_urls = {host.etcd_peer for host in _read_record(etcd).with_current_addresses(members).values()}
    for member in etcd.call("cluster/member/list", {})["members"]:
        if member.get("name", name) == name and current_urls.isdisjoint(member["peerURLs"]):
            etcd.call("cluster/member/remove", {"ID": member["ID"]})
    return True
