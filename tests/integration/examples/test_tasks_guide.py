"""The recipe `examples/fan_in`, with concurrent workers and a part that fails."""

import sys
from pathlib import Path

import pytest

from tests.kit.procs import Child, python
from tests.project.docs_kit import ROOT

PARTS = 40
EXPENSIVE_LINE = "    words = len("
RECORD_RUN = "    with open('runs', 'a') as runs: runs.write(path + '\\n')\n"
WAIT_UNTIL_IDLE = """
from words import app
from tests.kit.manual_clock import until
until(lambda: app.counts()["SUCCESSFUL"] >= {successful} and app.counts()["FAILED"] == {failed})
"""


def run_python(code: str) -> list[str]:
    with python(code) as child:
        return child.succeed()


def test_fan_in_waits_for_a_failed_part_and_repeats_no_other(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    program = (ROOT / "examples" / "fan_in" / "words.py").read_text("utf-8")
    Path("words.py").write_text(program.replace(EXPENSIVE_LINE, RECORD_RUN + EXPENSIVE_LINE))
    paths = [f"{number}.txt" for number in range(PARTS)]
    missing_path = paths[0]
    for path in paths[1:]:
        Path(path).write_text("two words")
    run_python(f"import words; words.count_all.enqueue({paths})")

    command = [sys.executable, "-m", "kafkalite", "tasks", "run", "words:app", "--workers", "2", "--concurrency", "2"]
    with Child(command) as pool:
        run_python(WAIT_UNTIL_IDLE.format(successful=1 + 2 * (PARTS - 1), failed=1))
        assert run_python("from words import app; print(list(app.find(name='report')))") == ["[]"]

        Path(missing_path).write_text("two words")
        run_python("from words import app; app.get_result(next(app.find('FAILED')).id).retry()")
        run_python(WAIT_UNTIL_IDLE.format(successful=2 + 2 * PARTS, failed=0))
        pool.process.terminate()
        output = pool.succeed()

    assert output == [f"{2 * PARTS} words"]
    assert sorted(Path("runs").read_text().split()) == sorted([*paths, missing_path])
