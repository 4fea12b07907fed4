"""With `kafkalite/network` deleted, the rest works, and what needs that folder says so.

`test_architecture.py` runs the library's own tests without it.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite

pytestmark = pytest.mark.xdist_group("without-network")


@pytest.fixture(scope="module", params=["deleted", "caches remain"])
def reduced_copy(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with a copy of the package that lacks the network layer."""
    directory = tmp_path_factory.mktemp("reduced")
    shutil.copytree(Path(kafkalite.__file__).parent, directory / "kafkalite")
    shutil.rmtree(directory / "kafkalite" / "network")
    if request.param == "caches remain":  # as after `git rm`
        for package in ("client", "protocol", "replication", "server"):
            (directory / "kafkalite" / "network" / package / "__pycache__").mkdir(parents=True)
    return directory


def run_python(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, *arguments], cwd=directory, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "statement",
    [
        "from kafkalite import *; connect(':memory:').close()",
        "import pydoc; assert 'ConsumerGroup' in pydoc.render_doc(kafkalite)",
        "assert not hasattr(kafkalite, 'Server')",
    ],
)
def test_the_package_can_be_inspected(reduced_copy: Path, statement: str) -> None:
    result = run_python(reduced_copy, "-c", f"import kafkalite; {statement}")

    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    "statement",
    ["kafkalite.serve(':memory:')", "kafkalite.connect('kafka://localhost:9092')", "import kafkalite.registry"],
)
def test_the_error_names_the_missing_folder(reduced_copy: Path, statement: str) -> None:
    result = run_python(reduced_copy, "-c", f"import kafkalite; {statement}")

    last_line = result.stderr.splitlines()[-1]
    assert "requires the folder kafkalite/network" in last_line


def test_the_help_lists_the_remaining_commands(reduced_copy: Path) -> None:
    result = run_python(reduced_copy, "-m", "kafkalite", "--help")

    assert result.returncode == 0, result.stderr
    first_words = [line.strip("│| ").partition(" ")[0] for line in result.stdout.splitlines()]
    assert "consume" in first_words
    assert "serve" not in first_words


def test_a_network_command_names_the_missing_folder(reduced_copy: Path) -> None:
    result = run_python(reduced_copy, "-m", "kafkalite", "serve", "shop.klite")

    assert result.returncode == 1
    assert "requires the folder kafkalite/network" in result.stderr
