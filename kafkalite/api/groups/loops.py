"""Observes a program's loops over a list from `poll`, a batch from `batches`, or the columns of that batch.

Any iterator counts as a loop. It is *running* until it has raised StopIteration, or the program has dropped it, as
`break` and `next(iter(batch))` do. Its current record is the one that it has returned last. That record may not be
processed yet: `itertools.groupby`, for example, reads one record ahead.

No Python code runs for each record. A loop's progress is read from its *cursor*, a built-in iterator that advances with
it and knows how many items it has left.
"""

import weakref
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from operator import is_, length_hint
from typing import Any, Self, TypeVar

from kafkalite.api.groups.progress import END, Reach
from kafkalite.model import Record
from kafkalite.runtime.habits import AnswersHabits

T = TypeVar("T")


class _ChainInput(list[Iterator[Any]]):
    """The input of the `chain` that the program iterates over, which releases it when it is exhausted or dropped."""

    __slots__ = ("__weakref__",)


class _Loop:
    """One iterator's position in a list."""

    __slots__ = ("_chain_input", "_cursor", "_is_reversed", "_items")

    def __init__(
        self, chain_input: _ChainInput, cursor: Iterator[Any], items: Sequence[Any], is_reversed: bool
    ) -> None:
        self._chain_input: weakref.ref[_ChainInput] | None = weakref.ref(chain_input)
        self._cursor = cursor
        self._items = items
        self._is_reversed = is_reversed

    def is_running(self) -> bool:
        return self._chain_input is not None and self._chain_input() is not None

    def abandon(self) -> None:
        self._chain_input = None

    def ahead_count(self) -> int:
        return length_hint(self._cursor)

    def reach(self) -> Reach:
        """Return the records that this loop has not passed."""
        delivered = self._items._delivered if isinstance(self._items, TrackedList) else self._items
        indexes = _delivered_indexes(self._items[:], delivered)
        if not indexes:
            # The loop may be at any record, so none counts as passed.
            return Reach(0, range(1, len(delivered)))
        if self._is_reversed:
            indexes = indexes[::-1]

        returned_count = len(indexes) - self.ahead_count()
        if returned_count <= 0:
            return Reach(None, indexes)
        return Reach(indexes[returned_count - 1], indexes[returned_count:])


def _delivered_indexes(items: Sequence[Any], delivered: Sequence[Any]) -> Sequence[int]:
    """Return where each item was in the list that the group has delivered. The result is empty if that is unknown."""
    if len(items) == len(delivered) and all(map(is_, items, delivered, strict=False)):
        return range(len(items))

    # The program has changed the list, as `sort` does. Only records tell where they were: by their first three fields.
    indexes = {item[:3]: index for index, item in enumerate(delivered) if isinstance(item, Record)}
    if all(isinstance(item, Record) and item[:3] in indexes for item in items):
        return [indexes[item[:3]] for item in items]
    return ()


class Loops:
    """The loops over one list, or over one batch and its columns."""

    __slots__ = ("_has_ended", "_loops", "_successor")

    def __init__(self) -> None:
        self._loops: list[_Loop] = []
        """The running loops, and the furthest of those that were left early."""
        self._has_ended = False
        self._successor: Loops | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave the loops out of a pickled batch."""
        return Loops, ()

    def track(
        self, iterator: Iterator[T], cursor: Iterator[Any], items: Sequence[Any], *, is_reversed: bool = False
    ) -> Iterator[T]:
        """Return `iterator` as a loop. `cursor` is an iterator over `items` that advances with it."""
        loops = self._successor or self
        if loops._loops:
            loops._forget_overtaken()

        # `_record_end` returns None, so the second iterator calls it once, and yields nothing.
        chain_input = _ChainInput((iterator, iter(loops._record_end, None)))
        loops._loops.append(_Loop(chain_input, cursor, items, is_reversed))
        return chain.from_iterable(chain_input)

    def _forget_overtaken(self) -> None:
        """Keep only the loops that still matter, because a batch may have any number of them."""
        furthest = min(self._loops, key=_Loop.ahead_count)
        self._loops = [loop for loop in self._loops if loop is furthest or loop.is_running()]

    def _record_end(self) -> None:
        self._has_ended = True
        # The loops at their last record end too: `zip(batch.keys, batch.values)` never exhausts the second iterator.
        self._loops = [loop for loop in self._loops if loop.ahead_count() and loop.is_running()]

    def furthest(self) -> Reach | None:
        """Return the reach of the loop that has come furthest, or None if no loop has begun."""
        if self._has_ended:
            return END
        if not self._loops:
            return None
        return min(self._loops, key=_Loop.ahead_count).reach()

    def running(self) -> list[Reach]:
        """Return the reach of each running loop, as a commit sees it: one at its last item has reached the end."""
        return [loop.reach() if loop.ahead_count() else END for loop in self._loops if loop.is_running()]

    def abandon(self) -> None:
        """Count the running loops as left early, even if the program keeps their iterators."""
        for loop in self._loops:
            loop.abandon()

    def move_to(self, successor: "Loops") -> None:
        """Let another object have the running loops, and all that begin later."""
        self._successor = successor
        if self._loops or successor._loops:
            successor._loops = [loop for loop in successor._loops + self._loops if loop.is_running()]
            self.clear()

    def clear(self) -> None:
        """Forget the loops so far. They refer to their list, and it to them, which only the garbage collector frees."""
        self._loops = []


class TrackedList(list[T]):
    """A list whose iterators are loops. The program may change it."""

    __slots__ = ("__weakref__", "_delivered", "_loops")
    _delivered: Sequence[T]
    """The items as the group has delivered them."""
    _loops: Loops

    @classmethod
    def of(cls, items: Iterable[T], loops: Loops) -> Self:
        """Return a list of these items, whose iterators are added to `loops`."""
        delivered = list(items)
        tracked = cls(delivered)
        tracked._delivered = delivered
        tracked._loops = loops
        return tracked

    def __iter__(self) -> Iterator[T]:
        items = list.__iter__(self)
        # A list has no loops if it is empty, or was built by other code, such as `dataclasses.asdict`.
        if not hasattr(self, "_loops"):
            return items
        return self._loops.track(items, items, self)

    def __reversed__(self) -> Iterator[T]:
        items = list.__reversed__(self)
        if not hasattr(self, "_loops"):
            return items
        return self._loops.track(items, items, self, is_reversed=True)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle and copy as a plain list."""
        return list, (self.copy(),)


class PolledRecords(TrackedList[T], metaclass=AnswersHabits):
    """The list that a group's `poll` returns."""


def untracked[T](column: Iterable[T]) -> Iterator[T]:
    """Return an iterator that does not count as a loop."""
    if isinstance(column, TrackedList):
        return list.__iter__(column)
    return iter(column)
