"""Scenarios of transactions: each request in each state, in both versions of the protocol (KIP-98, KIP-890)."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from typing import Any, NamedTuple

from tests.kit.differential import groups
from tests.kit.differential.groups import Request, offsets_of
from tests.kit.differential.logs import fetching, listing, missing, producing
from tests.kit.differential.probe import Fields, Probe, Topic, batch, versions

TIMEOUT_MS = 600_000


class Producer(NamedTuple):
    transactional_id: str
    producer_id: int
    producer_epoch: int

    def adding(self, topic: Topic, *partitions: int) -> Fields:
        fields = self._asdict() | {"topics": [topic.with_(partitions=partitions)]}
        return {f"v3_and_below_{name}": value for name, value in fields.items()}

    def producing(self, topic: Topic, partition: int, sequence: int = 0, attributes: int = 0x10) -> Fields:
        records = batch(1, (self.producer_id, self.producer_epoch), sequence, attributes=attributes)
        return producing(topic, records, partition, transactional_id=self.transactional_id)

    def committing(self, topic: Topic, group_id: str = "", **fields: Any) -> Fields:
        topics = [topic.with_(partitions=[{"committed_offset": 5}])]
        return self._asdict() | {"group_id": group_id or self.transactional_id, "topics": topics} | fields


def described(probe: Probe, name: str) -> Any:
    """Describe a transaction, once Kafka has written its markers."""
    return probe.call(
        "DescribeTransactions", transactional_ids=[name],
        until=lambda response: not response.transaction_states[0].transaction_state.startswith("Prepare"),
    )  # fmt: skip


def producer_in(
    state: str, is_new: bool, probe: Probe, topic: Topic, partition: int, timeout_ms: int = TIMEOUT_MS
) -> Producer:
    """Return a producer as it was before its last response."""
    name = probe.name()
    if state == "unknown":
        return Producer(name, 2**40, 0)
    claim: Fields = {"transactional_id": name, "transaction_timeout_ms": timeout_ms}
    claimed = probe.call("InitProducerId", **claim)
    producer = Producer(name, claimed.producer_id, claimed.producer_epoch)
    if state != "empty":
        if not is_new:
            probe.call("AddPartitionsToTxn", 3, **producer.adding(topic, partition))
        probe.call("Produce", 12 if is_new else 11, **producer.producing(topic, partition))
    if state in ("committed", "aborted"):
        probe.call("EndTxn", 5 if is_new else 4, **producer._asdict(), committed=state == "committed")
    if state == "fenced":
        probe.call("InitProducerId", **claim)
    described(probe, name)
    return producer


def requests(is_new: bool, topic: Topic, partition: int, producer: Producer, sequence: int) -> Iterator[Request]:
    senders = {
        "": producer,
        "next epoch": producer._replace(producer_epoch=producer.producer_epoch + 1),
        "later epoch": producer._replace(producer_epoch=producer.producer_epoch + 5),
        "other producer": producer._replace(producer_id=2**41),
    }
    for label, one in senders.items():
        fields = one._asdict()
        first = sequence if one is producer else 0
        yield label, "Produce", 12 if is_new else 11, one.producing(topic, partition, first)
        yield label, "TxnOffsetCommit", 5 if is_new else 4, one.committing(topic)
        for version in (5,) if is_new else (1, 4):
            yield f"commit {label}", "EndTxn", version, fields | {"committed": True}
            yield f"abort {label}", "EndTxn", version, fields | {"committed": False}
        for version in (5,) if is_new else (3,):
            yield label, "InitProducerId", version, fields | {"transaction_timeout_ms": TIMEOUT_MS}
        for version in () if is_new else (1, 3):
            yield label, "AddPartitionsToTxn", version, one.adding(topic, partition)
            yield label, "AddOffsetsToTxn", version, fields | {"group_id": one.transactional_id}
    yield "retry", "Produce", 12 if is_new else 11, producer.producing(topic, partition)
    yield "outside of the transaction", "Produce", 11, producer.producing(topic, partition, sequence, 0)
    yield "new producer", "InitProducerId", 5, {"transactional_id": producer[0], "transaction_timeout_ms": 5000}


def each_request(state: str, is_new: bool, probe: Probe) -> None:
    """Send each request for a new transactional id in the same state, and describe it afterward."""
    count = len(list(requests(is_new, missing(probe), 0, Producer("", 0, 0), 0)))
    topic = probe.topic(count)
    for number in range(count):
        probe.next_case()
        producer = producer_in(state, is_new, probe, topic, number)
        sequence = int(state not in ("unknown", "empty"))
        label, api, version, fields = list(requests(is_new, topic, number, producer, sequence))[number]
        probe.ask(label, api, version, **fields)
        probe.keep(f"after {api} v{version} {label}", "DescribeTransactions", 0, described(probe, producer[0]))


def transaction_values(probe: Probe) -> None:
    topic = probe.topic(3)
    for version in versions("InitProducerId"):
        probe.ask("valid", "InitProducerId", version, transactional_id=probe.name(), transaction_timeout_ms=1)
    for timeout_ms in (-1, 0, 900_000, 900_001):
        probe.ask(
            f"timeout {timeout_ms}", "InitProducerId", transactional_id=probe.name(), transaction_timeout_ms=timeout_ms
        )
    for label, name in {"null": None, "empty": "", "new": probe.name()}.items():
        for producer_id, epoch in ((-1, -1), (5, -1), (-1, 0), (5, 0)):
            probe.next_case()
            fields = Producer(name, producer_id, epoch)._asdict()  # type: ignore[arg-type]
            probe.ask(
                f"{label} id as {producer_id} at {epoch}", "InitProducerId", **fields, transaction_timeout_ms=1000
            )
    producer = producer_in("ongoing", False, probe, topic, 0)
    nameless = producer._replace(transactional_id="")
    for label, api, number, fields in requests(False, topic, 0, nameless, 1):
        if label in ("", "commit ") and api != "Produce":
            probe.ask(
                f"no id: {label}", api, number, **fields | ({"group_id": producer[0]} if "group_id" in fields else {})
            )
    probe.ask("no id", "DescribeTransactions", transactional_ids=[""])
    probe.ask("no id", "Produce", **producer.producing(topic, 0, 1) | {"transactional_id": None})
    probe.ask("unknown partition", "AddPartitionsToTxn", 3, **producer.adding(topic, 1, 7))
    probe.ask("unknown topic", "AddPartitionsToTxn", 3, **producer.adding(missing(probe), 0))
    probe.ask("no partitions", "AddPartitionsToTxn", 3, **producer.adding(topic))
    for version in (3, 10, 11):
        probe.ask("not added", "Produce", version, **producer.producing(topic, 1))
    probe.ask("first sequence is not 0", "Produce", **producer.producing(topic, 2, 3))
    probe.ask("unknown topic", "TxnOffsetCommit", **producer.committing(missing(probe)))
    for version in versions("TxnOffsetCommit"):
        probe.ask("not added", "TxnOffsetCommit", version, **producer.committing(topic))
    members = {
        "classic": groups.classic_in("stable", probe, topic),
        "rebalancing": groups.classic_in("completing", probe, topic),
        "consumer": groups.consumer_in("stable", probe, topic),
        "unknown": groups.classic_in("unknown", probe, topic),
    }
    for kind, (group_id, member_id, epoch) in members.items():
        senders = {
            "member": (member_id, epoch),
            "later": (member_id, epoch + 1),
            "stranger": ("x", epoch),
            "outsider": ("", -1),
        }
        for label, (sender, generation) in senders.items():
            request = producer.committing(topic, group_id, member_id=sender, generation_id=generation)
            probe.ask(f"{kind} group: {label}", "TxnOffsetCommit", **request)


def isolation(probe: Probe) -> None:
    """What readers see of each outcome."""
    states = ("ongoing", "committed", "aborted", "fenced")
    topic = probe.topic(2 * len(states))
    for number, (state, is_new) in enumerate((state, is_new) for state in states for is_new in (False, True)):
        producer_in(state, is_new, probe, topic, number)
        probe.call("Produce", **producing(topic, batch(), number))
        label = f"{state}, protocol {1 + is_new}"
        for level in (0, 1):
            probe.ask(
                f"{label}, level {level}", "Fetch", **fetching(topic, 0, {"partition": number}, isolation_level=level)
            )
            for timestamp in (-1, 0):
                request = listing(topic, timestamp, level, partition_index=number)
                probe.ask(f"{label}, level {level}, timestamp {timestamp}", "ListOffsets", **request)
        probe.ask(label, "DescribeProducers", topics=[topic.with_(partition_indexes=[number])])
    filters: list[Fields] = [
        {}, {"state_filters": ["Ongoing", "other"]}, {"state_filters": ["PrepareCommit", "Dead", "ongoing"]},
        {"producer_id_filters": [2**41]}, {"duration_filter": 3_600_000}, {"transactional_id_pattern": ".*-[23]"},
        {"transactional_id_pattern": "("}, {"transactional_id_pattern": ""},
    ]  # fmt: skip
    for one in filters:
        probe.ask(str(one), "ListTransactions", **one)
    for is_commit in (True, False):
        producer = producer_in("empty", True, probe, topic, 0)
        probe.call("TxnOffsetCommit", **producer.committing(topic))
        for moment in ("pending", "ended"):
            for is_stable in (False, True):
                for topics in (None, [topic.with_(partition_indexes=[0])]):
                    label = f"{moment}, commit {is_commit}, stable {is_stable}, all {topics is None}"
                    probe.ask(label, "OffsetFetch", **offsets_of(producer[0], topics=topics), require_stable=is_stable)
            probe.call("EndTxn", **producer._asdict(), committed=is_commit)
            described(probe, producer[0])


def last_stable_offsets(probe: Probe) -> None:
    """A transaction holds back readers from its first record on, not from when it added the partition."""
    topic = probe.topic(2)
    first, second = (producer_in("empty", False, probe, topic, 0) for _ in range(2))
    steps: list[Request] = [
        ("added", "AddPartitionsToTxn", 3, first.adding(topic, 0, 1)),
        ("added by another", "AddPartitionsToTxn", 3, second.adding(topic, 0)),
        ("refused batch", "Produce", 11, first._replace(producer_epoch=7).producing(topic, 0)),
        ("first batch", "Produce", 11, first.producing(topic, 0)),
        ("added again", "AddPartitionsToTxn", 3, first.adding(topic, 0)),
        ("second batch", "Produce", 11, first.producing(topic, 0, 1)),
        ("batch of another", "Produce", 11, second.producing(topic, 0)),
        ("committed", "EndTxn", 4, first._asdict() | {"committed": True}),
        ("added to the next", "AddPartitionsToTxn", 3, first.adding(topic, 0)),
        ("another aborted", "EndTxn", 4, second._asdict() | {"committed": False}),
        ("batch of the next", "Produce", 11, first.producing(topic, 0, 2)),
    ]
    for label, api, version, fields in steps:
        probe.call(api, version, **fields)
        for producer in (first, second):
            described(probe, producer[0])
        for number in (0, 1):
            probe.call("Produce", **producing(topic, batch(), number))
            probe.ask(f"{label}, partition {number}", "ListOffsets", **listing(topic, -1, 1, partition_index=number))
        probe.ask(label, "Fetch", **fetching(topic, isolation_level=1))
        probe.ask(label, "DescribeProducers", topics=[topic.with_(partition_indexes=[0])])


def renewed_sessions(probe: Probe) -> None:
    """Which requests renew a member's session: each is sent halfway through it, to a group of its own."""
    topic = probe.topic(2)
    producer = producer_in("empty", True, probe, topic, 0)

    def renewals(member: groups.Member) -> Iterator[Request]:
        group_id, member_id, epoch = member
        yield "", "OffsetCommit", None, groups.committing(topic, member)
        yield "long metadata", "OffsetCommit", None, groups.committing(topic, member, committed_metadata="m" * 4097)
        yield "later epoch", "OffsetCommit", None, groups.committing(topic, member._replace(epoch=epoch + 1))
        yield (
            "",
            "TxnOffsetCommit",
            None,
            producer.committing(topic, group_id, member_id=member_id, generation_id=epoch),
        )
        yield "", "OffsetFetch", 9, offsets_of(group_id, member_id=member_id, member_epoch=epoch)
        yield "", "Heartbeat", None, groups.as_member(member)
        yield "", "SyncGroup", None, groups.syncing(member)

    states = {
        "consumer": partial(groups.consumer_in, "stable"),
        **{f"classic {one}": partial(groups.classic_in, one) for one in ("stable", "completing", "preparing")},
    }
    cases = []
    for (state, enter), number in product(states.items(), range(len(list(renewals(groups.Member("", "", 0)))))):
        probe.disconnect("")  # a connection may have only a few members
        probe.call("ApiVersions", 0)
        member = enter(probe, topic)
        cases.append((state, member, list(renewals(member))[number]))
    probe.wait(25)
    for _, _, (_, api, version, fields) in cases:
        probe.call(api, version, **fields)
    probe.wait(25)
    for state, member, (label, api, _, _) in cases:
        if state == "consumer":
            (group,) = probe.call("ConsumerGroupDescribe", group_ids=[member.group_id]).groups
        else:
            (group,) = probe.call("DescribeGroups", groups=[member.group_id]).groups
        is_member = any(one.member_id == member.member_id for one in group.members)
        probe.keep(f"is still a member: {state} {label}", api, None, is_member)


def aborted_by_administrator(probe: Probe) -> None:
    """WriteTxnMarkers, as `kafka-transactions.sh abort` sends it."""
    cases: dict[str, Fields] = {
        "valid": {},
        "older epoch": {"producer_epoch": 0},
        "other producer": {"producer_id": 2**41},
        "unknown topic": {"topics": [missing(probe).with_(partition_indexes=[0])]},
        "commit": {"transaction_result": True},
    }
    topic = probe.topic(len(cases) * len(versions("WriteTxnMarkers")))
    for number, (version, label) in enumerate(product(versions("WriteTxnMarkers"), cases)):
        probe.next_case()
        producer = producer_in("committed", True, probe, topic, number)._replace(producer_epoch=1)
        probe.call("Produce", 12, **producer.producing(topic, number))
        topics = [topic.with_(partition_indexes=[number])]
        marker = {"producer_id": producer.producer_id, "producer_epoch": 1, "topics": topics} | cases[label]
        probe.ask(label, "WriteTxnMarkers", version, markers=[marker])
        after = f"after {label} marker v{version}"
        probe.ask(after, "ListOffsets", **listing(topic, -1, 1, partition_index=number))
        probe.keep(after, "DescribeTransactions", 0, described(probe, producer[0]))


def expired_transactions(probe: Probe) -> None:
    cases = [
        (is_new, number, request[:3])
        for is_new in (False, True)
        for number, request in enumerate(requests(is_new, missing(probe), 0, Producer("", 0, 0), 0))
        if request[0] in ("", "commit ", "abort ")
    ]
    topic = probe.topic(len(cases))
    producers = [producer_in("ongoing", case[0], probe, topic, at, 10_000) for at, case in enumerate(cases)]
    probe.wait(15)
    for at, (producer, (is_new, number, _)) in enumerate(zip(producers, cases, strict=True)):
        label, api, version, fields = list(requests(is_new, topic, at, producer, 1))[number]
        label = f"{label}protocol {1 + is_new}"
        probe.ask(label, api, version, **fields)
        probe.keep(f"after {api} v{version} {label}", "DescribeTransactions", 0, described(probe, producer[0]))
    probe.ask("aborted", "Fetch", **fetching(topic, isolation_level=1))


HISTORIES = (
    transaction_values,
    isolation,
    last_stable_offsets,
    renewed_sessions,
    aborted_by_administrator,
    expired_transactions,
)
SCENARIOS: dict[str, Callable[[Probe], None]] = {
    **{one.__name__: one for one in HISTORIES},
    **{
        f"transaction_v{1 + is_new}_in_{state}": partial(each_request, state, is_new)
        for state in ("unknown", "empty", "ongoing", "committed", "aborted", "fenced")
        for is_new in (False, True)
    },
}
