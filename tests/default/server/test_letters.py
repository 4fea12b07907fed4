"""Only a true dead letter is exempt from its topic's limits."""

from typing import Any

import pytest

import kafkalite
from kafkalite.formats.records.dead_letter import MAX_ADDED_BYTES, letter_headers
from tests.conftest import OpenStore

pytestmark = pytest.mark.slow


def test_a_forged_letter_is_refused(open_store: OpenStore) -> None:
    served, value = open_store(":memory:"), bytes(100)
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
            with pytest.raises(kafkalite.RecordTooLargeError):
                send(*place, **record)
        send()
    assert [letter.value for letter in dead.read()] == [value]
