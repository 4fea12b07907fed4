"""The *history*: what a workload has begun, and what was acknowledged to it, as a list of *events*.

The history is a file outside the disk under test, to which all processes of a workload append. Each event is a line
of JSON, with the name of its class and its fields:

    ["TopicCreated", {"name": "events"}]

An acknowledgment is added after the call has returned. An *intention* is added before a call that removes records,
because those may be gone although the call was never acknowledged.
"""

import dataclasses
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path


class Event:
    """An entry of the history."""


@dataclass
class PhaseBegun(Event):
    """A *phase* is a part of a workload, such as a backup. It lasts until the next one begins."""

    name: str


@dataclass
class StoreCreated(Event):
    pass


@dataclass
class TopicCreated(Event):
    name: str


@dataclass
class RecordStored(Event):
    """A record was acknowledged to its writer, or was visible to a reader."""

    topic: str
    name: str
    """The name of its value. See `values.py`."""
    key: str | None = None
    partition: int | None = None
    offset: int | None = None


@dataclass
class CounterIncremented(Event):
    count: int


@dataclass
class TrimIntended(Event):
    end: int


@dataclass
class Trimmed(Event):
    end: int


@dataclass
class ErasureIntended(Event):
    key: str


@dataclass
class Erased(Event):
    key: str


@dataclass
class Purged(Event):
    """No file of the store contains the value with this name anymore."""

    name: str


@dataclass
class BackupBegun(Event):
    relative_path: str


@dataclass
class BackupFinished(Event):
    relative_path: str


@dataclass
class StoreFlushed(Event):
    """The last process has closed the store, which flushes it with any durability."""


@dataclass
class CallFailed(Event):
    error_name: str


@dataclass
class RowInserted(Event):
    """SQLite has committed a row."""

    row_id: int


def append(path: Path, event: Event) -> None:
    line = json.dumps([type(event).__name__, dataclasses.asdict(event)])
    with path.open("ab", buffering=0) as file:
        # The line break comes first, so that this line is separate from one that SIGKILL has torn.
        file.write(b"\n" + line.encode())


def read(path: Path) -> Iterator[tuple[int, Event]]:
    """Yield each event, after the size that the history had once this event was complete."""
    classes = {event_class.__name__: event_class for event_class in Event.__subclasses__()}
    end = 0
    for line in path.read_bytes().split(b"\n")[1:]:
        end += len(b"\n") + len(line)
        try:
            class_name, fields = json.loads(line)
        except json.JSONDecodeError:
            continue  # The writer was killed.
        yield end, classes[class_name](**fields)


def select[AnyEvent: Event](events: Sequence[Event], event_class: type[AnyEvent]) -> list[AnyEvent]:
    return [event for event in events if isinstance(event, event_class)]


def before_last(events: Sequence[Event], event_class: type[Event]) -> Sequence[Event]:
    """Return the events before the last one of a class, or none if there is no such event."""
    positions = [position for position, event in enumerate(events) if isinstance(event, event_class)]
    return events[: max(positions, default=0)]
