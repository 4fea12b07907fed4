"""Scenarios of classic groups and consumer groups: each request in each state, on a new group every time."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from kafkalite.network.protocol.apis.consumer_group_heartbeat import ConsumerGroupHeartbeatResponse
from tests.kit.differential.logs import missing
from tests.kit.differential.probe import Fields, Probe, Topic, versions

Request = tuple[str, str, int | None, Fields]
"""A label, an API, its version, and the fields."""


class Member(NamedTuple):
    group_id: str
    member_id: str
    epoch: int


def joining(topic: Topic, group_id: str, member_id: str = "", protocol: str = "range", **fields: Any) -> Fields:
    subscription = b"\0\0\0\0\0\1" + len(topic.name).to_bytes(2) + topic.name.encode() + b"\xff" * 4
    return {
        "group_id": group_id, "member_id": member_id, "session_timeout_ms": 40_000, "rebalance_timeout_ms": 60_000,
        "protocol_type": "consumer", "protocols": [{"name": protocol, "metadata": subscription}],
    } | fields  # fmt: skip


def as_member(member: Member, **fields: Any) -> Fields:
    return {"group_id": member.group_id, "member_id": member.member_id, "generation_id": member.epoch} | fields


def syncing(member: Member, **fields: Any) -> Fields:
    assignments = [{"member_id": member.member_id, "assignment": b"\0\0\0\0\0\0\xff\xff\xff\xff"}]
    return as_member(member, protocol_type="consumer", protocol_name="range", assignments=assignments) | fields


def committing(topic: Topic, member: Member, instance_id: str | None = None, **partition: Any) -> Fields:
    return {
        "group_id": member.group_id, "member_id": member.member_id, "generation_id_or_member_epoch": member.epoch,
        "group_instance_id": instance_id, "topics": [topic.with_(partitions=[{"committed_offset": 5} | partition])],
    }  # fmt: skip


def beating(member: Member, topic: Topic | None = None, owned: list[int] | None = None, **fields: Any) -> Fields:
    """Return a consumer group's heartbeat. With a topic it is a full one."""
    request: Fields = {"group_id": member.group_id, "member_id": member.member_id, "member_epoch": member.epoch}
    if topic is not None:
        partitions = [topic.with_(partitions=owned)] if owned else []
        request |= {
            "rebalance_timeout_ms": 60_000,
            "subscribed_topic_names": [topic.name],
            "topic_partitions": partitions,
        }
    return request | fields


def offsets_of(group_id: str, **fields: Any) -> Fields:
    return {"groups": [{"group_id": group_id, "topics": None} | fields]}


def wait_for_state(probe: Probe, group_id: str, state: str) -> None:
    probe.call("DescribeGroups", groups=[group_id], until=lambda response: response.groups[0].group_state == state)


# States


def classic_in(state: str, probe: Probe, topic: Topic) -> Member:
    member = Member(probe.name(), probe.name("nobody"), 1)
    if state == "unknown":
        return member
    if state == "offsets only":
        probe.call("OffsetCommit", **committing(topic, Member(member.group_id, "", -1)))
        return member
    static = {"group_instance_id": probe.name("static")} if state == "static" else {}
    joined = probe.call(
        "JoinGroup", 9 if static or state == "pending" else 3, **joining(topic, member.group_id, **static)
    )
    member = member._replace(member_id=joined.member_id)
    if state not in ("pending", "completing"):
        probe.call("SyncGroup", **syncing(member))
        probe.call("OffsetCommit", **committing(topic, member))
    if state == "empty":
        probe.call("LeaveGroup", 0, group_id=member.group_id, member_id=member.member_id)
    if state == "preparing":
        probe.send("JoinGroup", 3, on=member.group_id, **joining(topic, member.group_id))
        wait_for_state(probe, member.group_id, "PreparingRebalance")
    return member


def consumer_in(state: str, probe: Probe, topic: Topic) -> Member:
    member = Member(probe.name(), probe.name(), 0)
    static: Fields = {"instance_id": probe.name("static")} if state in ("static", "away") else {}
    joined = probe.call("ConsumerGroupHeartbeat", **beating(member, topic, **static))
    member = member._replace(epoch=joined.member_epoch)
    probe.call("ConsumerGroupHeartbeat", **beating(member, topic, [0, 1], **static))
    probe.call("OffsetCommit", **committing(topic, member))
    if state in ("empty", "away"):
        probe.call("ConsumerGroupHeartbeat", **beating(member._replace(epoch=-2 if static else -1), **static))
    if state == "revoking":
        probe.call("ConsumerGroupHeartbeat", **beating(member, subscribed_topic_names=[]))
    return member


# Requests


def any_group_requests(probe: Probe, topic: Topic, member: Member) -> Iterator[Request]:
    group_id, outsider = member.group_id, Member(member.group_id, "", -1)
    senders = {
        "member": member, "later epoch": member._replace(epoch=member.epoch + 1), "epoch 0": member._replace(epoch=0),
        "epoch -1": member._replace(epoch=-1), "stranger": member._replace(member_id=probe.name("stranger")),
        "outsider": outsider,
    }  # fmt: skip
    for label, sender in senders.items():
        for version in (8, 10):
            yield label, "OffsetCommit", version, committing(topic, sender, committed_offset=6)
        yield (
            label,
            "OffsetFetch",
            9,
            offsets_of(group_id, member_id=sender.member_id or None, member_epoch=sender.epoch),
        )
    for version in (0, 5, 6):
        yield "", "DescribeGroups", version, {"groups": [group_id], "include_authorized_operations": True}
    for api in ("ConsumerGroupDescribe", "ShareGroupDescribe"):
        yield "", api, None, {"group_ids": [group_id], "include_authorized_operations": True}
    yield "", "DescribeShareGroupOffsets", None, offsets_of(group_id)
    yield "", "DeleteShareGroupOffsets", None, {"group_id": group_id, "topics": [topic.with_()]}
    yield "", "DeleteGroups", None, {"groups_names": [group_id]}
    for label, name in (("subscribed", topic.name), ("not subscribed", probe.name("other"))):
        yield label, "OffsetDelete", 0, {"group_id": group_id, "topics": [{"name": name, "partitions": [{}]}]}
    yield "member", "Heartbeat", None, as_member(member)
    yield "member", "SyncGroup", None, syncing(member)
    yield "member", "LeaveGroup", None, {"group_id": group_id, "members": [{"member_id": member.member_id}]}
    yield "new member", "JoinGroup", None, joining(topic, group_id)
    yield "stranger", "JoinGroup", None, joining(topic, group_id, probe.name("stranger"))
    for api in ("ConsumerGroupHeartbeat", "ShareGroupHeartbeat"):
        for epoch in (-1, 1):
            yield f"stranger at {epoch}", api, None, beating(Member(group_id, probe.name("stranger"), epoch))


def classic_requests(probe: Probe, topic: Topic, member: Member) -> Iterator[Request]:
    yield from any_group_requests(probe, topic, member)
    group_id, static, stranger = member.group_id, probe.name("static"), probe.name("stranger")
    changes: dict[str, Fields] = {
        "later generation": {"generation_id": member.epoch + 1},
        "stranger": {"member_id": stranger},
        "no member": {"member_id": ""},
        "instance": {"group_instance_id": static},
        "stranger as the instance": {"member_id": stranger, "group_instance_id": static},
    }
    for label, change in changes.items():
        yield label, "Heartbeat", None, as_member(member, **change)
        yield label, "SyncGroup", None, syncing(member, **change)
        if "generation_id" not in change:
            yield (
                label,
                "LeaveGroup",
                None,
                {"group_id": group_id, "members": [{"member_id": member.member_id} | change]},
            )
    yield "by instance", "LeaveGroup", 3, {"group_id": group_id, "members": [{"group_instance_id": static}]}
    yield "nobody", "LeaveGroup", None, {"group_id": group_id}
    yield "member", "LeaveGroup", 0, {"group_id": group_id, "member_id": member.member_id}
    yield "instance", "OffsetCommit", None, committing(topic, member, static)
    yield (
        "stranger as the instance",
        "OffsetCommit",
        None,
        committing(topic, member._replace(member_id=stranger), static),
    )
    for name in ("protocol_type", "protocol_name"):
        yield f"other {name}", "SyncGroup", None, syncing(member, **{name: "other"})
        yield f"no {name}", "SyncGroup", None, syncing(member, **{name: None})
    for version in (0, 6, 9):
        yield "member", "JoinGroup", version, joining(topic, group_id, member.member_id)
    yield "other protocol", "JoinGroup", None, joining(topic, group_id, "", "other")
    yield "member with another protocol", "JoinGroup", None, joining(topic, group_id, member.member_id, "other")
    yield "other type", "JoinGroup", None, joining(topic, group_id, protocol_type="connect")
    yield "no protocols", "JoinGroup", None, joining(topic, group_id, protocols=[])
    yield (
        "new member",
        "ShareGroupHeartbeat",
        None,
        beating(Member(group_id, probe.name(), 0), subscribed_topic_names=["x"]),
    )
    yield "new member", "ConsumerGroupHeartbeat", None, beating(Member(group_id, probe.name(), 0), missing(probe))


def consumer_requests(probe: Probe, topic: Topic, member: Member) -> Iterator[Request]:
    yield from any_group_requests(probe, topic, member)
    api, static, successor = "ConsumerGroupHeartbeat", probe.name("static"), Member(member.group_id, probe.name(), 0)
    yield "member", api, None, beating(member)
    yield "full", api, None, beating(member, topic, [0, 1])
    yield "full without partitions", api, None, beating(member, topic)
    yield "only the topics", api, None, beating(member, subscribed_topic_names=[topic.name])
    yield "no partitions", api, None, beating(member, topic_partitions=[])
    yield "no topics", api, None, beating(member, subscribed_topic_names=[])
    yield "rejoin", api, None, beating(member._replace(epoch=0), topic)
    yield "rejoin as the instance", api, None, beating(member._replace(epoch=0), topic, instance_id=static)
    yield "later epoch", api, None, beating(member._replace(epoch=member.epoch + 1))
    yield "leave", api, None, beating(member._replace(epoch=-1))
    yield "leave as the instance", api, None, beating(member._replace(epoch=-2), instance_id=static)
    yield "instance", api, None, beating(member, instance_id=static)
    yield "stranger as the instance", api, None, beating(successor._replace(epoch=member.epoch), instance_id=static)
    yield "new member", api, None, beating(successor, missing(probe))
    yield "new member as the instance", api, None, beating(successor, topic, instance_id=static)
    yield "by instance", "LeaveGroup", None, {"group_id": member.group_id, "members": [{"group_instance_id": static}]}
    yield "new member", "ShareGroupHeartbeat", None, beating(successor, subscribed_topic_names=["x"])


def each_request(
    enter: Callable[[Probe, Topic], Member],
    requests: Callable[[Probe, Topic, Member], Iterator[Request]],
    describe: str,
    probe: Probe,
) -> None:
    """Send each request to a new group in the same state, and describe the group afterward."""
    topic = probe.topic(2)
    probe.topic(stem="other")
    for number, _ in enumerate(list(requests(probe, topic, Member("", "", 0)))):
        probe.next_case()
        member = enter(probe, topic)
        label, api, version, fields = list(requests(probe, topic, member))[number]
        probe.ask(label, api, version, **fields)
        if (api, describe) == ("JoinGroup", "ConsumerGroupDescribe"):
            probe.wait_for_propagation()  # Kafka replaces an empty consumer group after it has refused the member
        if "Describe" not in api and api != "OffsetFetch":
            after = f"after {api} v{versions(api)[-1] if version is None else version} {label}"
            if api.startswith("Offset"):
                probe.ask(after, "OffsetFetch", **offsets_of(member.group_id))
            else:
                probe.ask(
                    after, describe, **{"groups" if describe == "DescribeGroups" else "group_ids": [member.group_id]}
                )


# Histories


def classic_values(probe: Probe) -> None:
    topic = probe.topic()
    for version in versions("JoinGroup"):
        group_id = probe.name()
        joined = probe.ask("first", "JoinGroup", version, **joining(topic, group_id))
        if joined.error_code:
            joined = probe.ask("with its id", "JoinGroup", version, **joining(topic, group_id, joined.member_id))
        member = Member(group_id, joined.member_id, 1)
        probe.ask(f"after v{version}", "SyncGroup", min(version, 5), **syncing(member))
        probe.ask(f"after v{version}", "Heartbeat", min(version, 4), **as_member(member))
    for timeout_ms in (-1, 0, 5999, 6000, 1_800_000, 1_800_001):
        probe.next_case()
        probe.ask(f"session {timeout_ms}", "JoinGroup", **joining(topic, probe.name(), session_timeout_ms=timeout_ms))
    probe.ask("no type", "JoinGroup", **joining(topic, probe.name(), protocol_type=""))
    probe.ask("no group id", "OffsetCommit", **committing(topic, Member("", "", -1)))
    for label, api, number, fields in any_group_requests(probe, topic, Member("", probe.name("nobody"), 1)):
        if api not in ("OffsetCommit", "OffsetFetch"):
            probe.ask(f"no group id: {label}", api, number, **fields)
    for version in (5, 9):
        probe.next_case()
        member = classic_in("static", probe, topic)
        request = joining(topic, member.group_id, group_instance_id=probe.name("static"))
        probe.ask("restarted instance", "JoinGroup", version, **request)
        probe.ask("replaced instance", "JoinGroup", version, **request | {"member_id": member.member_id})


def committed_offsets(probe: Probe) -> None:
    topic, outsider = probe.topic(2), Member(probe.name(), "", -1)
    wanted = [topic.with_(partition_indexes=[0, 1, 2, -1]), missing(probe).with_(partition_indexes=[0])]
    for version in versions("OffsetCommit"):
        request = committing(
            topic, outsider, committed_offset=version, committed_leader_epoch=0, committed_metadata="m"
        )
        probe.ask("valid", "OffsetCommit", version, **request)
        probe.ask("unknown topic", "OffsetCommit", version, **committing(missing(probe), outsider))
    for version in versions("OffsetFetch"):
        for label, topics in {"some": wanted, "none": [], "all": None}.items():
            if topics is not None or version > 1:
                fields = {"group_id": outsider.group_id, "topics": topics}
                probe.ask(label, "OffsetFetch", version, **fields, groups=[fields])
    changes: list[tuple[str, Any]] = [
        *(("committed_offset", value) for value in (-2, -1, 2**63 - 1)),
        *(("partition_index", value) for value in (-1, 2)),
        *(("committed_leader_epoch", value) for value in (-2, 7)),
        *(("committed_metadata", value) for value in (None, "m" * 4097)),
    ]
    for name, value in changes:
        label = f"{name} {str(value)[:20]}"
        probe.ask(label, "OffsetCommit", **committing(topic, outsider, None, **{name: value}))
        probe.ask(label, "OffsetFetch", **offsets_of(outsider.group_id))
    probe.ask("longest metadata", "OffsetCommit", **committing(topic, outsider, committed_metadata="m" * 4096))
    unknown = [topic.with_(partitions=[{"partition_index": 2}, {}]), missing(probe).with_(partitions=[{}])]
    probe.ask("unknown partitions", "OffsetDelete", group_id=outsider.group_id, topics=unknown)
    probe.call("OffsetCommit", **committing(topic, outsider))
    probe.call("DeleteTopics", 5, topic_names=[topic.name], timeout_ms=30_000)
    probe.ask(
        "deleted topic",
        "OffsetFetch",
        9,
        **offsets_of(outsider.group_id),
        until=lambda response: not response.groups[0].topics,
    )


def listed_groups(probe: Probe) -> None:
    topic = probe.topic(2)
    for state in ("offsets only", "pending", "completing", "stable", "preparing", "empty"):
        classic_in(state, probe, topic)
    for state in ("stable", "revoking", "empty"):
        consumer_in(state, probe, topic)
    for version in versions("ListGroups"):
        probe.ask("all", "ListGroups", version)
    for state in ("Stable", "EMPTY", " stable ", "Reconciling", "other"):
        probe.ask(f"state {state!r}", "ListGroups", states_filter=[state])
    for kind in ("classic", "Consumer", "share", "other"):
        probe.ask(f"type {kind}", "ListGroups", types_filter=[kind])


def consumer_values(probe: Probe) -> None:
    topic, api = probe.topic(2, "shop.orders.v1"), "ConsumerGroupHeartbeat"
    changes: list[Fields] = [
        {"member_id": ""}, {"member_epoch": -3}, {"member_epoch": -2}, {"instance_id": ""}, {"rack_id": ""},
        {"rack_id": "rack"}, {"rebalance_timeout_ms": -1}, {"rebalance_timeout_ms": 0}, {"topic_partitions": None},
        {"topic_partitions": [topic.with_(partitions=[0])]}, {"subscribed_topic_names": None}, {"group_id": " "},
        {"subscribed_topic_names": []}, {"subscribed_topic_names": ["a b"]}, {"server_assignor": "range"},
        {"server_assignor": "uniform"}, {"server_assignor": "other"}, {"server_assignor": ""}, {"member_id": " "},
        {"subscribed_topic_regex": "("}, {"subscribed_topic_regex": "(?=a)"}, {"subscribed_topic_regex": ""},
    ]  # fmt: skip
    for number, change in enumerate(changes):
        probe.next_case()
        member = Member(probe.name(), probe.name(), 0)
        ((name, value),) = change.items()
        label = f"{number}: {name} {'listed' if value and name == 'topic_partitions' else repr(value)}"
        probe.ask(label, api, **beating(member, topic) | change)
        probe.ask(label, "ConsumerGroupDescribe", group_ids=[member.group_id])
    probe.ask("no member id", api, 0, **beating(Member(probe.name(), "", 0), topic))
    for number, pattern in enumerate((r"[a-z]+\.[a-z]+\.v[0-9]+$", r"(shop|bank)\..*\.v[0-9]+", r"(\w+\.){2}v\d{1,3}")):
        member = Member(probe.name(), probe.name(), 0)
        request = beating(
            member, topic, subscribed_topic_names=[], subscribed_topic_regex=probe.name("x")[:-1] + pattern
        )
        assigned = probe.call(api, until=_has_partitions, **request).assignment
        probe.keep(f"assignment of pattern {number}", api, None, assigned)


def _has_partitions(response: ConsumerGroupHeartbeatResponse) -> bool:
    return bool(response.error_code or (response.assignment and response.assignment.topic_partitions))


def new_matching_topics(probe: Probe) -> None:
    """Two members have patterns that match a new topic. Each gets half of it, and nothing is revoked."""
    api = "ConsumerGroupHeartbeat"
    for label, ending in (("same", ".*"), ("overlapping", "[0-9]")):
        group_id, owned = probe.name(), [set[tuple[bytes, int]](), set[tuple[bytes, int]]()]
        members = [Member(group_id, probe.name(), 0) for _ in owned]
        patterns = [probe.name(label) + one for one in (".*", ending)]
        for number in range(3):
            probe.topic(4, f"{label}{number}")
            revoked = 0
            for turn in range(number, number + 200):
                at = turn % 2
                ids = {topic_id for topic_id, _ in owned[at]}
                listed = [{"topic_id": one, "partitions": [n for id_, n in owned[at] if id_ == one]} for one in ids]
                request = beating(members[at], subscribed_topic_regex=patterns[at], topic_partitions=listed)
                response = probe.call(api, **request, rebalance_timeout_ms=60_000)
                members[at] = members[at]._replace(epoch=response.member_epoch)
                now = {(one.topic_id, n) for one in response.assignment.topic_partitions for n in one.partitions}
                revoked, owned[at] = revoked + len(owned[at] - now), now
                if [len(one) for one in owned] == [2 * number + 2] * 2:
                    break
                probe.wait_for_propagation()  # Kafka resolves a group's patterns at most every ten seconds
            outcome = [*map(len, owned), revoked if number else 0]
            probe.keep(f"{label} patterns, topic {number}: partitions of each, and revoked", api, None, str(outcome))


def lost_heartbeats(probe: Probe) -> None:
    """A response with a new partition is lost, and the member sends each kind of heartbeat at its old epoch."""
    api = "ConsumerGroupHeartbeat"
    for label in ("full", "only partitions", "nothing", "foreign partitions", "commit"):
        topic = probe.topic(2)
        member = consumer_in("stable", probe, topic)
        probe.call("CreatePartitions", topics=[topic.with_(count=3, assignments=None)], timeout_ms=30_000)
        probe.wait(1)
        probe.ask(f"{label}: lost", api, until=_has_partitions, **beating(member))
        if label == "commit":
            for number in (0, 2):
                probe.ask(f"partition {number}", "OffsetCommit", **committing(topic, member, partition_index=number))
            probe.ask(
                "old epoch",
                "OffsetFetch",
                **offsets_of(member.group_id, member_id=member.member_id, member_epoch=member.epoch),
            )
            continue
        retries = {
            "full": beating(member, topic, [0, 1]),
            "only partitions": beating(member, topic_partitions=[topic.with_(partitions=[0, 1])]),
            "nothing": beating(member),
            "foreign partitions": beating(member, topic, [0, 1, 7]),
        }
        probe.ask(f"{label}: retry", api, **retries[label])
        probe.ask(f"{label}: second retry", api, **retries[label])


def handover(probe: Probe) -> None:
    """A second member gets a partition once the first one has released it."""
    topic, api = probe.topic(2), "ConsumerGroupHeartbeat"
    first = consumer_in("stable", probe, topic)
    second = Member(first.group_id, probe.name(), 0)
    second = second._replace(epoch=probe.ask("second joins", api, **beating(second, topic)).member_epoch)
    kept = probe.ask("first must revoke", api, **beating(first)).assignment.topic_partitions[0].partitions
    probe.ask("revoking", "ConsumerGroupDescribe", group_ids=[first.group_id])
    probe.ask("that response was lost", api, **beating(first, topic, [0, 1]))
    probe.ask("second waits", api, **beating(second))
    probe.ask("first has revoked", api, **beating(first, topic_partitions=[topic.with_(partitions=kept)]))
    probe.ask("second gets it", api, **beating(second))
    probe.ask("stable", "ConsumerGroupDescribe", group_ids=[first.group_id])


def assignment_epochs(probe: Probe) -> None:
    """A member gets a partition in its second epoch, and commits at each of its three epochs (KIP-1251)."""
    topic, api = probe.topic(2), "ConsumerGroupHeartbeat"
    first = consumer_in("stable", probe, topic)
    probe.call("CreatePartitions", topics=[topic.with_(count=3, assignments=None)], timeout_ms=30_000)
    probe.wait(1)
    second = first._replace(epoch=probe.call(api, until=_has_partitions, **beating(first)).member_epoch)
    probe.call(api, **beating(second, topic, [0, 1, 2], rack_id="rack"))
    probe.call(api, **beating(Member(first.group_id, probe.name(), 0), missing(probe)))
    probe.ask("before its heartbeat", "ListGroups")
    third = first._replace(epoch=probe.call(api, **beating(second)).member_epoch)
    probe.call(api, **beating(third))
    probe.ask("after its heartbeat", "ListGroups")
    probe.ask("after its heartbeat", "ConsumerGroupDescribe", group_ids=[first.group_id])
    for label, member in {"first": first, "second": second, "third": third}.items():
        for numbers in ([0], [2], [0, 2]):
            topics = [topic.with_(partitions=[{"partition_index": number} for number in numbers])]
            probe.ask(
                f"{numbers} at the {label} epoch", "OffsetCommit", **committing(topic, member) | {"topics": topics}
            )
    consumer_in("away", probe, topic)
    probe.ask("a static member is away", "ListGroups", states_filter=["Reconciling"])


def expired_sessions(probe: Probe) -> None:
    topic = probe.topic(2)
    classic = {
        state: classic_in(state, probe, topic) for state in ("pending", "completing", "stable", "static", "preparing")
    }
    consumer = {state: consumer_in(state, probe, topic) for state in ("stable", "static", "away", "revoking")}
    for label, seconds in (("before", 30), ("after", 22)):
        probe.wait(seconds)
        probe.ask(label, "DescribeGroups", groups=[one.group_id for one in classic.values()])
        probe.ask(label, "ConsumerGroupDescribe", group_ids=[one.group_id for one in consumer.values()])
    waiting = classic["preparing"].group_id
    probe.keep("the other member expired", "JoinGroup", 3, probe.receive("JoinGroup", 3, on=waiting))
    for state, member in classic.items():
        probe.ask(state, "Heartbeat", **as_member(member))
        probe.ask(f"classic {state}", "OffsetCommit", **committing(topic, member))
    for state, member in consumer.items():
        probe.ask(state, "ConsumerGroupHeartbeat", **beating(member))
        probe.ask(f"consumer {state}", "OffsetCommit", **committing(topic, member))


HISTORIES = (
    classic_values,
    committed_offsets,
    listed_groups,
    consumer_values,
    new_matching_topics,
    lost_heartbeats,
    handover,
    assignment_epochs,
    expired_sessions,
)
SCENARIOS: dict[str, Callable[[Probe], None]] = {
    **{one.__name__: one for one in HISTORIES},
    **{
        f"classic_in_{state.replace(' ', '_')}": partial(
            each_request, partial(classic_in, state), classic_requests, "DescribeGroups"
        )
        for state in ("unknown", "offsets only", "pending", "completing", "stable", "static", "preparing", "empty")
    },
    **{
        f"consumer_in_{state}": partial(
            each_request, partial(consumer_in, state), consumer_requests, "ConsumerGroupDescribe"
        )
        for state in ("stable", "static", "away", "revoking", "empty")
    },
}
