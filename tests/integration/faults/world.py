"""A store under faults, with a record of what was attempted and what was acknowledged.

`World` opens a store, runs operations on it, simulates a process crash, and reopens it. Background tasks run on demand,
in the test's thread, so that the steps are the same in every run. `WriteHistory` records every value that was written,
and each value is unique. `complaints` compares them with what can be read, and enters the result in the ledger:

    lost     an acknowledged record is not at its offset
    torn     only part of a commit is present
    wrong    a value that was never written, a duplicate, a gap in the offsets, a setting other than the
             acknowledged one, a deleted record that has reappeared, or a failed check
"""

import contextlib
import itertools
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Delivery, KafkaliteError, Producer, RecordMetadata, Store
from kafkalite.api.store import engine_of
from kafkalite.storage.journal.segment import NUMBER_SHIFT
from kafkalite.system import disk
from tests.kit import independent_reader
from tests.kit.ledger import LEDGER
from tests.unit.storage.kit import abandon, abandon_at

PARTITIONS = 3
SEGMENT_BYTES = 512 * 1024
MAX_SEGMENTS = 3
MAX_COMMITS = 60
"""A world that is larger is left for a new one: each fault is followed by a reading of all of it."""
TOPIC = "t"
EVENTS = "events"
"""A topic with a key index, from which keys are deleted."""
ABSENT = "absent"
"""What stands in the notes for a topic that was deleted, or not created yet."""

Place = tuple[str, int, int]
"""Topic, partition, offset."""


class Tasks:
    """The background thread's tasks, kept until `run`."""

    def __init__(self) -> None:
        self._due: list[Callable[[], None]] = []

    def after(self, seconds: float, task: Callable[[], None]) -> None:
        """In the place of `background.after`."""
        self._due.append(task)

    def run(self) -> None:
        """Run the due tasks, and keep those that they schedule. Like the background thread, continue if one fails."""
        due = self._due
        self._due = []
        for task in due:
            with contextlib.suppress(Exception):
                task()

    def forget(self) -> None:
        """The process ended, and its background thread with it."""
        self._due.clear()


class WriteHistory:
    """What was given to a store, and what it said."""

    def __init__(self) -> None:
        self.acknowledged: dict[Place, bytes] = {}
        self.commits: list[list[bytes]] = []
        self.topics: dict[str, set[Any]] = {}
        """What the last acknowledged and all later, unanswered changes would make of a topic: retention, partitions."""
        self.deleted: set[bytes] = set()
        self.doomed: list[bytes] = []
        """The values of the key to delete next. The first one is also the key."""
        self._numbers = itertools.count()
        self._looked_for = 0

    def values(self, count: int, size: int = 16) -> list[bytes]:
        """New values, to be given to the store as one commit."""
        new_values = [b"%012d" % next(self._numbers) + bytes(size) for _ in range(count)]
        self.commits.append(new_values)
        return new_values

    def acknowledge(self, partition: int, offset: int, value: bytes, topic: str = TOPIC) -> None:
        """The store said that a value is at an offset."""
        place = (topic, partition, offset)
        assert self.acknowledged.setdefault(place, value) == value, f"{place} was given away twice"

    @contextlib.contextmanager
    def change(self, topic: str, settings: object) -> Iterator[None]:
        """A change of a topic: acknowledged when the block ends, perhaps made when an error leaves it."""
        known = self.topics.setdefault(topic, {ABSENT})
        known.add(settings)
        yield
        self.topics[topic] = {settings}

    @contextlib.contextmanager
    def deletion(self, values: list[bytes]) -> Iterator[None]:
        """A deletion of records: acknowledged when the block ends, and all or nothing when an error leaves it."""
        count = len(self.acknowledged)
        self.acknowledged = {place: value for place, value in self.acknowledged.items() if value not in values}
        self._looked_for -= count - len(self.acknowledged)
        self.commits.append(values)
        yield
        self.deleted.update(values)

    def complaints(self, store: Store, *, check: bool = True) -> list[str]:
        """What is wrong with a store, beside what the notes say; counted in the ledger."""
        stored = {topic: dict(read_all(store, topic)) for topic in store.topics()}
        places = {(topic, *place): value for topic, records in stored.items() for place, value in records.items()}
        LEDGER.acknowledged(len(self.acknowledged) - self._looked_for)
        self._looked_for = len(self.acknowledged)
        lost = [f"lost: {place}" for place, value in self.acknowledged.items() if places.get(place) != value]
        present = set(places.values())
        torn = [f"torn: of {commit[0][:12]!r}" for commit in self.commits if is_torn(commit, present)]
        problems = store.check().problems if check else []
        wrong = [*self._wrong_records(places), *self._wrong_topics(store), *problems]
        LEDGER.lost(len(lost))
        LEDGER.torn(len(torn))
        LEDGER.wrong(len(wrong))
        return [*lost, *torn, *wrong]

    def _wrong_records(self, places: dict[Place, bytes]) -> Iterator[str]:
        attempted = set(itertools.chain.from_iterable(self.commits))
        values = list(places.values())
        yield from (f"nobody gave {value[:12]!r}" for value in values if value not in attempted)
        yield from (f"{value[:12]!r} was deleted, and is back" for value in self.deleted.intersection(values))
        if len(set(values)) < len(values):
            yield "a value is there twice"
        for (topic, partition), offsets in by_partition(places).items():
            if offsets != (sorted(offsets) if topic == EVENTS else list(range(len(offsets)))):
                yield f"offsets of {topic}, partition {partition}: {offsets}"

    def _wrong_topics(self, store: Store) -> Iterator[str]:
        present = set(store.topics())
        for name, allowed in self.topics.items():
            topic = store.topic(name, create=False) if name in present else None
            actual = (topic.settings["retention_ms"], topic.partition_count) if topic else ABSENT
            if actual not in allowed:
                yield f"topic {name} is {actual}, not one of {allowed}"


def is_torn(commit: Iterable[bytes], present: set[bytes]) -> bool:
    """Whether a part of a commit is there, and a part is not."""
    return len({value in present for value in commit}) > 1


def by_partition(places: Iterable[Place]) -> dict[tuple[str, int], list[int]]:
    """The offsets that there are, in the order of reading."""
    offsets_by_partition: dict[tuple[str, int], list[int]] = {}
    for topic, partition, offset in places:
        offsets_by_partition.setdefault((topic, partition), []).append(offset)
    return offsets_by_partition


def read_all(store: Store, name: str) -> Iterator[tuple[tuple[int, int], bytes]]:
    """Every record of a topic by partition and offset."""
    topic = store.topic(name, create=False)
    for partition in range(topic.partition_count):
        for record in topic.read(partition):
            yield (partition, record.offset), record.value


def assert_readers_agree(store: Store, name: str) -> None:
    """The key index and the independent reader have the records that a scan finds."""
    topic = store.topic(name, create=False)
    independent = independent_reader.read(Path(store.location))
    for partition in range(topic.partition_count):
        records = list(topic.read(partition))
        assert [row[:4] for row in independent[name, partition]] == [record[2:6] for record in records]
        for key in {record.key for record in records}:
            assert list(topic.read(partition, key=key)) == [record for record in records if record.key == key]


class World:
    """A store in a folder of its own, its notes, its background thread's tasks."""

    def __init__(self, folder: Path, layout: str, durability: str, tasks: Tasks) -> None:
        self.folder = folder
        self.suffix = {"directory": "", "file": ".klite"}[layout]
        self.durability = durability
        self.tasks = tasks
        self.producer: Producer | None = None
        self.sent: list[tuple[bytes, int, Delivery[RecordMetadata]]] = []
        """What the producer was given and has not answered: value, partition, delivery."""
        self._numbers = itertools.count()
        self._store: Store | None = None
        self.begin()

    def begin(self) -> None:
        """Another place, where there is no store yet, and new notes."""
        self.path = self.folder / f"{next(self._numbers)}{self.suffix}"
        self.notes = WriteHistory()
        self._is_created = False

    @property
    def store(self) -> Store:
        assert self._store is not None
        return self._store

    @property
    def topic(self) -> "kafkalite.Topic[bytes, Any]":
        """The topic; created again if the fault was at its creation."""
        return self.store.topic(TOPIC, partitions=PARTITIONS)

    def open(self) -> None:
        """Open the store, or create it with its topic."""
        creation_settings: dict[str, Any] = {"durability": self.durability, "segment_bytes": SEGMENT_BYTES}
        self._store = kafkalite.connect(self.path, **{} if self._is_created else creation_settings)
        self._is_created = True
        self._store.topic(TOPIC, partitions=PARTITIONS)

    def close(self) -> None:
        """Close the store; whatever that raises, it is closed."""
        store = self.store
        self._store = None
        self.producer = None
        store.close()

    def crash(self) -> None:
        """End as a killed process does; what is left of it touches nothing any more."""
        self.tasks.forget()
        if self.producer is not None:
            self.producer._buffer.is_closed = True
        if self._store is not None and engine_of(self._store).is_open:
            abandon(self._store)
        elif self._store is not None:
            self._store._handle.is_closed = True
        else:
            abandon_at(self.path)
        self._store = self.producer = None

    def ensure_open(self) -> None:
        """Open the store unless it is."""
        if self._store is None:
            self.open()

    def verify_store(self, *, check: bool = True) -> None:
        """The store is what the notes say; the store is open afterwards."""
        self.ensure_open()
        complaints = self.notes.complaints(self.store, check=check)
        assert complaints == []

    def renew(self) -> None:
        """Begin another store where this one has become large."""
        tail = engine_of(self.store).index.positions().tail
        if tail >> NUMBER_SHIFT > MAX_SEGMENTS or len(self.notes.commits) > MAX_COMMITS:
            self.end()
            self.begin()

    def end(self) -> None:
        """Close, open and verify once more."""
        self.ensure_open()
        self.close()
        self.verify_store()
        if EVENTS in self.store.topics():  # only now: a crash may have left an unfinished commit after the tail
            assert_readers_agree(self.store, EVENTS)
        self.close()


def another_boot(monkeypatch: pytest.MonkeyPatch) -> None:
    """From now on the machine says that it was restarted."""
    boot_id = os.urandom(16)
    monkeypatch.setattr(disk, "boot_id", lambda: boot_id)


def is_clear(error: BaseException) -> bool:
    """Whether an error tells the caller what happened and what to do: one of the table."""
    return isinstance(error, KafkaliteError)
