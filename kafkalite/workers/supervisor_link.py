"""A worker's link to its supervisor, and the flags that stop the worker.

call      cause                                       the worker
stop      SIGTERM, or the pool is stopping            finishes its work, so that nothing is repeated
retire    the supervisor replaces it                  finishes the attempts that it has
abort     a failure, or the supervisor has exited     finishes only the attempts that are running
"""

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, Final

from kafkalite.formats.records.checksum import hash64
from kafkalite.model import TopicPartition
from kafkalite.runtime import interrupts, mutex
from kafkalite.runtime.noop import do_nothing
from kafkalite.system import signals
from kafkalite.system.clock import Deadline
from kafkalite.workers.memory import WorkerMemory
from kafkalite.workers.messages import (
    CancelRequest,
    EndsRequest,
    Handled,
    HangRequest,
    Joined,
    LogMessage,
    Reads,
    Request,
    Retire,
    Stop,
)

if TYPE_CHECKING:
    from multiprocessing.connection import _ConnectionBase

type Pipe = "_ConnectionBase[Any, Any]"
REPORT_SECONDS: Final = 0.05
"""How often a busy worker reports the records that it has handled."""


def log_id_of(topic: str, partition: int, topic_id: bytes = b"") -> int:
    """Return an integer for a partition that is the same in every process, and fits into a signed 64-bit field."""
    return hash64(repr((topic, partition, topic_id)).encode()) >> 1


class SupervisorLink:
    """The pipe and the shared memory. Any thread may send and stop; only the member's thread makes requests."""

    def __init__(self, connection: Pipe, memory: WorkerMemory, number: int) -> None:
        self.number = number
        """What the log calls this worker."""
        self.header = memory.header
        self.seats = memory.seats

        self.is_stopping = False
        """Whether the worker takes no more records, for any reason."""
        self.is_retired = False
        self.is_aborted = False
        self._is_stop_requested = False
        self._is_interruptible = False
        self._parent_id = signals.parent_id()

        self.stop_group: Callable[[], None] = do_nothing
        """Ends a wait for records. A signal handler may call it."""
        self.on_stop_message: Callable[[], None] = do_nothing
        """The listening thread calls this when the supervisor stops or retires the worker. It must not block."""
        self.on_hang_request: Callable[[int], None] = do_nothing
        """The listening thread calls this with the index of a seat."""
        self.on_cancel_request: Callable[[int], None] = do_nothing
        """Like `on_hang_request`."""

        self._connection = connection
        self._send_lock = mutex.RLock()
        """It is reentrant because a signal handler or a finalizer may log, which sends a message."""
        self._responses: SimpleQueue[Any] = SimpleQueue()
        """The supervisor's responses, for `ask`. None means that it has exited."""
        self._member_id = ""
        self._log_ids: dict[tuple[str, int, bytes], int] = {}
        self._handled: dict[TopicPartition, list[list[int]]] = {}
        """The handled offsets that have not been reported yet, as ranges of the form [start, end]."""
        self._next_report = Deadline(0)
        threading.Thread(target=self._listen, name="kafkalite-worker-listens", daemon=True).start()

    def _listen(self) -> None:
        """Receive the supervisor's messages until the pipe closes."""
        try:
            while True:
                self._handle_message(self._connection.recv())
        except EOFError, OSError:
            interrupts.reraise()
            self.abort()
            self._responses.put(None)
            self._interrupt_startup()

    def _handle_message(self, message: object) -> None:
        """Act on a command of the supervisor, in the listening thread. Any other message is a response to `ask`."""
        match message:
            case Stop():
                self.stop()
                self._interrupt_startup()
                self.on_stop_message()
            case Retire():
                self._retire()
                self.on_stop_message()
            case HangRequest(seat_index=seat_index):
                self.on_hang_request(seat_index)
            case CancelRequest(seat_index=seat_index):
                self.on_cancel_request(seat_index)
            case _:
                self._responses.put(message)

    # Stopping

    def stop(self) -> None:
        """Stop the worker cleanly."""
        self._is_stop_requested = True
        self.is_stopping = True
        self.stop_group()

    def _retire(self) -> None:
        self.is_retired = True
        self.is_stopping = True
        self.stop_group()

    def abort(self) -> None:
        """Stop the worker after its running attempts."""
        self.is_aborted = True
        self.stop()

    def may_start(self) -> bool:
        """Return whether to start an attempt whose records were just taken."""
        # If a handler has held the GIL, the listening thread may not have noticed the supervisor's exit yet.
        if signals.parent_id() != self._parent_id:
            self.abort()
        return not self._is_stop_requested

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

    def _interrupt_startup(self) -> None:
        """Have the main thread run `terminate` if it is in an `interruptible` block, which then ends."""
        if self._is_interruptible:
            signals.terminate_main_thread()

    def terminate(self, *_: object) -> None:
        """Handle SIGTERM."""
        self.stop()
        if self._is_interruptible:
            self._is_interruptible = False  # A second SIGTERM must not interrupt the cleanup.
            raise SystemExit(0)

    # Messages

    def send(self, message: object) -> None:
        """Send a message, unless the supervisor has exited: the in-flight records must still finish."""
        with self._send_lock, suppress(BrokenPipeError, ConnectionResetError):
            self._connection.send(message)

    def ask(self, request: Request) -> Any:
        """Return the supervisor's response to a request. If it has exited, that is None, and the worker is aborted."""
        self.send(request)
        response = self._responses.get()
        if response is None:
            self._responses.put(None)  # for the next request
        return response

    def log(self, level: int, text: str, *, is_essential: bool = False) -> None:
        """Have the supervisor write a line to the log."""
        self.send(LogMessage(level, text, is_essential))

    def identify(self, member_id: str) -> None:
        """Report the member's id if it has changed."""
        if member_id != self._member_id:
            self._member_id = member_id
            self.send(Joined(member_id))

    def log_id(self, topic: str, partition: int, topic_id: bytes = b"") -> int:
        """Return the id under which the supervisor knows a partition."""
        key = (topic, partition, topic_id)
        if key not in self._log_ids:
            self._log_ids[key] = log_id_of(*key)
            self.send(Reads(topic, partition, self._log_ids[key]))
        return self._log_ids[key]

    # With until="end", a pool runs another lap if compaction has replaced unread records with later ones.

    def record_handled(self, topic: str, partition: int, offsets: Iterable[int]) -> None:
        """Add records to the next `Handled` message."""
        runs = self._handled.setdefault(TopicPartition(topic, partition), [])
        for offset in offsets:
            extends_last_run = bool(runs) and runs[-1][1] == offset
            if extends_last_run:
                runs[-1][1] = offset + 1
            else:
                runs.append([offset, offset + 1])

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
        if not reached:
            return None
        ends: dict[TopicPartition, int] | None = self.ask(EndsRequest(reached))
        if ends == reached:
            return None
        return ends
