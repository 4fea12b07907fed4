"""Random programs do the same on this checkout and on an earlier commit, and each continues the other's stores.

That commit has another implementation of commits, sends and lookups, with the same file format and the same API.
"""

import io
import os
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.conftest import EARLIER_COMMIT
from tests.kit import budget, independent_reader
from tests.unit.storage.kit import frames_of

ROOT = Path(__file__).parents[3]
PROGRAM = Path(__file__).with_name("random_program.py")
EXTRACTED_PATHS = ("kafkalite", "tests/__init__.py", "tests/kit/__init__.py", "tests/kit/manual_clock.py")
OPERATIONS = 600
EXCERPT_LENGTH = 200
EARLIER_REMEDY = "there are none: omit it, or read the key with get() in a transaction, whose commit checks it"
CURRENT_REMEDY = "there are none: pass key="
"""The earlier `append_many` has no `key`, so one of its errors has another remedy."""

pytestmark = [pytest.mark.full, pytest.mark.needs("history")]


@pytest.fixture(scope="module")
def earlier(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the sources of the earlier commit."""
    directory = tmp_path_factory.mktemp("earlier")
    archive = subprocess.check_output(["git", "archive", EARLIER_COMMIT, *EXTRACTED_PATHS], cwd=ROOT)
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(directory, filter="data")
    return directory


class Program(NamedTuple):
    store_name: str
    seed: int
    durability: str
    kinds: str = "all"

    def run(self, sources: Path, directory: Path, *, stage: int, ending: str) -> list[str]:
        """Run one stage with the kafkalite in `sources`, on the store in `directory`. Return the outcomes."""
        directory.mkdir(parents=True, exist_ok=True)
        arguments = self.store_name, self.seed, stage, OPERATIONS, self.durability, ending, self.kinds
        command = [sys.executable, "-P", str(PROGRAM), *map(str, arguments)]
        environment = os.environ | {"PYTHONPATH": str(sources)}
        done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

        imported_sources, *outcomes = done.stdout.replace(EARLIER_REMEDY, CURRENT_REMEDY).splitlines()
        assert Path(imported_sources) == sources
        return outcomes


def assert_same(actual: list[str], expected: list[str]) -> None:
    """Report only the first difference, because the later ones may follow from it."""
    for number, (actual_line, expected_line) in enumerate(zip(actual, expected, strict=True)):
        if actual_line != expected_line:
            column = len(os.path.commonprefix([actual_line, expected_line]))  # noqa: RUF071  (not paths)
            excerpt = slice(max(0, column - EXCERPT_LENGTH), column + EXCERPT_LENGTH)
            pytest.fail(f"outcome {number}, {actual_line[:30]}:\n{actual_line[excerpt]}\n{expected_line[excerpt]}")


@pytest.mark.parametrize("durability", ["commit", "interval", "none"])
def test_both_engines_write_the_same_journal(earlier: Path, path: Path, seed: int, durability: str) -> None:
    for number in range(budget.size(1, release=10)):
        program = Program(path.name, seed + number, durability, kinds="direct")
        reference = path.parent / f"reference-{number}"
        current = path.parent / f"current-{number}"

        expected = program.run(earlier, reference, stage=0, ending="closed")
        actual = program.run(ROOT, current, stage=0, ending="closed")

        assert_same(actual, expected)
        assert frames_of(current / path.name) == frames_of(reference / path.name)


@pytest.mark.parametrize("ending", ["closed", "killed"])
@pytest.mark.parametrize("durability", ["commit", "interval", "none"])
def test_both_engines_give_the_same_outcomes_and_continue_each_others_stores(
    earlier: Path, path: Path, seed: int, durability: str, ending: str
) -> None:
    for number in range(budget.size(1, release=10)):
        program = Program(path.name, seed + number, durability)
        reference, upgraded, downgraded = (path.parent / f"{name}-{number}" for name in ("reference", "up", "down"))

        expected = program.run(earlier, reference, stage=0, ending=ending)
        program.run(earlier, upgraded, stage=0, ending=ending)
        actual = program.run(ROOT, downgraded, stage=0, ending=ending)

        assert_same(actual, expected)

        expected = program.run(earlier, reference, stage=1, ending="closed")
        after_upgrade = program.run(ROOT, upgraded, stage=1, ending="closed")
        after_downgrade = program.run(earlier, downgraded, stage=1, ending="closed")

        assert_same(after_upgrade, expected)
        assert_same(after_downgrade, expected)
        expected_records = independent_reader.read(reference / path.name)
        assert independent_reader.read(upgraded / path.name) == expected_records
        assert independent_reader.read(downgraded / path.name) == expected_records
