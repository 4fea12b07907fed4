"""What a group may deliver: each input until it is processed, and again only if a loop was left at it.

An *output* is the write that processes an input record. The inputs have the values 0, 1, 2 and so on.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from kafkalite.errors import UsageError

INPUT_COUNT: Final = 6
MAX_REQUESTS: Final = 20 * INPUT_COUNT
MAX_ATTEMPTS: Final = 6 * INPUT_COUNT
"""A lone peek may process an input five times for each one before it. A program beyond these limits never ends."""
PATIENCE_S: Final = 30.0
"""How long a poll waits for an input that must come."""


class Input(NamedTuple):
    """What a program uses of a record."""

    key: str
    value: int


class TemporaryError(Exception):
    """A failure that the program catches outside its loop."""


class Progress:
    def __init__(self) -> None:
        self.outputs = Counter[int]()
        """For each input, the outputs that the program has written, except in transactions that did not commit."""
        self._unconfirmed_outputs = Counter[int]()
        """Those after which the loop was left, so that their input must come again."""
        self._attempts = Counter[int]()
        self._exits = Counter[int]()
        self._request_count = 0

    def attempt(self, number: int) -> None:
        self._attempts[number] += 1
        assert self._attempts[number] <= MAX_ATTEMPTS, f"input {number} is repeated forever"

    # The program calls these methods.

    def leaves_loop(self, record: Input, at: list[int]) -> bool:
        """Return whether to leave the loop now. That happens as often as the record's number is in `at`."""
        number = record.value
        if self._exits[number] == at.count(number):
            return False
        self._exits[number] += 1
        self._unconfirmed_outputs[number] = self.outputs[number]
        return True

    def has_input_left(self) -> bool:
        left = [number for number in range(INPUT_COUNT) if self.outputs[number] == self._unconfirmed_outputs[number]]
        self._request_count += 1
        assert self._request_count <= MAX_REQUESTS, f"the program never ends, and the inputs {left} are lost"
        return bool(left)

    def poll_timeout(self) -> float:
        """Let a poll wait while input is left, so that no program depends on the machine's speed."""
        return PATIENCE_S if self.has_input_left() else 0

    @contextmanager
    def ended_by_the_group(self) -> Iterator[None]:
        """Enclose a loop that confirms nothing. A poll that does not wait may also end it, with an empty list."""
        try:
            yield
        except UsageError as error:
            if "list(batch)" not in str(error):
                raise

    # The test calls this method after the program has ended.

    def check_repeats(self) -> None:
        for number, count in self.outputs.items():
            allowed_count = 1 + self._unconfirmed_outputs[number]
            assert count <= allowed_count, f"input {number} is repeated without a failure"
