"""What a program may have stored: its writes in the program's order, where a transaction is atomic at its end.

A generated program reports each of its steps to a `Model`, which knows nothing of kafkalite's implementation. Each
written value is unique. A key's *history* is the list of its stored values. A write is *certain* once the program may
rely on it, and with it on all earlier writes of its key.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, Literal

from kafkalite import Record
from tests.integration.stress.programs.progress import Input, Progress

AUTOCOMMIT_KEY: Final = "log"
"""The key of the `autocommit` blocks that must cause no conflict. No transaction looks it up."""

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
        self.progress = Progress()
        self._uncommitted: list[Write] = []

    # The program calls these methods.

    def new_name(self, prefix: str) -> str:
        self.counts["names"] += 1
        return f"{prefix}-{self.counts['names']}"

    def write(self, key: str, way: Way, record: Input | None = None) -> int:
        """Return the value for a write that comes next. With `record`, it is that record's output."""
        self.counts["writes"] += 1
        write = Write(key, self.counts["writes"], way, is_certain=way in ("direct", "transaction"))
        if record is not None:
            write.input_number = record.value
            self.progress.attempt(record.value)

        if way == "transaction":
            self._uncommitted.append(write)
        else:
            self._add(write)
        return self.counts["writes"]

    def _add(self, write: Write) -> None:
        self.writes.append(write)
        if write.input_number is not None:
            self.progress.outputs[write.input_number] += 1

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
        try:
            yield
            for write in self._uncommitted:
                self._add(write)
        finally:
            self._uncommitted = []

    def aborted(self) -> None:
        self._uncommitted = []

    @contextmanager
    def raises(self, kind: type[Exception]) -> Iterator[None]:
        """Enclose calls that must fail. The program then continues as if it had not made them."""
        try:
            yield
        except kind:
            self.counts[kind.__name__] += 1
        else:
            raise AssertionError(f"{kind.__name__} was not raised")

    def check_get(self, key: str, record: Record[str, int] | None) -> None:
        values = [] if record is None else [record.value]
        expected = self._read(key)[-1:]
        assert values == expected, f"a read of key {key!r} finds {values}, instead of {expected}"

    def check_history(self, key: str, values: list[int]) -> None:
        expected = self._read(key)
        assert values == expected, f"a read of key {key!r} finds {values}, instead of {expected}"

    def check_scan(self, records: list[Record[str, int]]) -> None:
        for key, values in self._values_by_key(records).items():
            self.check_history(key, values)

    def check_table(self, records: list[Record[str, int]]) -> None:
        latest = {record.key: record for record in records}
        for key in self._values_by_key(records):
            self.check_get(key, latest.get(key))

    def _read(self, key: str) -> list[int]:
        """Return the history that a read must find. It has all earlier sends, so these are certain from now on."""
        for write in self.writes:
            if write.key == key:
                write.is_certain = True
        (history,) = self._possible_histories(key)
        return history + [write.value for write in self._uncommitted if write.key == key and write.value is not None]

    # The test calls these methods after the program has ended.

    def check_stored(self, records: list[Record[str, int]]) -> None:
        """Check that each key has its writes in order, and nothing that was refused or aborted."""
        for key, values in self._values_by_key(records).items():
            allowed = self._possible_histories(key)
            assert values in allowed, f"key {key!r} has stored {values}, instead of one of {allowed}"

    def output_counts(self, records: list[Record[str, int]]) -> Counter[int | None]:
        """Count the stored outputs of each input."""
        values = {record.value for record in records}
        return Counter(write.input_number for write in self.writes if write.value in values)

    def _values_by_key(self, records: list[Record[str, int]]) -> dict[str, list[int]]:
        """Group the values of records, with an empty list for each other key that the program has written."""
        values: dict[Any, list[int]] = {write.key: [] for write in self.writes}
        for record in records:
            values.setdefault(record.key, []).append(record.value)
        return values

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
