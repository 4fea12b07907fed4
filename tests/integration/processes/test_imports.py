"""A command, a worker and a process that only enqueues import what they use."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite

ASYNCIO = {"asyncio", "kafkalite.aio"}
SERVER = {"kafkalite.network.server", "kafkalite.network.replication"}
REPAIR = {"kafkalite.storage.repair"}
SQL = {"kafkalite.sql", "duckdb", "pyarrow"}
POOL = {"kafkalite.workers", "kafkalite.tasks.pool", "kafkalite.tasks.runner"}
ENGINE = {"kafkalite.storage", "kafkalite.api.store"}
COMMANDS = {"kafkalite.cli.commands"}
MIGRATION = {"kafkalite.storage.migration"}
OPTIONAL = ASYNCIO | SERVER | REPAIR | SQL | POOL | MIGRATION
STYLING = {"rich.console", "importlib.metadata"}
"""What a command in a pipe does not need."""

COMMAND_LINE = "from kafkalite.__main__ import main; main()"
REPORT_AT_EXIT = """
import atexit, pathlib, sys
atexit.register(lambda: pathlib.Path("modules").write_text(" ".join(sys.modules)))
"""
APPLICATION = """
import pathlib, sys
from kafkalite.tasks import Tasks

app = Tasks("shop.klite")

@app.task()
def report() -> None:
    pathlib.Path("modules").write_text(" ".join(sys.modules))

def handle(record):
    report.func()
"""
DJANGO = """
import django
from django.conf import settings

backend = {"BACKEND": "kafkalite.contrib.django.KafkaliteBackend", "OPTIONS": {"STORE": "shop.klite"}}
backend["OPTIONS"]["TASK_MODULES"] = ["chores"]
settings.configure(INSTALLED_APPS=["kafkalite.contrib.django"], TASKS={"default": backend})
django.setup()

import chores
chores.sweep.enqueue()
"""
DJANGO_TASKS = """
from kafkalite.contrib.django import compat

@compat.tasks.task
def sweep() -> None: ...
"""


@pytest.fixture(autouse=True)
def _project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("shop.py").write_text(APPLICATION)
    with kafkalite.connect("shop.klite") as store:
        store.topic("orders").append(b"1")


def run(code: str, arguments: str = "", **variables: str) -> str:
    """Run a program, and return its output."""
    command = [sys.executable, "-c", code, *arguments.split()]
    environment = os.environ | variables
    done = subprocess.run(
        command, input="1\n", capture_output=True, text=True, env=environment, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def reported_modules() -> set[str]:
    return set(Path("modules").read_text().split())


@pytest.mark.parametrize(
    ("arguments", "unused"),
    [
        ("--help", OPTIONAL | ENGINE | COMMANDS),
        ("--version", OPTIONAL | ENGINE | COMMANDS),
        ("completion bash", OPTIONAL | ENGINE),
        ("info shop.klite", OPTIONAL | STYLING),
        ("produce shop.klite orders", OPTIONAL | STYLING),
        ("consume shop.klite orders", OPTIONAL | STYLING),
        ("topic list shop.klite", OPTIONAL | STYLING),
        ("group list shop.klite", OPTIONAL | STYLING),
        ("tasks list shop.klite", OPTIONAL),
        ("user list shop.klite", OPTIONAL),
        ("acl list shop.klite", OPTIONAL),
        ("compact shop.klite", OPTIONAL),
        ("check shop.klite", OPTIONAL - REPAIR),
    ],
)
def test_command_imports_what_it_uses(arguments: str, unused: set[str]) -> None:
    run(REPORT_AT_EXIT + COMMAND_LINE, arguments)

    assert reported_modules() & unused == set()


def test_completing_the_name_of_a_command_imports_no_command() -> None:
    request = {"_KAFKALITE_COMPLETE": "zsh_complete", "COMP_WORDS": "kafkalite cons", "COMP_CWORD": "1"}

    output = run(REPORT_AT_EXIT + COMMAND_LINE, **request)

    assert "consume\nPrint the records of topics.\n" in output
    assert reported_modules() & (OPTIONAL | ENGINE | COMMANDS) == set()


@pytest.mark.parametrize(
    ("code", "unused"),
    [
        ("import kafkalite", OPTIONAL | ENGINE),
        ("import kafkalite.metrics", OPTIONAL),
        ("import shop; shop.report.enqueue().status", OPTIONAL),
        ("import shop\nwith shop.app.store.transaction() as tx: shop.report.using(transaction=tx).enqueue()", OPTIONAL),
    ],
    ids=["package", "metrics", "enqueue", "enqueue in a transaction"],
)
def test_program_imports_what_it_uses(code: str, unused: set[str]) -> None:
    run(REPORT_AT_EXIT + code)

    assert reported_modules() & unused == set()


def test_enqueuing_with_django_imports_what_it_uses() -> None:
    pytest.importorskip("django")
    Path("chores.py").write_text(DJANGO_TASKS)

    run(REPORT_AT_EXIT + DJANGO)

    # Django itself imports asyncio.
    assert reported_modules() & OPTIONAL == {"asyncio"}


@pytest.mark.parametrize(
    "arguments", ["tasks run shop:app --burst", "work shop.klite shop:handle -t orders -g g --burst"]
)
def test_worker_imports_what_it_uses(arguments: str) -> None:
    run("import shop; shop.report.enqueue()")

    run(COMMAND_LINE, arguments)

    unused = SERVER | REPAIR | SQL | {"kafkalite.cli", "kafkalite.workers.supervisor"}
    assert reported_modules() & unused == set()


def test_exit_handler_can_use_a_store_that_was_opened_after_it_was_registered() -> None:
    code = """
import atexit, kafkalite
atexit.register(lambda: print(orders.append(b"2").offset))
store = kafkalite.connect("shop.klite")
orders = store.topic("orders")
"""
    assert run(code) == "1\n"


FORK_DURING_IMPORT = """
import asyncio, faulthandler, os, sys, threading
import kafkalite
from kafkalite.system import forking

forking.MAX_IMPORT_POLLS *= 30  # The machine may be busy.

class ImportObserver:
    def find_spec(self, name, path, target=None):
        if name == "kafkalite.aio.store":
            has_begun.set()

has_begun = threading.Event()
sys.meta_path.insert(0, ImportObserver())
threading.Thread(target=lambda: kafkalite.aio).start()
has_begun.wait()

if os.fork() == 0:
    faulthandler.dump_traceback_later(60, exit=True)
    kafkalite.aio.Store
    os._exit(0)
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_child_can_use_a_module_that_another_thread_was_importing_at_the_fork() -> None:
    subprocess.run([sys.executable, "-W", "ignore", "-c", FORK_DURING_IMPORT], check=True, timeout=200)
