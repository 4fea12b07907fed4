"""`kafkalite` and `python -m kafkalite`, with and without the extra `cli`."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite

HOME = Path(kafkalite.__file__).parent.parent


def python(*arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(HOME)}
    return subprocess.run(
        [sys.executable, "-P", *arguments],
        capture_output=True,
        text=True,
        env=environment,
        timeout=60,
        check=False,
    )


def without(module: str) -> subprocess.CompletedProcess[str]:
    """The program in an interpreter in which `module` cannot be imported."""
    return python("-c", f"import sys; sys.modules[{module!r}] = None; import kafkalite.__main__ as m; m.main()")


def test_module_runs_as_the_command_does() -> None:
    done = python("-m", "kafkalite", "--version")
    expected = f"kafkalite {kafkalite.__version__}\n"
    assert done.returncode == 0
    assert done.stdout == expected
    assert done.stderr == ""


@pytest.mark.parametrize("package", ["click", "rich_click", "rich"])
def test_without_the_extra_it_says_how_to_install_it_and_exits_2(package: str) -> None:
    done = without(package)
    assert done.returncode == 2
    assert done.stdout == ""
    assert re.fullmatch(r"kafkalite: .*'cli' extra.*\n", done.stderr)
    assert package in done.stderr
    assert "pip install '.[cli]'" in done.stderr
    assert "pip install 'WHEEL_FILE[cli]'" in done.stderr


def test_another_missing_module_is_a_defect_and_keeps_its_traceback() -> None:
    done = without("kafkalite.cli.app")
    assert done.returncode == 1
    assert "Traceback" in done.stderr
    assert "kafkalite.cli.app" in done.stderr


def test_library_alone_imports_neither_click_nor_rich() -> None:
    done = python("-c", "import sys, kafkalite; print(sorted({'click', 'rich_click', 'rich'} & set(sys.modules)))")
    assert done.stdout == "[]\n"
