"""What the calls of the table act on, and a store that is full.

A *site* is the store of one test. A *scene* is what one call finds there: new topics, and the objects that it needs.
"""

import itertools
import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, StoreFullError, TopicPartition, TransactionStateError
from kafkalite.system import clock
from tests.kit.awaiting import Awaiting
from tests.kit.manual_clock import ManualClock

HOUR_MS = 3_600_000
MAX_STORE_BYTES = 8 << 20
"""The lowest limit that a store accepts."""
NO_LIMIT = -1

KEY = "a"
"""The key that the calls name. It is in partition 0."""
NEIGHBOR_KEY = "b"
"""Another key in partition 0, which no send or concurrent write has."""
OTHER_KEY = "d"
"""A key in partition 1."""
VALUE = {"side": "none"}
TYPES: dict[str, Any] = {"key": str, "value": kafkalite.optional(kafkalite.JSON)}


def values(records: Iterable[Any]) -> list[Any]:
    return [record.value for record in records]


def fill(topic: Any, sizes: Iterable[int] = (100_000, 2_000, 1)) -> None:
    """Append values of these sizes to a topic of bytes, until the store refuses each size."""
    for size in sizes:
        with suppress(StoreFullError):
            while True:
                topic.append(os.urandom(size))


def hurry(monkeypatch: pytest.MonkeyPatch, manual_clock: ManualClock, seconds: float) -> None:
    """Let this much time pass between two attempts to commit. In a full store, each takes 50 ms of real time."""
    monkeypatch.setattr(clock, "sleep", lambda _: manual_clock.jump(seconds))


def stored_ends(owner: Store, *names: str) -> dict[tuple[str, int], int]:
    """Return the end of each partition of these topics. Unlike a read, this stores no send."""
    return {(stats.topic, stats.partition): stats.end_offset for stats in owner.admin.partition_stats(*names)}


@dataclass
class Site:
    """One store, and the connections to it."""

    store: Any
    owner: Store
    target: str
    connect: Callable[..., Any]
    directory: Path
    numbers: Iterator[int] = field(default_factory=itertools.count)

    @property
    def is_asyncio(self) -> bool:
        return isinstance(self.store, Awaiting)

    @property
    def is_served(self) -> bool:
        return self.target.startswith("kafka://")

    @cached_property
    def producer(self) -> Any:
        return self.store.producer()

    @cached_property
    def lingering(self) -> Any:
        """A producer whose records are stored only if a call forces them."""
        return self.store.producer(linger_ms=HOUR_MS, delivery_timeout_ms=HOUR_MS)

    @cached_property
    def sensor(self) -> Any:
        """Like `lingering`, but its records are no group's output."""
        return self.store.producer(linger_ms=HOUR_MS, delivery_timeout_ms=HOUR_MS, holds_progress=False)

    @contextmanager
    def scene(self, *, is_empty: bool = False) -> Iterator["Scene"]:
        with ExitStack() as stack:
            scene = Scene(self, stack, is_empty=is_empty)
            try:
                yield scene
            finally:
                scene.end_transaction()

    @contextmanager
    def full(self, topic_name: str = "filler") -> Iterator[None]:
        """Fill the store through a topic of bytes, and remove its limit after the block."""
        fill(self.owner.topic(topic_name))
        try:
            yield
        finally:
            self.owner.alter(max_store_bytes=NO_LIMIT)


class Scene:
    """Two topics with two partitions each. `topic` has a record of each of the three keys, unless it is empty.

    The other objects are created at their first use, and closed with the scene.
    """

    def __init__(self, site: Site, stack: ExitStack, *, is_empty: bool) -> None:
        self.site = site
        self.store = site.store
        self.stack = stack
        self.name = f"topic_{next(site.numbers)}"
        """The name of `topic`, and of its groups."""
        self.other_name = f"other_{self.name}"
        self.path = site.directory / f"{self.name}.klite"
        """Where a call may write a file."""
        self.partition = TopicPartition(self.name, 0)
        self.timeout = 30.0
        """How long a group may wait for a record."""

        self.owned_topic = site.owner.topic(self.name, partitions=2, key_index=True, **TYPES)
        self.owned_other_topic = site.owner.topic(self.other_name, partitions=2, **TYPES)
        self.stored_ends = {0: 0, 1: 0}
        if not is_empty:
            self.owned_topic.append_many([VALUE] * 3, keys=[KEY, NEIGHBOR_KEY, OTHER_KEY])
            self.owned_other_topic.append(VALUE)
            self.stored_ends = {0: 2, 1: 1}

        self.topic = self.store.topic(self.name, **TYPES)

    def ends(self) -> dict[tuple[str, int], int]:
        return stored_ends(self.site.owner, self.name, self.other_name)

    def query(self) -> Any:
        """Return a query over both topics that has not run yet."""
        with self.store.autocommit():
            return self.store.sql(f"SELECT side FROM {self.name} UNION ALL SELECT side FROM {self.other_name}")

    def compact(self) -> None:
        self.owned_topic.alter(cleanup_policy="compact")

    @cached_property
    def other_topic(self) -> Any:
        return self.store.topic(self.other_name, **TYPES)

    @cached_property
    def spare_topic(self) -> Any:
        """A topic that nothing else uses."""
        return self.store.topic(f"spare_{self.name}")

    @cached_property
    def spare_store(self) -> Any:
        """A second connection."""
        return self.stack.enter_context(self.site.connect(self.site.target))

    @cached_property
    def spare_producer(self) -> Any:
        return self.stack.enter_context(self.store.producer())

    @cached_property
    def schedule_id(self) -> str:
        """The id of a record of `KEY` that is due in an hour."""
        return str(self.owned_topic.append(VALUE, key=KEY, delay=3600).schedule_id)

    @cached_property
    def idle_group_id(self) -> str:
        """The id of a consumer group that has an offset, but no members."""
        self.site.owner.admin.alter_offsets(self.name, {self.partition: 1})
        return self.name

    @cached_property
    def tx(self) -> Any:
        """An open transaction, which `end_transaction` aborts."""
        return self.store.transaction().__enter__()

    def end_transaction(self) -> None:
        if transaction := vars(self).pop("tx", None):
            transaction.close()
            with suppress(TransactionStateError):  # The block has committed nothing.
                transaction.__exit__(None, None, None)

    @cached_property
    def result(self) -> Any:
        return self.query()

    @cached_property
    def new_group(self) -> Any:
        """A member of a consumer group that has not joined."""
        group = self.store.consumer_group(self.name, self.topic)
        self.stack.callback(group.close)
        return group

    @cached_property
    def group(self) -> Any:
        """A member of a consumer group that has finished all records."""
        self.new_group.join()
        assert len(list(self.new_group.records(until="end"))) == 3
        return self.new_group

    @cached_property
    def busy_group(self) -> Any:
        """A member of a consumer group that has passed a record, and has committed nothing."""
        self.new_group.join()
        self.records = iter(self.new_group)
        next(self.records)
        next(self.records)
        return self.new_group

    @cached_property
    def new_queue(self) -> Any:
        """A member of a share group that has not joined."""
        queue = self.store.share_group(self.name, self.topic)
        self.stack.callback(queue.close)
        return queue

    @cached_property
    def queue(self) -> Any:
        """A member of a share group that has finished all records."""
        self.new_queue.__enter__()
        assert len(list(self.new_queue.records(until="end"))) == 3
        return self.new_queue

    @cached_property
    def job(self) -> Any:
        """The in-flight record of `new_queue`, which has accepted another one before."""
        self.new_queue.__enter__()
        self.records = iter(self.new_queue)
        next(self.records)
        return next(self.records)

    @cached_property
    def database(self) -> sqlite3.Connection:
        return self.stack.enter_context(closing(sqlite3.connect(":memory:")))

    @cached_property
    def projection(self) -> Any:
        """A projection that adds its records to `applied`. Its `run` returns once it has applied any."""
        self.applied: list[Any] = []

        def apply(record: Any, _cursor: object) -> None:
            self.applied.append(record)
            self.projection.stop()

        return self.store.projection(self.name, self.topic, self.database, apply)
