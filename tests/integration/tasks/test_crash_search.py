"""The search for a task that crashes its worker uses up no other task's `max_lost_workers`."""

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from kafkalite.tasks import Tasks

PROGRAM = """
import asyncio, os
from kafkalite.tasks import Tasks

app = Tasks("jobs.klite", max_lost_workers=3)

@app.task(name="answer")
async def answer():
    await asyncio.sleep(1.5)

@app.task(name="crash")
async def crash():
    await asyncio.sleep(0.5)
    os._exit(1)

if __name__ == "__main__":
    crash.enqueue()
    for _ in range(15):
        answer.enqueue()
    app.run(concurrency=16, burst=True)
"""


@pytest.mark.full
def test_only_the_task_that_crashes_fails(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)

    subprocess.run([sys.executable, "program.py"], cwd=tmp_path, timeout=120, check=True)

    with closing(Tasks(tmp_path / "jobs.klite")) as app:
        failed = list(app.task_store.find("FAILED"))
        successful = list(app.task_store.find("SUCCESSFUL"))
    assert [state.name for state in failed] == ["crash"]
    assert len(successful) == 15
    assert any(state.reruns for state in successful)
