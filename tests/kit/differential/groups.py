"""Scenarios of classic groups and consumer groups: each request in each state, on a new group every time.

A classic group uses JoinGroup, SyncGroup and Heartbeat, and a consumer group uses ConsumerGroupHeartbeat (KIP-848).
In the labels, a *stranger* has a member id that the group does not know, an *outsider* has no member id, and *the
instance* is the static member.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from kafkalite.network.protocol.apis.consumer_group_heartbeat import ConsumerGroupHeartbeatResponse
from tests.kit.differential.constants import JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH
from tests.kit.differential.logs import missing
from tests.kit.differential.probe import Fields, Probe, Request, Topic, full_label, versions

MAX_METADATA_BYTES = 4096
"""The default of Kafka's `offset.metadata.max.bytes`."""
MAX_HEARTBEATS = 200
"""After this many heartbeats, a scenario stops waiting for an assignment."""

# Parts of the subscriptions and assignments that the members of a classic group exchange.
VERSION_0 = b"\0\0"
EMPTY_ARRAY = bytes(4)
NO_USER_DATA = b"\xff" * 4

Partitions = set[tuple[bytes, int]]
"""Pairs of a topic id and a partition."""


class Member(NamedTuple):
    group_id: str
    member_id: str
    epoch: int
    """In a classic group, this is the generation."""


def outsider_of(group_id: str) -> Member:
    """Return a client that has not joined the group, and so has neither a member id nor an epoch."""
    return Member(group_id, "", -1)


def encode_topic_array(topic: Topic) -> bytes:
    """Encode an array with one topic's name, as in a classic member's subscription."""
    topic_count = 1
    return topic_count.to_bytes(4) + len(topic.name).to_bytes(2) + topic.name.encode()


def joining(topic: Topic, group_id: str, member_id: str = "", protocol: str = "range", **fields: Any) -> Fields:
    """Return the fields of a JoinGroup request."""
    subscription = VERSION_0 + encode_topic_array(topic) + NO_USER_DATA
    return {
        "group_id": group_id,
        "member_id": member_id,
        "session_timeout_ms": 40_000,
        "rebalance_timeout_ms": 60_000,
        "protocol_type": "consumer",
        "protocols": [{"name": protocol, "metadata": subscription}],
        **fields,
    }


def as_member(member: Member, **fields: Any) -> Fields:
    """Return the fields that identify a classic member, which are all that a Heartbeat request needs."""
    return {"group_id": member.group_id, "member_id": member.member_id, "generation_id": member.epoch} | fields


def syncing(member: Member, **fields: Any) -> Fields:
    """Return the fields of a SyncGroup request, in which the member assigns no partitions to itself."""
    assignments = [{"member_id": member.member_id, "assignment": VERSION_0 + EMPTY_ARRAY + NO_USER_DATA}]
    return as_member(member, protocol_type="consumer", protocol_name="range", assignments=assignments) | fields


def committing(topic: Topic, member: Member, instance_id: str | None = None, **partition: Any) -> Fields:
    """Return the fields of an OffsetCommit request. `partition` overrides fields of its entry for partition 0."""
    return {
        "group_id": member.group_id,
        "member_id": member.member_id,
        "generation_id_or_member_epoch": member.epoch,
        "group_instance_id": instance_id,
        "topics": [topic.with_(partitions=[{"committed_offset": 5} | partition])],
    }


def beating(member: Member, topic: Topic | None = None, owned: list[int] | None = None, **fields: Any) -> Fields:
    """Return the fields of a heartbeat in a consumer group or a share group.

    With a topic, it is a consumer's *full* heartbeat, which has the subscription and the `owned` partitions.
    """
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
    """Return the fields of an OffsetFetch or DescribeShareGroupOffsets request, by default for all topics."""
    return {"groups": [{"group_id": group_id, "topics": None} | fields]}


def wait_for_state(probe: Probe, group_id: str, state: str) -> None:
    probe.call("DescribeGroups", groups=[group_id], until=lambda response: response.groups[0].group_state == state)


# States


def classic_in(state: str, probe: Probe, topic: Topic) -> Member:
    """Bring a new classic group into a state, and return its member.

    unknown         The group does not exist, and the member is made up.
    offsets only    An outsider has committed an offset, and the member is made up.
    pending         The member has been given an id, but has not joined with it yet.
    completing      The member has joined, but has not sent SyncGroup.
    stable, static  The member, which is dynamic or static, has its assignment and has committed an offset.
    preparing       A second member waits for its JoinGroup response, on a connection that is named after the group.
    empty           The member has left.
    """
    member = Member(probe.name(), probe.name("nobody"), 1)
    if state == "unknown":
        return member
    if state == "offsets only":
        probe.call("OffsetCommit", **committing(topic, outsider_of(member.group_id)))
        return member

    static_fields = {"group_instance_id": probe.name("static")} if state == "static" else {}
    # In version 3, a member joins with one request. Later, a dynamic member first gets only its id (KIP-394).
    version = 9 if state in ("static", "pending") else 3
    response = probe.call("JoinGroup", version, **joining(topic, member.group_id, **static_fields))
    member = member._replace(member_id=response.member_id)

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
    """Bring a new consumer group into a state, and return its member, which has committed an offset.

    stable, static  The member, which is dynamic or static, owns partitions 0 and 1.
    revoking        The member has unsubscribed, but has not released its partitions.
    away            The static member has left temporarily.
    empty           The member has left.
    """
    member = Member(probe.name(), probe.name(), JOIN_EPOCH)
    static_fields: Fields = {"instance_id": probe.name("static")} if state in ("static", "away") else {}
    response = probe.call("ConsumerGroupHeartbeat", **beating(member, topic, **static_fields))
    member = member._replace(epoch=response.member_epoch)
    probe.call("ConsumerGroupHeartbeat", **beating(member, topic, [0, 1], **static_fields))
    probe.call("OffsetCommit", **committing(topic, member))

    if state in ("empty", "away"):
        epoch = STATIC_LEAVE_EPOCH if state == "away" else LEAVE_EPOCH
        probe.call("ConsumerGroupHeartbeat", **beating(member._replace(epoch=epoch), **static_fields))
    if state == "revoking":
        probe.call("ConsumerGroupHeartbeat", **beating(member, subscribed_topic_names=[]))
    return member


# Requests


def any_group_requests(probe: Probe, topic: Topic, member: Member) -> Iterator[Request]:
    """Yield the requests that are sent to groups of all types, including those that are meant for another type."""
    group_id = member.group_id
    senders = {
        "member": member,
        "later epoch": member._replace(epoch=member.epoch + 1),
        "epoch 0": member._replace(epoch=0),
        "epoch -1": member._replace(epoch=-1),
        "stranger": member._replace(member_id=probe.name("stranger")),
        "outsider": outsider_of(group_id),
    }
    for label, sender in senders.items():
        for version in (8, 10):
            yield Request(label, "OffsetCommit", committing(topic, sender, committed_offset=6), version)
        fields = offsets_of(group_id, member_id=sender.member_id or None, member_epoch=sender.epoch)
        yield Request(label, "OffsetFetch", fields, version=9)

    for version in (0, 5, 6):
        yield Request("", "DescribeGroups", {"groups": [group_id], "include_authorized_operations": True}, version)
    for api in ("ConsumerGroupDescribe", "ShareGroupDescribe"):
        yield Request("", api, {"group_ids": [group_id], "include_authorized_operations": True})
    yield Request("", "DescribeShareGroupOffsets", offsets_of(group_id))

    yield Request("", "DeleteShareGroupOffsets", {"group_id": group_id, "topics": [topic.with_()]})
    yield Request("", "DeleteGroups", {"groups_names": [group_id]})
    for label, name in (("subscribed", topic.name), ("not subscribed", probe.name("other"))):
        yield Request(
            label, "OffsetDelete", {"group_id": group_id, "topics": [{"name": name, "partitions": [{}]}]}, version=0
        )

    yield Request("member", "Heartbeat", as_member(member))
    yield Request("member", "SyncGroup", syncing(member))
    yield Request("member", "LeaveGroup", {"group_id": group_id, "members": [{"member_id": member.member_id}]})
    yield Request("new member", "JoinGroup", joining(topic, group_id))
    yield Request("stranger", "JoinGroup", joining(topic, group_id, probe.name("stranger")))

    for api in ("ConsumerGroupHeartbeat", "ShareGroupHeartbeat"):
        for epoch in (LEAVE_EPOCH, 1):
            yield Request(f"stranger at {epoch}", api, beating(Member(group_id, probe.name("stranger"), epoch)))


def classic_requests(probe: Probe, topic: Topic, member: Member) -> Iterator[Request]:
    yield from any_group_requests(probe, topic, member)

    group_id = member.group_id
    instance_id = probe.name("static")
    stranger = probe.name("stranger")
    changes: dict[str, Fields] = {
        "later generation": {"generation_id": member.epoch + 1},
        "stranger": {"member_id": stranger},
        "no member": {"member_id": ""},
        "instance": {"group_instance_id": instance_id},
        "stranger as the instance": {"member_id": stranger, "group_instance_id": instance_id},
    }
    for label, change in changes.items():
        yield Request(label, "Heartbeat", as_member(member, **change))
        yield Request(label, "SyncGroup", syncing(member, **change))
        if "generation_id" not in change:
            identity = {"member_id": member.member_id} | change
            yield Request(label, "LeaveGroup", {"group_id": group_id, "members": [identity]})

    yield Request(
        "by instance", "LeaveGroup", {"group_id": group_id, "members": [{"group_instance_id": instance_id}]}, version=3
    )
    yield Request("nobody", "LeaveGroup", {"group_id": group_id})
    yield Request("member", "LeaveGroup", {"group_id": group_id, "member_id": member.member_id}, version=0)

    yield Request("instance", "OffsetCommit", committing(topic, member, instance_id))
    impostor = member._replace(member_id=stranger)
    yield Request("stranger as the instance", "OffsetCommit", committing(topic, impostor, instance_id))

    for name in ("protocol_type", "protocol_name"):
        yield Request(f"other {name}", "SyncGroup", syncing(member, **{name: "other"}))
        yield Request(f"no {name}", "SyncGroup", syncing(member, **{name: None}))

    for version in (0, 6, 9):
        yield Request("member", "JoinGroup", joining(topic, group_id, member.member_id), version)
    yield Request("other protocol", "JoinGroup", joining(topic, group_id, "", "other"))
    yield Request("member with another protocol", "JoinGroup", joining(topic, group_id, member.member_id, "other"))
    yield Request("other type", "JoinGroup", joining(topic, group_id, protocol_type="connect"))
    yield Request("no protocols", "JoinGroup", joining(topic, group_id, protocols=[]))

    share_member = Member(group_id, probe.name(), JOIN_EPOCH)
    yield Request("new member", "ShareGroupHeartbeat", beating(share_member, subscribed_topic_names=["x"]))
    consumer = Member(group_id, probe.name(), JOIN_EPOCH)
    yield Request("new member", "ConsumerGroupHeartbeat", beating(consumer, missing(probe)))


def consumer_requests(probe: Probe, topic: Topic, member: Member) -> Iterator[Request]:
    yield from any_group_requests(probe, topic, member)

    api = "ConsumerGroupHeartbeat"
    instance_id = probe.name("static")
    successor = Member(member.group_id, probe.name(), JOIN_EPOCH)

    yield Request("member", api, beating(member))
    yield Request("full", api, beating(member, topic, [0, 1]))
    yield Request("full without partitions", api, beating(member, topic))
    yield Request("only the topics", api, beating(member, subscribed_topic_names=[topic.name]))
    yield Request("no partitions", api, beating(member, topic_partitions=[]))
    yield Request("no topics", api, beating(member, subscribed_topic_names=[]))

    yield Request("rejoin", api, beating(member._replace(epoch=JOIN_EPOCH), topic))
    yield Request(
        "rejoin as the instance", api, beating(member._replace(epoch=JOIN_EPOCH), topic, instance_id=instance_id)
    )
    yield Request("later epoch", api, beating(member._replace(epoch=member.epoch + 1)))
    yield Request("leave", api, beating(member._replace(epoch=LEAVE_EPOCH)))
    yield Request(
        "leave as the instance", api, beating(member._replace(epoch=STATIC_LEAVE_EPOCH), instance_id=instance_id)
    )

    yield Request("instance", api, beating(member, instance_id=instance_id))
    yield Request(
        "stranger as the instance", api, beating(successor._replace(epoch=member.epoch), instance_id=instance_id)
    )
    yield Request("new member", api, beating(successor, missing(probe)))
    yield Request("new member as the instance", api, beating(successor, topic, instance_id=instance_id))

    yield Request(
        "by instance", "LeaveGroup", {"group_id": member.group_id, "members": [{"group_instance_id": instance_id}]}
    )
    yield Request("new member", "ShareGroupHeartbeat", beating(successor, subscribed_topic_names=["x"]))


def each_request(
    create_group: Callable[[Probe, Topic], Member],
    requests: Callable[[Probe, Topic, Member], Iterator[Request]],
    describe_api: str,
    probe: Probe,
) -> None:
    """Send each request to a new group in the same state, and then describe the group or fetch its offsets."""
    topic = probe.topic(2)
    probe.topic(stem="other")
    placeholder = Member("", "", 0)
    request_count = len(list(requests(probe, topic, placeholder)))

    for number in range(request_count):
        probe.next_case()
        member = create_group(probe, topic)
        # The requests contain the member's ids, so they are built again for each group.
        label, api, fields, version = list(requests(probe, topic, member))[number]
        probe.ask(label, api, version, **fields)

        if api == "JoinGroup" and describe_api == "ConsumerGroupDescribe":
            # Kafka replaces an empty consumer group after it has refused the member.
            probe.wait_for_propagation()

        is_read_only = "Describe" in api or api == "OffsetFetch"
        if is_read_only:
            continue

        after_label = f"after {full_label(label, api, version)}"
        if api.startswith("Offset"):
            probe.ask(after_label, "OffsetFetch", **offsets_of(member.group_id))
        elif describe_api == "DescribeGroups":
            probe.ask(after_label, describe_api, groups=[member.group_id])
        else:
            probe.ask(after_label, describe_api, group_ids=[member.group_id])


# Histories: scenarios with a sequence of requests of their own


def classic_values(probe: Probe) -> None:
    """Join a classic group in each version, with unusual values, and as a static member that has restarted."""
    topic = probe.topic()
    for version in versions("JoinGroup"):
        group_id = probe.name()
        response = probe.ask("first", "JoinGroup", version, **joining(topic, group_id))
        if response.error_code:
            response = probe.ask("with its id", "JoinGroup", version, **joining(topic, group_id, response.member_id))
        member = Member(group_id, response.member_id, 1)
        probe.ask(f"after v{version}", "SyncGroup", min(version, 5), **syncing(member))
        probe.ask(f"after v{version}", "Heartbeat", min(version, 4), **as_member(member))

    for timeout_ms in (-1, 0, 5999, 6000, 1_800_000, 1_800_001):
        probe.next_case()
        probe.ask(f"session {timeout_ms}", "JoinGroup", **joining(topic, probe.name(), session_timeout_ms=timeout_ms))
    probe.ask("no type", "JoinGroup", **joining(topic, probe.name(), protocol_type=""))

    probe.ask("no group id", "OffsetCommit", **committing(topic, outsider_of("")))
    for label, api, fields, api_version in any_group_requests(probe, topic, Member("", probe.name("nobody"), 1)):
        if api not in ("OffsetCommit", "OffsetFetch"):
            probe.ask(f"no group id: {label}", api, api_version, **fields)

    for version in (5, 9):
        probe.next_case()
        member = classic_in("static", probe, topic)
        request = joining(topic, member.group_id, group_instance_id=probe.name("static"))
        probe.ask("restarted instance", "JoinGroup", version, **request)
        probe.ask("replaced instance", "JoinGroup", version, **request | {"member_id": member.member_id})


def committed_offsets(probe: Probe) -> None:
    """Commit, fetch and delete offsets as an outsider, in each version and with unusual values."""
    topic = probe.topic(2)
    outsider = outsider_of(probe.name())
    for version in versions("OffsetCommit"):
        request = committing(
            topic, outsider, committed_offset=version, committed_leader_epoch=0, committed_metadata="m"
        )
        probe.ask("valid", "OffsetCommit", version, **request)
        probe.ask("unknown topic", "OffsetCommit", version, **committing(missing(probe), outsider))

    selection = [topic.with_(partition_indexes=[0, 1, 2, -1]), missing(probe).with_(partition_indexes=[0])]
    for version in versions("OffsetFetch"):
        for label, topics in {"some": selection, "none": [], "all": None}.items():
            # A request for all topics is possible from version 2 on.
            if topics is not None or version > 1:
                fields = {"group_id": outsider.group_id, "topics": topics}
                probe.ask(label, "OffsetFetch", version, **fields, groups=[fields])

    unusual_values: dict[str, list[Any]] = {
        "committed_offset": [-2, -1, 2**63 - 1],
        "partition_index": [-1, 2],
        "committed_leader_epoch": [-2, 7],
        "committed_metadata": [None, "m" * (MAX_METADATA_BYTES + 1)],
    }
    for name, values in unusual_values.items():
        for value in values:
            label = f"{name} {str(value)[:20]}"
            probe.ask(label, "OffsetCommit", **committing(topic, outsider, None, **{name: value}))
            probe.ask(label, "OffsetFetch", **offsets_of(outsider.group_id))
    request = committing(topic, outsider, committed_metadata="m" * MAX_METADATA_BYTES)
    probe.ask("longest metadata", "OffsetCommit", **request)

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
    """List groups that are in various states, with and without filters."""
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
    """Join a consumer group with an unusual value in one field at a time, and with regular expressions."""
    api = "ConsumerGroupHeartbeat"
    topic = probe.topic(2, "shop.orders.v1")

    changes: list[Fields] = [
        {"member_id": ""},
        {"member_epoch": -3},
        {"member_epoch": -2},
        {"instance_id": ""},
        {"rack_id": ""},
        {"rack_id": "rack"},
        {"rebalance_timeout_ms": -1},
        {"rebalance_timeout_ms": 0},
        {"topic_partitions": None},
        {"topic_partitions": [topic.with_(partitions=[0])]},
        {"subscribed_topic_names": None},
        {"group_id": " "},
        {"subscribed_topic_names": []},
        {"subscribed_topic_names": ["a b"]},
        {"server_assignor": "range"},
        {"server_assignor": "uniform"},
        {"server_assignor": "other"},
        {"server_assignor": ""},
        {"member_id": " "},
        {"subscribed_topic_regex": "("},
        {"subscribed_topic_regex": "(?=a)"},
        {"subscribed_topic_regex": ""},
    ]
    for number, change in enumerate(changes):
        probe.next_case()
        member = Member(probe.name(), probe.name(), JOIN_EPOCH)
        ((name, value),) = change.items()
        # The label must not contain the topic's name and id, which differ between runs.
        has_topic = name == "topic_partitions" and value is not None
        description = "listed" if has_topic else repr(value)
        label = f"{number}: {name} {description}"
        probe.ask(label, api, **beating(member, topic) | change)
        probe.ask(label, "ConsumerGroupDescribe", group_ids=[member.group_id])
    probe.ask("no member id", api, 0, **beating(Member(probe.name(), "", JOIN_EPOCH), topic))

    name_prefix = probe.name("x").removesuffix("x")
    patterns = (r"[a-z]+\.[a-z]+\.v[0-9]+$", r"(shop|bank)\..*\.v[0-9]+", r"(\w+\.){2}v\d{1,3}")
    for number, pattern in enumerate(patterns):
        member = Member(probe.name(), probe.name(), JOIN_EPOCH)
        request = beating(member, topic, subscribed_topic_names=[], subscribed_topic_regex=name_prefix + pattern)
        response = probe.call(api, until=_has_partitions_or_error, **request)
        probe.keep(f"assignment of pattern {number}", api, None, response.assignment)


def _has_partitions_or_error(response: ConsumerGroupHeartbeatResponse) -> bool:
    if response.error_code:
        return True
    return response.assignment is not None and bool(response.assignment.topic_partitions)


class _PatternMember:
    """A member of a consumer group that subscribes to a regular expression, and accepts every assignment."""

    def __init__(self, probe: Probe, group_id: str, pattern: str) -> None:
        self._probe = probe
        self._member = Member(group_id, probe.name(), JOIN_EPOCH)
        self._pattern = pattern
        self.partitions: Partitions = set()

    def send_heartbeat(self) -> Partitions:
        """Report the member's partitions, adopt those in the response, and return the ones that were revoked."""
        entries = []
        for topic_id in {topic_id for topic_id, _ in self.partitions}:
            numbers = [number for other_id, number in self.partitions if other_id == topic_id]
            entries.append({"topic_id": topic_id, "partitions": numbers})

        request = beating(self._member, subscribed_topic_regex=self._pattern, topic_partitions=entries)
        response = self._probe.call("ConsumerGroupHeartbeat", **request, rebalance_timeout_ms=60_000)
        self._member = self._member._replace(epoch=response.member_epoch)

        previous_partitions = self.partitions
        self.partitions = set()
        for entry in response.assignment.topic_partitions:
            self.partitions.update((entry.topic_id, number) for number in entry.partitions)
        return previous_partitions - self.partitions


def new_matching_topics(probe: Probe) -> None:
    """Two members have patterns that match a new topic. Each gets half of it, and nothing is revoked."""
    partitions_per_topic = 4
    for kind, suffixes in {"same": (".*", ".*"), "overlapping": (".*", "[0-9]")}.items():
        group_id = probe.name()
        members = [_PatternMember(probe, group_id, probe.name(kind) + suffix) for suffix in suffixes]

        for number in range(3):
            probe.topic(partitions_per_topic, f"{kind}{number}")
            fair_share = (number + 1) * partitions_per_topic // len(members)

            # The members take turns, and they also alternate in who is the first after a new topic.
            revoked_count = 0
            for turn in range(number, number + MAX_HEARTBEATS):
                revoked_partitions = members[turn % len(members)].send_heartbeat()
                # With the first topic, the members are still joining, which may revoke partitions.
                if number > 0:
                    revoked_count += len(revoked_partitions)
                if all(len(member.partitions) == fair_share for member in members):
                    break
                # Kafka resolves a group's patterns at most every ten seconds.
                probe.wait_for_propagation()

            partition_counts = [len(member.partitions) for member in members]
            label = f"{kind} patterns, topic {number}: partitions of each, and revoked"
            probe.keep(label, "ConsumerGroupHeartbeat", None, str([*partition_counts, revoked_count]))


def lost_heartbeats(probe: Probe) -> None:
    """A response with a new partition is lost, and the member sends each kind of heartbeat at its old epoch."""
    api = "ConsumerGroupHeartbeat"
    for label in ("full", "only partitions", "nothing", "foreign partitions", "commit"):
        topic = probe.topic(2)
        member = consumer_in("stable", probe, topic)
        probe.call("CreatePartitions", topics=[topic.with_(count=3, assignments=None)], timeout_ms=30_000)
        probe.wait(1)
        probe.ask(f"{label}: lost", api, until=_has_partitions_or_error, **beating(member))

        if label == "commit":
            for number in (0, 2):
                probe.ask(f"partition {number}", "OffsetCommit", **committing(topic, member, partition_index=number))
            request = offsets_of(member.group_id, member_id=member.member_id, member_epoch=member.epoch)
            probe.ask("old epoch", "OffsetFetch", **request)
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
    api = "ConsumerGroupHeartbeat"
    topic = probe.topic(2)
    first = consumer_in("stable", probe, topic)
    second = Member(first.group_id, probe.name(), JOIN_EPOCH)
    response = probe.ask("second joins", api, **beating(second, topic))
    second = second._replace(epoch=response.member_epoch)

    response = probe.ask("first must revoke", api, **beating(first))
    remaining_partitions = response.assignment.topic_partitions[0].partitions
    probe.ask("revoking", "ConsumerGroupDescribe", group_ids=[first.group_id])

    probe.ask("that response was lost", api, **beating(first, topic, [0, 1]))
    probe.ask("second waits", api, **beating(second))

    request = beating(first, topic_partitions=[topic.with_(partitions=remaining_partitions)])
    probe.ask("first has revoked", api, **request)
    probe.ask("second gets it", api, **beating(second))
    probe.ask("stable", "ConsumerGroupDescribe", group_ids=[first.group_id])


def assignment_epochs(probe: Probe) -> None:
    """A member gets a partition in its second epoch, and commits at each of its three epochs (KIP-1251)."""
    api = "ConsumerGroupHeartbeat"
    topic = probe.topic(2)
    # `first`, `second` and `third` are the same member, at each of its epochs.
    first = consumer_in("stable", probe, topic)

    probe.call("CreatePartitions", topics=[topic.with_(count=3, assignments=None)], timeout_ms=30_000)
    probe.wait(1)
    response = probe.call(api, until=_has_partitions_or_error, **beating(first))
    second = first._replace(epoch=response.member_epoch)
    probe.call(api, **beating(second, topic, [0, 1, 2], rack_id="rack"))

    # A member with another subscription starts the third epoch, without moving a partition.
    newcomer = Member(first.group_id, probe.name(), JOIN_EPOCH)
    probe.call(api, **beating(newcomer, missing(probe)))
    probe.ask("before its heartbeat", "ListGroups")

    response = probe.call(api, **beating(second))
    third = first._replace(epoch=response.member_epoch)
    probe.call(api, **beating(third))
    probe.ask("after its heartbeat", "ListGroups")
    probe.ask("after its heartbeat", "ConsumerGroupDescribe", group_ids=[first.group_id])

    for label, member in {"first": first, "second": second, "third": third}.items():
        for numbers in ([0], [2], [0, 2]):
            topics = [topic.with_(partitions=[{"partition_index": number} for number in numbers])]
            request = committing(topic, member) | {"topics": topics}
            probe.ask(f"{numbers} at the {label} epoch", "OffsetCommit", **request)

    consumer_in("away", probe, topic)
    probe.ask("a static member is away", "ListGroups", states_filter=["Reconciling"])


def expired_sessions(probe: Probe) -> None:
    """Members in each state stay silent beyond their session timeout: 40 s if classic, and otherwise 45 s."""
    topic = probe.topic(2)
    classic = {
        state: classic_in(state, probe, topic) for state in ("pending", "completing", "stable", "static", "preparing")
    }
    consumer = {state: consumer_in(state, probe, topic) for state in ("stable", "static", "away", "revoking")}

    for label, seconds in (("before", 30), ("after", 22)):
        probe.wait(seconds)
        probe.ask(label, "DescribeGroups", groups=[member.group_id for member in classic.values()])
        probe.ask(label, "ConsumerGroupDescribe", group_ids=[member.group_id for member in consumer.values()])
    response = probe.receive("JoinGroup", 3, on=classic["preparing"].group_id)
    probe.keep("the other member expired", "JoinGroup", 3, response)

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
    **{scenario.__name__: scenario for scenario in HISTORIES},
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
