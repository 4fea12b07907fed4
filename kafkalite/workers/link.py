"""A worker's link to its supervisor, and the flag that stops the worker."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from kafkalite import interrupts
from kafkalite.formats.records.checksum import hash64
from kafkalite.model import Record, TopicPartition
from kafkalite.system import signals
from kafkalite.system.clock import Deadline
from kafkalite.workers.messages import (
    EndsRequest,
    Failed,
    Handled,
    HistoryRequest,
    Joined,
    LogMessage,
    Reads,
    RecordPosition,
    TurnRequest,
)

if TYPE_CHECKING:
    from multiprocessing.connection import _ConnectionBase

Pipe: TypeAlias = "_ConnectionBase[Any, Any]"
REPORT_SECONDS: Final = 0.05
"""How often a busy worker reports the records that it has handled."""


def log_id_of(topic: str, partition: int, incarnation: bytes = b"") -> int:
    """Return an integer for a partition that is the same in every process."""
    return hash64(repr((topic, partition, incarnation)).encode()) >> 1


class SupervisorLink:
    """The pipe and the shared memory. One thread at a time may send; any thread or signal handler may call `stop`."""

    def __init__(self, connection: Pipe, words: Any) -> None:
        self.words = words
        self.is_stopping = False
        self._is_interruptible = False
        self.stop_group: Callable[[], None] | None = None
        self._connection = connection
        self._responses: SimpleQueue[Any] = SimpleQueue()
        self._member_id = ""
        self._parent_id = signals.parent_id()
        self._log_ids: dict[tuple[str, int, bytes], int] = {}
        self._handled: dict[TopicPartition, list[list[int]]] = {}
        self._next_report = Deadline(0)
        threading.Thread(target=self._listen, name="kafkalite-worker-listens", daemon=True).start()

    def _listen(self) -> None:
        """Receive the supervisor's responses. Stop the worker when it sends None, or the pipe closes."""
        try:
            while True:
                if (response := self._connection.recv()) is None:
                    self._interrupt()
                else:
                    self._responses.put(response)
        except (EOFError, OSError):
            interrupts.reraise()
            self._responses.put(None)
            self._interrupt()

    def _interrupt(self) -> None:
        self.stop()
        if self._is_interruptible:
            signals.terminate_main_thread()

    @contextmanager
    def interruptible(self) -> Iterator[None]:
        """Raise `SystemExit` in this block of the main thread if the worker is stopped."""
        self._is_interruptible = True
        try:
            if self.is_stopping:
                raise SystemExit(0)
            yield
        finally:
            self._is_interruptible = False

    def terminate(self, *_: object) -> None:
        """Handle SIGTERM."""
        self.stop()
        if self._is_interruptible:
            self._is_interruptible = False  # a second SIGTERM must not interrupt the cleanup
            raise SystemExit(0)

    def stop(self) -> None:
        """Stop the worker after its in-flight records."""
        self.is_stopping = True
        if self.stop_group is not None:
            self.stop_group()

    def may_start(self) -> bool:
        """Return whether to start another record. If a handler held the GIL, `_listen` may not have run yet."""
        if signals.parent_id() != self._parent_id:
            self.stop()
        return not self.is_stopping

    def send(self, message: object) -> None:
        """Send a message, unless the supervisor has exited: the in-flight records must still finish."""
        with interrupts.suppress(BrokenPipeError, ConnectionResetError):
            self._connection.send(message)

    def log(self, level: int, text: str) -> None:
        """Have the supervisor write a line to the log."""
        self.send(LogMessage(level, text))

    def fail(self, text: str, place: RecordPosition | None = None, lines: str = "") -> None:
        """Stop the whole pool with a `WorkerError`."""
        self.send(Failed(text, place, lines))
        self.stop()

    def identify(self, member_id: str) -> None:
        """Report the member's id if it has changed."""
        if member_id != self._member_id:
            self._member_id = member_id
            self.send(Joined(member_id))

    def log_id(self, topic: str, partition: int, incarnation: bytes = b"") -> int:
        """Return the id under which the supervisor knows a partition. It is the same in every worker."""
        key = topic, partition, incarnation
        if key not in self._log_ids:
            self._log_ids[key] = log_id_of(*key)
            self.send(Reads(topic, partition, self._log_ids[key]))
        return self._log_ids[key]

    def record_handled(self, record: Record[Any, Any]) -> None:
        """Add a record to the next `Handled` message."""
        runs = self._handled.setdefault(TopicPartition(record.topic, record.partition), [])
        if runs and runs[-1][1] == record.offset:
            runs[-1][1] += 1
        else:
            runs.append([record.offset, record.offset + 1])
        if self._next_report.passed():
            self.report_handled()

    def report_handled(self) -> None:
        """Send the `Handled` message. One that is late or lost can only cause an unnecessary lap."""
        if self._handled:
            self.send(Handled(self._handled))
            self._handled = {}
            self._next_report = Deadline(REPORT_SECONDS)

    def next_ends(self, reached: dict[TopicPartition, int] | None) -> dict[TopicPartition, int] | None:
        """Return the ends of the next lap, or None if the group is finished."""
        ends = self.ask(EndsRequest(reached)) if reached else None
        return None if ends == reached else ends

    def ask(self, request: HistoryRequest | TurnRequest | EndsRequest) -> Any:
        """Return the supervisor's response to a request, or None if it has exited."""
        self.send(request)
        response = self._responses.get()
        if response is None:
            self._responses.put(None)
        return response
