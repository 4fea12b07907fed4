"""Scenarios of share groups: membership, share sessions, and each acknowledgement in each state of a record."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from tests.kit.differential import groups
from tests.kit.differential.groups import Member, Request, beating, offsets_of
from tests.kit.differential.logs import missing, producing
from tests.kit.differential.probe import Fields, Probe, Topic, batch

Acknowledged = tuple[int, int, Sequence[int]]
"""The first and the last offset, and the acknowledge types."""
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)


def member_in(state: str, probe: Probe, topic: Topic, group_id: str = "") -> Member:
    member = Member(group_id or probe.name(), probe.name(), 0)
    response = probe.call(
        "ShareGroupHeartbeat", **beating(member, subscribed_topic_names=[topic.name]),
        until=lambda response: response.assignment and response.assignment.topic_partitions,
    )  # fmt: skip
    if state == "empty":
        probe.call("ShareGroupHeartbeat", **beating(member._replace(epoch=-1)))
    return member._replace(epoch=response.member_epoch)


class Session:
    """A member's share session, on a connection of its own."""

    def __init__(self, probe: Probe, topic: Topic, group_id: str = "") -> None:
        self.probe, self.topic, self.epoch = probe, topic, 0
        self.member = member_in("stable", probe, topic, group_id)
        probe.call("ShareFetch", **self.fetching())
        probe.wait_for_propagation()

    def acknowledging(self, *batches: Acknowledged, partition: int = 0, **fields: Any) -> Fields:
        listed = [
            {"first_offset": first, "last_offset": last, "acknowledge_types": types} for first, last, types in batches
        ]
        topics = [self.topic.with_(partitions=[{"partition_index": partition, "acknowledgement_batches": listed}])]
        self.epoch += 1
        return {
            "on": self.member.member_id, "group_id": self.member.group_id, "member_id": self.member.member_id,
            "share_session_epoch": self.epoch - 1, "topics": topics,
        } | fields  # fmt: skip

    def fetching(self, *batches: Acknowledged, **fields: Any) -> Fields:
        return self.acknowledging(*batches, **{"max_records": 500, "batch_size": 500} | fields)


def with_records(probe: Probe, *counts: int) -> Session:
    session = Session(probe, probe.topic())
    for count in counts:
        probe.call("Produce", **producing(session.topic, batch(count)))
    return session


def holding(probe: Probe) -> Session:
    """Return a session that has acquired offsets 0 to 3."""
    session = with_records(probe, 4)
    probe.call("ShareFetch", **session.fetching())
    return session


def share_requests(probe: Probe, topic: Topic, member: Member) -> Iterator[Request]:
    yield from groups.any_group_requests(probe, topic, member)
    api = "ShareGroupHeartbeat"
    yield "member", api, None, beating(member)
    yield "full", api, None, beating(member, subscribed_topic_names=[topic.name])
    yield "other topic", api, None, beating(member, subscribed_topic_names=[probe.name("missing")])
    yield "rejoin", api, None, beating(member._replace(epoch=0), subscribed_topic_names=[topic.name])
    yield "later epoch", api, None, beating(member._replace(epoch=member.epoch + 1))
    yield "leave", api, None, beating(member._replace(epoch=-1))
    yield "new member", "ConsumerGroupHeartbeat", None, beating(Member(member.group_id, probe.name(), 0), topic)


def share_values(probe: Probe) -> None:
    topic = probe.topic()
    changes: list[Fields] = [
        {"member_id": ""}, {"member_epoch": -2}, {"rack_id": ""}, {"group_id": " "}, {"subscribed_topic_names": None},
        {"subscribed_topic_names": []}, {"subscribed_topic_names": ["a b"]},
    ]  # fmt: skip
    for change in changes:
        probe.next_case()
        request = beating(Member(probe.name(), probe.name(), 0), subscribed_topic_names=[topic.name])
        probe.ask(str(change), "ShareGroupHeartbeat", **request | change)
    member_in("empty", probe, topic)
    probe.ask("share groups", "ListGroups", types_filter=["share"])
    for state in ("unknown", "stable", "empty"):
        group_id = probe.name() if state == "unknown" else member_in(state, probe, topic).group_id
        for kind, one, number in (("valid", topic, 0), ("partition", topic, 3), ("topic", missing(probe), 0)):
            label = f"{state} group: {kind}"
            topics = [one.with_(partitions=[{"partition_index": number}])]
            probe.ask(label, "AlterShareGroupOffsets", group_id=group_id, topics=topics)
            probe.ask(
                label, "DescribeShareGroupOffsets", **offsets_of(group_id, topics=[one.with_(partitions=[number])])
            )
        probe.ask(state, "DeleteShareGroupOffsets", group_id=group_id, topics=[topic.with_(), missing(probe).with_()])
        probe.ask(f"{state} group: deleted", "DescribeShareGroupOffsets", 0, **offsets_of(group_id))


def share_sessions(probe: Probe) -> None:
    topic = probe.topic()
    changes: list[Fields] = [
        {},
        *({"share_session_epoch": epoch} for epoch in (-2, -1, 0, 5)),
        {"member_id": "stranger"},
        {"member_id": ""},
        {"member_id": None},
        {"group_id": ""},
        {"group_id": None},
        {"topics": []},
        {"partition": 3},
        {"is_renew_ack": True},
    ]
    for api in ("ShareFetch", "ShareAcknowledge"):
        for change in changes:
            session = Session(probe, topic)
            request = session.fetching if api == "ShareFetch" else session.acknowledging
            probe.ask(str(change), api, **request(**change))
            probe.ask(f"after {api} {change}", "ShareFetch", **session.fetching())
        session = Session(probe, topic)
        request = session.fetching if api == "ShareFetch" else session.acknowledging
        probe.ask("valid", api, 1, **request())
        session.topic = missing(probe)
        probe.ask("unknown topic", api, **request((0, 0, [ACCEPT])))
        probe.ask("acknowledging in a new session", api, **request((0, 0, [ACCEPT]), share_session_epoch=0))


def acknowledgements(api: str, probe: Probe) -> None:
    cases: list[list[Acknowledged]] = [
        *[list[Acknowledged]([(0, 3, [kind])]) for kind in (-1, GAP, ACCEPT, RELEASE, REJECT, RENEW, 5)],
        [(0, 3, [ACCEPT, RELEASE, RELEASE, REJECT])], [(1, 2, [RELEASE])], [(0, 3, [])], [(0, 3, [ACCEPT, ACCEPT])],
        [(3, 0, [ACCEPT])], [(2, 9, [RELEASE])], [(7, 9, [ACCEPT])], [(0, 2, [ACCEPT]), (1, 3, [ACCEPT])],
        [(2, 3, [ACCEPT]), (0, 1, [ACCEPT])], [(0, 1, [RELEASE]), (7, 9, [ACCEPT])],
    ]  # fmt: skip
    for case in cases:
        session = holding(probe)
        request = session.fetching if api == "ShareFetch" else session.acknowledging
        if api == "ShareFetch" and any(RELEASE in types for _, _, types in case):
            continue  # in Kafka, the fetch races with the release
        probe.ask(str(case), api, **request(*case))
        probe.ask(f"after {case}", "ShareFetch", **session.fetching())


def record_states(probe: Probe) -> None:
    for first in (ACCEPT, RELEASE, REJECT):
        for second in (ACCEPT, RELEASE):
            for last in (1, 3):
                session = holding(probe)
                probe.call("ShareAcknowledge", **session.acknowledging((0, last, [first])))
                label = f"type {second} after {first} up to {last}"
                probe.ask(label, "ShareAcknowledge", **session.acknowledging((0, last, [second])))
    session = holding(probe)
    other = Session(probe, session.topic, session.member.group_id)
    probe.ask("another member's records", "ShareAcknowledge", **other.acknowledging((0, 3, [ACCEPT])))
    probe.ask("renew", "ShareAcknowledge", **session.acknowledging((0, 3, [RENEW]), is_renew_ack=True))
    probe.ask("renew", "ShareAcknowledge", 1, **session.acknowledging((0, 3, [RENEW])))
    renewal = session.fetching((0, 3, [RENEW]), is_renew_ack=True, max_records=0, max_bytes=0, batch_size=0)
    probe.ask("renew", "ShareFetch", **renewal)
    lost = session.fetching((0, 0, [ACCEPT]))
    probe.ask("the response is lost", "ShareFetch", **lost)
    probe.ask("retry", "ShareFetch", **lost)
    probe.ask("close", "ShareAcknowledge", **session.acknowledging((1, 1, [ACCEPT]), share_session_epoch=-1))
    probe.wait_for_propagation()
    probe.ask("the records of a closed session", "ShareFetch", **other.fetching())


def redelivery(probe: Probe) -> None:
    session = with_records(probe, 20)
    for number in range(16):
        found = probe.ask(f"fetch {number}", "ShareFetch", **session.fetching())
        held = [each for topic in found.responses for one in topic.partitions for each in one.acquired_records]
        if held:
            probe.call(
                "ShareAcknowledge",
                **session.acknowledging(*((one.first_offset, one.last_offset, [RELEASE]) for one in held)),
            )
    for mode in (0, 1):
        for name, value in (("max_records", 1), ("max_records", 4), ("batch_size", 3), ("max_bytes", 1)):
            session = with_records(probe, 3, 3, 3)
            probe.ask(
                f"mode {mode}, {name} {value}",
                "ShareFetch",
                **session.fetching(share_acquire_mode=mode, **{name: value}),
            )


def share_progress(probe: Probe) -> None:
    """The start offset after each step of a member, whole batches after a release, and the epochs of two members."""
    session = with_records(probe, 3, 3)
    first = session.member

    def describe(label: str) -> None:
        probe.wait_for_propagation()
        probe.ask(label, "DescribeShareGroupOffsets", **offsets_of(first.group_id))

    describe("empty fetch")
    probe.call("ShareFetch", **session.fetching())
    describe("acquired")
    probe.call("ShareAcknowledge", **session.acknowledging((0, 2, [RELEASE, ACCEPT, RELEASE]), (3, 5, [ACCEPT])))
    describe("acknowledged")
    probe.ask("rest of a batch", "ShareFetch", **session.fetching(max_records=1))
    second = member_in("stable", probe, session.topic, first.group_id)
    probe.ask("another member joined", "ShareGroupDescribe", group_ids=[first.group_id])
    for label in ("another member joined", "that response was lost"):
        probe.ask(label, "ShareGroupHeartbeat", **beating(first))
    probe.call("ShareGroupHeartbeat", **beating(second._replace(epoch=-1)))
    probe.ask("it left", "ShareGroupHeartbeat", **beating(first._replace(epoch=second.epoch)))


def expired_locks(probe: Probe) -> None:
    late, renewing = holding(probe), holding(probe)
    probe.wait(20)
    probe.call("ShareAcknowledge", **renewing.acknowledging((0, 1, [RENEW]), is_renew_ack=True))
    probe.ask("still locked", "ShareFetch", **late.fetching())
    probe.wait(15)
    probe.ask("too late", "ShareAcknowledge", **late.acknowledging((0, 3, [ACCEPT])))
    probe.ask("expired", "ShareFetch", **late.fetching())
    probe.ask("partly renewed", "ShareFetch", **renewing.fetching())
    probe.ask("in flight", "DescribeShareGroupOffsets", **offsets_of(late.member.group_id))
    silent = member_in("stable", probe, late.topic)
    probe.wait(50)
    probe.call("ShareGroupDescribe", group_ids=[silent.group_id], until=lambda response: not response.groups[0].members)
    probe.ask("expired", "ShareGroupHeartbeat", **beating(silent))


SCENARIOS: dict[str, Callable[[Probe], None]] = {
    **{one.__name__: one for one in (share_values, share_sessions, record_states, redelivery, expired_locks)},
    "share_progress": share_progress,
    "acknowledgements": partial(acknowledgements, "ShareAcknowledge"),
    "acknowledgements_in_fetches": partial(acknowledgements, "ShareFetch"),
    **{
        f"share_in_{state}": partial(
            groups.each_request, partial(member_in, state), share_requests, "ShareGroupDescribe"
        )
        for state in ("stable", "empty")
    },
}
