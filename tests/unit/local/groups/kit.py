"""Helpers for the tests of consumer groups: filled topics, committed offsets, consumed records, and a group's calls."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import pytest

import kafkalite
from kafkalite import Topic, TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.local.groups.group_log import committed
from tests.kit.internals import membership
from tests.kit.manual_clock import until

PATIENCE_S: Final = 60.0
"""Only a hang meets it."""
FIRST: Final = TopicPartition("t", 0)
SECOND: Final = TopicPartition("t", 1)

Store = kafkalite.Store
Group = kafkalite.ConsumerGroup[Any, Any]
Names = list[TopicPartition]


def filled(store: Store, count: int = 6, *, partitions: int = 1, name: str = "t") -> Topic[Any, Any]:
    """A topic with so many records in each partition, in one batch."""
    topic = store.topic(name, partitions=partitions)
    for partition in range(partitions):
        topic.append_many([b"%d" % number for number in range(count)], partition=partition)
    return topic


@contextmanager
def when_it_waits(group: Group, call: Callable[[], object]) -> Iterator[None]:
    """Another thread makes a call once the group waits for records, which it does within the block."""

    def wait_and_call() -> None:
        until(lambda: group._session.member is not None and membership(group).is_waiting, "the group waits")
        call()

    thread = threading.Thread(target=wait_and_call)
    thread.start()
    yield
    thread.join(PATIENCE_S)
    assert not thread.is_alive()


def next_offset(store: Store, group_id: str = "g", at: TopicPartition = FIRST) -> int | None:
    """What a group has committed, without being a member of it."""
    commit = engine_of(store).read(committed, group_id, *at)
    return None if commit is None else commit.offset


def member_files(store: Store) -> int:
    """How many members there are, those included that are away."""
    return len(engine_of(store).member_files.names())


def offsets(records: Any) -> list[int]:
    return [record.offset for record in records]


def one(group: Group) -> Any:
    """The next record, and nothing more is asked for."""
    return next(iter(group))


class Calls:
    """What was called, in order, with which partitions."""

    def __init__(self) -> None:
        self.seen: list[tuple[str, Names]] = []

    def settings(self) -> dict[str, Any]:
        return {f"on_{what}": self._noting(what) for what in ("assigned", "revoked", "lost")}

    def _noting(self, what: str) -> Callable[[Group, Names], None]:
        return lambda group, partitions: self.seen.append((what, partitions))


def outside(group: Group) -> list[Callable[[], object]]:
    """Every call that needs a member."""
    return [
        group.commit, lambda: group.commit({FIRST: 1}), group.committed, group.position, group.lag, group.members,
        lambda: group.seek(FIRST, 0), lambda: group.pause([FIRST]), lambda: group.resume([FIRST]), group.poll,
        lambda: next(iter(group)), lambda: list(group.batches()),
    ]  # fmt: skip


@pytest.fixture
def topic(store: kafkalite.Store) -> Topic[Any, Any]:
    return filled(store)
