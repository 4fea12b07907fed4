"""Integration tests that extend `tests/unit/api/test_topic.py`."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kafkalite import Producer, Store, Topic
from kafkalite.errors import InvalidRecordError, RecordTooLargeError, UnknownTopicError
from tests.kit import procs

OpenStore = Callable[..., Store]


def test_altered_settings_hold_for_all_handles_and_processes(store: Store) -> None:
    topic = store.topic("t", retention_ms=5)
    other = store.topic("t")
    topic.alter(retention_ms=9, config={"max.message.bytes": 3})
    assert other.settings["retention_ms"] == 9
    assert other.settings["max_message_bytes"] == 3
    with store.producer() as producer:
        for use in (lambda: other.append(b"four"), lambda: producer.send(other, b"four").result()):
            with pytest.raises(RecordTooLargeError):
                use()
    code = """
import kafkalite, sys
with kafkalite.connect(sys.argv[1]) as store:
    store.topic("t").alter(max_message_bytes=4)
"""
    with procs.python(code, store.path if store.path.suffix else f"{store.path}/") as child:
        child.succeed()
    assert topic.settings["max_message_bytes"] == 4
    assert topic.settings["retention_ms"] == 9
    assert topic.append(b"four").offset == 0


def test_a_topic_deleted_and_created_by_another_process_is_noticed(store: Store) -> None:
    topic = store.topic("t")
    topic.append(b"old")
    code = """
import kafkalite, sys
with kafkalite.connect(sys.argv[1]) as store:
    store.delete_topic("t")
    store.topic("t", value=str).append("new")
"""
    with procs.python(code, store.path if store.path.suffix else f"{store.path}/") as child:
        child.succeed()
    with pytest.raises(UnknownTopicError, match="recreated"):
        topic.append(b"lost")
    assert [record.value for record in store.topic("t").read()] == [b"new"]


ALTER = """
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    store.topic("t").alter(max_message_bytes=1000, cleanup_policy="delete")
"""


@pytest.mark.parametrize(
    "send",
    [
        lambda _, topic, value: topic.append(value),
        lambda _, topic, value: topic.append_many([value]),
        lambda producer, topic, value: producer.send(topic, value).result(),
    ],
    ids=["append", "append_many", "send"],
)
def test_limit_raised_by_another_process_applies(
    open_store: OpenStore, tmp_path: Path, send: Callable[[Any, Any, bytes], object]
) -> None:
    store = open_store(tmp_path / "s.klite")
    topic = store.topic("t", max_message_bytes=10, cleanup_policy="compact")
    with store.producer() as producer:
        with pytest.raises(InvalidRecordError):
            send(producer, topic, b"")
        with procs.python(ALTER, tmp_path / "s.klite") as other:
            other.succeed()
        send(producer, topic, b"x" * 100)
    assert [record.value for record in topic.read()] == [b"x" * 100]


@pytest.mark.parametrize("many", [False, True], ids=["append", "append_many"])
def test_first_record_of_a_key_uses_the_partition_count_of_another_process(
    open_store: OpenStore, tmp_path: Path, many: bool
) -> None:
    topic = open_store(tmp_path / "s.klite").topic("t")
    choose = "import sys, kafkalite\nwith kafkalite.connect(sys.argv[1]) as store:\n    store.topic('t', partitions=8)"
    with procs.python(choose, tmp_path / "s.klite") as other:
        other.succeed()
    for value in (b"1", b"2"):
        if many:
            topic.append_many([value], keys=[b"alice"])
        else:
            topic.append(value, key=b"alice")
    assert [record.value for record in topic.read(topic._encoder.partition_of(b"alice"))] == [b"1", b"2"]


LOWER_LIMIT = """
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    store.topic("t").alter(max_message_bytes=300)
"""


def send_in_transaction(producer: Producer, topic: Topic[bytes, Any], value: bytes) -> None:
    with producer.transaction() as transaction:
        transaction.send(topic, value)


@pytest.mark.parametrize("altered_by", ["this process", "another process"])
@pytest.mark.parametrize(
    "send",
    [
        pytest.param(lambda _, topic, value: topic.append(value), id="append"),
        pytest.param(lambda _, topic, value: topic.append_many([value]), id="append_many"),
        pytest.param(lambda producer, topic, value: producer.send(topic, value).result(), id="send"),
        pytest.param(lambda producer, topic, value: producer.send_many(topic, [value]).result(), id="send_many"),
        pytest.param(send_in_transaction, id="transaction"),
    ],
)
def test_a_lowered_limit_applies_to_a_writer_that_has_used_the_topic(
    open_store: OpenStore, tmp_path: Path, send: Callable[[Any, Any, bytes], object], altered_by: str
) -> None:
    store = open_store(tmp_path / "s.klite")
    topic = store.topic("t")

    with store.producer() as producer:
        send(producer, topic, bytes(400))

        if altered_by == "this process":
            topic.alter(max_message_bytes=300)
        else:
            with procs.python(LOWER_LIMIT, store.path) as child:
                child.succeed()
            # A writer learns of another process's change when it next writes.
            send(producer, topic, b"")

        with pytest.raises(RecordTooLargeError, match="max_message_bytes=300"):
            send(producer, topic, bytes(301))

    assert [record.value for record in topic.read() if record.value] == [bytes(400)]
