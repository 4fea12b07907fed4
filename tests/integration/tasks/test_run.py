"""`kafkalite tasks run`, with real workers."""

import contextlib
import os
import re
import runpy
import signal
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import kafkalite
from tests.kit import procs
from tests.kit.forks import until
from tests.unit.tasks.kit import declare, errors_of

SHOP = """
import asyncio, ctypes, fcntl, os, time
from kafkalite.tasks import Tasks
from kafkalite.workers import timeouts
app = Tasks({target!r}, max_lost_workers=3)
together = asyncio.Barrier(5)

if "SHOP_SHORT_GRACE" in os.environ:
    timeouts.GRACE_SECONDS = 1.0

@app.task(takes_context=True, retries=1, backoff=0.2)
def chain(context, left: int) -> int:
    if left:
        chain.using(transaction=context.transaction).enqueue(left - 1)
    return left // (context.attempt - 1)

@app.task(timeout=0.5, queue_name="slow")
def hang():
    ctypes.PyDLL(None).sleep(600)  # holds the GIL

@app.task
def crash():
    os._exit(3)

@app.task(takes_context=True)
def wait_for_release(context):
    with open("calls", "a") as calls:
        print(context.id, file=calls)
    while not os.path.exists("release"):
        time.sleep(0.01)

@app.task(takes_context=True, timeout=0.5)
def return_late(context):
    context.transaction.send("out", b"too late")
    time.sleep(2)
    open("returned", "w").close()

@app.task(timeout=0.5, retries=3, backoff=0)
async def hang_in_thread():
    calls = os.open("calls", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    fcntl.flock(calls, fcntl.LOCK_EX | fcntl.LOCK_NB)  # fails while the worker of an earlier attempt lives
    try:
        await asyncio.to_thread(time.sleep, 600)
    finally:
        os.write(calls, b"canceled\\n")

@app.task
async def meet() -> int:
    return await together.wait()

if __name__ == "__main__":
    result = chain.enqueue(0)
    app.run(burst=True)
    print(result.state.name, result.get(0))
"""

pytestmark = pytest.mark.needs("signals")


@pytest.fixture(params=["file", pytest.param("server", marks=pytest.mark.full)])
def shop(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    with contextlib.ExitStack() as stack:
        target = str(tmp_path / "jobs.klite")
        if request.param == "server":
            server = kafkalite.serve(stack.enter_context(kafkalite.connect(target)), port=0)
            target = f"kafka://{stack.enter_context(server).bootstrap}"
        (tmp_path / "shop.py").write_text(SHOP.format(target=target))
        module = SimpleNamespace(**runpy.run_path(str(tmp_path / "shop.py"), run_name="shop"))
        stack.callback(module.app.close)
        yield module


def pool(directory: Path, *options: str) -> procs.Child:
    return procs.Child([sys.executable, "-m", "kafkalite", "tasks", "run", "shop:app", *options], cwd=directory)


@pytest.mark.parametrize("concurrency", ["1", pytest.param("3", marks=pytest.mark.full)])
def test_a_burst_finishes_what_it_can_and_reports_the_rest(
    shop: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, concurrency: str
) -> None:
    # A task that shares the worker in which `hang` holds the GIL cannot finish, so the kill waits for the whole grace
    # period. That is a minute by default.
    monkeypatch.setenv("SHOP_SHORT_GRACE", "1")
    hung = shop.hang.enqueue()
    crashed = shop.crash.enqueue()
    unknown = declare(shop.app, lambda: 1, queue_name="new").enqueue()
    shop.chain.enqueue(2)
    shop.chain.using(run_after=timedelta(days=1)).enqueue(0)
    with pool(tmp_path, "--burst", "-w", "2", "--concurrency", concurrency) as command:
        command.succeed(timeout=2 * procs.PATIENCE_S)  # Each crash and each kill is followed by the start of a worker.
    log = "\n".join(command.complaints)
    assert shop.app.task_store.counts() == {"READY": 2, "RUNNING": 0, "SUCCESSFUL": 3, "FAILED": 2}, log
    assert errors_of(hung)[-1] == "TaskTimeoutError"
    assert errors_of(crashed) == ["WorkerLostError"] * 3
    assert f"task job {unknown.id} is still READY" in log
    assert f"task shop.hang {hung.id} timed out" in log
    assert "offset" not in log
    assert re.search(rf"store {re.escape(str(shop.app._connection.location))}\W.* 7 tasks", log)
    assert "failed: WorkerLostError: " in log
    assert "kafkalite.errors.WorkerLostError" not in log


def call_count(directory: Path) -> int:
    calls = directory / "calls"
    return len(calls.read_text().split()) if calls.exists() else 0


def test_a_timeout_stores_nothing_and_repeats_no_other_task(shop: Any, tmp_path: Path) -> None:
    output = shop.app.store.topic("out")
    healthy_tasks = [shop.wait_for_release.enqueue() for _ in range(5)]
    late = shop.return_late.enqueue()

    with pool(tmp_path, "--burst", "--concurrency", "10") as command:
        until((tmp_path / "returned").exists, "the late return")
        assert shop.chain.enqueue(0).get(procs.PATIENCE_S) == 0  # The replacement has run it.
        (tmp_path / "release").touch()
        command.succeed()

    assert {task.status for task in healthy_tasks} == {"SUCCESSFUL"}
    assert call_count(tmp_path) == 5
    assert errors_of(late) == ["TaskTimeoutError"]
    assert "time.sleep(2)" in late.state.errors[0].traceback
    assert list(output.read()) == []


@pytest.mark.full
def test_each_timeout_of_a_coroutine_ends_its_worker_before_the_retry(shop: Any, tmp_path: Path) -> None:
    result = shop.hang_in_thread.enqueue()

    with pool(tmp_path, "--concurrency", "2"):
        until(lambda: result.status == "FAILED", "the last timeout")

    assert call_count(tmp_path) == 4
    assert errors_of(result) == ["TaskTimeoutError"] * 4
    assert result.state.lost_workers == 0
    assert "await asyncio.to_thread" in result.state.errors[-1].traceback


def test_deploys_that_end_with_a_kill_count_against_no_task(shop: Any, tmp_path: Path) -> None:
    long_tasks = [shop.wait_for_release.enqueue() for _ in range(2)]

    for deploy in (1, 2, 3):
        with pool(tmp_path, "--workers", "2") as command:
            until(lambda deploy=deploy: call_count(tmp_path) == 2 * deploy, "both tasks")
            command.signal(signal.SIGTERM)
            until(lambda command=command: any("stopping:" in line for line in command.complaints), "the stop")
            os.killpg(command.pid, procs.KILL)

    assert [task.state.lost_workers for task in long_tasks] == [0, 0]


def test_async_tasks_share_a_loop_and_a_pool_runs_only_its_queues(shop: Any, tmp_path: Path) -> None:
    other = shop.hang.using(priority=1).enqueue()
    with pool(tmp_path, "--concurrency", "5", "--queue", "default") as command:
        results = [shop.meet.enqueue() for _ in range(5)]
        assert sorted(result.get(procs.PATIENCE_S) for result in results) == list(range(5))
        command.signal(signal.SIGTERM)
        command.succeed()
    assert other.state.started_at is None


@pytest.mark.full
def test_a_script_names_its_tasks_as_its_module_does(shop: Any, tmp_path: Path) -> None:
    with procs.Child([sys.executable, "shop.py"], cwd=tmp_path) as script:
        assert script.succeed() == ["shop.chain 0"]


@pytest.mark.full
def test_reload_survives_a_syntax_error_and_starts_a_new_schedule(shop: Any, tmp_path: Path) -> None:
    code = (source := tmp_path / "shop.py").read_text()
    with pool(tmp_path, "--reload") as command:
        shop.chain.enqueue(0).get(procs.PATIENCE_S)
        source.write_text(code + "def")
        until(lambda: "SyntaxError" in "".join(command.complaints), "the error")
        source.write_text(code + "@app.task(cron='* * * * * *')\ndef tick(): pass\n")
        until(lambda: len(list(shop.app.task_store.find("SUCCESSFUL", name="tick"))) > 1, "two runs")
        command.signal(signal.SIGTERM)
        command.succeed()


@pytest.mark.full
def test_a_worker_is_set_up_by_the_module_that_the_command_names(shop: Any, tmp_path: Path) -> None:
    (tmp_path / "shop.py").rename(tmp_path / "jobs.py")
    with (tmp_path / "jobs.py").open("a") as jobs:
        jobs.write("@app.task(name='job')\ndef job(): return app.close() or app.site.get()\n")
    (tmp_path / "shop.py").write_text(
        "import contextvars, logging\nfrom jobs import app\nlogging.basicConfig(filename='log', level='INFO')\n"
        "app.site = contextvars.ContextVar('site')\napp.site.set(7)\n"
    )
    result = declare(shop.app, lambda: None).enqueue()
    with pool(tmp_path, "--burst", "--concurrency", "2") as command:
        command.succeed()
    assert result.get(0) == 7
    assert result.id in (tmp_path / "log").read_text()
