"""Integration tests that extend `tests/unit/network/client/test_producer.py`."""

import asyncio
import time
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import KafkaTimeoutError, OutcomeUnknownError
from kafkalite.errors import DeliveryError, SequenceError
from kafkalite.network.protocol.apis.find_coordinator import Coordinator
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis import find_coordinator, produce
from tests.conftest import OpenStore
from tests.kit import procs
from tests.kit.manual_clock import until
from tests.kit.plain_server import without_extensions
from tests.kit.ports import reserve_port


@pytest.mark.parametrize(
    ("server_name", "store_name", "error"),
    [("plain_server", "plain", OutcomeUnknownError), ("server", "cluster", KafkaTimeoutError)],
)
def test_timeouts_hold_while_the_broker_is_down(
    request: pytest.FixtureRequest, server_name: str, store_name: str, error: type[Exception]
) -> None:
    """A kafkalite client knows that it has sent nothing. confluent-kafka does not say."""
    store: kafkalite.Store = request.getfixturevalue(store_name)
    orders = store.topic("orders")
    with store.producer(delivery_timeout_ms=1000, max_block_ms=1000) as producer:
        until(lambda: producer.send(orders, b"0").exception() is None, "it has connected, which may take a second")
        request.getfixturevalue(server_name).close()
        is_refused = False
        while not is_refused:  # unless this process stands still until the record has failed
            lost = producer.send(orders, b"1")
            try:
                producer.flush(timeout=0.1)
            except KafkaTimeoutError as timeout:
                is_refused = "1 record was not committed" in str(timeout)
            except DeliveryError:
                pass
            assert isinstance(lost.exception(), error)


def test_appends_continue_after_the_cluster_lost_records(open_store: OpenStore, tmp_path: Path) -> None:
    """The client library disables such a producer for good, and an application may keep its connection for months."""
    store = open_store(tmp_path / "store")
    with without_extensions():
        server = kafkalite.serve(store, port=reserve_port())
        with kafkalite.connect(f"kafka://{server.bootstrap}") as cluster:
            topic = cluster.topic("t")
            topic.append(b"0")
            store.backup(tmp_path / "older")
            for value in (b"1", b"2"):
                topic.append(value)
            server.close()
            with kafkalite.serve(open_store(tmp_path / "older"), port=server.port):
                with pytest.raises(SequenceError):
                    topic.append(b"3")
                topic.append(b"4")
                assert [record.value for record in topic.read()] == [b"0", b"4"]


def test_a_direct_write_does_not_overtake_a_send_without_acks(served, plain, monkeypatch):
    """They use different connections, and the broker is slow to read the first."""
    real_checked = produce._checked
    delays = [1.0]

    async def checked_late(*arguments):
        if delays:
            await asyncio.sleep(delays.pop())
        return await real_checked(*arguments)

    monkeypatch.setattr(produce, "_checked", checked_late)
    topic = plain.topic("t")
    with plain.producer(acks=0) as producer:
        producer.send(topic, b"created", key=b"a")
        topic.append(None, key=b"a")

    assert [record.value for record in served.topic("t").read()] == [b"created", None]


@pytest.mark.parametrize("settings", [{}, {"acks": 1}, {"enable_idempotence": False}], ids=str)
def test_a_retry_after_a_lost_response_stores_no_duplicate(served, plain, monkeypatch, settings):
    real_confirmed = produce._confirmed
    losses = ["the response is lost"]

    def confirmed_in_vain(batch, outcome, request, call):
        if losses:
            call.stream.drop(losses.pop())
        return real_confirmed(batch, outcome, request, call)

    monkeypatch.setattr(produce, "_confirmed", confirmed_in_vain)
    with plain.producer(**settings) as producer:
        producer.send(plain.topic("t"), b"once")

    assert not losses
    assert [record.value for record in served.topic("t").read()] == [b"once"]


def copy_on_request(url: str, max_block_ms: int) -> None:
    """For each line of input, commit a record and an offset of the group that it names, and print the outcome."""
    with (
        kafkalite.connect(url) as cluster,
        cluster.producer(transactional_id="copy", max_block_ms=max_block_ms) as producer,
    ):
        for number, group in enumerate(iter(input, "")):
            try:
                with producer.transaction() as transaction:
                    transaction.send(cluster.topic("t"), b"%d" % number)
                    transaction.send_offsets({kafkalite.TopicPartition("t", 0): number}, kafkalite.GroupMetadata(group))
                print("outcome: committed")
            except kafkalite.KafkaliteError as error:
                print("outcome:", type(error).__name__)


def commit_for(child: procs.Child, group: str) -> str:
    child.say(group)
    return child.wait_for("outcome: ").removeprefix("outcome: ")


def test_a_transaction_commits_offsets_after_a_restart(served: kafkalite.Store, plain_server: kafkalite.Server) -> None:
    """By default, librdkafka keeps waiting for the group coordinator's old connection (its issue 5511)."""
    with procs.function(f"{__name__}:copy_on_request", f"kafka://{plain_server.bootstrap}", 30_000) as child:
        assert commit_for(child, "g") == "committed"
        plain_server.close()
        time.sleep(2)  # until the client has found all brokers down
        with without_extensions(), kafkalite.serve(served, port=plain_server.port):
            assert commit_for(child, "g") == "committed"
    assert [partition.committed for partition in served.admin.groups("g")[0].partitions] == [1]


@pytest.mark.gate
def test_a_transaction_times_out_while_its_group_has_no_coordinator(
    served: kafkalite.Store, plain_server: kafkalite.Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """librdkafka ignores the timeout (its issue 5456). The producer continues, and its process can exit."""
    real_found = find_coordinator._found
    unavailable = {"g"}

    def refuse(key_type: int, key: str, brokers: Any, call: Any) -> Coordinator:
        if key in unavailable:
            code = ErrorCode.COORDINATOR_NOT_AVAILABLE
            return Coordinator(key=key, node_id=-1, host="", port=-1, error_code=code, error_message=None)
        return real_found(key_type, key, brokers, call)

    monkeypatch.setattr(find_coordinator, "_found", refuse)
    with procs.function(f"{__name__}:copy_on_request", f"kafka://{plain_server.bootstrap}", 10_000) as child:
        assert commit_for(child, "other") == "committed"
        assert commit_for(child, "g") == "KafkaTimeoutError"
        unavailable.clear()
        assert commit_for(child, "g") == "committed"
        child.say("")
        child.succeed()
    assert [record.value for record in served.topic("t").read()] == [b"0", b"2"]
    assert [partition.committed for partition in served.admin.groups("g")[0].partitions] == [2]
