"""A store with the tasks of `jobs`, and the pools and servers that a test starts for it."""

import re
import signal
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import kafkalite
from kafkalite.tasks import TaskResult, Tasks, TaskState
from kafkalite.tasks.task_store import TaskStore
from tests.kit import procs
from tests.kit.forks import until
from tests.kit.ports import reserve_port

KAFKALITE = [sys.executable, "-m", "kafkalite"]
MODULE = "tests.integration.tasks.jobs"


class Site:
    """The test itself always opens the store's file, so that it can watch the tasks during an outage."""

    def __init__(self, stack: ExitStack, directory: Path, jobs: Any) -> None:
        self._stack = stack
        self._directory = directory
        self._port = reserve_port()
        self.jobs = jobs
        self.app: Tasks = jobs.app
        self.store: kafkalite.Store = self.app.store
        self.url = f"kafka://127.0.0.1:{self._port}"
        self._output = self.store.topic("output", value=str)

    def command(self, *arguments: str, env: dict[str, str] | None = None) -> procs.Child:
        """Start a kafkalite command. Its log is shown if the test fails."""
        child = procs.Child([*KAFKALITE, *arguments], env=env, cwd=self._directory)
        self._stack.callback(lambda: print(arguments, *child.complaints, sep="\n"))
        return self._stack.enter_context(child)

    def start_server(self) -> procs.Child:
        server = self.command("serve", self.store.location, "--port", str(self._port))
        until(lambda: "is served" in "".join(server.lines + server.complaints), "the server")
        return server

    def start_pool(self, target: str, *, workers: int = 1, concurrency: int = 1) -> procs.Child:
        """Start a pool whose code names only the default queue, and wait for its workers."""
        options = ["--workers", str(workers), "--concurrency", str(concurrency)]
        pool = self.command("tasks", "run", f"{MODULE}:app", *options, env={"JOBS_STORE": target, "JOBS_QUEUES": ""})
        wait_for_log(pool, "is running", count=workers)
        return pool

    def calls(self, result: TaskResult[Any]) -> list[int]:
        """Return the process of each call of a task's function."""
        path = self._directory / f"{result.id}.calls"
        if not path.exists():
            return []
        return [int(pid) for pid in path.read_text().split()]

    def wait_for_call(self, result: TaskResult[Any], number: int = 1) -> int:
        """Return the process of a call, once that has started."""
        until(lambda: len(self.calls(result)) >= number, f"call {number} of the task", timeout=2 * procs.PATIENCE_S)
        return self.calls(result)[number - 1]

    def release(self, result: TaskResult[Any]) -> None:
        """Let a long task return."""
        (self._directory / f"{result.id}.release").touch()

    def has_overlapped(self, result: TaskResult[Any]) -> bool:
        """Return whether two copies of a task have run at once."""
        return (self._directory / f"{result.id}.overlap").exists()

    def committed_ids(self) -> list[str]:
        """Return the task of each transaction that was stored."""
        return [record.value for record in self._output.read()]


def wait_for_log(command: procs.Child, text: str, count: int = 1) -> None:
    until(lambda: "\n".join(command.complaints).count(text) >= count, f"{text!r} in the log")


def stop(command: procs.Child) -> None:
    command.signal(signal.SIGTERM)
    command.succeed()


def warnings_of(pool: procs.Child) -> list[str]:
    """Return the warnings and errors in a pool's log."""
    assert any("INFO" in line for line in pool.complaints), "the log does not show levels"
    return [line for line in pool.complaints if re.search("WARNING|ERROR|CRITICAL|Traceback", line)]


def was_canceled_while_running(state: TaskState) -> bool:
    """A READY task is finished at the time of its cancellation, and a RUNNING one later."""
    return state.is_canceled and state.canceled_at != state.finished_at


def check_counts(tasks: TaskStore) -> None:
    """Compare `counts` and the running keys with the tasks themselves. No pool may be changing them."""
    counted = Counter(tasks.counts())
    listed = Counter(state.status for state in tasks.find())
    assert counted == listed, f"counts() returns {counted}, but find() has {listed}"
    assert len(list(tasks.find("RUNNING"))) == listed["RUNNING"]
