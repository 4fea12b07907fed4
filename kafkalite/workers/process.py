"""The supervisor's handle of one worker process. A worker is spawned, never forked."""

import multiprocessing
import os
import pickle
import signal
import threading
from collections.abc import Iterator, Mapping
from queue import SimpleQueue
from typing import Any, Final

from kafkalite.model import TopicPartition
from kafkalite.runtime import interrupts
from kafkalite.system import clock, descriptors, process_tree, signals
from kafkalite.workers import worker
from kafkalite.workers.arguments import WORKER_NAME
from kafkalite.workers.in_flight import Call, read_calls
from kafkalite.workers.memory import WorkerMemory
from kafkalite.workers.messages import Job, RecordId, Retire, Stop
from kafkalite.workers.stacks import StackDumps

SENDER_EXIT_SECONDS: Final = 1.0
"""The sending thread takes longer only if the pipe is full, and a child of the worker keeps it open."""
UNKNOWN_STATUS: Final = 255
"""The exit status that asyncio, too, reports for a child that someone else has reaped."""
_SIGNAL_NAMES: Final[Mapping[int, str]] = {number: number.name for number in signal.Signals}


class WorkerProcess:
    """A process with its pipe and its shared memory. Creating this starts it."""

    def __init__(self, number: int, job: Job) -> None:
        self.number = number
        """The number of its lineage."""
        self.began = clock.monotonic()
        self.member_id = ""
        self.partitions: dict[int, TopicPartition] = {}
        """The partitions that it has had records of, by log id."""
        self.is_ready = False
        self.has_reached_max_jobs = False
        self.is_retired = False
        """Whether it takes no more records, and is to be replaced."""
        self.supervisor_letters = 0
        """The dead letters that the supervisor has written for it."""
        self.recall_checked_ms = 0
        """When the supervisor last looked for records that this worker has acquired and cannot start."""
        self.slow_job_logged_ms = 0
        self.redelivered: set[RecordId] = set()
        """Its records that other workers have received although it was alive, as after a restart of the server."""

        self._max_call_seconds = job.max_call_seconds
        self.memory = WorkerMemory(job.handling.concurrency)
        self._spawn(job)

        self._has_closed_pipe = False
        self._outbox: SimpleQueue[bytes | None] = SimpleQueue()
        self._sender = threading.Thread(target=self._send_all, name="kafkalite-pool-sender", daemon=True)
        self._sender.start()

    def _spawn(self, job: Job) -> None:
        descriptors.fill_standard()
        context = multiprocessing.get_context("spawn")
        self._connection, child_connection = context.Pipe()
        self._stack_dumps = StackDumps()
        arguments = (child_connection, self.memory, self._stack_dumps, self.number, worker.pickle_job(job))
        self._process = context.Process(target=worker.main, args=arguments, name=f"{WORKER_NAME}{self.number}")

        try:
            # The worker inherits the blocked signals, so that none stops it before it has installed its handlers.
            with child_connection, signals.blocked_in_children():
                self._process.start()
        except BaseException:
            self._connection.close()
            self._stack_dumps.close()
            raise
        assert self._process.pid is not None
        self.pid = self._process.pid

    def calls(self) -> list[Call]:
        """Return the calls that are in flight, oldest first."""
        return read_calls(self.memory.seats, self.partitions, self._max_call_seconds)

    def dump_stack(self, call: Call) -> str:
        """Return where a call is, even if the worker cannot respond. It is empty if that is unknown."""
        return self._stack_dumps.of_thread(self.pid, self.memory.seats[call.seat_index].thread_id)

    # Messages

    def waitables(self) -> list[object]:
        """Return what `multiprocessing.connection.wait` needs to notice a message or the exit."""
        if self._has_closed_pipe:
            return [self._process.sentinel]
        return [self._process.sentinel, self._connection]

    def receive(self) -> Iterator[object]:
        """Yield the messages that have arrived."""
        try:
            while not self._has_closed_pipe and self._connection.poll():
                yield self._connection.recv()
        except InterruptedError:
            # This is Ctrl-C on Windows, which the pool's handler has recorded.
            pass
        except EOFError, OSError:
            # The pipe is closed, but the process may still be shutting down.
            interrupts.reraise()
            self._has_closed_pipe = True

    def send(self, message: object) -> None:
        """Send a message, unless the worker has exited."""
        self._outbox.put(pickle.dumps(message))

    def _send_all(self) -> None:
        """Write to the pipe until `close`. That blocks if it is full, while a handler holds the worker's GIL."""
        with self._connection:
            for pickled_message in iter(self._outbox.get, None):
                with interrupts.suppress(OSError):
                    self._connection.send_bytes(pickled_message)

    # Stopping

    def retire(self) -> None:
        """Have the worker finish the records that it has, and then exit."""
        if not self.is_retired:
            self.is_retired = True
            self.send(Retire())

    def stop(self) -> None:
        """Ask the worker to exit, because the pool is stopping.

        The signal stops a worker before its next record. The message stops one that waits: Python does not notice a
        signal that arrives just before a wait begins.
        """
        if signals.CAN_SEND:
            self._process.terminate()
        self.send(Stop())

    def kill(self) -> None:
        """Kill the worker, and all processes that it has started."""
        if self.is_alive():
            process_tree.kill(self.pid)

    def is_alive(self) -> bool:
        """Return whether the process has not exited."""
        _notice_if_reaped(self._process)
        return self._process.is_alive()

    def join(self, seconds: float | None = None) -> None:
        """Wait for the exit."""
        self._process.join(seconds)

    def exit_text(self) -> str:
        """Say how the process has exited."""
        status = self._process.exitcode
        assert status is not None
        if status < 0:
            return f"was terminated by {_SIGNAL_NAMES.get(-status, status)}"
        return f"exited with status {status}"

    def close(self) -> None:
        """Release the descriptors of a process that has exited or was killed."""
        self._process.join()
        _notice_if_reaped(self._process)
        self._process.close()
        self._outbox.put(None)
        self._sender.join(SENDER_EXIT_SECONDS)
        self._stack_dumps.close()


def _notice_if_reaped(process: Any) -> None:
    """Mark a worker as exited if other code has taken its exit status, as the master process of gunicorn does.

    `multiprocessing` would consider that worker alive forever, so it would never be replaced.
    """
    if not signals.CAN_SEND or not process.is_alive():
        return
    try:
        os.kill(process.pid, 0)  # Signal 0 only tests whether the process exists, which a zombie does.
    except ProcessLookupError:
        process._popen.returncode = UNKNOWN_STATUS
