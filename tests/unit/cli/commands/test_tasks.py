"""`kafkalite tasks`, except for `run`."""

import contextlib
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from kafkalite.tasks import Tasks
from tests.kit.manual_clock import ManualClock
from tests.unit.cli.conftest import Run
from tests.unit.tasks.kit import declare, lose_worker, throw


@pytest.fixture
def ids(path: Path, manual_clock: ManualClock) -> Iterator[dict[str, str]]:
    """Tasks of two applications, an hour apart."""
    task_ids = {}
    with contextlib.closing(Tasks(path)) as shop, contextlib.closing(Tasks(path, prefix="django.default")) as site:
        for name, app in {"old": shop, "good": site, "bad": site, "canceled": shop, "ready": shop}.items():
            manual_clock.suspend(3600)
            result = declare(app, lambda it: it == "good" or throw(OSError("\x1b[2J")), f"jobs.{name}").enqueue(name)
            task_ids[name] = result.id
            assert name == "ready" or (result.cancel() if name == "canceled" else app.run_due())
        yield task_ids


def listed(run: Run, path: Path, options: str = "") -> str:
    result = run("tasks", "list", path, "--json", *options.split())
    assert result.exit_code == 0, result.output
    return " ".join(json.loads(line)["name"].removeprefix("jobs.") for line in result.stdout.splitlines())


def test_list_and_show(run: Run, path: Path, ids: dict[str, str]) -> None:
    expected = {
        "": "ready canceled bad good old", "--status failed --since 150m": "canceled bad", "--until 150m": "good old",
        "--prefix tasks -n 2": "ready canceled", "--status ready --status successful": "ready good",
        "--until 2001-01-01": "", "--name bad": "bad",
    }  # fmt: skip
    assert {options: listed(run, path, options) for options in expected} == expected
    assert "FAILED      jobs.bad  OSError: \\x1b[2J\n" in run("tasks", "list", path).stdout
    shown = run("tasks", "show", path, ids["bad"]).stdout
    assert "in throw" in shown
    assert '{"it":"bad"}' in shown
    assert "\x1b" not in shown
    assert json.loads(run("tasks", "show", path, ids["good"], "--json").stdout)["return_value"] == "true"
    assert "no task 'a'" in run("tasks", "show", path, "a").stderr


def test_retry_and_cancel(run: Run, path: Path, ids: dict[str, str]) -> None:
    for refused in ("", "--status successful", f"{ids['bad']} --name bad", "--since 5", "--since soon"):
        assert run("tasks", "retry", path, *refused.split()).exit_code == 2
    assert run("tasks", "retry", path, "--status", "failed").stderr == "2 tasks retried\n"
    assert listed(run, path, "--status failed") == "canceled"
    assert run("tasks", "retry", path, ids["canceled"], ids["good"]).exit_code == 1
    assert run("tasks", "cancel", path, "--prefix", "tasks").stderr == "3 tasks canceled\n"
    assert listed(run, path, "--status ready") == "bad"


def test_show_says_what_an_unfinished_task_is_waiting_for(run: Run, path: Path, ids: dict[str, str]) -> None:
    assert re.search(r"a worker .*'default'", run("tasks", "show", path, ids["ready"]).stdout)
    assert "waiting_for" in json.loads(run("tasks", "show", path, ids["ready"], "--json").stdout)
    assert "waiting_for" not in json.loads(run("tasks", "show", path, ids["good"], "--json").stdout)


@pytest.mark.parametrize(
    ("selection", "is_canceled"), [("{id}", True), ("--status running", True), ("--name job", False)]
)
def test_a_running_task_is_canceled_only_by_its_id_or_status(
    run: Run, path: Path, selection: str, is_canceled: bool
) -> None:
    with contextlib.closing(Tasks(path)) as app:
        result = declare(app, lambda: 1).enqueue()
        lose_worker(app, result)

        command = run("tasks", "cancel", path, *selection.format(id=result.id).split())

        assert command.exit_code == 0
        assert result.state.is_canceled == is_canceled
        assert ("not stopped" in run("tasks", "list", path).stdout) == is_canceled


def test_cancel_says_why_it_has_no_effect(run: Run, path: Path, ids: dict[str, str]) -> None:
    command = run("tasks", "cancel", path, ids["good"], ids["canceled"])

    assert command.exit_code == 1
    assert re.search(rf"{ids['good']} .*not canceled.* finished", command.stderr)
    assert re.search(rf"{ids['canceled']} .*not canceled.* already canceled", command.stderr)


@pytest.mark.parametrize("command", ["worker", "beat", "tasks worker", "tasks beat"])
def test_the_commands_of_celery_point_to_tasks_run(run: Run, command: str) -> None:
    done = run(*command.split())

    assert done.exit_code == 2
    assert "'kafkalite tasks run'" in " ".join(done.stderr.split())


def test_a_module_without_a_variable_is_refused_with_an_example(run: Run) -> None:
    done = run("tasks", "run", "shop")

    assert done.exit_code == 2
    assert "is not MODULE:VARIABLE, such as shop:app" in " ".join(done.stderr.split())
