"""Each side of a recall has a memory barrier between its write and its read."""

import pytest

from kafkalite.workers import recall
from kafkalite.workers.memory import Header, Seat


def test_a_worker_sees_a_recall_that_precedes_its_barrier(monkeypatch: pytest.MonkeyPatch) -> None:
    header = Header()
    seat = Seat()

    def barrier() -> None:
        assert seat.is_claimed
        header.recalls += 1

    monkeypatch.setattr(recall, "memory_barrier", barrier)

    assert not recall.claim(header, seat, recalls=0)


def test_a_recall_is_announced_before_its_barrier(monkeypatch: pytest.MonkeyPatch) -> None:
    header = Header()
    announced = []
    monkeypatch.setattr(recall, "memory_barrier", lambda: announced.append(header.recalls))

    with recall.recalling(header):
        assert announced == [1]
