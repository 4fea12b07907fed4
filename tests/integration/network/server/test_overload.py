"""One client cannot starve the others: each API's most expensive request, while a second client produces and fetches.

The measure is the server's CPU time, not the clock, so a busy machine does not change the outcome.
"""

import contextlib
import copy
import os
import resource
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgpack
import pytest

import kafkalite
from kafkalite.formats.codec.fields import NO_UUID, Array, Struct, fields_of
from kafkalite.formats.records import kafka_v2
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.init_producer_id import INIT_PRODUCER_ID, InitProducerIdRequest
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.protocol.apis.share_group_heartbeat import SHARE_GROUP_HEARTBEAT, ShareGroupHeartbeatRequest
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.logs.topics import MAX_PARTITIONS_PER_REQUEST
from tests.kit import procs
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import compressed, fetch, is_closed, produce, sent, with_headers
from tests.unit.network.server.security.kit import log_in
from tests.unit.network.server.security.permissions_kit import request_of

MAX_STALL_SECONDS: Final = 5.0
"""CPU time that the server may spend between two rounds of the second client."""
MAX_CPU_SECONDS: Final = 30.0
MAX_MEMORY_MB: Final = 350
PATIENCE_SECONDS: Final = 600
SERVER: Final = """
import resource, sys, kafkalite
resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
with kafkalite.serve(sys.argv[1], port=0) as server:
    print("port", server.port, flush=True)
    sys.stdin.read()
"""
HOSTILE_PATTERN: Final = "((.*)*)*(.?){1000}!"
BOMBS: Final = [compressed(with_headers(100_000)), compressed(kafka_v2.pack([bytes(15 << 20)]))]


class Row(NamedTuple):
    """How to make an API's most expensive request from a plain one about the wide topic `t`, `g` and `x`.

    The array at `path` grows until the request has all the items that the API allows. `entry` gives the fields of the
    entry with a number, or the entry itself. `fields` are set in the request.
    """

    path: str = ""
    entry: Callable[[int], Any] = lambda number: number
    fields: dict[str, Any] = {}  # noqa: RUF012
    max_count: int | None = None


def partitions(path: str, field: str = "partition_index", **fields: Any) -> Row:
    return Row(path, lambda number: {field: number, **fields})


def named(path: str, field: str = "name", **fields: Any) -> Row:
    """The wide topic in every other entry, and different names between."""
    return Row(path, lambda number: {field: f"name-{number}" if number % 2 else "t", **fields})


def groups(path: str) -> Row:
    return Row(path, lambda number: f"group-{number}" if number % 2 else "gs"[number // 2 % 2])


LONG: Final = "x" * 32_767
COSTLIEST: Final = {
    "Produce": Row(
        "topic_data.partition_data",
        lambda n: {"index": n % MAX_PARTITIONS_PER_REQUEST, "records": BOMBS[n % 2] if n < 200 else sent(b"v")},
    ),
    "Fetch": Row(
        "topics.partitions",
        lambda n: {"partition": n % MAX_PARTITIONS_PER_REQUEST},
        {"min_bytes": 2**31 - 1, "max_wait_ms": 1000, "isolation_level": 1},
    ),
    "ListOffsets": partitions("topics.partitions", timestamp=1),
    "Metadata": named("topics", topic_id=NO_UUID)._replace(fields={"include_topic_authorized_operations": True}),
    "OffsetCommit": partitions("topics.partitions", committed_metadata="m" * 100),
    "OffsetFetch": Row("groups", lambda n: {"group_id": f"group-{n}" if n % 2 else "g", "topics": None}),
    "FindCoordinator": groups("coordinator_keys"),
    "JoinGroup": named("protocols", metadata=bytes(2000))._replace(fields={"group_instance_id": "i"}),
    "Heartbeat": Row(fields={"member_id": LONG}),
    "LeaveGroup": named("members", "group_instance_id"),
    "SyncGroup": named("assignments", "member_id", assignment=bytes(1600)),
    "DescribeGroups": groups("groups")._replace(fields={"include_authorized_operations": True}),
    "ListGroups": Row("states_filter", str),
    "SaslHandshake": Row(fields={"mechanism": LONG}),
    "ApiVersions": Row(fields={"client_software_name": LONG}),
    "CreateTopics": Row("topics", lambda n: {"name": f"new-{n}", "assignments": (), "configs": ()}),
    "DeleteTopics": named("topics", topic_id=NO_UUID),
    "DeleteRecords": partitions("topics.partitions", offset=-1),
    "InitProducerId": Row(fields={"transactional_id": "x"}),
    "OffsetForLeaderEpoch": partitions("topics.partitions", "partition"),
    "AddPartitionsToTxn": Row("v3_and_below_topics.partitions", lambda n: n % MAX_PARTITIONS_PER_REQUEST),
    "AddOffsetsToTxn": Row(),
    "EndTxn": Row(),
    "WriteTxnMarkers": Row("markers.topics.partition_indexes", lambda n: n % MAX_PARTITIONS_PER_REQUEST),
    "TxnOffsetCommit": partitions("topics.partitions", committed_metadata="m" * 100),
    "DescribeAcls": Row(fields={"pattern_type_filter": 1}),
    "CreateAcls": Row(
        "creations",
        lambda n: {
            "resource_name": f"name-{n}" if n > 1 else ["kafka-cluster", "*"][n],
            "resource_type": 2 if n else 4,
            "principal": "User:ANONYMOUS",
            "operation": 2,
        },
    ),
    "DeleteAcls": named("filters", "resource_name_filter", pattern_type_filter=2),
    "DescribeConfigs": named("resources", "resource_name", configuration_keys=None),
    "AlterConfigs": named("resources", "resource_name", configs=()),
    "DescribeLogDirs": Row("topics.partitions"),
    "SaslAuthenticate": Row(fields={"auth_bytes": bytes(2_000_000)}),
    "CreatePartitions": named("topics", count=MAX_PARTITIONS_PER_REQUEST, assignments=None),
    "DeleteGroups": groups("groups_names"),
    "ElectLeaders": Row("topic_partitions.partitions"),
    "AlterReplicaLogDirs": Row("dirs.topics.partitions"),
    "AlterPartitionReassignments": partitions("topics.partitions", replicas=None),
    "ListPartitionReassignments": Row("topics.partition_indexes"),
    "UpdateFeatures": named("feature_updates", "feature"),
    "CreateDelegationToken": named("renewers", "principal_name"),
    "RenewDelegationToken": Row(),
    "ExpireDelegationToken": Row(),
    "DescribeDelegationToken": named("owners", "principal_name"),
    "IncrementalAlterConfigs": named("resources", "resource_name", configs=()),
    "OffsetDelete": partitions("topics.partitions"),
    "DescribeClientQuotas": named("components", "match"),
    "AlterClientQuotas": Row("entries", lambda _: {}, max_count=3000),
    "DescribeUserScramCredentials": named("users"),
    "AlterUserScramCredentials": named("deletions", mechanism=1),
    "DescribeQuorum": partitions("topics.partitions"),
    "DescribeCluster": Row(fields={"include_cluster_authorized_operations": True}),
    "DescribeProducers": Row("topics.partition_indexes"),
    "DescribeTransactions": groups("transactional_ids"),
    "ListTransactions": Row(
        fields={"transactional_id_pattern": HOSTILE_PATTERN, "state_filters": (), "producer_id_filters": ()}
    ),
    "ConsumerGroupHeartbeat": Row(
        "subscribed_topic_names",
        lambda n: f"{n:x}" if n else "t",
        {"member_id": "m", "rebalance_timeout_ms": 1000, "subscribed_topic_regex": HOSTILE_PATTERN},
        50_000,
    ),
    "ConsumerGroupDescribe": groups("group_ids"),
    "ListConfigResources": Row("resource_types", lambda n: n % 100),
    "DescribeTopicPartitions": named("topics"),
    "ShareGroupHeartbeat": Row(
        "subscribed_topic_names", lambda n: f"{n:x}" if n else "t", {"group_id": "s", "member_id": "m"}, 50_000
    ),
    "ShareGroupDescribe": groups("group_ids"),
    "ShareFetch": partitions("topics.partitions", acknowledgement_batches=())._replace(
        fields={"group_id": "s", "member_id": "m", "max_records": 10**6, "max_wait_ms": 1000}, max_count=100_000
    ),
    "ShareAcknowledge": partitions("topics.partitions", acknowledgement_batches=()),
    "DescribeShareGroupOffsets": Row("groups", lambda n: {"group_id": f"group-{n}" if n % 2 else "s", "topics": None}),
    "AlterShareGroupOffsets": Row(
        "topics.partitions", lambda n: {"partition_index": n % MAX_PARTITIONS_PER_REQUEST}, {"group_id": "s"}
    ),
    "DeleteShareGroupOffsets": Row("topics", lambda _: {}, {"group_id": "s"}),
    "Commit": Row("commits.batches", lambda _: {}),
    "Lookup": Row(fields={"record_key": bytes(2_000_000)}),
    "Admin": Row(
        fields={
            "method": "Admin.groups",
            "arguments": msgpack.packb({"group_ids": [f"group-{n}" for n in range(10_000)]}),
        }
    ),
    "Share": Row("renewed_ids", lambda n: f"member-{n}", {"action": 3}),
    "Release": Row("needed", lambda n: {"api_key": n % 2**15, "version": 2**15 - 1}, {"release": LONG}),
}
BY_NAME: Final = {APIS[key].request.__name__.removesuffix("Request"): APIS[key] for key in ENDPOINTS}


def items_of(value: Any) -> int:
    """The array entries in a message."""
    if not isinstance(value, Struct):
        return 0
    arrays = [getattr(value, field.name) or () for field in fields_of(type(value)) if isinstance(field.type, Array)]
    return sum(1 + items_of(item) for array in arrays for item in array)


def most_expensive(api: Api, version: int, row: Row, topic_id: bytes) -> Any:
    request = parent = request_of(api.request, version, topic_id)
    vars(request).update(row.fields)
    if not row.path:
        return request
    *outer, last = row.path.split(".")
    for name in outer:
        (parent,) = getattr(parent, name)
    (model,) = getattr(parent, last)

    def entry(number: int) -> Any:
        if not isinstance(model, Struct):
            return row.entry(number)
        clone = copy.copy(model)
        vars(clone).update(row.entry(number))
        return clone

    setattr(parent, last, ())
    count = (ENDPOINTS[api.key].max_items - items_of(request)) // (1 + items_of(entry(0)))
    setattr(parent, last, [entry(number) for number in range(min(count, row.max_count or count))])
    return request


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_mb(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) // 1024


@contextlib.contextmanager
def served(path: Path) -> Iterator[tuple[int, Callable[[], WireClient]]]:
    """A server in a child with 1024 descriptors: its process id, and a function that connects."""
    with procs.python(SERVER, path) as child, contextlib.ExitStack() as clients:
        port = int(child.wait_for("port").split()[1])
        yield child.pid, lambda: clients.enter_context(WireClient("127.0.0.1", port))


def round_trip(client: WireClient) -> None:
    appended = produce(client, "other", sent(b"value"))
    assert appended.error_code == 0
    assert b"value" in b"".join(fetch(client, "other", appended.base_offset).records)


@pytest.fixture(scope="module")
def wide_store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kafkalite.Store]:
    """The widest topic that a client can create, with a group of each type."""
    with kafkalite.connect(tmp_path_factory.mktemp("wide") / "wide.klite", durability="none") as store:
        store.topic("t", partitions=MAX_PARTITIONS_PER_REQUEST).append_many(
            [b"v"] * 2000, keys=[b"%d" % n for n in range(2000)]
        )
        store.topic("other")
        store.topic("v" * 249)
        with store.consumer_group("g", ["t"]) as member, store.share_group("s", ["t"]) as worker:
            member.poll(timeout=10)
            worker.poll(timeout=10)
        yield store


def test_every_api_has_its_most_expensive_request() -> None:
    assert COSTLIEST.keys() == BY_NAME.keys()


SAMPLE = {"Produce", "Fetch", "OffsetCommit", "JoinGroup", "ShareAcknowledge", "AddPartitionsToTxn"}


@pytest.mark.parametrize(
    "name", [case if case in SAMPLE else pytest.param(case, marks=pytest.mark.full) for case in COSTLIEST]
)
def test_a_second_client_continues(wide_store: kafkalite.Store, tmp_path: Path, name: str) -> None:
    api = BY_NAME[name]
    version = api.last
    request = most_expensive(api, version, COSTLIEST[name], wide_store.topic("t")._state.topic_id)
    wide_store.backup(tmp_path / "copy.klite")

    with ThreadPoolExecutor(1) as thread, served(tmp_path / "copy.klite") as (pid, connect):
        greedy = connect()
        other = connect()
        greedy.socket.settimeout(PATIENCE_SECONDS)
        claim = InitProducerIdRequest(transactional_id="x", transaction_timeout_ms=600_000)
        producer_id = greedy.call(INIT_PRODUCER_ID, claim).producer_id
        for field in {"producer_id", "v3_and_below_producer_id"} & vars(request).keys():
            setattr(request, field, producer_id)
        raw = greedy.encoded(api, request, version)
        round_trip(other)

        times = [cpu_seconds(pid)]
        answer = thread.submit(lambda: (greedy.socket.sendall(raw), greedy.receive_frame()))
        while len(times) == 1 or not answer.done():
            round_trip(other)
            times.append(cpu_seconds(pid))
            assert times[-1] - times[0] < MAX_CPU_SECONDS
            time.sleep(0.02)  # so that its own requests hardly count
        answer.result()  # the request was within the limits: its connection was not closed
        round_trip(other)
        times.append(cpu_seconds(pid))

        stall = max(after - before for before, after in zip(times, times[1:], strict=False))  # noqa: RUF007
        print(f"{name}: {times[-1] - times[0]:.1f} s of CPU, stall {stall:.2f} s, {peak_mb(pid)} MB")
        assert stall < MAX_STALL_SECONDS
        assert peak_mb(pid) < MAX_MEMORY_MB


def test_one_more_item_is_refused(tmp_path: Path) -> None:
    with served(tmp_path / "shop.klite") as (_, connect):
        for name, row in COSTLIEST.items():
            api = BY_NAME[name]
            if row.path and "." not in row.path and not row.max_count and ENDPOINTS[api.key].max_items <= 10_000:
                request = most_expensive(api, api.last, row, NO_UUID)
                client = connect()
                getattr(request, row.path).append(getattr(request, row.path)[0])
                client.send(api, request)
                assert is_closed(client), name


def test_connections_and_members_leave_descriptors_for_the_store(tmp_path: Path) -> None:
    with kafkalite.connect(f"{tmp_path}/shop/", segment_bytes=1 << 19, durability="none") as store:
        store.topic("other")
        store.admin.add_user("alice", "secret")
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (before[1], before[1]))

    with served(tmp_path / "shop") as (pid, connect), contextlib.ExitStack() as strangers:
        strangers.callback(resource.setrlimit, resource.RLIMIT_NOFILE, before)
        for number in range(300):
            if not number % 30:
                alice = connect()
                error_code = log_in(alice, "PLAIN", "alice", "secret")
                assert error_code == 0
            alice.call(
                SHARE_GROUP_HEARTBEAT, ShareGroupHeartbeatRequest(group_id=f"{number}", member_id="m", member_epoch=0)
            )

        for number in range(1100):
            strangers.enter_context(socket.create_connection(alice.socket.getpeername(), PATIENCE_SECONDS))
            if not number % 50:  # lets the server empty its backlog
                alice.call(METADATA, MetadataRequest(topics=None))
                time.sleep(0.05)

        newcomer = connect()
        error_code = log_in(newcomer, "PLAIN", "alice", "secret")
        assert error_code == 0
        offsets = [produce(alice, "other", sent(bytes(400_000))).base_offset for _ in range(150)]
        assert offsets == list(range(150))
        assert {fetch(newcomer, "other", offset).error_code for offset in offsets} == {0}
        assert len(list(Path(f"/proc/{pid}/fd").iterdir())) < 1024 - 100
