"""Compare the C module with the Python version, under AddressSanitizer and UndefinedBehaviorSanitizer."""

import os
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path

import pytest

from kafkalite import accelerator

pytestmark = pytest.mark.needs("gcc")

Sanitized = Callable[[str], str]


@pytest.fixture(scope="module")
def sanitized(tmp_path_factory: pytest.TempPathFactory) -> Sanitized:
    """Return a function that runs a program with an instrumented build of the module, and returns its output."""
    folder = tmp_path_factory.mktemp("sanitized")
    flags = ["-shared", "-fPIC", "-g", "-O1", "-Wall", "-Wextra", "-Werror", "-fsanitize=address,undefined"]
    flags += ["-fno-sanitize-recover=all", "-isystem", sysconfig.get_path("include")]
    subprocess.run(["gcc", *flags, *Path(accelerator.__file__).parent.glob("*.c"), "-o", folder / "_c.so"], check=True)
    runtime = subprocess.run(["gcc", "-print-file-name=libasan.so"], check=True, capture_output=True, text=True).stdout
    environment = os.environ | {
        "LD_PRELOAD": runtime.strip(),
        "ASAN_OPTIONS": "detect_leaks=0",
        "KAFKALITE_PURE_PYTHON": "0",
        "PYTHONMALLOC": "malloc",
        "PYTHONPATH": os.pathsep.join([str(folder), str(Path(__file__).parents[2])]),
    }

    def run(program: str) -> str:
        command = [sys.executable, "-c", f"import sys, _c; sys.modules['kafkalite.accelerator._c'] = _c\n{program}"]
        done = subprocess.run(command, env=environment, cwd=folder, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run


@pytest.mark.parametrize("cases", [3000, pytest.param(50_000, marks=pytest.mark.full)])
def test_the_check_of_kafka_batches_is_memory_safe(sanitized: Sanitized, seed: int, cases: int) -> None:
    valid = sanitized(f"from tests.default.formats.records.test_v2_scan import *; print(compare({seed}, {cases}))")
    assert cases / 10 < int(valid) < cases * 0.9
