"""Scenarios of share groups: membership, share sessions, and each acknowledgement in each state of a record."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from tests.kit.differential import groups
from tests.kit.differential.constants import JOIN_EPOCH, LEAVE_EPOCH
from tests.kit.differential.groups import Member, beating, offsets_of
from tests.kit.differential.logs import missing, producing
from tests.kit.differential.probe import Fields, Probe, Request, Topic, batch

AcknowledgementBatch = tuple[int, int, Sequence[int]]
"""The first and the last offset, and either one acknowledge type for all these records, or one for each."""

# The acknowledge types.
GAP = 0
ACCEPT = 1
RELEASE = 2
REJECT = 3
RENEW = 4

# The acquire modes of ShareFetch (KIP-1206).
BATCH_OPTIMIZED = 0
RECORD_LIMIT = 1


def member_in(state: str, probe: Probe, topic: Topic, group_id: str = "") -> Member:
    """Join a share group, by default a new one, and return the member once it has partitions.

    `state` is "stable", or "empty" to make the member leave again.
    """
    member = Member(group_id or probe.name(), probe.name(), JOIN_EPOCH)
    response = probe.call(
        "ShareGroupHeartbeat",
        **beating(member, subscribed_topic_names=[topic.name]),
        until=lambda response: response.assignment and response.assignment.topic_partitions,
    )

    if state == "empty":
        probe.call("ShareGroupHeartbeat", **beating(member._replace(epoch=LEAVE_EPOCH)))
    return member._replace(epoch=response.member_epoch)


class Session:
    """A member's share session, on a connection of its own."""

    def __init__(self, probe: Probe, topic: Topic, group_id: str = "") -> None:
        self.probe = probe
        self.topic = topic
        self.epoch = 0
        """The session epoch of the next request. The first fetch, with epoch 0, opens the session."""
        self.member = member_in("stable", probe, topic, group_id)
        probe.call("ShareFetch", **self.fetching())
        probe.wait_for_propagation()

    def acknowledging(self, *batches: AcknowledgementBatch, partition: int = 0, **fields: Any) -> Fields:
        """Return the fields of a ShareAcknowledge request, and advance the session's epoch."""
        epoch = self.epoch
        self.epoch += 1

        entries = [
            {"first_offset": first, "last_offset": last, "acknowledge_types": types} for first, last, types in batches
        ]
        topics = [self.topic.with_(partitions=[{"partition_index": partition, "acknowledgement_batches": entries}])]
        return {
            "on": self.member.member_id,  # The probe takes this as the name of the connection.
            "group_id": self.member.group_id,
            "member_id": self.member.member_id,
            "share_session_epoch": epoch,
            "topics": topics,
            **fields,
        }

    def fetching(self, *batches: AcknowledgementBatch, **fields: Any) -> Fields:
        """Return the fields of a ShareFetch request, and advance the session's epoch."""
        fields.setdefault("max_records", 500)
        fields.setdefault("batch_size", 500)
        return self.acknowledging(*batches, **fields)


def with_records(probe: Probe, *counts: int) -> Session:
    """Return a session on a new topic, which has a batch with each of these numbers of records."""
    # The session comes first, because a share group in Kafka starts at the end of the log.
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
    yield Request("member", api, beating(member))
    yield Request("full", api, beating(member, subscribed_topic_names=[topic.name]))
    yield Request("other topic", api, beating(member, subscribed_topic_names=[probe.name("missing")]))
    yield Request("rejoin", api, beating(member._replace(epoch=JOIN_EPOCH), subscribed_topic_names=[topic.name]))
    yield Request("later epoch", api, beating(member._replace(epoch=member.epoch + 1)))
    yield Request("leave", api, beating(member._replace(epoch=LEAVE_EPOCH)))
    yield Request(
        "new member", "ConsumerGroupHeartbeat", beating(Member(member.group_id, probe.name(), JOIN_EPOCH), topic)
    )


def share_values(probe: Probe) -> None:
    """Join with an unusual value in one field at a time. Alter and delete the offsets of groups in each state."""
    topic = probe.topic()
    changes: list[Fields] = [
        {"member_id": ""},
        {"member_epoch": -2},
        {"rack_id": ""},
        {"group_id": " "},
        {"subscribed_topic_names": None},
        {"subscribed_topic_names": []},
        {"subscribed_topic_names": ["a b"]},
    ]
    for change in changes:
        probe.next_case()
        request = beating(Member(probe.name(), probe.name(), JOIN_EPOCH), subscribed_topic_names=[topic.name])
        probe.ask(str(change), "ShareGroupHeartbeat", **request | change)

    member_in("empty", probe, topic)
    probe.ask("share groups", "ListGroups", types_filter=["share"])

    for state in ("unknown", "stable", "empty"):
        group_id = probe.name() if state == "unknown" else member_in(state, probe, topic).group_id
        for kind, target, partition in (("valid", topic, 0), ("partition", topic, 3), ("topic", missing(probe), 0)):
            label = f"{state} group: {kind}"
            topics = [target.with_(partitions=[{"partition_index": partition}])]
            probe.ask(label, "AlterShareGroupOffsets", group_id=group_id, topics=topics)
            request = offsets_of(group_id, topics=[target.with_(partitions=[partition])])
            probe.ask(label, "DescribeShareGroupOffsets", **request)
        probe.ask(state, "DeleteShareGroupOffsets", group_id=group_id, topics=[topic.with_(), missing(probe).with_()])
        probe.ask(f"{state} group: deleted", "DescribeShareGroupOffsets", 0, **offsets_of(group_id))


def share_sessions(probe: Probe) -> None:
    """Send a request with an unusual value in one field at a time, and find out whether the session survives."""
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
            build_request = session.fetching if api == "ShareFetch" else session.acknowledging
            probe.ask(str(change), api, **build_request(**change))
            probe.ask(f"after {api} {change}", "ShareFetch", **session.fetching())

        session = Session(probe, topic)
        build_request = session.fetching if api == "ShareFetch" else session.acknowledging
        probe.ask("valid", api, 1, **build_request())
        session.topic = missing(probe)
        probe.ask("unknown topic", api, **build_request((0, 0, [ACCEPT])))
        probe.ask("acknowledging in a new session", api, **build_request((0, 0, [ACCEPT]), share_session_epoch=0))


def acknowledgements(api: str, probe: Probe) -> None:
    """Acknowledge offsets 0 to 3 through `api` in valid and invalid ways, and fetch what is available afterward."""
    cases: list[list[AcknowledgementBatch]] = [
        [(0, 3, [-1])],
        [(0, 3, [GAP])],
        [(0, 3, [ACCEPT])],
        [(0, 3, [RELEASE])],
        [(0, 3, [REJECT])],
        [(0, 3, [RENEW])],
        [(0, 3, [RENEW + 1])],
        [(0, 3, [ACCEPT, RELEASE, RELEASE, REJECT])],
        [(1, 2, [RELEASE])],
        [(0, 3, [])],
        [(0, 3, [ACCEPT, ACCEPT])],
        [(3, 0, [ACCEPT])],
        [(2, 9, [RELEASE])],
        [(7, 9, [ACCEPT])],
        [(0, 2, [ACCEPT]), (1, 3, [ACCEPT])],
        [(2, 3, [ACCEPT]), (0, 1, [ACCEPT])],
        [(0, 1, [RELEASE]), (7, 9, [ACCEPT])],
    ]

    for case in cases:
        session = holding(probe)
        build_request = session.fetching if api == "ShareFetch" else session.acknowledging
        if api == "ShareFetch" and any(RELEASE in types for _, _, types in case):
            # In Kafka, the fetch races with the release, so the response varies.
            continue
        probe.ask(str(case), api, **build_request(*case))
        probe.ask(f"after {case}", "ShareFetch", **session.fetching())


def record_states(probe: Probe) -> None:
    """Acknowledge records twice or as another member, renew their locks, and close the session that holds them."""
    for first_type in (ACCEPT, RELEASE, REJECT):
        for second_type in (ACCEPT, RELEASE):
            for last_offset in (1, 3):
                session = holding(probe)
                probe.call("ShareAcknowledge", **session.acknowledging((0, last_offset, [first_type])))
                label = f"type {second_type} after {first_type} up to {last_offset}"
                probe.ask(label, "ShareAcknowledge", **session.acknowledging((0, last_offset, [second_type])))

    session = holding(probe)
    other = Session(probe, session.topic, session.member.group_id)
    probe.ask("another member's records", "ShareAcknowledge", **other.acknowledging((0, 3, [ACCEPT])))

    probe.ask("renew", "ShareAcknowledge", **session.acknowledging((0, 3, [RENEW]), is_renew_ack=True))
    probe.ask("renew", "ShareAcknowledge", 1, **session.acknowledging((0, 3, [RENEW])))
    renewal = session.fetching((0, 3, [RENEW]), is_renew_ack=True, max_records=0, max_bytes=0, batch_size=0)
    probe.ask("renew", "ShareFetch", **renewal)

    request = session.fetching((0, 0, [ACCEPT]))
    probe.ask("the response is lost", "ShareFetch", **request)
    probe.ask("retry", "ShareFetch", **request)

    probe.ask("close", "ShareAcknowledge", **session.acknowledging((1, 1, [ACCEPT]), share_session_epoch=-1))
    probe.wait_for_propagation()
    probe.ask("the records of a closed session", "ShareFetch", **other.fetching())


def redelivery(probe: Probe) -> None:
    """Fetch and release records again and again. Then fetch with small limits, in each acquire mode."""
    session = with_records(probe, 20)
    for number in range(16):
        response = probe.ask(f"fetch {number}", "ShareFetch", **session.fetching())
        acquired_ranges = []
        for topic in response.responses:
            for partition in topic.partitions:
                acquired_ranges += partition.acquired_records
        if acquired_ranges:
            releases = [(records.first_offset, records.last_offset, [RELEASE]) for records in acquired_ranges]
            probe.call("ShareAcknowledge", **session.acknowledging(*releases))

    for mode in (BATCH_OPTIMIZED, RECORD_LIMIT):
        for name, value in (("max_records", 1), ("max_records", 4), ("batch_size", 3), ("max_bytes", 1)):
            session = with_records(probe, 3, 3, 3)
            request = session.fetching(share_acquire_mode=mode, **{name: value})
            probe.ask(f"mode {mode}, {name} {value}", "ShareFetch", **request)


def share_progress(probe: Probe) -> None:
    """Compare the start offset after each request, the fetch of a partly released batch, and two members' epochs."""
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

    probe.call("ShareGroupHeartbeat", **beating(second._replace(epoch=LEAVE_EPOCH)))
    probe.ask("it left", "ShareGroupHeartbeat", **beating(first._replace(epoch=second.epoch)))


def expired_locks(probe: Probe) -> None:
    """Let record locks expire, which takes 30 s unless they are renewed. Then let a member's session expire."""
    late = holding(probe)
    renewing = holding(probe)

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
    **{
        scenario.__name__: scenario
        for scenario in (share_values, share_sessions, record_states, redelivery, expired_locks)
    },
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
