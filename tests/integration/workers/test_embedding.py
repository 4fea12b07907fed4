"""A pool in a thread of another program, such as a web server."""

import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import ClosedError
from kafkalite.workers import lifetime
from tests.conftest import OpenStore
from tests.integration.workers import worker_handlers as handlers
from tests.integration.workers.kit import _event_directory, both_kinds
from tests.integration.workers.worker_handlers import values
from tests.kit import procs
from tests.kit.forks import until

__all__ = ["_event_directory"]  # fixtures

APP = "tests.integration.workers.embedding_app"


def run_program(name: str, *arguments: object) -> procs.Child:
    """Run a program of `embedding_app`, and check that it exits cleanly, after its workers."""
    with procs.function(f"{APP}:{name}", *arguments) as program:
        program.succeed()

    assert "Traceback" not in "".join(program.complaints)
    assert not any(map(procs.is_running, worker_pids(program)))
    return program


def worker_pids(program: procs.Child) -> list[int]:
    return [int(line.split()[1]) for line in program.lines if line.startswith("worker ")]


def group_with_a_job(store: kafkalite.Store, *, is_queue: bool) -> Any:
    store.topic("jobs").append(b"a")
    return store.share_group("g", "jobs") if is_queue else store.consumer_group("g", "jobs")


@pytest.mark.parametrize("name", ["in_daemon_thread", "in_executor", "in_event_loop", "in_child_process"])
def test_a_pool_does_not_keep_its_program_from_exiting(name: str) -> None:
    assert len(worker_pids(run_program(name))) == 1


@pytest.mark.parametrize("name", ["in_thread", "after_main_thread"])
def test_a_pool_in_a_non_daemon_thread_says_how_to_keep_it_running(name: str) -> None:
    assert "join() its thread" in "".join(run_program(name).complaints)


def test_a_first_import_after_the_main_thread_has_ended_says_what_to_do() -> None:
    code = """
import threading, kafkalite

def import_late():
    threading.main_thread().join()
    import kafkalite.workers

threading.Thread(target=import_late).start()
"""
    with procs.python(code) as program:
        program.succeed()

    assert "join() its thread" in "".join(program.complaints)


def test_the_exit_lets_a_short_task_finish() -> None:
    assert "slept" in run_program("exit_during_task", 0.5).lines


def test_the_exit_kills_a_hanging_task() -> None:
    assert "killing the workers" in "".join(run_program("exit_during_task", 3600).complaints)


def test_tasks_can_be_stopped_before_and_during_a_run() -> None:
    run_program("stop_and_restart")


def test_a_forked_child_leaves_the_pool_alone() -> None:
    procs.need_signals()

    before, after = worker_pids(run_program("fork"))

    assert before == after


def test_a_worker_is_replaced_although_the_program_takes_its_exit_status() -> None:
    procs.need_signals()

    assert len(set(worker_pids(run_program("lose_exit_status")))) == 2


@both_kinds
def test_a_stop_before_the_start_stops_one_run(store: kafkalite.Store, is_queue: bool) -> None:
    group = group_with_a_job(store, is_queue=is_queue)

    group.stop()
    group.run(handlers.handle, until="end")
    assert values("handled") == []

    group.run(handlers.handle, until="end")
    assert values("handled") == ["a"]


def test_the_stop_of_an_earlier_loop_does_not_stop_a_pool(store: kafkalite.Store) -> None:
    with group_with_a_job(store, is_queue=False) as group:
        group.stop()

    group.run(handlers.handle, until="end")

    assert values("handled") == ["a"]


def test_leaving_an_executor_waits_for_its_pool(store: kafkalite.Store) -> None:
    with ThreadPoolExecutor() as executor:
        executor.submit(group_with_a_job(store, is_queue=True).run, handlers.handle, until="end")

    assert values("handled") == ["a"]


@pytest.mark.gate
@both_kinds
def test_closing_the_store_ends_its_pool(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, is_queue: bool
) -> None:
    monkeypatch.setattr(lifetime, "GRACE_SECONDS", 0.1)
    store = open_store(handlers.directory() / "s.klite")
    group = group_with_a_job(store, is_queue=is_queue)

    with ThreadPoolExecutor() as executor:
        running = executor.submit(group.run, handlers.wait_for_release, until="end")
        until(handlers.events, "the job has begun")
        with pytest.warns(RuntimeWarning, match=r"store .*closed.*stop\(\)"):
            store.close()

    with pytest.raises(ClosedError, match=r"closed .* run\(\)"):
        running.result()
    assert not procs.is_running(int(handlers.events()[0][2]))


UVICORN = f"uvicorn --factory {APP}:web_app --port 0"
# By default, uvicorn watches the whole checkout, where Wine's files in build/ have a link to the root directory.
RELOAD = "--reload --reload-dir tests/integration/workers"
GUNICORN = f"gunicorn {APP}:wsgi_app() --bind 127.0.0.1:0 --graceful-timeout 600"


@pytest.mark.parametrize(
    ("command", "number", "calls_stop"),
    [
        (UVICORN, signal.SIGTERM, True),
        (UVICORN, signal.SIGTERM, False),
        (UVICORN, signal.SIGINT, False),
        (f"{UVICORN} --workers 2", signal.SIGTERM, False),
        (f"{UVICORN} {RELOAD}", signal.SIGINT, True),
        (GUNICORN, signal.SIGTERM, False),
        (f"{GUNICORN} --preload", signal.SIGTERM, False),
    ],
    ids=["uvicorn", "without_stop", "ctrl_c", "workers", "reload", "gunicorn", "preload"],
)
def test_a_web_server_exits_with_its_pool(command: str, number: signal.Signals, calls_stop: bool) -> None:
    procs.need_signals()
    with procs.Child([sys.executable, "-m", *command.split()], env={"CALLS_STOP": str(calls_stop)}) as server:
        server.wait_for("worker ")
        ready_text = "startup complete" if command.startswith("uvicorn") else "Booting worker"
        until(lambda: ready_text in "".join(server.complaints), "the server is ready")

        server.signal(number)
        server.wait()

        until(lambda: not any(map(procs.is_running, worker_pids(server))), "the workers have exited")
    assert "Traceback" not in "".join(server.complaints)
