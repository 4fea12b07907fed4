"""A commit that timed out may still be stored. Nothing continues until the store has resolved it."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock, patch

import confluent_kafka
import pytest

import kafkalite
import kafkalite.aio
from kafkalite import KafkaTimeoutError, OutcomeUnknownError, TopicPartition
from kafkalite.backend.protocols import Commit
from kafkalite.network.client.failure import client_code
from kafkalite.network.client.kafka.cluster import AdminClient, ConsumerClient
from kafkalite.network.client.kafka.share_consumer import ShareConsumer
from kafkalite.network.client.native.commit import CommitWriter
from tests.conftest import OpenStore
from tests.kit import do_nothing
from tests.kit.proxy import Cut, Proxy
from tests.kit.stalls import no_retries, stalled_flushes
from tests.unit.network.client.kit import TIMEOUT, append, connection, topic, values, writer

__all__ = ["connection", "topic", "writer"]  # fixtures

PAYMENTS = [10, 20, 30]
Fault = Callable[[], contextlib.AbstractContextManager[object]]


@pytest.fixture
def store(open_store: OpenStore, tmp_path: Any) -> kafkalite.Store:
    store = open_store(tmp_path / "bank.klite")
    store.topic("t")
    store.topic("booked")
    store.topic("payments", value=int).append_many(PAYMENTS)
    return store


@pytest.fixture
def proxy(store: kafkalite.Store) -> Iterator[Proxy]:
    with Proxy() as proxy, kafkalite.serve(store, port=0, advertised_listeners=proxy.bootstrap) as server:
        proxy.target = (server.host, server.port)
        yield proxy
        proxy.release()


@pytest.fixture
def client(proxy: Proxy) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(f"kafka://{proxy.bootstrap}") as client:
        yield client


@contextlib.contextmanager
def cut(proxy: Proxy, where: Any) -> Iterator[None]:
    """The next commit with records loses its request or its response, and is not retried."""
    send = CommitWriter._send

    def send_once(writer: CommitWriter, pending: Any, *more: Any) -> Any:
        proxy.cuts.extend([Cut(where)] * bool(pending[0].appends))
        return send(writer, pending, *more)

    with no_retries(), patch.object(CommitWriter, "_send", send_once):
        yield


@contextlib.contextmanager
def slow_disk() -> Iterator[None]:
    with no_retries(), stalled_flushes():
        yield


def book(
    store: kafkalite.Store, group: Any, fault: Fault, failing: int, then: Callable[[], object] = do_nothing
) -> None:
    """Copy the payments. The commit of one times out, and `then` runs when the group has continued."""
    has_failed = False
    for payment in group.records(until="end"):
        then()
        is_failing = payment.value == failing and not has_failed
        has_failed |= is_failing
        with contextlib.ExitStack() as stack:
            if is_failing:
                stack.enter_context(pytest.raises(OutcomeUnknownError))
                stack.enter_context(fault())
            with store.transaction(group) as transaction:
                transaction.send("booked", b"%d" % payment.value)
    assert has_failed


def booked(store: kafkalite.Store) -> list[int]:
    return [int(record.value or b"") for record in store.topic("booked").read()]


def member(store: kafkalite.Store) -> kafkalite.ConsumerGroup[Any, int]:
    return store.consumer_group("books", store.topic("payments", value=int), enable_auto_commit=False)


@pytest.mark.parametrize("failing", [10, 20], ids=["first of the partition", "later"])
@pytest.mark.parametrize("where", ["hold", "response", "disk"])
def test_a_transaction_that_timed_out_is_applied_once(
    store: kafkalite.Store, proxy: Proxy, client: kafkalite.Store, where: str, failing: int
) -> None:
    with member(client) as group:
        book(client, group, slow_disk if where == "disk" else lambda: cut(proxy, where), failing, proxy.release)
    assert booked(store) == PAYMENTS


@pytest.mark.parametrize("failing", [10, 20], ids=["first of the partition", "later"])
def test_a_local_transaction_that_timed_out_is_applied_once(store: kafkalite.Store, failing: int) -> None:
    with member(store) as group:
        book(store, group, stalled_flushes, failing)
    assert booked(store) == PAYMENTS


def test_a_task_that_waits_for_a_rewind_can_be_canceled(store: kafkalite.Store) -> None:
    async def main() -> None:
        async with (
            await kafkalite.aio.connect(store.location) as opened,
            opened.consumer_group("books", "payments", enable_auto_commit=False) as group,
        ):
            await group.poll(max_records=1, timeout=TIMEOUT)
            with stalled_flushes():
                with pytest.raises(OutcomeUnknownError):
                    async with opened.transaction(group) as transaction:
                        await transaction.send("booked", b"10")
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(group.poll(timeout=None), 0.01)
            assert [record.offset for record in await group.poll(timeout=TIMEOUT)] == [1, 2]

    asyncio.run(main())


@pytest.mark.parametrize("where", ["hold", "response"])
def test_a_replay_that_ends_at_the_committed_offset_is_applied_once(
    store: kafkalite.Store, proxy: Proxy, client: kafkalite.Store, where: str
) -> None:
    store.admin.alter_offsets("books", {TopicPartition("payments", 0): 2})
    with member(client) as group:
        assert [record.value for record in group.poll(timeout=TIMEOUT)] == [30]
        group.seek(TopicPartition("payments", 0), 1)
        book(client, group, lambda: cut(proxy, where), 20, proxy.release)
    assert booked(store) == [20, 30]


@pytest.mark.gate
@pytest.mark.parametrize("is_sent", [False, True])
def test_a_kafka_transaction_that_timed_out_is_applied_once(
    store: kafkalite.Store, plain: kafkalite.Store, served: kafkalite.Store, is_sent: bool
) -> None:
    def time_out(producer: Any, seconds: float) -> None:
        if is_sent:
            confluent_kafka.Producer.commit_transaction(producer, seconds)
        raise confluent_kafka.KafkaException(confluent_kafka.KafkaError(-185, "timed out", retriable=True))

    served.topic("booked")
    served.topic("payments", value=int).append_many(PAYMENTS)
    with member(plain) as group:
        book(
            plain,
            group,
            lambda: patch("kafkalite.network.client.kafka.cluster.ProducerClient.commit_transaction", time_out),
            10,
        )
    assert booked(served) == PAYMENTS


@pytest.mark.parametrize("codes", [["PURGE_QUEUE", "MSG_TIMED_OUT"], ["PURGE_QUEUE", "PURGE_INFLIGHT"]], ids=" ".join)
def test_a_kafka_transaction_whose_records_timed_out_can_be_retried(plain: kafkalite.Store, codes: list[str]) -> None:
    def send(_: object, appends: Any) -> None:
        for sent, code in zip(appends, codes, strict=True):
            sent.errors.append(confluent_kafka.KafkaError(client_code(code)))

    topic = plain.topic("t", partitions=2)
    with patch("kafkalite.network.client.kafka.writer._Client.send", send), pytest.raises(KafkaTimeoutError):  # noqa: PT012, SIM117
        with plain.transaction() as transaction:
            transaction.send(topic, b"0", partition=0)
            transaction.send(topic, b"1", partition=1)


@pytest.mark.parametrize("is_remote", [False, True])
def test_a_member_delivers_and_commits_nothing_until_it_has_rewound(
    store: kafkalite.Store, request: pytest.FixtureRequest, is_remote: bool
) -> None:
    opened = request.getfixturevalue("client") if is_remote else store
    with member(opened) as group:
        assert [record.value for record in group.poll(max_records=2, timeout=TIMEOUT)] == [10, 20]
        with patch.object(type(group._session.member), "rewind", Mock(side_effect=KafkaTimeoutError("no response"))):
            with pytest.raises(ZeroDivisionError), opened.transaction(group):
                raise ZeroDivisionError
            with opened.transaction(group):
                assert group.poll(timeout=0) == []
            for call in (group.commit, group.position, lambda: group.seek(TopicPartition("payments", 0), 3)):
                with pytest.raises(KafkaTimeoutError, match="where to continue"):
                    call()
            group.stop()
            assert list(group) == []
        assert [record.value for record in group.records(until="end")] == PAYMENTS


def refused_seek(code: int) -> Mock:
    error = KafkaTimeoutError("the partition is not being fetched")
    error.__cause__ = confluent_kafka.KafkaException(confluent_kafka.KafkaError(code))
    return Mock(side_effect=error)


def test_a_stopped_partition_is_moved_back_without_a_seek(client: kafkalite.Store) -> None:
    with member(client) as group:
        list(group.records(until="end"))

        with patch.object(ConsumerClient, "seek", refused_seek(confluent_kafka.KafkaError._STATE)):
            group.seek(TopicPartition("payments", 0), 0)
            client.topic("payments", value=int).append(40)
            delivered = [record.value for record in group.records(until="end")]

    assert delivered == [*PAYMENTS, 40]


def test_records_are_dropped_until_the_client_library_has_moved_back(client: kafkalite.Store) -> None:
    payments = client.topic("payments", value=int)
    with member(client) as group:
        assert len(list(group.records(until="end"))) == 3
        payments.append(40)
        assert [record.value for record in group.poll(timeout=TIMEOUT)] == [40]
        with patch.object(ConsumerClient, "seek", refused_seek(confluent_kafka.KafkaError._UNKNOWN_PARTITION)):
            group.seek(TopicPartition("payments", 0), 0)
            payments.append(50)
            assert group.poll(timeout=0.3) == []
        assert [record.value for record in group.records(until="end")] == [*PAYMENTS, 40, 50]


@pytest.mark.parametrize("where", ["hold", "response"])
def test_a_dead_letter_that_timed_out_is_written_once(
    store: kafkalite.Store, proxy: Proxy, client: kafkalite.Store, where: str
) -> None:
    store.topic("bad").append(b"not a number")
    with client.consumer_group("g", client.topic("bad", value=int), dead_letter="t") as group:
        with pytest.raises(OutcomeUnknownError), cut(proxy, where):
            group.poll(timeout=TIMEOUT)
        assert list(group.records(until="end")) == []
        proxy.release()
    assert values(store) == [b"not a number"]


@pytest.mark.parametrize("barrier", ["flush", "append"])
def test_a_delayed_append_is_fenced(
    store: kafkalite.Store, proxy: Proxy, client: kafkalite.Store, barrier: str
) -> None:
    with pytest.raises(OutcomeUnknownError, match=r"call store\.flush\(\)"), cut(proxy, "hold"):
        client.topic("t").append(b"late")
    _ = client.flush() if barrier == "flush" else client.topic("booked").append(b"1")
    proxy.release()
    assert values(store) == []


def test_an_append_that_the_server_could_not_flush_has_an_unknown_outcome(
    store: kafkalite.Store, client: kafkalite.Store
) -> None:
    topic = client.topic("t")
    with slow_disk():
        with pytest.raises(OutcomeUnknownError):
            topic.append(b"first")
        with pytest.raises(KafkaTimeoutError):
            topic.append(b"never sent")
    client.flush()
    assert values(store) == [b"first"]


@pytest.mark.parametrize("is_retried", [False, True])
def test_a_deposed_leader_cannot_resolve_what_was_sent_to_its_successor(
    store: kafkalite.Store, proxy: Proxy, writer: CommitWriter, topic: Any, is_retried: bool
) -> None:
    commit = Commit([append(topic, b"x")])
    writer._flight(commit, None, 0).leader_epoch = 7  # as after an attempt there
    if not is_retried:
        writer._mark_in_doubt([writer._flights[commit]], "no response")
    with no_retries(), pytest.raises(KafkaTimeoutError, match=r"broker at .* no longer"):
        writer.commit_all([commit], TIMEOUT) if is_retried else writer.resolve_in_doubt(TIMEOUT)
    assert values(store) == []


@pytest.mark.parametrize("where", ["hold", "response", "disk"])
def test_resend_can_be_repeated_after_a_timeout(
    store: kafkalite.Store, proxy: Proxy, client: kafkalite.Store, where: str
) -> None:
    store.topic("failed").append_many([b"1", b"2"])
    store.admin.alter_offsets("resend-failed", {kafkalite.TopicPartition("failed", 0): 0})  # no start to commit
    commit = CommitWriter.commit_transaction

    def time_out(writer: CommitWriter, *arguments: Any) -> None:
        with slow_disk() if where == "disk" else cut(proxy, where):
            commit(writer, *arguments)

    with patch.object(CommitWriter, "commit_transaction", time_out), pytest.raises(OutcomeUnknownError):
        kafkalite.resend(client, "failed", to="booked")
    kafkalite.resend(client, "failed", to="booked")
    proxy.release()
    assert booked(store) == [1, 2]


def test_clients_raise_only_our_errors() -> None:
    """Every public method, so that a new call of the library needs no translation of its own."""
    for kind in (AdminClient, ConsumerClient, ShareConsumer):
        assert all(name in vars(kind) for name in dir(kind) if name[0] != "_" and callable(getattr(kind, name)))
    consumer: Any = ConsumerClient({"group.id": "g", "log_level": 0})
    consumer.description = "the cluster"
    with pytest.raises(KafkaTimeoutError, match="the cluster: committed"):
        consumer.committed([confluent_kafka.TopicPartition("t", 0)], 0.001)
    consumer.close()
    with pytest.raises(kafkalite.KafkaliteError, match="closed"):
        consumer.poll(0)
