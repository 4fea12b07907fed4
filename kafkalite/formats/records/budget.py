"""The work of decoding batches, and how much of it one request may cause.

The stored size of a batch says little about that work: a hundred compressed bytes can hold megabytes, or 100,000
headers. So a budget counts decompressed bytes and batch entries.

A request that writes passes its budget to the validation of its batches, which refuses what exceeds it. A request that
reads runs within `Budget.run`, where every decoder charges it. Loops over batches stop once it `is_spent`, but return
at least one batch. Outside a request, there is no budget.
"""

from collections.abc import Callable, Iterable, Sized
from contextvars import ContextVar
from typing import Final, TypeVar

T = TypeVar("T")

UNLIMITED: Final = 2**64 - 1


class OverBudgetError(Exception):
    """A strict budget is used up. The caller repeats the work where it may take longer."""


class Budget:
    """The work that is left for one request."""

    def __init__(
        self, entries: int = UNLIMITED, decompressed_bytes: int = UNLIMITED, *, is_strict: bool = False
    ) -> None:
        self.entries = entries
        self.decompressed_bytes = decompressed_bytes
        self._is_strict = is_strict

    def run(self, work: Callable[..., T], *arguments: object) -> T:
        """Call a function, and charge what it decodes."""
        token = _current.set(self)
        try:
            return work(*arguments)
        finally:
            _current.reset(token)

    def charge(self, size: int = 0, count: int = 0, headers: Iterable[Sized | None] = ()) -> None:
        """Charge bytes, records, and a column of headers. Raises `OverBudgetError`."""
        self.decompressed_bytes -= size
        self.entries -= count + header_count(headers)
        if self._is_strict and self.is_spent:
            raise OverBudgetError

    @property
    def is_spent(self) -> bool:
        return self.entries <= 0 or self.decompressed_bytes <= 0


_current: Final = ContextVar[Budget | None]("kafkalite_budget", default=None)
current_budget: Final = _current.get


def is_budget_spent() -> bool:
    """Return whether the current request should decode no further batch."""
    budget = current_budget()
    return budget is not None and budget.is_spent


def header_count(headers: Iterable[Sized | None]) -> int:
    """Return the number of headers in a column."""
    return sum(map(len, filter(None, headers)))
