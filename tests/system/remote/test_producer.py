"""System tests that extend `tests/default/remote/test_producer.py`."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite import KafkaTimeoutError, OutcomeUnknownError
from kafkalite.errors import SequenceError
from tests.conftest import OpenStore
from tests.kit.manual_clock import until
from tests.kit.plain_server import without_extensions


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
                is_refused = "1 records were not committed" in str(timeout)
            assert isinstance(lost.exception(), error)


def test_appends_continue_after_the_cluster_lost_records(open_store: OpenStore, tmp_path: Path) -> None:
    """The client library disables such a producer for good, and an application may keep its connection for months."""
    store = open_store(tmp_path / "store")
    with without_extensions():
        server = kafkalite.serve(store, port=0)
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
                assert [one.value for one in topic.read()] == [b"0", b"4"]
