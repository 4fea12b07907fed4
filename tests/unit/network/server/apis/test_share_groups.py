"""Share groups on the wire: Kafka clients and embedded workers take records from one queue."""

import importlib
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.errors import GroupNotEmptyError
from kafkalite.formats.records.envelope import seal
from kafkalite.network.protocol.apis import alter_share_group_offsets, delete_share_group_offsets
from kafkalite.network.protocol.apis.alter_share_group_offsets import (
    ALTER_SHARE_GROUP_OFFSETS,
    AlterShareGroupOffsetsRequest,
)
from kafkalite.network.protocol.apis.delete_share_group_offsets import (
    DELETE_SHARE_GROUP_OFFSETS,
    DeleteShareGroupOffsetsRequest,
)
from kafkalite.network.protocol.apis.describe_share_group_offsets import (
    DESCRIBE_SHARE_GROUP_OFFSETS,
    DescribeShareGroupOffsetsRequest,
    RequestGroup,
    RequestTopic,
)
from kafkalite.network.protocol.apis.list_groups import LIST_GROUPS, ListGroupsRequest
from kafkalite.network.protocol.apis.share_fetch import (
    SHARE_FETCH,
    FetchPartition,
    FetchTopic,
    ForgottenTopic,
)
from kafkalite.network.protocol.apis.share_group_describe import SHARE_GROUP_DESCRIBE, ShareGroupDescribeRequest
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.groups import share_groups
from kafkalite.network.server.logs.leader_epoch import NOT_LEADING
from kafkalite.network.server.server import Server, serve
from kafkalite.system import clock
from tests.kit.settings_script import GROUP, Script
from tests.kit.wire_client import WireClient, one_record_batch
from tests.unit.network.server.apis.share_groups_kit import (
    ACCEPT,
    GAP,
    RECORD_LIMIT,
    REJECT,
    RELEASE,
    RENEW,
    Said,
    Worker,
    records,
)
from tests.unit.network.server.logs.transactions_kit import Producer

CORRUPT_MESSAGE = 2
TOPIC_REFUSED = 29
GROUP_REFUSED = 30
INVALID_REQUEST = 42
UNKNOWN_MEMBER_ID = 25
NON_EMPTY_GROUP = 68
GROUP_ID_NOT_FOUND = 69
FENCED_MEMBER_EPOCH = 110
UNKNOWN_TOPIC_ID = 100
INVALID_RECORD_STATE = 121
SHARE_SESSION_NOT_FOUND = 122
INVALID_SHARE_SESSION_EPOCH = 123
LONG_MS = 20_000
SESSION_TIMEOUT_S = 45
"""A wait that ends by what the test does."""


@pytest.fixture
def topic(store: kafkalite.Store) -> Any:
    return store.topic("mails")


@pytest.fixture
def worker(server: Server, topic: Any) -> Iterator[Callable[..., Worker]]:
    workers = list[Worker]()

    def work(member: str = "one") -> Worker:
        workers.append(Worker(server, topic, member))
        return workers[-1]

    yield work
    for opened in workers:
        opened.close()


def test_accepted_and_rejected_records_are_done_and_released_ones_come_again(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]
) -> None:
    topic.append_many([b"a", b"b", b"c", b"d"])
    consumer = worker()
    assert consumer.take() == [(b"a", 1), (b"b", 1), (b"c", 1), (b"d", 1)]
    assert consumer.take((0, 2, [ACCEPT, RELEASE, REJECT]), (3, 3, [ACCEPT])) == [(b"b", 2)]
    assert consumer.acknowledge((1, 1, [ACCEPT])).responses[0].partitions[0].error_code == 0
    assert consumer.take() == []
    (group,) = store.admin.groups()
    assert group.type == "Share"
    assert group.state == "Stable"
    assert group.lag == 0


def test_a_request_needs_the_present_session_epoch(topic: Any, worker: Callable[..., Worker]) -> None:
    topic.append_many([b"a"])
    consumer = worker()
    assert consumer.fetch(epoch=1).error_code == SHARE_SESSION_NOT_FOUND
    assert consumer.acknowledge(epoch=1).error_code == SHARE_SESSION_NOT_FOUND
    assert consumer.fetch((0, 0, [ACCEPT]), epoch=0).error_code == INVALID_REQUEST
    assert consumer.take(epoch=0) == [(b"a", 1)]
    assert consumer.fetch(epoch=2).error_code == INVALID_SHARE_SESSION_EPOCH
    assert consumer.acknowledge((0, 0, [ACCEPT]), epoch=0).error_code == INVALID_SHARE_SESSION_EPOCH
    assert consumer.acknowledge((0, 0, [ACCEPT]), epoch=1).error_code == 0
    assert consumer.fetch(epoch=-1).error_code == 0
    assert consumer.fetch(epoch=2).error_code == SHARE_SESSION_NOT_FOUND


@pytest.mark.parametrize("said", [(1, 0, [ACCEPT]), (0, 2, [ACCEPT, ACCEPT]), (0, 0, []), (0, 0, [9]), (-1, 0, [1])])
def test_an_invalid_acknowledgement_is_refused(topic: Any, worker: Callable[..., Worker], said: Said) -> None:
    topic.append_many([b"a", b"b", b"c"])
    consumer = worker()
    consumer.take()
    assert consumer.acknowledge(said).responses[0].partitions[0].error_code == INVALID_REQUEST
    assert consumer.acknowledge((0, 2, [ACCEPT])).responses[0].partitions[0].error_code == 0


def test_too_many_acknowledgements_are_refused(topic: Any, worker: Callable[..., Worker]) -> None:
    consumer = worker()
    consumer.take()
    assert consumer.acknowledge((0, 100_000, [ACCEPT] * 100_001), epoch=1).error_code == INVALID_REQUEST
    assert consumer.acknowledge((0, 99_999, [ACCEPT] * 100_000), epoch=1).error_code == 0


def test_a_session_has_a_partition_limit(topic: Any, worker: Callable[..., Worker]) -> None:
    consumer = worker()
    unknown = [FetchTopic(topic_id=b"?" * 16, partitions=[FetchPartition(partition_index=at) for at in range(100_000)])]
    topic.append(b"a")
    assert consumer.take() == [(b"a", 1)]
    assert consumer.fetch(topics=unknown).error_code == INVALID_REQUEST
    assert consumer.take((0, 0, [RELEASE])) == [(b"a", 2)]


def test_records_of_others_cannot_be_acknowledged(topic: Any, worker: Callable[..., Worker]) -> None:
    topic.append_many([b"a", b"b"])
    first = worker()
    second = worker("two")
    assert first.take(max_records=1, **RECORD_LIMIT) == [(b"a", 1)]
    assert second.take() == [(b"b", 1)]
    assert second.acknowledge((0, 1, [ACCEPT])).responses[0].partitions[0].error_code == INVALID_RECORD_STATE
    assert first.acknowledge((0, 0, [ACCEPT])).responses[0].partitions[0].error_code == 0


def test_kafka_clients_and_embedded_workers_share_one_queue(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]
) -> None:
    topic.append_many([b"a", b"b", b"c"])
    consumer = worker()
    assert consumer.take(max_records=1, **RECORD_LIMIT) == [(b"a", 1)]
    with store.share_group("g", topic) as group:
        (mail,) = group.poll(timeout=0, max_records=1)
        assert mail.value == b"b"
        assert mail.delivery_count == 1
        assert consumer.take() == [(b"c", 1)]
        group.release(mail)
        group.commit()
        assert consumer.take() == [(b"b", 2)]
        consumer.acknowledge((0, 2, [ACCEPT]))
        assert group.poll(timeout=0, max_records=1) == []


@pytest.fixture(params=[10, 0], ids=["few partitions", "many"])
def _few(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both ways to wait: with more partitions than this, fewer things are looked at."""
    monkeypatch.setattr(
        importlib.import_module("kafkalite.network.server.apis.share_fetch"), "MAX_LOOP_PARTITIONS", request.param
    )


@pytest.mark.usefixtures("_few")
def test_a_wait_ends_when_a_record_is_appended(topic: Any, worker: Callable[..., Worker]) -> None:
    consumer = worker()
    consumer.take()
    consumer.wire.send(SHARE_FETCH, consumer.request(max_wait_ms=LONG_MS), 1)
    topic.append(b"late")
    assert records(consumer.wire.receive(SHARE_FETCH, 1)) == [(b"late", 1)]


@pytest.mark.usefixtures("_few")
def test_a_wait_ends_when_a_record_is_released(topic: Any, worker: Callable[..., Worker]) -> None:
    topic.append(b"a")
    first = worker()
    second = worker("two")
    first.take()
    second.wire.send(SHARE_FETCH, second.request(max_wait_ms=LONG_MS), 1)
    first.acknowledge((0, 0, [RELEASE]))
    assert records(second.wire.receive(SHARE_FETCH, 1)) == [(b"a", 2)]


def test_a_record_comes_again_when_its_lock_ends(store: kafkalite.Store, topic: Any) -> None:
    topic.append(b"a")
    with (
        serve(store, port=0, group_share_record_lock_duration_ms=100) as server,
        closing(Worker(server, topic)) as consumer,
        closing(Worker(server, topic, "two")) as two,
    ):
        assert consumer.fetch().acquisition_lock_timeout_ms == 100
        assert two.take(max_wait_ms=LONG_MS) == [(b"a", 2)]
        assert consumer.acknowledge((0, 0, [ACCEPT])).responses[0].partitions[0].error_code == INVALID_RECORD_STATE


def test_a_lock_can_be_renewed(store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]) -> None:
    topic.append_many([b"a", b"b"])
    consumer = worker()
    assert consumer.take(max_records=1, **RECORD_LIMIT) == [(b"a", 1)]

    def until() -> int:
        with store.share_group("g", topic) as group:
            return group.describe()[0]["spans"][0]["until"]  # type: ignore[index,no-any-return]

    before = until()
    assert consumer.take((0, 0, [RENEW]), is_renew_ack=True, version=2, min_bytes=0, max_bytes=0, max_records=0) == []
    while until() == before:  # the renewed deadline may fall in the same millisecond
        consumer.acknowledge((0, 0, [RENEW]), version=2)
    assert consumer.take((0, 0, [ACCEPT])) == [(b"b", 1)]


def test_a_worker_follows_the_group_s_settings(client: WireClient, topic: Any, worker: Callable[..., Worker]) -> None:
    script = Script(client)
    consumer = worker()
    settings = {
        "share.auto.offset.reset": "latest",
        "share.delivery.count.limit": "2",
        "share.record.lock.duration.ms": "20000",
        "share.renew.acknowledge.enable": "false",
    }
    assert script.replace(GROUP, "g", *settings.items()) == 0
    topic.append(b"before the group")
    assert consumer.take() == []
    topic.append(b"a")
    response = consumer.fetch()
    assert records(response) == [(b"a", 1)]
    assert response.acquisition_lock_timeout_ms == 20_000
    assert consumer.acknowledge((1, 1, [RENEW]), version=2).responses[0].partitions[0].error_code == 121
    assert consumer.take((1, 1, [RELEASE])) == [(b"a", 2)]
    assert consumer.take((1, 1, [RELEASE])) == []


def test_a_group_can_read_an_open_transaction(client: WireClient, topic: Any, worker: Callable[..., Worker]) -> None:
    script = Script(client)
    consumer = worker()
    producer = script.call(22, transactional_id="x", transaction_timeout_ms=LONG_MS)
    batch = one_record_batch(None, b"open", (producer.producer_id, producer.producer_epoch), 0, is_transactional=True)
    data = {"name": topic.name, "partition_data": [{"index": 0, "records": batch}]}
    script.call(0, 12, transactional_id="x", acks=-1, timeout_ms=LONG_MS, topic_data=[data])
    assert consumer.take() == []
    assert script.replace(GROUP, "g", ("share.isolation.level", "read_uncommitted")) == 0
    assert consumer.take() == [(b"open", 1)]


def test_a_disconnected_worker_loses_its_records(topic: Any, worker: Callable[..., Worker]) -> None:
    topic.append_many([b"a", b"b"])
    first = worker()
    second = worker("two")
    assert len(first.take()) == 2
    first.wire.socket.close()
    assert second.take(max_wait_ms=LONG_MS) == [(b"a", 2), (b"b", 2)]


def test_a_silent_worker_loses_its_records(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker], monkeypatch: pytest.MonkeyPatch
) -> None:
    topic.append(b"a")
    consumer = worker()
    consumer.take()
    later = Mock(wraps=clock, elapsed=lambda: clock.elapsed() + SESSION_TIMEOUT_S)
    monkeypatch.setattr(share_groups, "clock", later)
    with store.share_group("g", topic) as group:
        assert [mail.delivery_count for mail in group.poll(LONG_MS / 1000, max_records=1)] == [2]
    assert consumer.fetch().error_code == SHARE_SESSION_NOT_FOUND


def test_records_after_a_damaged_batch_are_delivered() -> None:
    with kafkalite.connect(":memory:") as store, serve(store, port=0) as server:
        topic = store.topic("mails")
        topic.append(b"a")
        state = engine_of(store).topic("mails")
        engine_of(store).commit(Operation([Append(state.log_id(0), seal(b"no records", 1, 0, 0), state)]))
        topic.append(b"b")
        codes = list[int]()
        done = set[int]()
        with closing(Worker(server, topic)) as consumer:
            while not codes or store.admin.groups()[0].lag:
                (partition,) = consumer.fetch().responses[0].partitions
                codes.append(partition.error_code)
                for run in partition.acquired_records:
                    done.add(run.first_offset)
                    consumer.acknowledge((run.first_offset, run.last_offset, [ACCEPT]))
        assert done == {0, 2}
        assert codes.count(CORRUPT_MESSAGE) == 5


def test_a_follower_redirects_clients(
    server: Server, topic: Any, worker: Callable[..., Worker], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server._broker, "leader_epoch", NOT_LEADING)
    consumer = worker()
    assert consumer.fetch().responses[0].partitions[0].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert consumer.beat(0, "mails").error_code == ErrorCode.NOT_COORDINATOR


def test_records_of_a_closed_session_count_as_delivered(topic: Any, worker: Callable[..., Worker]) -> None:
    topic.append_many([b"a", b"b"])
    first = worker()
    second = worker("two")
    first.take()
    first.acknowledge((0, 0, [ACCEPT]), epoch=-1)
    assert second.take() == [(b"b", 2)]


def test_a_record_is_given_up_at_the_delivery_limit(store: kafkalite.Store, topic: Any) -> None:
    topic.append(b"a")
    with serve(store, port=0, group_share_delivery_count_limit=2) as server, closing(Worker(server, topic)) as consumer:
        assert consumer.take() == [(b"a", 1)]
        assert consumer.take((0, 0, [RELEASE])) == [(b"a", 2)]
        assert consumer.take((0, 0, [RELEASE])) == []
        assert store.admin.groups()[0].lag == 0


def test_an_embedded_worker_sends_rejected_records_to_its_dead_letter_topic(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]
) -> None:
    topic.append(b"broken")
    dead = store.topic("dead")
    consumer = worker()
    with store.share_group("g", topic, dead_letter=dead) as group:
        consumer.take()
        assert consumer.take((0, 0, [REJECT])) == []
        assert group.poll(timeout=0, max_records=1) == []
        assert [letter.value for letter in dead.read()] == [b"broken"]
    assert store.admin.groups()[0].lag == 0


def test_a_worker_gets_no_more_than_it_asks_for(topic: Any, worker: Callable[..., Worker]) -> None:
    topic.append_many([b"%d" % number for number in range(10)])
    topic.append_many([b"x" * 1000])
    consumer = worker()
    assert [value for value, _ in consumer.take(max_records=3, **RECORD_LIMIT)] == [b"0", b"1", b"2"]
    assert [value for value, _ in consumer.take(max_bytes=1)] == [b"%d" % number for number in range(3, 10)]
    assert consumer.take(max_records=0) == []
    assert consumer.take() == [(b"x" * 1000, 1)]  # it was too much before, and that does not count


def test_only_committed_records_are_delivered(topic: Any, worker: Callable[..., Worker]) -> None:
    consumer = worker()
    producer = Producer(consumer.wire, 2)
    for commit, value in enumerate([b"aborted", b"committed"]):
        producer.send(value, topic="mails")
        topic.append(b"after " + value)
        assert consumer.take(max_records=0) == []
        assert (b"after " + value, 1) not in consumer.take()
        producer.end(commit=bool(commit))
    assert consumer.take() == [(b"committed", 1), (b"after committed", 1)]
    assert consumer.acknowledge((1, 1, [ACCEPT]), (3, 4, [ACCEPT])).responses[0].partitions[0].error_code == 0
    assert consumer.take() == []


def test_offsets_that_compaction_removed_are_gaps(store: kafkalite.Store, worker: Callable[..., Worker]) -> None:
    store.topic("mails").alter(cleanup_policy="compact")
    store.topic("mails").append_many([b"a", b"b", b"c", b"d"], keys=[b"1", b"2", b"3", b"2"])
    store.compact()
    consumer = worker()
    assert consumer.take() == [(b"a", 1), (b"c", 1), (b"d", 1)]
    consumer.acknowledge((0, 3, [ACCEPT, GAP, ACCEPT, ACCEPT]))
    assert store.admin.groups()[0].lag == 0


def test_a_heartbeat_returns_the_assignment(store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]) -> None:
    consumer = worker()

    def assigned(beaten: Any) -> dict[bytes, list[int]]:
        assert beaten.error_code == 0
        return {
            topic_partitions.topic_id: list(topic_partitions.partitions)
            for topic_partitions in beaten.assignment.topic_partitions
        }

    assert consumer.beat(1).error_code == GROUP_ID_NOT_FOUND
    joined = consumer.beat(0, "mails", "later")
    assert assigned(joined) == {consumer.topic_id: [0]}
    assert consumer.beat(joined.member_epoch).assignment is None
    store.topic("later", partitions=2)
    changed = consumer.beat(joined.member_epoch)
    assert changed.member_epoch == joined.member_epoch + 1
    assert list(assigned(changed).values()) == [[0], [0, 1]]
    assert len(assigned(consumer.beat(changed.member_epoch, "later"))) == 1
    assert consumer.beat(99).error_code == FENCED_MEMBER_EPOCH
    assert consumer.beat(0, "mails").error_code == 0
    assert store.admin.groups()[0].state == "Stable"
    assert consumer.beat(-1).member_epoch == -1
    assert store.admin.groups()[0].state == "Empty"
    assert consumer.beat(-1).error_code == UNKNOWN_MEMBER_ID


def test_a_member_id_that_is_no_uuid_is_refused(topic: Any, worker: Callable[..., Worker]) -> None:
    for member in ("", "x" * 100):
        consumer = worker(member)
        assert consumer.beat(0, "mails").error_code == INVALID_REQUEST
        assert consumer.fetch().error_code == INVALID_REQUEST


def test_tools_see_the_group_and_its_members(store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]) -> None:
    consumer = worker()
    consumer.beat(0, "mails")
    with store.share_group("g", topic):
        listed = consumer.wire.call(LIST_GROUPS, ListGroupsRequest(types_filter=["share"]))
        assert [(group.group_id, group.group_type, group.group_state) for group in listed.groups] == [
            ("g", "share", "Stable")
        ]
        response = consumer.wire.call(SHARE_GROUP_DESCRIBE, ShareGroupDescribeRequest(group_ids=["g", "none"]))
    described, unknown = response.groups
    assert described.group_state == "Stable"
    assert unknown.error_code == GROUP_ID_NOT_FOUND
    members = {member.member_id: member for member in described.members}
    assert members["one"].client_id == "test"
    assert list(members["one"].assignment.topic_partitions[0].partitions) == [0]
    assert len(members) == 2


def test_a_client_that_has_left_may_still_acknowledge(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]
) -> None:
    topic.append(b"a")
    consumer = worker()
    consumer.beat(0, "mails")
    consumer.take()
    consumer.beat(-1)
    assert store.admin.groups()[0].state == "Empty"
    assert consumer.acknowledge((0, 0, [ACCEPT]), epoch=-1).responses[0].partitions[0].error_code == 0
    assert store.admin.groups()[0].lag == 0


def test_tools_see_and_change_the_offsets_of_a_group_without_members(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]
) -> None:
    topic.append_many([b"a", b"b", b"c"])
    consumer = worker()
    consumer.take()
    consumer.acknowledge((0, 1, [ACCEPT]))

    def described(*topics: str) -> dict[str, tuple[int, int, int]]:
        request_topics = [RequestTopic(topic_name=name, partitions=[0]) for name in topics]
        group = RequestGroup(group_id="g", topics=request_topics or None)
        response = consumer.wire.call(DESCRIBE_SHARE_GROUP_OFFSETS, DescribeShareGroupOffsetsRequest(groups=[group]))
        places = [(topic.topic_name, topic.partitions[0]) for topic in response.groups[0].topics]
        return {name: (place.start_offset, place.lag, place.error_code) for name, place in places}

    def altered(group: str, offset: int) -> int:
        partitions = [alter_share_group_offsets.RequestPartition(partition_index=0, start_offset=offset)]
        topics = [alter_share_group_offsets.RequestTopic(topic_name="mails", partitions=partitions)]
        request = AlterShareGroupOffsetsRequest(group_id=group, topics=topics)
        return int(consumer.wire.call(ALTER_SHARE_GROUP_OFFSETS, request).error_code)

    def deleted(*names: str) -> list[int]:
        topics = [delete_share_group_offsets.RequestTopic(topic_name=name) for name in names]
        response = consumer.wire.call(
            DELETE_SHARE_GROUP_OFFSETS, DeleteShareGroupOffsetsRequest(group_id="g", topics=topics)
        )
        return [response.error_code, *(result.error_code for result in response.responses)]

    store.topic("other")
    assert described() == {"mails": (2, 1, 0)}
    assert described("mails", "other", "none") == {"mails": (2, 1, 0), "other": (-1, -1, 0), "none": (-1, -1, 0)}
    assert altered("g", 0) == NON_EMPTY_GROUP
    assert deleted("mails") == [NON_EMPTY_GROUP]
    consumer.acknowledge(epoch=-1)
    assert altered("new", 0) == 0
    assert altered("g", 1) == 0
    assert described() == {"mails": (1, 2, 0)}
    assert consumer.take(epoch=0) == [(b"b", 1), (b"c", 1)]
    consumer.acknowledge((1, 2, [ACCEPT]), epoch=-1)
    assert deleted("mails", "none") == [0, 0, 3]
    assert described() == {}
    assert len(consumer.take(epoch=0)) == 3


def test_a_worker_needs_permissions_on_the_group_and_the_topic(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]
) -> None:
    topic.append(b"a")
    consumer = worker()
    store.admin.add_acls(Acl("User:ANONYMOUS", "READ", "TOPIC", "mails"))
    assert consumer.beat(0, "mails").error_code == GROUP_REFUSED
    assert consumer.fetch().error_code == GROUP_REFUSED
    assert consumer.acknowledge(epoch=1).error_code == GROUP_REFUSED
    store.admin.add_acls(Acl("User:ANONYMOUS", "READ", "GROUP", "g"))
    store.admin.delete_acls(Acl("User:ANONYMOUS", "READ", "TOPIC", "mails"))
    assert consumer.beat(0, "mails").error_code == TOPIC_REFUSED
    assert consumer.fetch(epoch=0).responses[0].partitions[0].error_code == TOPIC_REFUSED
    store.admin.add_acls(Acl("User:ANONYMOUS", "READ", "TOPIC", "mails"))
    assert consumer.beat(0, "mails").error_code == 0
    assert consumer.take(epoch=0) == [(b"a", 1)]


def test_a_group_has_one_type(store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]) -> None:
    consumer = worker()
    with store.consumer_group("g", topic):
        assert consumer.beat(0, "mails").error_code == GROUP_ID_NOT_FOUND
        assert consumer.fetch().error_code == GROUP_ID_NOT_FOUND
    assert consumer.beat(0, "mails").error_code == GROUP_ID_NOT_FOUND  # it has offsets
    store.admin.delete_group("g")
    assert consumer.beat(0, "mails").error_code == 0
    with pytest.raises(GroupNotEmptyError):
        store.admin.delete_group("g")


def test_an_assigned_topic_is_forgotten_with_its_group(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]
) -> None:
    consumer = worker()
    first = consumer.beat(0, "mails").member_epoch
    consumer.beat(-1)
    (group,) = store.admin.groups()
    assert group.epoch == first + 1
    assert [partition.topic for partition in group.partitions] == ["mails"]
    store.admin.delete_group("g")
    assert consumer.beat(0, "other").member_epoch == first
    assert store.admin.groups()[0].partitions == ()


def test_a_deleted_topic_is_reported_to_its_workers(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]
) -> None:
    topic.append(b"a")
    consumer = worker()
    consumer.take()
    store.delete_topic("mails")
    (partition,) = consumer.fetch((0, 0, [ACCEPT])).responses[0].partitions
    assert partition.error_code == UNKNOWN_TOPIC_ID
    assert partition.acknowledge_error_code == UNKNOWN_TOPIC_ID
    (partition,) = consumer.fetch(topics=()).responses[0].partitions
    assert partition.error_code == UNKNOWN_TOPIC_ID, "until the client forgets it"
    forgotten = ForgottenTopic(topic_id=consumer.topic_id, partitions=[0])
    assert consumer.take(topics=(), forgotten_topics_data=[forgotten]) == []


def test_a_session_resumes_when_a_permission_is_restored(
    store: kafkalite.Store, topic: Any, worker: Callable[..., Worker]
) -> None:
    consumer = worker()
    consumer.take()
    store.admin.add_acls(Acl("User:ANONYMOUS", "READ", "GROUP", "g"))
    assert consumer.fetch(topics=()).responses[0].partitions[0].error_code == TOPIC_REFUSED
    store.admin.add_acls(Acl("User:ANONYMOUS", "READ", "TOPIC", "mails"))
    topic.append(b"a")
    assert consumer.take(topics=()) == [(b"a", 1)]


def test_the_assignment_is_resent_after_a_lost_response(topic: Any, worker: Callable[..., Worker]) -> None:
    consumer = worker()
    before = consumer.beat(0, "later").member_epoch
    missed = consumer.beat(before, "mails")
    assert missed.member_epoch == before + 1
    repeated = consumer.beat(before, "mails")
    assert repeated.member_epoch == missed.member_epoch
    assert repeated.assignment == missed.assignment
    assert consumer.beat(repeated.member_epoch).assignment is None


def test_a_member_may_miss_several_epochs(topic: Any, worker: Callable[..., Worker]) -> None:
    consumer = worker()
    before = consumer.beat(0, "later").member_epoch
    missed = consumer.beat(before, "mails")
    for name in ("two", "three"):
        worker(name).beat(0, "mails")
        repeated = consumer.beat(before)
        assert repeated.error_code == 0
        assert repeated.assignment == missed.assignment
    assert consumer.beat(repeated.member_epoch).assignment is None
    assert consumer.beat(before).error_code == ErrorCode.FENCED_MEMBER_EPOCH


def test_a_member_that_leaves_while_another_is_removed_stops_nothing(
    server: Server, topic: Any, worker: Callable[..., Worker]
) -> None:
    topic.append(b"a")
    names = "one", "two"
    first, second = map(worker, names)
    first.beat(0, "mails")
    second.beat(0, "mails")
    silent, leaving = (server._broker.share_groups._sessions["g", name] for name in names)
    begun = threading.Event()
    has_left = threading.Event()
    end = silent.member.end

    def end_slowly() -> None:
        begun.set()
        has_left.wait()
        end()

    silent.member.end = end_slowly  # type: ignore[method-assign]
    leaving.last_request_at = silent.last_request_at = -SESSION_TIMEOUT_S
    begun.wait()
    assert second.beat(-1).error_code == 0
    has_left.set()
    three = worker("three")
    four = worker("four")
    three.take()
    three.wire.socket.close()
    assert four.take(max_wait_ms=LONG_MS) == [(b"a", 2)]


def test_records_are_free_when_the_server_ends(store: kafkalite.Store, topic: Any) -> None:
    topic.append(b"a")
    with serve(store, port=0) as server:
        consumer = Worker(server, topic)
        consumer.take()
    consumer.close()
    with store.share_group("g", topic) as group:
        assert [mail.delivery_count for mail in group.poll(LONG_MS / 1000, max_records=1)] == [2]
