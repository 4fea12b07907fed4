"""The responses that the clients of `partitions` got, and the invariants to check. It does not use kafkalite."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Literal, NamedTuple


class Event(NamedTuple):
    """A record of a conditional append. `previous` is the offset that it expected for its key."""

    offset: int
    key: str
    name: str
    previous: int


class Lookup(NamedTuple):
    """`known` is the key's highest offset that any client had been told before the lookup began."""

    key: str
    known: int
    found: Event | None


@dataclass
class History:
    """The acknowledgments, which stay in the clients' memory."""

    appends: dict[str, int | Literal["conflict", "unknown"]] = field(default_factory=dict)
    """The offset of each event, by name."""
    lookups: list[Lookup] = field(default_factory=list)
    tasks: dict[int, Literal["enqueued", "canceled", "unknown"]] = field(default_factory=dict)
    purged: set[bytes] = field(default_factory=set)


def check_events(history: History, events: Sequence[Event]) -> Iterator[str]:
    stored = {event.name: event.offset for event in events}
    last = dict[str, int]()
    for name, count in Counter(event.name for event in events).items():
        if count > 1:
            yield f"repeated: event {name} is stored {count} times"
        if history.appends.get(name, "conflict") == "conflict":
            yield f"refused: event {name} is stored"

    for name, offset in history.appends.items():
        if isinstance(offset, int) and stored.get(name) != offset:
            yield f"lost: event {name} was acknowledged at offset {offset}, and is at {stored.get(name)}"

    for event in events:
        if event.previous != last.get(event.key, -1):
            yield f"not serial: {event} follows offset {last.get(event.key, -1)}"
        last[event.key] = event.offset

    committed = {None, *events}
    for lookup in history.lookups:
        if (-1 if lookup.found is None else lookup.found.offset) < lookup.known:
            yield f"stale: {lookup}"
        if lookup.found not in committed:
            yield f"uncommitted: {lookup}"


def check_steps(history: History, steps: Sequence[int]) -> Iterator[str]:
    counts = Counter(steps)
    allowed = {"enqueued": (1,), "canceled": (0,), "unknown": (0, 1)}
    for number, outcome in history.tasks.items():
        if counts[number] not in allowed[outcome]:
            yield f"{outcome}: task {number} has committed {counts[number]} steps"


def check_purges(history: History, found: Mapping[bytes, set[str]]) -> Iterator[str]:
    for value in sorted(history.purged & found.keys()):
        yield f"not purged: {value!r} is in {sorted(found[value])}"


def longest_pause(acknowledged: Sequence[float], begin: float, end: float) -> float:
    """The longest time without an acknowledgment between `begin` and `end`."""
    times = [begin, *(acknowledged_at for acknowledged_at in acknowledged if begin < acknowledged_at < end), end]
    return max(later - earlier for earlier, later in pairwise(times))
