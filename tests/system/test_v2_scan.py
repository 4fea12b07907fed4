"""Fuzz the C module against the Python version, under AddressSanitizer and UndefinedBehaviorSanitizer."""

import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from kafkalite.formats.records import kafka_v2

FUZZ = """
import sys
import _v2_scan
from kafkalite.formats.records import kafka_v2
from tests.default.formats.records.test_v2_scan import compare

kafka_v2.scan = _v2_scan.scan
print(compare(int(sys.argv[1]), int(sys.argv[2])))
"""


@pytest.mark.needs("gcc")
@pytest.mark.parametrize("cases", [3000, pytest.param(50_000, marks=pytest.mark.full)])
def test_the_module_is_memory_safe(tmp_path: Path, seed: int, cases: int) -> None:
    source, include = Path(kafka_v2.__file__).with_name("_v2_scan.c"), sysconfig.get_path("include")
    flags = ["-shared", "-fPIC", "-g", "-O1", "-Wall", "-Wextra", "-Werror", "-fsanitize=address,undefined"]
    flags += ["-fno-sanitize-recover=all", "-isystem", include]
    subprocess.run(["gcc", *flags, source, "-o", tmp_path / "_v2_scan.so"], check=True)
    runtime = subprocess.run(["gcc", "-print-file-name=libasan.so"], check=True, capture_output=True, text=True).stdout
    environment = os.environ | {
        "LD_PRELOAD": runtime.strip(),
        "ASAN_OPTIONS": "detect_leaks=0",
        "PYTHONMALLOC": "malloc",
    }
    environment["PYTHONPATH"] = os.pathsep.join([str(tmp_path), str(Path(__file__).parents[2])])
    command = [sys.executable, "-c", FUZZ, str(seed), str(cases)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert cases / 10 < int(done.stdout) < cases * 0.9
