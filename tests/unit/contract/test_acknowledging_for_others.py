"""A pool's supervisor acknowledges records for a worker, with `ShareMember.acknowledge_for`."""

from collections.abc import Iterator
from typing import Any

import pytest

from kafkalite import Store, TopicPartition
from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType, Exchange, ShareConfig, ShareMember
from kafkalite.formats.records.dead_letter import parse_headers, with_traceback
from kafkalite.local.share_groups.member import LocalShareMember
from tests.kit.manual_clock import until
from tests.unit.contract.kit import blocking_only, only

pytestmark = blocking_only("a supervisor uses the backend")
on_both_backends = only("file", "served")

JOBS = TopicPartition("jobs", 0)
HOUR_MS = 3_600_000
TRACEBACK = "Traceback (most recent call last):\n" + '  File "app.py", line 1, in hang\n' * 30


class Queue:
    """A share group with five jobs, each of which has two deliveries."""

    def __init__(self, store: Store) -> None:
        jobs = store.topic("jobs")
        jobs.append_many([b"job"] * 5)
        self.dead = store.topic("dead")
        self.members: list[ShareMember] = []
        self._backend = store._handle.backend
        self._config = ShareConfig("queue", [jobs._topic_source], 2, HOUR_MS, self.dead._state)
        self.supervisor = self._backend.share_member(self._config)

    def join(self) -> ShareMember:
        member = self._backend.share_member(self._config)
        member.join()
        self.members.append(member)
        return member

    def leave(self, member: ShareMember) -> None:
        self.members.remove(member)
        member.exchange(Exchange({}, is_last=True))

    def acknowledge_for(self, member: ShareMember, *acknowledgements: Acknowledgement) -> Exchange:
        exchange = Exchange({JOBS: acknowledgements})
        self.supervisor.acknowledge_for(member.member_id, exchange, 60)
        return exchange


@pytest.fixture
def queue(store: Store) -> Iterator[Queue]:
    queue = Queue(store)
    yield queue
    for member in list(queue.members):
        queue.leave(member)


def acquire(member: ShareMember, count: int) -> dict[int, int]:
    """Wait for this many records, and return their delivery counts by offset."""
    deliveries: dict[int, int] = {}

    def acquire_more() -> bool:
        exchange = Exchange({}, count - len(deliveries))
        member.exchange(exchange)
        for batch in exchange.acquired:
            deliveries.update(dict.fromkeys(batch.fetched.columns.offsets, batch.delivery_count))
        return len(deliveries) == count

    until(acquire_more)
    return deliveries


@on_both_backends
def test_an_excuse_covers_only_the_records_that_the_member_holds(queue: Queue) -> None:
    worker = queue.join()
    other_worker = queue.join()
    acquire(worker, 3)
    acquire(other_worker, 1)
    worker.exchange(Exchange({JOBS: [Acknowledgement(0, 0, AcknowledgeType.ACCEPT)]}))

    queue.acknowledge_for(worker, Acknowledgement(0, 9, AcknowledgeType.EXCUSE))
    queue.acknowledge_for(worker, Acknowledgement(0, 9, AcknowledgeType.EXCUSE))
    assert acquire(worker, 1) == {4: 1}

    queue.supervisor.renew([worker.member_id], 60)
    queue.leave(worker)
    queue.leave(other_worker)

    assert acquire(queue.join(), 4) == {1: 1, 2: 1, 3: 2, 4: 2}


@on_both_backends
def test_one_call_delays_and_rejects_records_and_ignores_those_of_others(queue: Queue) -> None:
    worker = queue.join()
    other_worker = queue.join()
    acquire(other_worker, 1)
    acquire(worker, 4)
    worker.exchange(Exchange({JOBS: [Acknowledgement(1, 1, AcknowledgeType.ACCEPT)]}))

    exchange = queue.acknowledge_for(
        worker,
        Acknowledgement(0, 0, AcknowledgeType.REJECT, message="held by another worker"),
        Acknowledgement(1, 1, AcknowledgeType.RELEASE, delay_ms=1),
        Acknowledgement(2, 2, AcknowledgeType.RELEASE, delay_ms=1),
        Acknowledgement(3, 3, AcknowledgeType.RETURN, delay_ms=1),
        Acknowledgement(4, 4, AcknowledgeType.REJECT, message=with_traceback("timed out", TRACEBACK)),
    )

    (letter,) = queue.dead.read()
    assert parse_headers(letter.headers) == ("jobs", 0, 4, "queue", 1, "timed out", TRACEBACK)
    assert exchange.archived_count == 1
    (partition,) = queue.supervisor.describe()
    assert partition["delayed"] == 2
    assert partition["spans"][0]["owner"] == other_worker.member_id
    assert acquire(queue.join(), 2) == {2: 2, 3: 1}


@on_both_backends
@pytest.mark.parametrize("kind", [AcknowledgeType.REJECT, AcknowledgeType.RELEASE])
def test_another_member_cannot_write_the_letter_without_its_traceback(
    queue: Queue, monkeypatch: pytest.MonkeyPatch, kind: AcknowledgeType
) -> None:
    worker = queue.join()
    acquire(worker, 1)
    queue.acknowledge_for(worker, Acknowledgement(0, 0, AcknowledgeType.RELEASE))
    acquire(worker, 1)

    def lose_the_race(*_arguments: Any) -> None:
        """Leave any letter that needs a second commit to the next member."""

    with monkeypatch.context() as patch:
        patch.setattr(LocalShareMember, "_send_dead_letters", lose_the_race)
        queue.acknowledge_for(worker, Acknowledgement(0, 0, kind, HOUR_MS, with_traceback("timed out", TRACEBACK)))
    acquire(queue.join(), 1)

    (letter,) = queue.dead.read()
    assert parse_headers(letter.headers) == ("jobs", 0, 0, "queue", 2, "timed out", TRACEBACK)
