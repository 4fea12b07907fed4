"""A sender that never pauses makes way for a commit of the background thread, which needs the GIL."""

import threading

import pytest

from kafkalite.api.writing.commit_queue import CommitQueue
from kafkalite.local.writer import LocalWriter

pytestmark = [pytest.mark.store("file"), pytest.mark.real_time]


def test_a_busy_sender_waits_for_an_overdue_commit(store, monkeypatch):
    orders = store.topic("orders", key=str, value=int, partitions=8)
    has_paused = threading.Event()
    commit_all = LocalWriter.commit_all
    wait_while_committing = CommitQueue.wait_while_committing

    def commit_once_the_sender_pauses(*arguments):
        assert has_paused.wait(30)
        commit_all(*arguments)

    def pause(*arguments):
        has_paused.set()
        wait_while_committing(*arguments)

    monkeypatch.setattr(LocalWriter, "commit_all", commit_once_the_sender_pauses)
    monkeypatch.setattr(CommitQueue, "wait_while_committing", pause)

    with store.producer(batch_size=1 << 29, buffer_memory=1 << 30) as producer:
        first = producer.send(orders, 0, key="0")
        count = 1
        while not first.done():
            producer.send(orders, count, key=str(count % 50))
            count += 1

    assert first.exception() is None
    assert sorted(record.value for record in orders.read()) == list(range(count))
