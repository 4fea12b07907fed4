"""Scenarios of transactions: each request in each state, in both versions of the protocol (KIP-98, KIP-890)."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from typing import Any, NamedTuple

from kafkalite.formats.records import envelope
from tests.kit.differential import groups
from tests.kit.differential.constants import LATEST, READ_COMMITTED, READ_UNCOMMITTED
from tests.kit.differential.groups import offsets_of
from tests.kit.differential.logs import fetching, listing, missing, producing
from tests.kit.differential.probe import Fields, Probe, Request, Topic, batch, versions

TIMEOUT_MS = 600_000
UNKNOWN_PRODUCER_ID = 2**40
OTHER_PRODUCER_ID = 2**41


class TransactionProtocol(NamedTuple):
    """A version of the transaction protocol, and the versions of the requests that the scenarios use for it."""

    number: int
    produce_version: int
    offset_commit_version: int
    init_version: int
    end_versions: tuple[int, ...]
    add_versions: tuple[int, ...]
    """The versions of AddPartitionsToTxn and AddOffsetsToTxn, which clients do not send in protocol 2."""


V1 = TransactionProtocol(
    number=1,
    produce_version=11,
    offset_commit_version=4,
    init_version=3,
    end_versions=(1, 4),
    add_versions=(1, 3),
)
V2 = TransactionProtocol(
    number=2,
    produce_version=12,
    offset_commit_version=5,
    init_version=5,
    end_versions=(5,),
    add_versions=(),
)
PROTOCOLS = (V1, V2)


class Producer(NamedTuple):
    """A transactional producer. Its fields are named as in the requests, so `_asdict` identifies it there."""

    transactional_id: str
    producer_id: int
    producer_epoch: int

    def adding(self, topic: Topic, *partitions: int) -> Fields:
        """Return the fields of an AddPartitionsToTxn request."""
        fields = self._asdict() | {"topics": [topic.with_(partitions=partitions)]}
        return {f"v3_and_below_{name}": value for name, value in fields.items()}

    def producing(
        self, topic: Topic, partition: int, sequence: int = 0, attributes: int = envelope.TRANSACTIONAL
    ) -> Fields:
        """Return the fields of a Produce request with one record."""
        records = batch(1, (self.producer_id, self.producer_epoch), sequence, attributes=attributes)
        return producing(topic, records, partition, transactional_id=self.transactional_id)

    def committing(self, topic: Topic, group_id: str = "", **fields: Any) -> Fields:
        """Return the fields of a TxnOffsetCommit request. By default, the group is named after the transactional id."""
        topics = [topic.with_(partitions=[{"committed_offset": 5}])]
        return self._asdict() | {"group_id": group_id or self.transactional_id, "topics": topics} | fields

    def ending(self, *, commit: bool) -> Fields:
        """Return the fields of an EndTxn request."""
        return self._asdict() | {"committed": commit}


def wait_for_markers(probe: Probe, producer: Producer) -> Any:
    """Wait until Kafka has written the markers of an ended transaction. Return the response to DescribeTransactions."""
    return probe.call(
        "DescribeTransactions",
        transactional_ids=[producer.transactional_id],
        until=lambda response: not response.transaction_states[0].transaction_state.startswith("Prepare"),
    )


def keep_description(probe: Probe, label: str, producer: Producer) -> None:
    """Keep the state of a producer's transaction for the comparison."""
    response = wait_for_markers(probe, producer)
    probe.keep(label, "DescribeTransactions", 0, response)


def producer_in(
    state: str, protocol: TransactionProtocol, probe: Probe, topic: Topic, partition: int, timeout_ms: int = TIMEOUT_MS
) -> Producer:
    """Bring a new transactional id into a state. Return its producer with the first epoch, even if that is outdated.

    unknown             The id was never initialized, and the producer is made up.
    empty               The producer has not begun a transaction.
    ongoing             The producer has written one record to `partition`.
    committed, aborted  The producer has ended that transaction.
    fenced              Another producer has initialized the id during that transaction.
    """
    name = probe.name()
    if state == "unknown":
        return Producer(name, UNKNOWN_PRODUCER_ID, 0)

    init_fields: Fields = {"transactional_id": name, "transaction_timeout_ms": timeout_ms}
    response = probe.call("InitProducerId", **init_fields)
    producer = Producer(name, response.producer_id, response.producer_epoch)

    if state != "empty":
        if protocol is V1:
            probe.call("AddPartitionsToTxn", 3, **producer.adding(topic, partition))
        probe.call("Produce", protocol.produce_version, **producer.producing(topic, partition))
    if state in ("committed", "aborted"):
        probe.call("EndTxn", max(protocol.end_versions), **producer.ending(commit=state == "committed"))
    if state == "fenced":
        probe.call("InitProducerId", **init_fields)

    wait_for_markers(probe, producer)
    return producer


def requests(
    protocol: TransactionProtocol, topic: Topic, partition: int, producer: Producer, sequence: int
) -> Iterator[Request]:
    """Yield each request from `producer`, whose next sequence number is `sequence`, and with other ids and epochs."""
    senders = {
        "": producer,
        "next epoch": producer._replace(producer_epoch=producer.producer_epoch + 1),
        "later epoch": producer._replace(producer_epoch=producer.producer_epoch + 5),
        "other producer": producer._replace(producer_id=OTHER_PRODUCER_ID),
    }
    for label, sender in senders.items():
        base_sequence = sequence if sender is producer else 0
        yield Request(label, "Produce", sender.producing(topic, partition, base_sequence), protocol.produce_version)
        yield Request(label, "TxnOffsetCommit", sender.committing(topic), protocol.offset_commit_version)
        for version in protocol.end_versions:
            yield Request(f"commit {label}", "EndTxn", sender.ending(commit=True), version)
            yield Request(f"abort {label}", "EndTxn", sender.ending(commit=False), version)

        identity = sender._asdict()
        yield Request(label, "InitProducerId", identity | {"transaction_timeout_ms": TIMEOUT_MS}, protocol.init_version)
        for version in protocol.add_versions:
            yield Request(label, "AddPartitionsToTxn", sender.adding(topic, partition), version)
            yield Request(label, "AddOffsetsToTxn", identity | {"group_id": sender.transactional_id}, version)

    yield Request("retry", "Produce", producer.producing(topic, partition), protocol.produce_version)
    fields = producer.producing(topic, partition, sequence, attributes=0)
    yield Request("outside of the transaction", "Produce", fields, version=11)
    fields = {"transactional_id": producer.transactional_id, "transaction_timeout_ms": 5000}
    yield Request("new producer", "InitProducerId", fields, version=5)


def _request_labels(protocol: TransactionProtocol, probe: Probe) -> list[str]:
    """Return the labels that `requests` yields, which are the same for all topics and producers."""
    placeholder = Producer("", 0, 0)
    return [request.label for request in requests(protocol, missing(probe), 0, placeholder, 0)]


def each_request(state: str, protocol: TransactionProtocol, probe: Probe) -> None:
    """Send each request for a new transactional id in the same state, and describe its transaction afterward."""
    request_count = len(_request_labels(protocol, probe))
    # Each request has a partition of its own.
    topic = probe.topic(request_count)
    sequence = 0 if state in ("unknown", "empty") else 1

    for number in range(request_count):
        probe.next_case()
        producer = producer_in(state, protocol, probe, topic, number)
        label, api, fields, version = list(requests(protocol, topic, number, producer, sequence))[number]
        probe.ask(label, api, version, **fields)
        keep_description(probe, f"after {api} v{version} {label}", producer)


def transaction_values(probe: Probe) -> None:
    """Send requests with unusual timeouts, ids, partitions and group members."""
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
            fields: Fields = {"transactional_id": name, "producer_id": producer_id, "producer_epoch": epoch}
            probe.ask(
                f"{label} id as {producer_id} at {epoch}", "InitProducerId", **fields, transaction_timeout_ms=1000
            )

    producer = producer_in("ongoing", V1, probe, topic, 0)
    nameless_producer = producer._replace(transactional_id="")
    for label, api, fields, api_version in requests(V1, topic, 0, nameless_producer, sequence=1):
        # These labels belong to the requests with the producer's own id and epoch.
        if label in ("", "commit ") and api != "Produce":
            if "group_id" in fields:
                # The group is named after the transactional id, but only the latter is meant to be empty.
                fields["group_id"] = producer.transactional_id
            probe.ask(f"no id: {label}", api, api_version, **fields)
    probe.ask("no id", "DescribeTransactions", transactional_ids=[""])
    probe.ask("no id", "Produce", **producer.producing(topic, 0, sequence=1) | {"transactional_id": None})

    probe.ask("unknown partition", "AddPartitionsToTxn", 3, **producer.adding(topic, 1, 7))
    probe.ask("unknown topic", "AddPartitionsToTxn", 3, **producer.adding(missing(probe), 0))
    probe.ask("no partitions", "AddPartitionsToTxn", 3, **producer.adding(topic))
    for version in (3, 10, 11):
        probe.ask("not added", "Produce", version, **producer.producing(topic, 1))
    probe.ask("first sequence is not 0", "Produce", **producer.producing(topic, 2, sequence=3))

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
    """Compare what readers see of the records and offsets of a transaction in each state."""
    cases = list(product(("ongoing", "committed", "aborted", "fenced"), PROTOCOLS))
    topic = probe.topic(len(cases))
    for partition, (state, protocol) in enumerate(cases):
        producer_in(state, protocol, probe, topic, partition)
        probe.call("Produce", **producing(topic, batch(), partition))

        label = f"{state}, protocol {protocol.number}"
        for level in (READ_UNCOMMITTED, READ_COMMITTED):
            request = fetching(topic, 0, {"partition": partition}, isolation_level=level)
            probe.ask(f"{label}, level {level}", "Fetch", **request)
            for timestamp in (LATEST, 0):
                request = listing(topic, timestamp, level, partition_index=partition)
                probe.ask(f"{label}, level {level}, timestamp {timestamp}", "ListOffsets", **request)
        probe.ask(label, "DescribeProducers", topics=[topic.with_(partition_indexes=[partition])])

    filters: list[Fields] = [
        {},
        {"state_filters": ["Ongoing", "other"]},
        {"state_filters": ["PrepareCommit", "Dead", "ongoing"]},
        {"producer_id_filters": [OTHER_PRODUCER_ID]},
        {"duration_filter": 3_600_000},
        {"transactional_id_pattern": ".*-[23]"},
        {"transactional_id_pattern": "("},
        {"transactional_id_pattern": ""},
    ]
    for fields in filters:
        probe.ask(str(fields), "ListTransactions", **fields)

    for is_commit in (True, False):
        producer = producer_in("empty", V2, probe, topic, 0)
        probe.call("TxnOffsetCommit", **producer.committing(topic))
        for phase in ("pending", "ended"):
            for is_stable in (False, True):
                for topics in (None, [topic.with_(partition_indexes=[0])]):
                    label = f"{phase}, commit {is_commit}, stable {is_stable}, all {topics is None}"
                    request = offsets_of(producer.transactional_id, topics=topics)
                    probe.ask(label, "OffsetFetch", **request, require_stable=is_stable)
            probe.call("EndTxn", **producer.ending(commit=is_commit))
            wait_for_markers(probe, producer)


def last_stable_offsets(probe: Probe) -> None:
    """A transaction holds back readers from its first record on, not from when it added the partition."""
    topic = probe.topic(2)
    first = producer_in("empty", V1, probe, topic, 0)
    second = producer_in("empty", V1, probe, topic, 0)
    history = [
        Request("added", "AddPartitionsToTxn", first.adding(topic, 0, 1), version=3),
        Request("added by another", "AddPartitionsToTxn", second.adding(topic, 0), version=3),
        Request("refused batch", "Produce", first._replace(producer_epoch=7).producing(topic, 0), version=11),
        Request("first batch", "Produce", first.producing(topic, 0), version=11),
        Request("added again", "AddPartitionsToTxn", first.adding(topic, 0), version=3),
        Request("second batch", "Produce", first.producing(topic, 0, sequence=1), version=11),
        Request("batch of another", "Produce", second.producing(topic, 0), version=11),
        Request("committed", "EndTxn", first.ending(commit=True), version=4),
        Request("added to the next", "AddPartitionsToTxn", first.adding(topic, 0), version=3),
        Request("another aborted", "EndTxn", second.ending(commit=False), version=4),
        Request("batch of the next", "Produce", first.producing(topic, 0, sequence=2), version=11),
    ]

    for label, api, fields, version in history:
        probe.call(api, version, **fields)
        for producer in (first, second):
            wait_for_markers(probe, producer)

        for partition in (0, 1):
            probe.call("Produce", **producing(topic, batch(), partition))
            request = listing(topic, LATEST, READ_COMMITTED, partition_index=partition)
            probe.ask(f"{label}, partition {partition}", "ListOffsets", **request)
        probe.ask(label, "Fetch", **fetching(topic, isolation_level=READ_COMMITTED))
        probe.ask(label, "DescribeProducers", topics=[topic.with_(partition_indexes=[0])])


def renewed_sessions(probe: Probe) -> None:
    """Find the requests that renew a member's session. Each is sent halfway through it, to a group of its own."""
    topic = probe.topic(2)
    producer = producer_in("empty", V2, probe, topic, 0)

    def renewals(member: groups.Member) -> Iterator[Request]:
        group_id, member_id, epoch = member
        yield Request("", "OffsetCommit", groups.committing(topic, member))
        long_metadata = "m" * (groups.MAX_METADATA_BYTES + 1)
        yield Request(
            "long metadata", "OffsetCommit", groups.committing(topic, member, committed_metadata=long_metadata)
        )
        yield Request("later epoch", "OffsetCommit", groups.committing(topic, member._replace(epoch=epoch + 1)))
        fields = producer.committing(topic, group_id, member_id=member_id, generation_id=epoch)
        yield Request("", "TxnOffsetCommit", fields)
        yield Request("", "OffsetFetch", offsets_of(group_id, member_id=member_id, member_epoch=epoch), version=9)
        yield Request("", "Heartbeat", groups.as_member(member))
        yield Request("", "SyncGroup", groups.syncing(member))

    states = {
        "consumer": partial(groups.consumer_in, "stable"),
        "classic stable": partial(groups.classic_in, "stable"),
        "classic completing": partial(groups.classic_in, "completing"),
        "classic preparing": partial(groups.classic_in, "preparing"),
    }
    placeholder = groups.Member("", "", 0)
    request_count = len(list(renewals(placeholder)))

    cases = []
    for state, create_group in states.items():
        for number in range(request_count):
            # Replace the default connection, because the server allows only a few members for each.
            probe.disconnect("")
            probe.call("ApiVersions", 0)
            member = create_group(probe, topic)
            request = list(renewals(member))[number]
            cases.append((state, member, request))

    # A session lasts 40 or 45 seconds, so only a renewed one survives both waits.
    probe.wait(25)
    for _, _, request in cases:
        probe.call(request.api, request.version, **request.fields)
    probe.wait(25)

    for state, member, request in cases:
        if state == "consumer":
            (group,) = probe.call("ConsumerGroupDescribe", group_ids=[member.group_id]).groups
        else:
            (group,) = probe.call("DescribeGroups", groups=[member.group_id]).groups
        is_member = any(survivor.member_id == member.member_id for survivor in group.members)
        probe.keep(f"is still a member: {state} {request.label}", request.api, None, is_member)


def aborted_by_administrator(probe: Probe) -> None:
    """Abort an open transaction with WriteTxnMarkers, as `kafka-transactions.sh abort` does."""
    cases: dict[str, Fields] = {
        "valid": {},
        "older epoch": {"producer_epoch": 0},
        "other producer": {"producer_id": OTHER_PRODUCER_ID},
        "unknown topic": {"topics": [missing(probe).with_(partition_indexes=[0])]},
        "commit": {"transaction_result": True},
    }

    topic = probe.topic(len(cases) * len(versions("WriteTxnMarkers")))
    for number, (version, label) in enumerate(product(versions("WriteTxnMarkers"), cases)):
        probe.next_case()
        # In protocol 2, a commit increments the epoch. So the open transaction has epoch 1, and 0 is an older one.
        producer = producer_in("committed", V2, probe, topic, number)._replace(producer_epoch=1)
        probe.call("Produce", 12, **producer.producing(topic, number))

        topics = [topic.with_(partition_indexes=[number])]
        marker = {"producer_id": producer.producer_id, "producer_epoch": 1, "topics": topics} | cases[label]
        probe.ask(label, "WriteTxnMarkers", version, markers=[marker])

        after_label = f"after {label} marker v{version}"
        probe.ask(after_label, "ListOffsets", **listing(topic, LATEST, READ_COMMITTED, partition_index=number))
        keep_description(probe, after_label, producer)


def expired_transactions(probe: Probe) -> None:
    """Send each request with the producer's own id and epoch, after its transaction has timed out."""
    cases = []
    for protocol in PROTOCOLS:
        for number, label in enumerate(_request_labels(protocol, probe)):
            if label in ("", "commit ", "abort "):
                cases.append((protocol, number))

    topic = probe.topic(len(cases))
    producers = []
    for partition, (protocol, _) in enumerate(cases):
        producers.append(producer_in("ongoing", protocol, probe, topic, partition, timeout_ms=10_000))
    probe.wait(15)

    for partition, (protocol, number) in enumerate(cases):
        producer = producers[partition]
        label, api, fields, version = list(requests(protocol, topic, partition, producer, sequence=1))[number]
        label = f"{label}protocol {protocol.number}"
        probe.ask(label, api, version, **fields)
        keep_description(probe, f"after {api} v{version} {label}", producer)
    probe.ask("aborted", "Fetch", **fetching(topic, isolation_level=READ_COMMITTED))


HISTORIES = (
    transaction_values,
    isolation,
    last_stable_offsets,
    renewed_sessions,
    aborted_by_administrator,
    expired_transactions,
)
SCENARIOS: dict[str, Callable[[Probe], None]] = {
    **{scenario.__name__: scenario for scenario in HISTORIES},
    **{
        f"transaction_v{protocol.number}_in_{state}": partial(each_request, state, protocol)
        for state, protocol in product(("unknown", "empty", "ongoing", "committed", "aborted", "fenced"), PROTOCOLS)
    },
}
