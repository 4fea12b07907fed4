"""Compare the C module with the Python version, under AddressSanitizer and UndefinedBehaviorSanitizer."""

import os
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path

import pytest

from kafkalite import accelerator
from tests.kit import accelerated_reads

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
        "PYTHONPATH": os.pathsep.join([str(folder), str(Path(__file__).parents[3])]),
    }

    def run(program: str) -> str:
        setup = "import sys, _c; assert 'kafkalite' not in sys.modules; sys.modules['kafkalite.accelerator._c'] = _c"
        command = [sys.executable, "-c", f"{setup}\n{program}"]
        done = subprocess.run(command, env=environment, cwd=folder, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run


@pytest.mark.gate
def test_the_sources_compile_without_warnings() -> None:
    """A newer compiler turns some warnings into errors, and an installation then silently lacks the optional module."""
    flags = ["-fsyntax-only", "-Wall", "-Wextra", "-isystem", sysconfig.get_path("include")]
    sources = Path(accelerator.__file__).parent.glob("*.c")

    compiler = subprocess.run(["gcc", *flags, *sources], capture_output=True, text=True, check=True)

    assert compiler.stderr == ""


@pytest.mark.parametrize("count", [500, pytest.param(10_000, marks=pytest.mark.release)])
def test_commits_are_memory_safe(sanitized: Sanitized, tmp_path: Path, seed: int, count: int) -> None:
    sanitized(
        f"from tests.kit.random_commits import *; compare(Path({str(tmp_path)!r}, 'c'), {seed}, {count}, 'commit')"
    )


@pytest.mark.full
@pytest.mark.parametrize("count", [300, pytest.param(3000, marks=pytest.mark.release)])
def test_sends_are_memory_safe(sanitized: Sanitized, path: Path, seed: int, count: int) -> None:
    sanitized(f"from tests.kit.random_sends import *; compare(Path({str(path)!r}), {seed}, {count})")


@pytest.mark.parametrize("cases", [3000, pytest.param(50_000, marks=pytest.mark.release)])
def test_the_check_of_kafka_batches_is_memory_safe(sanitized: Sanitized, seed: int, cases: int) -> None:
    valid = sanitized(f"from tests.unit.formats.records.v2_scan_kit import *; print(compare({seed}, {cases}))")
    assert cases / 10 < int(valid) < cases * 0.9


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("cases", [5000, pytest.param(1_000_000, marks=pytest.mark.release)])
def test_the_decoder_is_memory_safe(sanitized: Sanitized, seed: int, cases: int) -> None:
    valid = sanitized(f"from tests.kit.accelerated_reads import *; print(compare_batches({seed}, {cases}))")
    assert cases / 10 < int(valid) < cases * 0.9


@pytest.mark.parametrize("cases", [100, pytest.param(3000, marks=pytest.mark.release)])
def test_reads_of_a_hostile_store_are_memory_safe(sanitized: Sanitized, seed: int, cases: int, path: Path) -> None:
    sanitized(f"from tests.kit.accelerated_reads import *; compare_hostile(Path({str(path)!r}), {seed}, {cases})")


@pytest.mark.timeout(1200)
@pytest.mark.skipif(not accelerator.is_enabled, reason="needs the accelerator")
@pytest.mark.parametrize("calls", [50_000, pytest.param(1_000_000, marks=pytest.mark.release)])
def test_reads_leak_nothing(seed: int, calls: int, tmp_path: Path) -> None:
    accelerated_reads.check_leaks(tmp_path, seed, calls)


@pytest.mark.skipif(not accelerator.is_enabled, reason="needs the accelerator")
def test_a_forked_child_opens_the_store_again_before_a_lookup(sanitized: Sanitized, path: Path) -> None:
    sanitized(f"""
import os, kafkalite
with kafkalite.connect({str(path)!r}) as store:
    topic = store.topic("t", key_index=True)
    topic.append(b"v", key=b"k")
    for lookup in (lambda: topic.get(b"k"), lambda: next(topic.read(key=b"k"))):
        expected, before = lookup(), _c.counts()["lookups"][0]
        if not os.fork():
            os._exit((lookup(), lookup(), _c.counts()["lookups"][0]) != (expected, expected, before + 1))
        assert os.wait()[1] == 0
""")


def test_commits_beside_another_table_of_readers(sanitized: Sanitized, path: Path) -> None:
    sanitized(f"""
import os, kafkalite
with kafkalite.connect({str(path)!r}, durability="none") as store:
    topic = store.topic("t")
    kafkalite.system.disk.binary_interface = lambda: "another"
    is_parent = os.fork()
    while topic.end_offsets()[0] < bool(is_parent):
        pass
    for _ in range(500):
        assert topic.append(b"").offset < topic.end_offsets()[0]
    if is_parent:
        assert os.wait()[1] == 0
        assert topic.end_offsets()[0] == 1000
    assert _c.counts()["records"][0] > 400
""")
