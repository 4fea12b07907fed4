"""Integration tests that extend `tests/unit/local/groups/test_growth.py`."""

import threading
from queue import Queue
from typing import Any

import pytest

from kafkalite.api.store import engine_of
from kafkalite.system import wakeup
from tests.kit import other_process
from tests.kit.manual_clock import until
from tests.unit.local.groups.growth_kit import following
from tests.unit.local.groups.kit import PATIENCE_S, Store, filled
from tests.unit.local.share_groups.kit import drained

pytestmark = pytest.mark.store(durability="none")


def test_member_reads_partitions_added_by_another_process(store: Store) -> None:
    filled(store, 1)
    with following(store.consumer_group("g", ["t"])) as received:
        assert received.get(timeout=PATIENCE_S).partition == 0
        other_process.grow(store, "t", 4, "theirs")
        record = received.get(timeout=PATIENCE_S)
        assert record.partition == 3
        assert record.offset == 0
        assert record.value == b"theirs"


def test_transaction_sees_partitions_added_by_another_process(store: Store) -> None:
    topic = store.topic("t")
    with store.transaction() as tx:
        tx.send(topic, b"a")
        other_process.grow(store, "t", 3)
        tx.send(topic, b"b", partition=2)
        other_process.grow(store, "t", 4)
        tx.send_many(topic, [b"c"], partition=3)
    assert [record.value for record in topic.read()] == [b"a", b"b", b"c"]


def test_waiting_share_group_reads_new_partitions(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 2 * PATIENCE_S)  # woken by nothing else
    store.topic("t")
    with store.share_group("g", "t") as group:
        received: Queue[tuple[int, Any]] = Queue()

        def read() -> None:
            for record in group.records(until=None, max_records=2):
                received.put((record.partition, record.value))

        thread = threading.Thread(target=read)
        thread.start()
        until(lambda: any(engine_of(store).wakeup.page.armed), "it sleeps")
        other_process.grow(store, "t", 3, "theirs")
        assert received.get(timeout=PATIENCE_S) == (2, b"theirs")
        until(lambda: any(engine_of(store).wakeup.page.armed), "it sleeps")
        store.topic("t").append(b"mine", partition=1)
        assert received.get(timeout=PATIENCE_S) == (1, b"mine")
        thread.join(PATIENCE_S)
    assert drained(store, store.topic("t")) == []


def test_dead_letters_go_to_a_topic_that_grew(store: Store) -> None:
    topic = filled(store, 1)
    letters = store.topic("letters")
    with store.share_group("g", topic, max_delivery_count=1, dead_letter=letters) as group:
        other_process.grow(store, "letters", 3)
        for record in group.records(until="end"):
            group.reject(record)
    assert len(list(letters.read())) == 1
