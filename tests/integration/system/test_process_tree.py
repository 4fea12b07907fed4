"""A root is killed with all its descendants, and with no other process."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from kafkalite.system import process_tree
from kafkalite.system.reaper import Reaper
from tests.kit import procs

ROOT = """
import os, subprocess, sys, threading, time
from concurrent.futures import ProcessPoolExecutor
from kafkalite.system import process_tree
process_tree.become_root()
SLEEP = [sys.executable, "-c", "import time; time.sleep(100)"]
{}
print("ready", flush=True)
time.sleep(100)
"""
CHILD = "subprocess.Popen(SLEEP, stdout=sys.stdout, start_new_session=True)"
ORPHAN = "subprocess.run('sleep 100 &', shell=True, env={}, start_new_session=True)"
FORKED_ORPHAN = """
if os.fork() == 0:
    if os.fork() == 0:
        time.sleep(100)
    os._exit(0)
os.wait()
"""
EXECUTOR = "executor = ProcessPoolExecutor(2); executor.submit(int).result()"
SHELL = "subprocess.Popen('echo >&2; sleep 100; echo continued', shell=True, stderr=subprocess.PIPE).stderr.readline()"
FORKING = """
subprocess.Popen('for i in $(seq 300); do (sleep 100 &); done', shell=True)
threading.Thread(target=lambda: [subprocess.Popen(["sleep", "100"]) for _ in range(300)]).start()
"""

Start = Callable[[str], subprocess.Popen[bytes]]
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


@pytest.fixture
def start() -> Iterator[Start]:
    """Start roots. All descendants inherit a root's output, so its end shows that all of them have exited."""
    with ExitStack() as stack:

        def start_root(code: str) -> subprocess.Popen[bytes]:
            command = [sys.executable, "-c", ROOT.format(code)]
            root = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
            stack.callback(root.kill)
            assert root.stdout is not None
            assert root.stdout.readline().strip() == b"ready"
            return root

        yield start_root


def remaining_output(root: subprocess.Popen[bytes]) -> bytes:
    return root.communicate(timeout=30)[0]


@pytest.mark.parametrize(
    "code",
    [
        pytest.param(CHILD, id="new session"),
        pytest.param(EXECUTOR, id="executor"),
        pytest.param(SHELL, id="shell", marks=on_linux),
        pytest.param(ORPHAN, id="orphan", marks=on_linux),
        pytest.param(FORKED_ORPHAN, id="forked orphan", marks=on_linux),
        pytest.param(FORKING, id="during forks", marks=on_linux),
    ],
)
def test_descendants_are_killed(start: Start, code: str) -> None:
    root = start(code)

    process_tree.kill(root.pid)

    assert remaining_output(root) == b""


def test_descendants_are_found_with_ps_as_on_macos(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    procs.need_signals()
    root = start(SHELL)
    monkeypatch.setattr(process_tree, "sys", SimpleNamespace(platform="darwin"))

    process_tree.kill(root.pid)

    assert remaining_output(root) == b""


@on_linux
def test_the_leftovers_of_a_crashed_root_are_killed(start: Start) -> None:
    root = start(CHILD)
    root.kill()
    root.wait()

    process_tree.kill(root.pid)

    assert remaining_output(root) == b""


@on_linux
def test_the_orphan_of_another_root_survives(start: Start) -> None:
    root = start(ORPHAN)
    neighbor = start(ORPHAN)
    neighbor.kill()
    neighbor.wait()

    process_tree.kill(root.pid)

    with pytest.raises(subprocess.TimeoutExpired):
        neighbor.communicate(timeout=0.1)
    process_tree.kill(neighbor.pid)


def test_the_reaper_kills_descendants(start: Start) -> None:
    root = start(CHILD)
    reaper = Reaper()
    reaper.watch({root.pid: 0})

    reaper._process.communicate()  # This closes its pipe, as the parent's death would.

    assert remaining_output(root) == b""
