"""Scenarios of groups whose members use both the classic and the consumer protocol (KIP-848).

A classic group is *upgraded* to a consumer group when the first member with the consumer protocol joins, and
*downgraded* when the last one leaves.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from tests.kit.differential.constants import JOIN_EPOCH, LEAVE_EPOCH
from tests.kit.differential.groups import (
    EMPTY_ARRAY,
    NO_USER_DATA,
    Member,
    as_member,
    beating,
    classic_in,
    classic_requests,
    committing,
    each_request,
    encode_topic_array,
    joining,
    outsider_of,
    syncing,
)
from tests.kit.differential.logs import missing
from tests.kit.differential.probe import Fields, Probe, Topic

VERSION_1 = b"\0\1"
ONE_BYTE_OF_USER_DATA = b"\0\0\0\1x"


def _encode_partitions(topic: Topic, partitions: Sequence[int]) -> bytes:
    """Encode partitions of one topic, as in a classic member's subscription or assignment."""
    if not partitions:
        return EMPTY_ARRAY
    numbers = b"".join(partition.to_bytes(4) for partition in partitions)
    return encode_topic_array(topic) + len(partitions).to_bytes(4) + numbers


def owning(topic: Topic, member: Member, owned: Sequence[int], **fields: Any) -> Fields:
    """Return the fields of a JoinGroup request whose subscription lists the member's partitions."""
    subscription = VERSION_1 + encode_topic_array(topic) + NO_USER_DATA + _encode_partitions(topic, owned)
    protocols = [{"name": "range", "metadata": subscription}]
    return joining(topic, member.group_id, member.member_id, protocols=protocols) | fields


def sole_member(probe: Probe, topic: Topic, user_data: bytes = NO_USER_DATA, **fields: Any) -> Member:
    """Return the only member of a new classic group. It owns both partitions."""
    group_id = probe.name()
    # Version 3 lets a dynamic member join with one request, but has no instance id.
    version = 9 if "group_instance_id" in fields else 3
    join_response = probe.call("JoinGroup", version, **owning(topic, outsider_of(group_id), [], **fields))
    member = Member(group_id, join_response.member_id, join_response.generation_id)

    assignment = VERSION_1 + _encode_partitions(topic, [0, 1]) + user_data
    request = syncing(
        member,
        assignments=[{"member_id": member.member_id, "assignment": assignment}],
        protocol_type=fields.get("protocol_type", "consumer"),
        protocol_name=join_response.protocol_name,
    )
    sync_response = probe.call("SyncGroup", **request)
    assert not sync_response.error_code
    return member


def rejoin(probe: Probe, label: str, topic: Topic, member: Member, owned: Sequence[int], **fields: Any) -> Member:
    """Take a classic member through a rebalance, and return it with its new generation."""
    response = probe.ask(label, "JoinGroup", **owning(topic, member, owned, **fields))
    member = Member(member.group_id, response.member_id, response.generation_id)
    probe.ask(label, "SyncGroup", **syncing(member))
    probe.ask(f"after {label}", "Heartbeat", **as_member(member))
    return member


def describe(probe: Probe, label: str, group_id: str) -> None:
    probe.ask(label, "DescribeGroups", groups=[group_id])
    probe.ask(label, "ConsumerGroupDescribe", group_ids=[group_id])


def join_consumer(probe: Probe, label: str, topic: Topic, group_id: str, **fields: Any) -> Member:
    """Add a member with the consumer protocol to a group, and return it."""
    member = Member(group_id, probe.name(), JOIN_EPOCH)
    response = probe.ask(label, "ConsumerGroupHeartbeat", **beating(member, topic, **fields))
    return member._replace(epoch=response.member_epoch)


def rolling_migration(probe: Probe) -> None:
    """A cooperative member hands a partition to one with the consumer protocol, which later leaves."""
    topic = probe.topic(2)
    classic = sole_member(probe, topic)
    first_generation = classic

    consumer = join_consumer(probe, "upgrade", topic, classic.group_id)
    describe(probe, "upgraded", classic.group_id)
    probe.ask("upgraded", "Heartbeat", **as_member(classic))
    probe.ask("before the rebalance", "OffsetCommit", 8, **committing(topic, classic, partition_index=1))

    classic = rejoin(probe, "with both", topic, classic, [0, 1])
    probe.ask("waits", "ConsumerGroupHeartbeat", **beating(consumer))
    probe.ask("while revoking", "OffsetCommit", 8, **committing(topic, classic, partition_index=1))

    classic = rejoin(probe, "with one", topic, classic, [0])
    probe.ask("gets the other", "ConsumerGroupHeartbeat", **beating(consumer))
    probe.ask("old generation", "Heartbeat", **as_member(first_generation))
    probe.ask("old generation", "OffsetCommit", 8, **committing(topic, first_generation, partition_index=1))
    describe(probe, "mixed", classic.group_id)
    probe.ask("mixed", "ListGroups")

    probe.ask("downgrade", "ConsumerGroupHeartbeat", **beating(consumer._replace(epoch=LEAVE_EPOCH)))
    describe(probe, "downgraded", classic.group_id)
    probe.ask("downgraded", "Heartbeat", **as_member(classic))
    probe.ask("downgraded", "OffsetCommit", 8, **committing(topic, classic))
    rejoin(probe, "as the leader", topic, classic, [0])
    describe(probe, "classic", classic.group_id)


def migrated_members(probe: Probe) -> None:
    """Upgrade groups with eager or static members, with unusual members that may prevent it, and during a rebalance."""
    topic = probe.topic(2)
    instance_id = probe.name("static")

    eager = sole_member(probe, topic)
    consumer = join_consumer(probe, "beside an eager member", topic, eager.group_id)
    rejoin(probe, "eager", topic, eager, [])
    probe.ask("gets a partition at once", "ConsumerGroupHeartbeat", **beating(consumer))

    probe.next_case()
    former = sole_member(probe, topic, group_instance_id=instance_id)
    join_consumer(probe, "replaces the classic instance", topic, former.group_id, instance_id=instance_id)
    probe.ask("replaced", "Heartbeat", **as_member(former, group_instance_id=instance_id))

    request = owning(topic, former._replace(member_id=""), [], group_instance_id=instance_id)
    response = probe.ask("replaces the consumer instance", "JoinGroup", **request)
    probe.ask("replaced twice", "ConsumerGroupDescribe", group_ids=[former.group_id])
    last_instance = Member(former.group_id, response.member_id, response.generation_id)
    probe.ask("the last instance", "SyncGroup", **syncing(last_instance))

    changes: dict[str, Fields] = {
        "user data": {"user_data": ONE_BYTE_OF_USER_DATA},
        "empty user data": {"user_data": bytes(4)},
        "cooperative-sticky": {
            "user_data": ONE_BYTE_OF_USER_DATA,
            "protocols": joining(topic, "", protocol="cooperative-sticky")["protocols"],
        },
        "other type": {"protocol_type": "connect"},
        "garbage": {"protocols": [{"name": "range", "metadata": b"x"}]},
    }
    for label, fields in changes.items():
        probe.next_case()
        member = sole_member(probe, topic, **fields)
        join_consumer(probe, label, topic, member.group_id)

    probe.next_case()
    group_id = classic_in("preparing", probe, topic).group_id
    join_consumer(probe, "during a rebalance", missing(probe), group_id)
    # `classic_in` has left a JoinGroup request waiting on a connection that is named after the group.
    response = probe.receive("JoinGroup", 3, on=group_id)
    probe.keep("interrupted", "JoinGroup", 3, response)


def expired_classic_members(probe: Probe) -> None:
    """In upgraded groups, one classic member exceeds its session timeout, and another its rebalance timeout."""
    topic = probe.topic(2)
    classic_members = {
        "silent": sole_member(probe, topic, session_timeout_ms=6000),
        "late": sole_member(probe, topic, rebalance_timeout_ms=3000),
    }
    survivors = {}
    for label, member in classic_members.items():
        survivors[label] = join_consumer(probe, f"beside a {label} member", topic, member.group_id)

    probe.ask("has to join", "Heartbeat", **as_member(classic_members["late"]))
    probe.wait(8)

    for label, member in classic_members.items():
        probe.ask(label, "Heartbeat", **as_member(member))
        probe.ask(label, "OffsetCommit", 8, **committing(topic, member))
        probe.ask(f"after the {label} member", "ConsumerGroupHeartbeat", **beating(survivors[label]))


def upgraded(probe: Probe, topic: Topic) -> Member:
    """Return a classic member of a stable consumer group."""
    member = classic_in("static", probe, topic)
    consumer = Member(member.group_id, probe.name(), JOIN_EPOCH)
    probe.call("ConsumerGroupHeartbeat", **beating(consumer, missing(probe)))

    request = joining(topic, member.group_id, member.member_id, group_instance_id=probe.name("static"))
    response = probe.call("JoinGroup", **request)
    member = member._replace(epoch=response.generation_id)
    probe.call("SyncGroup", **syncing(member))
    return member


SCENARIOS: dict[str, Callable[[Probe], None]] = {
    "rolling_migration": rolling_migration,
    "migrated_members": migrated_members,
    "expired_classic_members": expired_classic_members,
    "classic_in_upgraded": partial(each_request, upgraded, classic_requests, "ConsumerGroupDescribe"),
}
