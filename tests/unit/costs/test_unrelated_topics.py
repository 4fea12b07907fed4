"""Background work and long-lived objects do not pay for topics and records that they do not use."""

import contextlib
import gc
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

import kafkalite
from kafkalite import Acl, Store, TopicPartition
from kafkalite.api import producer as producer_module
from kafkalite.api.store import engine_of
from kafkalite.api.writing import buffer
from kafkalite.backend.topic_state import TopicState
from kafkalite.local import backend
from kafkalite.local.transactions.transactional_id import TransactionalIdClaim
from kafkalite.network.protocol.apis.consumer_group_heartbeat import (
    CONSUMER_GROUP_HEARTBEAT,
    ConsumerGroupHeartbeatRequest,
)
from kafkalite.network.protocol.apis.describe_topic_partitions import (
    DESCRIBE_TOPIC_PARTITIONS,
    DescribeTopicPartitionsRequest,
)
from kafkalite.network.server.apis import describe_topic_partitions
from kafkalite.network.server.groups import consumer_groups
from kafkalite.network.server.security.authorizer import ClientIdentity, Rules
from kafkalite.storage import engine, stats
from kafkalite.storage.delay_timer import MAX_SECONDS
from kafkalite.storage.stats import PartitionWatch
from tests.conftest import OpenStore
from tests.kit import large_store
from tests.kit.cost import assert_flat, cost_of
from tests.kit.large_store import A_YEAR, unique
from tests.kit.manual_clock import ManualClock
from tests.kit.wire_client import WireClient

MORE: Final = 60


@pytest.fixture
def store(open_store: OpenStore) -> Store:
    prepared: Store = open_store(":memory:", durability="none")
    large_store.prepare(prepared)
    return prepared


def assert_unaffected(operation: Callable[[], object], grow: Callable[[], object]) -> None:
    operation()
    small = cost_of(operation)
    grow()
    operation()
    assert_flat(small, cost_of(operation), slack=MORE - 1)


def instances(kind: type) -> int:
    gc.collect()
    return sum(type(instance) is kind for instance in gc.get_objects())


@pytest.mark.parametrize("subscription", ["mails", re.compile(r"mail.*")], ids=["name", "pattern"])
def test_a_member_examines_only_new_topics(store: Store, subscription: Any) -> None:
    with store.consumer_group("mailer", subscription) as group:
        assert len(group.poll(timeout=0)) == 1

        def notice() -> None:
            store.topic(unique("unrelated"))
            assert group.poll(timeout=0.06) == []

        assert_unaffected(notice, partial(large_store.add_topics, store, MORE))


def test_a_pattern_follows_topics_that_are_deleted_and_created_again(store: Store) -> None:
    with store.consumer_group("mailer", re.compile(r"mail.*")) as group:
        for change, expected in [
            (partial(store.topic, "mailbox"), ["mailbox", "mails"]),
            (partial(store.delete_topic, "mails"), ["mailbox"]),
            (partial(store.topic, "mails"), ["mailbox", "mails"]),
        ]:
            change()
            group.poll(timeout=1)
            group.poll(timeout=1)
            assert [partition.topic for partition in group.assignment] == expected


def test_describing_a_group_does_not_check_the_members_of_others(store: Store) -> None:
    with contextlib.ExitStack() as stack:

        def join_others() -> None:
            for _ in range(20):
                stack.enter_context(store.consumer_group(unique("g"), "other")).join()

        assert_unaffected(partial(store.admin.groups, "billing"), join_others)


def test_deleting_a_topic_removes_only_its_offsets(store: Store) -> None:
    names = ["a", "a.b", "ab"]
    for group_id in ("g", "gg"):
        store.admin.alter_offsets(group_id, {TopicPartition(store.topic(name).name, 0): 0 for name in names})
    store.delete_topic("a")
    group_ids = engine_of(store).read(lambda snapshot: [snapshot.groups_with_offsets(name) for name in names])
    assert group_ids == [[], ["g", "gg"], ["g", "gg"]]


def test_a_delivery_does_not_visit_other_topics(store: Store, manual_clock: ManualClock) -> None:
    def deliver() -> None:
        end = store.topic("other").end_offsets()[0]
        store.topic("other").append(b"soon", delay=0.01)
        manual_clock.advance(0.02)
        assert store.topic("other").end_offsets()[0] == end + 1

    store.topic("mails").append(b"later", delay=A_YEAR)
    assert_unaffected(deliver, lambda: [store.topic(unique("t")).append(b"", delay=A_YEAR) for _ in range(MORE)])


def test_replaced_timers_do_not_keep_running(store: Store, manual_clock: ManualClock) -> None:
    def schedule_earlier_records() -> None:
        for number in range(1, 20):
            store.topic("mails").append(b"later", delay=A_YEAR - 100 * number)
            manual_clock.advance(0.1)

    store.topic("mails").append(b"later", delay=A_YEAR)
    assert_unaffected(partial(manual_clock.advance, 2 * MAX_SECONDS), schedule_earlier_records)


def test_statistics_after_retention_count_only_the_first_batches(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stats, "ROWS_PER_SUBTOTAL", 4)
    topic = store.topic("t")
    watch = PartitionWatch(engine_of(store))
    for number in range(MORE):
        topic.append_many([bytes(number)] * 3)
    (first,) = watch.poll(["t"])
    for start in (1, 3, 12, 13, 50, 3 * MORE - 1, 3 * MORE):
        topic.delete_records({0: start})
        assert cost_of(partial(watch.poll, ["t"])).rows < 10
        (fresh,) = PartitionWatch(engine_of(store)).poll(["t"])
        assert watch.poll(["t"]) == [fresh._replace(appended_bytes=first.appended_bytes)]
        assert fresh.records == 3 * MORE - start


def test_an_acl_decision_ignores_other_resources() -> None:
    def decide(count: int) -> Callable[[], object]:
        names = (f"topic-{number:03}" for number in range(count))
        acls = [Acl("User:a", "READ", "TOPIC", name, kind) for name in names for kind in ("LITERAL", "PREFIXED")]
        return partial(Rules(0, acls).allows, ClientIdentity("User:a", "::1"), "READ", "TOPIC", "topic-000")

    assert_flat(cost_of(decide(1)), cost_of(decide(MORE)))


def test_unused_topics_and_claims_are_forgotten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine, "MAX_CACHED_TOPICS", 2)
    monkeypatch.setattr(producer_module, "MAX_TOPICS", 2)
    monkeypatch.setattr(buffer, "MAX_TOPICS", 2)
    monkeypatch.setattr(backend, "MAX_UNUSED_CLAIMS", 2)
    before = instances(TopicState), instances(TransactionalIdClaim)
    with kafkalite.connect(tmp_path / "store", durability="none") as store, store.producer() as producer:
        large_store.prepare(store)
        names = [store.topic(unique("account")).name for _ in range(30)]
        for value in (b"first", b"second"):
            for name in names:
                producer.send(name, value)
        producer.flush()
        assert {tuple(record.value for record in store.read([name])) for name in names} == {(b"first", b"second")}
        large_store.add_transactional_ids(store, 10)
        assert instances(TopicState) - before[0] < 12
        assert instances(TransactionalIdClaim) - before[1] <= 2


@pytest.mark.real_time
def test_a_clients_pattern_is_matched_against_new_topics_only(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    examined: list[list[str]] = []

    def matching(pattern: str, names: list[str]) -> list[str]:
        examined.append(names)
        return [name for name in names if re.fullmatch(pattern, name)]

    monkeypatch.setattr(consumer_groups, "matching", matching)
    join = ConsumerGroupHeartbeatRequest(
        group_id="g", member_id="m", member_epoch=0, rebalance_timeout_ms=60_000, subscribed_topic_regex="mail.*",
        topic_partitions=[],
    )  # fmt: skip
    with kafkalite.serve(store, port=0) as server, WireClient(server.host, server.port) as client:
        epoch = client.call(CONSUMER_GROUP_HEARTBEAT, join).member_epoch
        store.topic("new")
        client.call(
            CONSUMER_GROUP_HEARTBEAT, ConsumerGroupHeartbeatRequest(group_id="g", member_id="m", member_epoch=epoch)
        )
    assert examined == [["events", "mails", "other"], ["mails", "new"]]


@pytest.mark.real_time
def test_pages_of_all_topics_continue_across_reads(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(describe_topic_partitions, "NAMES_PER_READ", 1)
    with kafkalite.serve(store, port=0) as server, WireClient(server.host, server.port) as client:
        pages = []
        cursor = None
        for _ in range(2):
            request = DescribeTopicPartitionsRequest(topics=[], response_partition_limit=2, cursor=cursor)
            response = client.call(DESCRIBE_TOPIC_PARTITIONS, request)
            pages.append([topic.name for topic in response.topics])
            cursor = response.next_cursor
    assert pages == [["events", "mails"], ["other"]]
    assert cursor is None
