"""Whether the persistent queries that fill a topic have caught up. Until then, its silence means nothing.

A topic's *filling queries*, here fillers, are the persistent queries that write to it. In a chain they are watched in
order: a filler's goal is the end that its source has once the fillers of that source have reached theirs.

A filler that has failed, or that nobody runs, is waited for too, because its records are still to come. That wait is
logged, and dropping the filler ends it.
"""

from collections.abc import Collection, Iterable
from typing import Final

from kafkalite import Store
from kafkalite.errors import StorePermissionError
from kafkalite.formats.tables.readers import offset_ranges
from kafkalite.runtime.noop import always
from kafkalite.sql import catalog
from kafkalite.sql.catalog import Catalog, Definition
from kafkalite.sql.event_time import HasCaughtUp
from kafkalite.system.clock import Deadline

CHECK_SECONDS: Final = 0.2
"""The least time between two lookups of the fillers' progress."""
STALL_SECONDS: Final = 10.0
"""How long a filler may make no progress before the wait for it is logged."""


class FillerWatch:
    """Call it to find out whether some queries have read what existed. Each must come after those that it follows.

    Attributes:
        stall: What is waited for and what to do about it, while that query has failed or makes no progress.
    """

    def __init__(self, store: Store, fillers: Iterable[Definition], waiting: str) -> None:
        """`waiting` names what waits, for the log."""
        self._store = store
        self._pending = list(fillers)
        self._waiting = waiting
        self._goals: dict[str, dict[int, int]] = {}
        """The offsets that each query has to reach, by its id."""
        self._positions: dict[str, dict[int, int]] = {}
        """The offsets that each query had at the last check, by its id."""
        self._next_check = Deadline(0)
        self._patience = Deadline(STALL_SECONDS)
        self.stall: str | None = None

    def __call__(self) -> bool:
        """Return whether all have caught up. Once they have, that stays so."""
        if self._pending and self._next_check.passed():
            self._check()
            if self.stall is not None:
                catalog.rarely.warning("%s", self.stall)
            self._next_check = Deadline(CHECK_SECONDS)
        return not self._pending

    def _check(self) -> None:
        """Forget the queries that have caught up or were dropped, and describe one that is stuck in `stall`."""
        current = Catalog(self._store).queries
        self.stall = None
        pending: list[Definition] = []
        for name in [filler.name.lower() for filler in self._pending]:
            filler = current.get(name)
            if filler is None:
                continue
            follows_pending = any(filler.sources[0] in earlier.outputs for earlier in pending)
            if follows_pending or not self._has_reached_goal(filler):
                pending.append(filler)

        self._pending = pending

    def _has_reached_goal(self, filler: Definition) -> bool:
        """Return whether a query has reached its goal, which the first call sets. If it is stuck, set `stall`."""
        source = catalog.existing(self._store, filler.sources[0])
        if source is None:  # Nothing is left to read.
            return True
        if filler.id not in self._goals:
            self._goals[filler.id] = {number: part.stop for number, part in offset_ranges(source).items() if part}

        checkpoint = catalog.last_checkpoint(self._store, filler)
        positions = {}
        if checkpoint is not None and checkpoint.source_id == source.topic_id:
            positions = checkpoint.positions
        if all(positions.get(number, 0) >= end for number, end in self._goals[filler.id].items()):
            return True

        if self._positions.get(filler.id) != positions:
            self._positions[filler.id] = positions
            self._patience = Deadline(STALL_SECONDS)
        waits = f"{self._waiting} waits for the query {filler.name!r}, which"
        if checkpoint is not None and checkpoint.error:
            self.stall = f"{waits} has failed: correct that query, or DROP it. SHOW QUERIES has its error"
        elif self._patience.passed():
            self.stall = f"{waits} makes no progress: run that query, as with `kafkalite sql STORE --run`, or DROP it"
        return False


def watch_fillers(store: Store, topic_name: str) -> HasCaughtUp:
    """Return a function that tells whether the queries that fill a topic have read what exists now.

    That is `always` if there are none.
    """
    try:
        fillers = _fillers_of([topic_name], Catalog(store).queries.values())
    except StorePermissionError:
        catalog.rarely.warning(
            "this user may not read the list of persistent queries, so event time in topic %r does not wait for them",
            topic_name,
        )
        return always
    if not fillers:
        return always
    return FillerWatch(store, fillers, f"event time in topic {topic_name!r}")


def watch_tables(store: Store, join: Definition, queries: Collection[Definition]) -> FillerWatch:
    """Watch the fillers of the tables that a query joins, except those that depend on its own results."""
    dependent = _dependents_of(join, queries)
    independent = [query for query in queries if query.name not in dependent]
    return FillerWatch(store, _fillers_of(join.sources[1:], independent), f"the join of the query {join.name!r}")


def _fillers_of(topic_names: Iterable[str], queries: Collection[Definition]) -> list[Definition]:
    """Return the queries whose records reach these topics, each after those that it follows.

    The tables that they join do not count: a query waits for those itself.
    """
    ordered = []
    visited = set()

    def visit(topic_name: str) -> None:
        for query in queries:
            if topic_name in query.outputs and query.name not in visited:
                visited.add(query.name)
                visit(query.sources[0])
                ordered.append(query)

    for name in topic_names:
        visit(name)
    return ordered


def _dependents_of(first: Definition, queries: Collection[Definition]) -> set[str]:
    """Return the names of a query and of all that follow or join its results, directly or not."""
    names = {first.name}
    unvisited = [first]
    while unvisited:
        outputs = unvisited.pop().outputs
        readers = [query for query in queries if query.name not in names and not outputs.isdisjoint(query.sources)]
        names.update(query.name for query in readers)
        unvisited += readers
    return names
