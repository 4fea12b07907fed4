"""A pool follows the logging configuration of its program, and does not wait for its handlers."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.full

SLOW_HANDLER = """
import logging, pathlib, time
import kafkalite

JOBS = 50

class Mail(logging.Handler):
    def emit(self, record):
        while not pathlib.Path("finished").exists():
            time.sleep(0.01)
        print(record.name)

def work(record):
    if record.value == 0:
        logging.getLogger("shop").error("the card was declined")
    if record.value == 1:
        raise ValueError("the supervisor logs this failure")
    for step in range(100):  # Together, these lines exceed the size of a pipe.
        logging.getLogger("shop").info("x" * 500)
    if record.value == JOBS - 1:
        pathlib.Path("finished").touch()

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, handlers=[logging.FileHandler("app.log"), Mail(logging.ERROR)])
    with kafkalite.connect("s.klite") as store:
        jobs = store.topic("jobs", value=int)
        jobs.append_many(range(JOBS))
        getattr(store, GROUP)("workers", jobs).run(work, retries=0, on_error="skip", until="end")
"""

SILENCED = """
import logging
import kafkalite

def work(record):
    logging.getLogger("shop").error("audible")
    for name in "disabled", "detached", "detached.child", "quiet":
        logging.getLogger(name).error("silenced: %s", name)
    logging.getLogger("shop").warning("silenced by logging.disable")

ON_IMPORT
if __name__ == "__main__":
    IN_MAIN
    logging.disable(logging.WARNING)
    logging.getLogger("disabled").disabled = True
    logging.getLogger("detached").addHandler(logging.NullHandler())
    logging.getLogger("detached").propagate = False
    logging.getLogger("quiet").setLevel(logging.CRITICAL)
    with kafkalite.connect("s.klite") as store:
        jobs = store.topic("jobs", value=int)
        jobs.append(1)
        store.share_group("workers", jobs).run(work, until="end")
"""


def run(directory: Path, program: str) -> subprocess.CompletedProcess[str]:
    (directory / "program.py").write_text(program)
    command = [sys.executable, "program.py"]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=True, timeout=120)


@pytest.mark.parametrize("group", ["share_group", "consumer_group"])
def test_jobs_finish_while_a_log_handler_is_blocked(tmp_path: Path, group: str) -> None:
    done = run(tmp_path, SLOW_HANDLER.replace("GROUP", repr(group)))

    assert done.stdout.split() == ["shop", "kafkalite.workers"]
    assert (tmp_path / "app.log").read_text().count("x" * 500) == 49 * 100


@pytest.mark.parametrize("configured", ["IN_MAIN", "ON_IMPORT", "NOWHERE"])
def test_a_silenced_logger_stays_silent(tmp_path: Path, configured: str) -> None:
    program = SILENCED.replace(configured, "logging.basicConfig()")

    done = run(tmp_path, program.replace("IN_MAIN", "").replace("ON_IMPORT", ""))

    assert done.stderr.count("audible") == 1
    assert "silenced" not in done.stderr
