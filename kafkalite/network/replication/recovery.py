"""Recovery of a replicated store whose record in etcd is lost or outdated.

Each acknowledged record is on at least two hosts, and every later leader had it. So the journals of all hosts but one
are enough: the journal whose last segment has the highest epoch has everything; if several do, the longest.

1. Write a record with a new epoch and no in-sync replicas, so that no host may lead. The epoch is far ahead, because an
   unreachable host may be leading an epoch that the others do not know.
2. Send HELLO to all hosts as the leader of that epoch. From then on they acknowledge nothing to an earlier leader, and
   each reports where its journal ends.
3. Name the most complete replica in the record. It takes over, as after any failure.
"""

import contextlib
from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple

from kafkalite.errors import ConfigError, KafkaTimeoutError, NotEnoughReplicasError
from kafkalite.network.replication.connection import HELLO, TAIL, Message, connect, json_body
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError, VersionedValue
from kafkalite.network.replication.leader import REPLICA_TIMEOUT, new_term
from kafkalite.network.replication.member import ClusterMember
from kafkalite.network.replication.node import POLL_SECONDS
from kafkalite.network.replication.record import EPOCHS_AHEAD, FLOOR, MIN_IN_SYNC, RECORD, LeadershipRecord
from kafkalite.network.replication.status import request_status
from kafkalite.network.replication.versions import own_versions
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

GREETING_TIMEOUT: Final = 10.0
"""Seconds for a host to learn of the new epoch from etcd, and to answer."""


class _Tail(NamedTuple):
    """How far a host's journal reaches. The greatest one has every acknowledged record."""

    era: int
    """The epoch in which its last segment was started."""
    end: int
    name: str
    replica_id: str
    """The id of its replica."""


def recover(members: Mapping[str, ClusterMember], etcd: Etcd, *, force: bool) -> str:
    """Make the host that has all acknowledged records the leader, and return its name.

    Raises `ConfigError` if there is nothing to recover, or the hosts have different stores, and
    `NotEnoughReplicasError` if a record may exist only on missing hosts. `force` overrides the first and the last case.
    """
    try:
        (stored,) = etcd.get(RECORD)
        if stored.value:
            members = LeadershipRecord.from_value(stored.value).with_current_addresses(members)
        statuses = {name: request_status(member) for name, member in members.items()}
        answers = {name: status for name, status in statuses.items() if "copy" in status}  # the hosts with a replica
        _check_present(members, answers, force=force)

        leaderless = _frozen(stored, answers, force=force)
        _check_addresses(members, answers)
        frozen = _write(etcd, stored, leaderless)

        tails = [tail for name in answers if (tail := _tail(members[name], leaderless)) is not None]
        _check_present(members, [tail.name for tail in tails], force=force)

        best = max(tails)
        etcd.put(FLOOR, None)
        _write(etcd, frozen, leaderless._replace(leader=best.replica_id, in_sync=[best.replica_id]))
    except EtcdUnavailableError as error:
        raise KafkaTimeoutError(f"{error}: start the hosts first, or check --etcd; then try again") from None
    return best.name


def _check_present(members: Mapping[str, ClusterMember], present: Collection[str], *, force: bool) -> None:
    missing = sorted(members.keys() - set(present))
    if not present or (len(missing) >= MIN_IN_SYNC and not force):
        raise NotEnoughReplicasError(
            f"{', '.join(missing)} do not answer, or have no store, and may have acknowledged records that no other "
            "host has: start them, and try again. If their disks are lost, --force continues without them"
        )


def _check_addresses(members: Mapping[str, ClusterMember], answers: Mapping[str, Mapping[str, Any]]) -> None:
    """Raise `ConfigError` if the hosts disagree on the addresses: a replaced host must not count as present."""
    expected = {name: [member.host, member.port] for name, member in members.items()}
    if different := [name for name, answer in answers.items() if answer["members"] != expected]:
        raise ConfigError(
            f"some hosts run with different --peers ({', '.join(different)}): use the current addresses here and on "
            "all hosts"
        )


def _frozen(stored: VersionedValue, answers: Mapping[str, Mapping[str, Any]], *, force: bool) -> LeadershipRecord:
    """Return a record of a new epoch, in which nobody leads."""
    stores = {name: answer["store"] for name, answer in answers.items()}
    if len(set(stores.values())) > 1:
        listing = ", ".join(f"{name}: {store}" for name, store in stores.items())
        raise ConfigError(
            f"the hosts have different stores ({listing}): "
            "stop those with the wrong one, move their directories away, and start them again"
        )

    store = next(iter(stores.values()))
    epoch = max(answer["epoch"] for answer in answers.values())
    moved: Mapping[str, Any] = {}
    if stored.value:
        record = LeadershipRecord.from_value(stored.value)
        if record.store == store and record.epoch >= epoch and record.in_sync and not force:
            raise ConfigError(
                f"there is nothing to recover: etcd knows this store, and {' or '.join(record.in_sync)} may lead. If "
                "their disks are lost, --force lets another host lead; records that only they had are lost as well"
            )
        epoch = max(epoch, record.epoch)
        moved = record.moved

    leader = next(iter(answers.values()))["copy"]
    return LeadershipRecord(epoch + EPOCHS_AHEAD, leader, [], new_term(), store, moved=moved)


def _write(etcd: Etcd, stored: VersionedValue, record: LeadershipRecord) -> VersionedValue:
    is_written, written = etcd.replace(RECORD, stored, record.to_write())
    if not is_written:
        raise ConfigError(
            "another process changed the record in etcd concurrently: check `kafkalite cluster status`, and try again"
        )
    return written


def _tail(member: ClusterMember, record: LeadershipRecord) -> _Tail | None:
    """Send HELLO to a host as the leader of this epoch; None if it does not answer."""
    deadline = Deadline(GREETING_TIMEOUT)
    greeting = Message(
        HELLO, record.epoch, body=json_body(leader="recovery", store=record.store, versions=own_versions())
    )
    while not deadline.passed():
        with (
            contextlib.suppress(OSError, ValueError),
            contextlib.closing(connect(member.replication, REPLICA_TIMEOUT, member.secret)) as connection,
        ):
            connection.send(greeting)
            answer = connection.receive()
            if answer.kind == TAIL and answer.json["copy"]:
                tail = answer.json
                end_position = tail["boundaries"][-1][0]
                return _Tail(tail["era"], end_position, member.name, tail["copy"])
        clock.sleep(POLL_SECONDS)
    return None
