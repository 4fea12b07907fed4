"""Scenarios of groups whose members use both the classic and the consumer protocol (KIP-848)."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from tests.kit.differential.groups import (
    Member,
    as_member,
    beating,
    classic_in,
    classic_requests,
    committing,
    each_request,
    joining,
    syncing,
)
from tests.kit.differential.logs import missing
from tests.kit.differential.probe import Fields, Probe, Topic

BEAT = "ConsumerGroupHeartbeat"
NULL = b"\xff" * 4


def _name(topic: Topic) -> bytes:
    return b"\0\0\0\1" + len(topic.name).to_bytes(2) + topic.name.encode()


def _partitions(topic: Topic, numbers: Sequence[int]) -> bytes:
    return _name(topic) + b"".join(one.to_bytes(4) for one in (len(numbers), *numbers)) if numbers else bytes(4)


def owning(topic: Topic, member: Member, owned: Sequence[int], **fields: Any) -> Fields:
    """Return a JoinGroup with a subscription of version 1, which lists the member's partitions."""
    subscription = b"\0\1" + _name(topic) + NULL + _partitions(topic, owned)
    protocols = [{"name": "range", "metadata": subscription}]
    return joining(topic, member.group_id, member.member_id, protocols=protocols) | fields


def sole_member(probe: Probe, topic: Topic, user_data: bytes = NULL, **fields: Any) -> Member:
    """Return the only member of a new classic group. It owns both partitions."""
    group_id = probe.name()
    version = 9 if "group_instance_id" in fields else 3
    joined = probe.call("JoinGroup", version, **owning(topic, Member(group_id, "", -1), [], **fields))
    member = Member(group_id, joined.member_id, joined.generation_id)
    assigned = [{"member_id": member.member_id, "assignment": b"\0\1" + _partitions(topic, [0, 1]) + user_data}]
    protocol = {"protocol_type": fields.get("protocol_type", "consumer"), "protocol_name": joined.protocol_name}
    assert not probe.call("SyncGroup", **syncing(member, assignments=assigned, **protocol)).error_code
    return member


def rejoin(probe: Probe, label: str, topic: Topic, member: Member, owned: Sequence[int], **fields: Any) -> Member:
    joined = probe.ask(label, "JoinGroup", **owning(topic, member, owned, **fields))
    member = Member(member.group_id, joined.member_id, joined.generation_id)
    probe.ask(label, "SyncGroup", **syncing(member))
    probe.ask(f"after {label}", "Heartbeat", **as_member(member))
    return member


def describe(probe: Probe, label: str, group_id: str) -> None:
    probe.ask(label, "DescribeGroups", groups=[group_id])
    probe.ask(label, "ConsumerGroupDescribe", group_ids=[group_id])


def join_consumer(probe: Probe, label: str, topic: Topic, group_id: str, **fields: Any) -> Member:
    member = Member(group_id, probe.name(), 0)
    return member._replace(epoch=probe.ask(label, BEAT, **beating(member, topic, **fields)).member_epoch)


def rolling_migration(probe: Probe) -> None:
    """A cooperative member hands a partition to one with the consumer protocol, which later leaves."""
    topic = probe.topic(2)
    first = classic = sole_member(probe, topic)
    consumer = join_consumer(probe, "upgrade", topic, classic.group_id)
    describe(probe, "upgraded", classic.group_id)
    probe.ask("upgraded", "Heartbeat", **as_member(classic))
    probe.ask("before the rebalance", "OffsetCommit", 8, **committing(topic, classic, partition_index=1))
    classic = rejoin(probe, "with both", topic, classic, [0, 1])
    probe.ask("waits", BEAT, **beating(consumer))
    probe.ask("while revoking", "OffsetCommit", 8, **committing(topic, classic, partition_index=1))
    classic = rejoin(probe, "with one", topic, classic, [0])
    probe.ask("gets the other", BEAT, **beating(consumer))
    probe.ask("old generation", "Heartbeat", **as_member(first))
    probe.ask("old generation", "OffsetCommit", 8, **committing(topic, first, partition_index=1))
    describe(probe, "mixed", classic.group_id)
    probe.ask("mixed", "ListGroups")
    probe.ask("downgrade", BEAT, **beating(consumer._replace(epoch=-1)))
    describe(probe, "downgraded", classic.group_id)
    probe.ask("downgraded", "Heartbeat", **as_member(classic))
    probe.ask("downgraded", "OffsetCommit", 8, **committing(topic, classic))
    rejoin(probe, "as the leader", topic, classic, [0])
    describe(probe, "classic", classic.group_id)


def migrated_members(probe: Probe) -> None:
    """Eager and static members, and groups that are rebalancing or cannot be upgraded."""
    topic, static = probe.topic(2), probe.name("static")
    eager = sole_member(probe, topic)
    consumer = join_consumer(probe, "beside an eager member", topic, eager.group_id)
    rejoin(probe, "eager", topic, eager, [])
    probe.ask("gets a partition at once", BEAT, **beating(consumer))

    probe.next_case()
    former = sole_member(probe, topic, group_instance_id=static)
    join_consumer(probe, "replaces the classic instance", topic, former.group_id, instance_id=static)
    probe.ask("replaced", "Heartbeat", **as_member(former, group_instance_id=static))
    joined = probe.ask(
        "replaces the consumer instance",
        "JoinGroup",
        **owning(topic, former._replace(member_id=""), [], group_instance_id=static),
    )
    probe.ask("replaced twice", "ConsumerGroupDescribe", group_ids=[former.group_id])
    probe.ask(
        "the last instance", "SyncGroup", **syncing(Member(former.group_id, joined.member_id, joined.generation_id))
    )

    changes: dict[str, Fields] = {
        "user data": {"user_data": b"\0\0\0\1x"},
        "empty user data": {"user_data": bytes(4)},
        "cooperative-sticky": {
            "user_data": b"\0\0\0\1x",
            "protocols": joining(topic, "", protocol="cooperative-sticky")["protocols"],
        },
        "other type": {"protocol_type": "connect"},
        "garbage": {"protocols": [{"name": "range", "metadata": b"x"}]},
    }
    for label, fields in changes.items():
        probe.next_case()
        join_consumer(probe, label, topic, sole_member(probe, topic, **fields).group_id)

    probe.next_case()
    group_id = classic_in("preparing", probe, topic).group_id
    join_consumer(probe, "during a rebalance", missing(probe), group_id)
    probe.keep("interrupted", "JoinGroup", 3, probe.receive("JoinGroup", 3, on=group_id))


def expired_classic_members(probe: Probe) -> None:
    topic = probe.topic(2)
    silent = sole_member(probe, topic, session_timeout_ms=6000)
    late = sole_member(probe, topic, rebalance_timeout_ms=3000)
    survivors = {
        label: join_consumer(probe, f"beside a {label} member", topic, one.group_id)
        for label, one in (("silent", silent), ("late", late))
    }
    probe.ask("has to join", "Heartbeat", **as_member(late))
    probe.wait(8)
    for label, one in (("silent", silent), ("late", late)):
        probe.ask(label, "Heartbeat", **as_member(one))
        probe.ask(label, "OffsetCommit", 8, **committing(topic, one))
        probe.ask(f"after the {label} member", BEAT, **beating(survivors[label]))


def upgraded(probe: Probe, topic: Topic) -> Member:
    """Return a classic member of a stable consumer group."""
    member = classic_in("static", probe, topic)
    probe.call(BEAT, **beating(Member(member.group_id, probe.name(), 0), missing(probe)))
    request = joining(topic, member.group_id, member.member_id, group_instance_id=probe.name("static"))
    member = member._replace(epoch=probe.call("JoinGroup", **request).generation_id)
    probe.call("SyncGroup", **syncing(member))
    return member


SCENARIOS: dict[str, Callable[[Probe], None]] = {
    "rolling_migration": rolling_migration,
    "migrated_members": migrated_members,
    "expired_classic_members": expired_classic_members,
    "classic_in_upgraded": partial(each_request, upgraded, classic_requests, "ConsumerGroupDescribe"),
}
