"""Each side of a recall has a memory barrier between its write and its read."""

import pytest

from kafkalite.workers import recall
from kafkalite.workers.messages import CLAIMED, RECALLS, seats


def test_a_worker_sees_a_recall_that_precedes_its_barrier(monkeypatch: pytest.MonkeyPatch) -> None:
    words = [0] * seats(1).stop
    (seat,) = seats(1)

    def barrier() -> None:
        assert words[seat + CLAIMED]
        words[RECALLS] += 1

    monkeypatch.setattr(recall, "memory_barrier", barrier)

    assert not recall.claim(words, seat, recalls=0)


def test_a_recall_is_announced_before_its_barrier(monkeypatch: pytest.MonkeyPatch) -> None:
    words = [0] * seats(1).stop
    announced = []
    monkeypatch.setattr(recall, "memory_barrier", lambda: announced.append(words[RECALLS]))

    with recall.recalling(words):
        assert announced == [1]
