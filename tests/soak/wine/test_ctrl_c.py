"""Ctrl-C on Windows. Wine turns SIGINT into the console's event."""

import os
import signal
from pathlib import Path

import pytest

import kafkalite
from tests.kit.manual_clock import until
from tests.kit.procs import Child

pytestmark = pytest.mark.needs("wine", "micromamba")

HANDLER = """
import pathlib, time

def handle(record):
    pathlib.Path("began").touch()
    while not pathlib.Path("release").exists():
        time.sleep(0.05)
    pathlib.Path("handled").touch()
"""


def test_the_first_ctrl_c_lets_a_pool_finish_its_job(tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(HANDLER)
    with kafkalite.connect(tmp_path / "s.klite") as store:
        store.topic("t").append(b"x")
    wine = str(Path(__file__).parents[3] / ".ci" / "wine")
    with Child([wine, "-m", "kafkalite", "work", "s.klite", "jobs:handle", "-g", "g", "-t", "t"], cwd=tmp_path) as pool:
        until((tmp_path / "began").exists)
        for process in Path("/proc").glob("[0-9]*/cwd"):
            if process.resolve() == tmp_path and b"python.exe" in (process.parent / "comm").read_bytes():
                os.kill(int(process.parent.name), signal.SIGINT)
        until(lambda: any("stopping" in line for line in pool.lines))
        (tmp_path / "release").touch()
        pool.succeed()
    assert (tmp_path / "handled").exists()
