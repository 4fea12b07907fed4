"""Recovery of a cluster whose record etcd has lost, or has only in an old state.

Each acknowledged record is on two hosts at least, and every later leader had it. So the journals of all hosts but one
are enough: the one whose last segment is of the highest epoch has everything, and of several such ones the longest.

1. A record with a new epoch names no copy that is in sync. So nobody may lead. The epoch is far ahead: a host that does
   not answer may lead one that the others do not know of.
2. All hosts are greeted as by a leader of that epoch. From then on they acknowledge nothing to an earlier one, and each
   answers where its journal ends.
3. The record names the copy that has everything. It takes over, as after any failure.
"""

import contextlib
from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple

from kafkalite.errors import ConfigError, KafkaTimeoutError, NotEnoughReplicasError
from kafkalite.replication.connection import HELLO, TAIL, Message, connect, facts
from kafkalite.replication.etcd import Etcd, Found, Unanswered
from kafkalite.replication.leader import LATE, new_term
from kafkalite.replication.member import Member
from kafkalite.replication.node import LOOK_SECONDS
from kafkalite.replication.record import FLOOR, MIN_IN_SYNC, RECORD, ClusterRecord
from kafkalite.replication.status import ask_host
from kafkalite.system import clock
from kafkalite.system.clock import Deadline

GREETING_TIMEOUT: Final = 10.0
"""Seconds for a host to learn of the new epoch from etcd, and to answer."""


EPOCHS_AHEAD: Final = 1 << 20
"""More than a host can have begun alone. Kafka's clients know 2,048 times as many."""


class _Tail(NamedTuple):
    """What a host's journal has. The greatest has everything."""

    era: int
    end: int
    name: str
    copy: str


def recover(members: Mapping[str, Member], etcd: Etcd, *, force: bool) -> str:
    """Let the host lead that has all acknowledged records, and return its name.

    Raises `ConfigError` if there is nothing to recover, or the hosts have different stores; `NotEnoughReplicasError` if
    a record may be on missing hosts alone. `force` goes on in the first case and in the last.
    """
    try:
        (found,) = etcd.get(RECORD)
        answers = {name: answer for name, member in members.items() if "copy" in (answer := ask_host(member))}
        _check_present(members, answers, force=force)
        wanted = _frozen(found, answers, force=force)
        frozen = _write(etcd, found, wanted)
        tails = [tail for name in answers if (tail := _tail(members[name], wanted)) is not None]
        _check_present(members, [tail.name for tail in tails], force=force)
        best = max(tails)
        etcd.put(FLOOR, None)
        _write(etcd, frozen, wanted._replace(leader=best.copy, in_sync=[best.copy]))
    except Unanswered as error:
        raise KafkaTimeoutError(f"{error}: start the hosts first, or check --etcd; then try again") from None
    return best.name


def _check_present(members: Mapping[str, Member], present: Collection[str], *, force: bool) -> None:
    missing = sorted(members.keys() - set(present))
    if not present or (len(missing) >= MIN_IN_SYNC and not force):
        raise NotEnoughReplicasError(
            f"{', '.join(missing)} do not answer, or have no store, and may have acknowledged records that no other "
            "host has: start them, and try again. If their disks are lost, --force goes on without them"
        )


def _frozen(found: Found, answers: Mapping[str, Mapping[str, Any]], *, force: bool) -> ClusterRecord:
    """A record of a new epoch, in which nobody leads."""
    stores = {name: answer["store"] for name, answer in answers.items()}
    if len(set(stores.values())) > 1:
        raise ConfigError(
            f"the hosts have different stores ({', '.join(f'{name}: {store}' for name, store in stores.items())}): end "
            "those with the wrong one, move their directories away, and start them again"
        )
    store, epoch = next(iter(stores.values())), max(answer["epoch"] for answer in answers.values())
    if found.value:
        record = ClusterRecord(**found.value)
        if record.store == store and record.epoch >= epoch and record.in_sync and not force:
            raise ConfigError(
                f"there is nothing to recover: etcd knows this cluster, and {' or '.join(record.in_sync)} may lead. If "
                "their disks are lost, --force lets another host lead; what only they had is lost as well"
            )
        epoch = max(epoch, record.epoch)
    return ClusterRecord(epoch + EPOCHS_AHEAD, next(iter(answers.values()))["copy"], [], new_term(), store)


def _write(etcd: Etcd, found: Found, record: ClusterRecord) -> Found:
    is_written, now = etcd.replace(RECORD, found, record.to_write())
    if not is_written:
        raise ConfigError("another process changed the cluster's record meanwhile: look at its status, and try again")
    return now


def _tail(member: Member, record: ClusterRecord) -> _Tail | None:
    """Greet a host as the leader of this epoch; None if it does not answer."""
    deadline = Deadline(GREETING_TIMEOUT)
    greeting = Message(HELLO, record.epoch, body=facts(leader="recovery", store=record.store))
    while not deadline.passed():
        with (
            contextlib.suppress(OSError, ValueError),
            contextlib.closing(connect(member.replication, LATE, member.secret)) as connection,
        ):
            connection.send(greeting)
            answer = connection.receive()
            if answer.kind == TAIL and answer.facts["copy"]:
                return _Tail(answer.facts["era"], answer.facts["boundaries"][-1][0], member.name, answer.facts["copy"])
        clock.sleep(LOOK_SECONDS)
    return None
