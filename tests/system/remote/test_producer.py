"""System tests that extend `tests/default/remote/test_producer.py`."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from confluent_kafka import KafkaException
from kafkalite.remote.sender import Sender

import kafkalite
from kafkalite import KafkaTimeoutError, OutcomeUnknownError, SequenceError
from tests.conftest import OpenStore


def test_a_lost_cluster_ends_the_wait(server: kafkalite.Server, cluster: kafkalite.Store) -> None:
    orders = cluster.topic("orders")
    with cluster.producer(delivery_timeout_ms=1000) as producer:
        server.close()
        is_refused = False
        while not is_refused:  # unless this process stands still until the record has failed
            lost = producer.send(orders, b"1")
            try:
                producer.flush(timeout=0.1)
            except KafkaTimeoutError as error:
                is_refused = "1 records were not committed" in str(error)
            assert isinstance(lost.exception(), OutcomeUnknownError)


def work_unaware(sender: Sender, call: Callable[[float], int], seconds: float) -> int:
    """As a thread that got the library's fatal error, and stands still before it notes that."""
    with suppress(KafkaException):
        call(seconds)
    return len(sender.client)


@pytest.mark.parametrize("work", [Sender._work, work_unaware])
def test_appends_go_on_after_the_cluster_lost_records(
    open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, work: object
) -> None:
    """The client library ends such a producer for good, and a program may keep its connection for months."""
    monkeypatch.setattr(Sender, "_work", work)
    store = open_store(tmp_path / "store")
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
