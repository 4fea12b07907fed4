"""Dead letters from remote clients. Only a genuine dead letter is exempt from its topic's limits."""

from typing import Any

import pytest

import kafkalite
from kafkalite.errors import ConfigError, RecordTooLargeError
from kafkalite.formats.records.dead_letter import MAX_ADDED_BYTES, letter_headers
from kafkalite.system import clock
from tests.conftest import OpenStore


def test_a_forged_letter_is_refused(open_store: OpenStore) -> None:
    served = open_store(":memory:")
    value = bytes(100)
    for name in ("jobs", "other"):
        served.topic(name).append(value)
    dead = served.topic("dead", max_message_bytes=10)

    def send(topic: str = "jobs", partition: int = 0, offset: int = 0, *more: Any, **record: Any) -> None:
        headers = [*letter_headers((topic, partition), offset, "g", 1, None), *more]
        with store.transaction() as transaction:
            transaction.send_many("dead", **{"values": [value], "headers": [headers]} | record, validate=False)
            transaction.send_offsets({kafkalite.TopicPartition("jobs", 0): 1}, kafkalite.GroupMetadata("g"))

    with kafkalite.serve(served, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as store:
        forgeries: list[tuple[tuple[Any, ...], dict[str, Any]]] = [
            (("other",), {}),
            (("jobs", 1), {}),
            (("jobs", 0, 1), {}),
            (("jobs", 0, 10**19 - 1), {}),
            (("jobs", 0, 0, ("padding", bytes(MAX_ADDED_BYTES))), {}),
            ((), {"values": [bytes(101)]}),
            ((), {"keys": [b"k"]}),
            ((), {"headers": None}),
        ]
        for place, record in forgeries:
            with pytest.raises(RecordTooLargeError):
                send(*place, **record)
        send(timestamps_ms=[5])
        served.topic("jobs").delete_records({0: 1})
        with pytest.raises(RecordTooLargeError):
            send(values=[bytes(MAX_ADDED_BYTES + 10)])
    assert [(letter.value, letter.timestamp_ms > 5) for letter in dead.read()] == [(value, True)]


def test_a_letter_may_have_more_headers_than_a_record(open_store: OpenStore) -> None:
    served = open_store(":memory:")
    served.topic("jobs").append(b"x", headers=[("h", b"")] * 99_999)
    dead = served.topic("dead")
    with (
        kafkalite.serve(served, port=0) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}") as store,
        store.consumer_group("g", "jobs", value=kafkalite.JSON, dead_letter="dead") as group,
    ):
        assert list(group.records(until="end")) == []
    assert dead.end_offsets() == {0: 1}


def test_a_worker_with_minimal_permissions_knows_the_current_retention(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kafkalite.network.client.native.server.METADATA_SECONDS", -1)
    served = open_store(":memory:")
    jobs = served.topic("jobs")
    dead = served.topic("dead", cleanup_policy="compact")
    rights: list[Any] = [("READ", "TOPIC", "jobs"), ("READ", "GROUP", "g"), ("WRITE", "TOPIC", "dead")]
    served.admin.add_acls(*(kafkalite.Acl("User:ANONYMOUS", *right) for right in rights))
    with kafkalite.serve(served, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as store:
        with pytest.raises(ConfigError, match="is compacted"):
            store.share_group("g", "jobs", dead_letter="dead")
        dead.alter(cleanup_policy="delete")
        with store.share_group("g", "jobs", dead_letter="dead") as group:
            jobs.alter(retention_ms=3_600_000)
            jobs.append(b"job", timestamp_ms=clock.now_ms() - 3_000_000)
            group.release(next(group.records(until="end")), delay=1000)
    assert [letter.value for letter in dead.read()] == [b"job"]
