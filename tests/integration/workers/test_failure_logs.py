"""A worker logs its own failures, with their exceptions, and each failure is written once."""

import re
import sys
from pathlib import Path

import pytest

from kafkalite.runtime.log import MAX_SIMILAR
from tests.kit.procs import Child

PROGRAM = """
import contextlib, logging, os, sys
import kafkalite
from kafkalite import interceptors

class Tracker(logging.Handler):
    def emit(self, record):
        kind = record.exc_info[0].__name__ if record.exc_info else "text"
        print(__name__, record.levelname, kind, flush=True)

def handle(record):
    raise KeyError("customer")

group_kind, where, on_error = sys.argv[1:]
if where == "module" or (where == "main" and __name__ == "__main__"):
    logging.getLogger().addHandler(Tracker(logging.WARNING))

if __name__ == "__main__":
    interceptors.add("local", on_send=lambda send: None)
    with kafkalite.connect("jobs.klite") as store, contextlib.suppress(kafkalite.errors.WorkerError):
        jobs = store.topic("jobs")
        jobs.append(b"")
        group = getattr(store, group_kind)("workers", jobs)
        group.run(handle, retries=1, backoff=0, on_error=on_error, until="end")
"""
SKIPPING_PROGRAM = """
import logging
import kafkalite

{setup}

def handle(record):
    raise KeyError("customer")

if __name__ == "__main__":
    with kafkalite.connect("jobs.klite") as store:
        store.topic("jobs").append_many([b""] * 20)
        store.{group_kind}("workers", "jobs").run(handle, retries=0, on_error="skip", until="end")
"""
POOLS = [("consumer_group", "skip"), ("consumer_group", "raise"), ("share_group", "skip")]


def run_pool(directory: Path, *arguments: str) -> tuple[list[str], str]:
    """Return the lines of the program's log handlers, and its standard error."""
    (directory / "pool.py").write_text(PROGRAM)
    with Child([sys.executable, "pool.py", *arguments], cwd=directory) as program:
        return program.succeed(), "\n".join(program.complaints)


@pytest.mark.parametrize(("group_kind", "on_error"), POOLS)
def test_a_handler_in_the_worker_gets_the_exception(tmp_path: Path, group_kind: str, on_error: str) -> None:
    lines, _ = run_pool(tmp_path, group_kind, "module", on_error)

    assert lines[:2] == ["__mp_main__ WARNING KeyError", "__mp_main__ ERROR KeyError"]
    assert not [line for line in lines[2:] if "ERROR" in line]


@pytest.mark.parametrize(("group_kind", "on_error"), POOLS)
def test_the_pool_logs_a_failure_if_its_worker_has_no_handler(tmp_path: Path, group_kind: str, on_error: str) -> None:
    lines, standard_error = run_pool(tmp_path, group_kind, "main", on_error)

    archival_warnings = ["__main__ WARNING text"] if group_kind == "share_group" else []
    assert lines == ["__main__ WARNING text", "__main__ ERROR text", *archival_warnings]
    assert "lacks the interceptor 'local'" in standard_error


@pytest.mark.parametrize(("group_kind", "on_error"), POOLS)
def test_failures_are_printed_if_logging_is_not_configured(tmp_path: Path, group_kind: str, on_error: str) -> None:
    lines, standard_error = run_pool(tmp_path, group_kind, "nowhere", on_error)

    assert lines == []
    assert standard_error.count("KeyError: 'customer'") >= 2


def test_failures_are_not_printed_again_if_the_program_logs_them(tmp_path: Path) -> None:
    _, standard_error = run_pool(tmp_path, "consumer_group", "main", "skip")

    assert "KeyError" not in standard_error


@pytest.mark.full
@pytest.mark.parametrize("group_kind", ["consumer_group", "share_group"])
@pytest.mark.parametrize("setup", ["", "logging.basicConfig()"], ids=["supervisor", "worker"])
def test_every_discarded_record_has_one_line(tmp_path: Path, group_kind: str, setup: str) -> None:
    (tmp_path / "pool.py").write_text(SKIPPING_PROGRAM.format(setup=setup, group_kind=group_kind))

    with Child([sys.executable, "pool.py"], cwd=tmp_path) as program:
        program.succeed()
        standard_error = "\n".join(program.complaints)

    offsets = re.findall(r"offset (\d+) failed", standard_error)
    assert sorted(map(int, offsets)) == list(range(20))
    assert standard_error.count("Traceback") == MAX_SIMILAR
