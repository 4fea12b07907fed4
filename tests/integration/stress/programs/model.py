"""What a program may have stored: its writes in the program's order, where a transaction is atomic at its end.

A generated program reports each of its steps to a `Model`, which knows nothing of kafkalite's implementation. Each
written value is unique. A key's *history* is the list of its stored values. A write is *certain* once the program may
rely on it, and with it on all earlier writes of its key. An *output* is the write that processes an input record.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, Literal

from kafkalite import Record
from kafkalite.errors import TransactionStateError

INPUT_COUNT: Final = 6
AUTOCOMMIT_KEY: Final = "log"
"""The key of all `autocommit` blocks. No transaction reads it, so they cause no conflict."""

Way = Literal["direct", "buffered", "streamed", "transaction"]
"""How a record is written. It is "streamed" while `send_many` is still taking items from its iterable."""


class InjectedError(Exception):
    """The failure of a program at a random point."""


@dataclass
class Write:
    key: str
    value: int | None
    """None deletes the key."""
    way: Way
    input_number: int | None = None
    is_certain: bool = False


class Model:
    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.counts = Counter[str]()
        self._uncommitted: list[Write] = []
        self._is_in_transaction = False

    # The program calls these methods.

    def write(self, key: str, way: Way, record: Record[Any, int] | None = None) -> int:
        """Return the value for a write that comes next. With `record`, it is that record's output."""
        self.counts["writes"] += 1
        value = self.counts["writes"]
        input_number = None if record is None else record.value

        writes = self._uncommitted if way == "transaction" else self.writes
        writes.append(Write(key, value, way, input_number, is_certain=way in ("direct", "transaction")))
        return value

    def delete(self, key: str) -> str:
        self.writes.append(Write(key, None, "direct", is_certain=True))
        return key

    def end_stream(self) -> None:
        for write in self.writes:
            if write.way == "streamed":
                write.way = "buffered"

    def flushed(self) -> None:
        for write in self.writes:
            if write.way == "buffered":
                write.is_certain = True

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Enclose a transaction's block."""
        self._is_in_transaction = True
        try:
            yield
            self.writes += self._uncommitted
        finally:
            self._is_in_transaction = False
            self._uncommitted = []

    def aborted(self) -> None:
        self._is_in_transaction = False
        self._uncommitted = []

    @contextmanager
    def refused(self) -> Iterator[None]:
        """Enclose a mistake. It must be refused, and then the program continues as if it had not been made."""
        try:
            yield
        except TransactionStateError:
            self.counts["refusals"] += 1
        else:
            raise AssertionError("a mistake was not refused")

    def check_get(self, key: str, record: Record[str, int] | None) -> None:
        values = [] if record is None else [record.value]
        self._check_lookup("get", key, values, lambda history: history[-1:])

    def check_history(self, key: str, values: list[int]) -> None:
        self._check_lookup("history", key, values, list)

    def _check_lookup(self, kind: str, key: str, values: list[int], select: Callable[[list[Any]], list[int]]) -> None:
        own_values = [write.value for write in self._uncommitted if write.key == key]
        allowed = [select(history + own_values) for history in self._possible_histories(key)]
        if self._is_in_transaction and key != AUTOCOMMIT_KEY:
            # A transaction that missed a buffered send would lose that update.
            allowed = allowed[-1:]
        assert values in allowed, f"the {kind} of key {key!r} is {values}, instead of one of {allowed}"

    def poll_timeout(self) -> float | None:
        """Let a poll wait as long as input is left, so that no program depends on the machine's speed."""
        processed = {write.input_number for write in self.writes}
        return 0 if processed >= set(range(INPUT_COUNT)) else None

    # The test calls these methods after the program has ended.

    def check_stored(self, records: list[Record[str, int]]) -> None:
        """Check that each key has its writes in order, and nothing that was refused or aborted."""
        # A kill may have left a transaction open.
        self.aborted()
        for key in {item.key for item in [*records, *self.writes]}:
            self.check_history(key, [record.value for record in records if record.key == key])

    def output_counts(self, records: list[Record[str, int]]) -> Counter[int | None]:
        """Count the stored outputs of each input."""
        values = {record.value for record in records}
        return Counter(write.input_number for write in self.writes if write.value in values)

    def _possible_histories(self, key: str) -> list[list[int]]:
        """Return the key's history after its last certain write, and after each later one."""
        histories: list[list[int]] = [[]]
        for write in self.writes:
            if write.key == key:
                history = [] if write.value is None else [*histories[-1], write.value]
                if write.is_certain:
                    histories.clear()
                histories.append(history)
        return histories
