"""The messages of `dev.py` on a machine that lacks a prerequisite. The gate runs both of its commands."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    path = tmp_path / "a checkout"
    (path / ".ci").mkdir(parents=True)
    shutil.copy(ROOT / ".ci" / "constraints.txt", path / ".ci")
    shutil.copy(ROOT / "dev.py", path)
    return path


def dev(checkout: Path, *arguments: str, before: str = "pass", **variables: str) -> subprocess.CompletedProcess[str]:
    code = f"import runpy, sys; {before}; runpy.run_path({str(checkout / 'dev.py')!r}, run_name='__main__')"
    command = [sys.executable, "-c", code, *arguments]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("arguments", "status"), [((), 2), (("tests",), 2), (("--help",), 0)])
def test_usage_installs_nothing(checkout: Path, arguments: tuple[str, ...], status: int) -> None:
    done = dev(checkout, *arguments)
    assert done.returncode == status
    assert "python3 dev.py demo" in done.stdout
    assert not (checkout / ".venv").exists()


def test_without_ensurepip_it_names_debians_package(checkout: Path) -> None:
    done = dev(checkout, "demo", before="sys.modules['ensurepip'] = None")
    assert done.returncode == 1
    assert f"apt install python3.{sys.version_info.minor}-venv" in done.stderr
    assert not (checkout / ".venv").exists()


def test_a_broken_environment_is_reported_and_kept(checkout: Path) -> None:
    (checkout / ".venv").mkdir()
    done = dev(checkout, "test")
    assert done.returncode == 1
    assert "Delete it" in done.stderr
    assert (checkout / ".venv").exists()


SMALL_PROJECT = """
[build-system]
requires = ["setuptools"]
build-backend = "setuptools.build_meta"

[project]
name = "small"
version = "1"
optional-dependencies.cli = ["six"]

[tool.setuptools]
packages = []

[tool.uv]
system-certs = true
"""
VERSIONS_DEMO = """
from importlib import metadata
print("the demo has six", metadata.version("six"))
print([distribution.read_text("WHEEL") for distribution in metadata.distributions(name="small")])
"""


def demo_with_pins(checkout: Path, *pins: str) -> str:
    """Return the output of `dev.py demo` in a project with one dependency, whose demo prints versions."""
    (checkout / "pyproject.toml").write_text(SMALL_PROJECT)
    (checkout / ".ci" / "constraints.txt").write_text("\n".join(pins))
    (checkout / "examples").mkdir(exist_ok=True)
    (checkout / "examples" / "flights.py").write_text(VERSIONS_DEMO)

    done = dev(checkout, "demo", PIP_CONSTRAINT="", PIP_BUILD_CONSTRAINT="")  # the gate sets these
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("installer", ["uv", "pip"])
def test_it_installs_the_pins_or_says_that_it_continues_without_them(checkout: Path, installer: str) -> None:
    constraints = (ROOT / ".ci" / "constraints.txt").read_text().splitlines()
    [uv] = [line for line in constraints if line.startswith("uv==")]
    if installer == "pip":
        uv = "uv==0.0.0.1"
    tools = [uv, "setuptools==80.9.0"]

    output = demo_with_pins(checkout, "six==1.15.0", *tools)
    assert "the demo has six 1.15.0" in output
    assert "setuptools (80.9.0)" in output
    assert "without the pins" not in output

    output = demo_with_pins(checkout, "six==0.0.0.1", *tools)
    assert "Continuing without the pins" in output
    assert "the demo has six 1." in output


@pytest.mark.full
def test_without_a_compiler_it_runs_the_demo(checkout: Path) -> None:
    for name in "pyproject.toml", "README.md", "LICENSE":
        shutil.copy(ROOT / name, checkout)
    for name in "kafkalite", "examples/flights":
        shutil.copytree(ROOT / name, checkout / name, ignore=shutil.ignore_patterns("__pycache__"))
    done = dev(checkout, "demo", "--limit", "1500", CC="no-such-compiler")
    assert done.returncode == 0, done.stderr
    assert "lmdb" in done.stdout + done.stderr
    assert "Done in" in done.stdout

    (checkout.parent / "examples.py").touch()  # the user's own module must not hide the demo
    elsewhere = f"import os; os.chdir({str(checkout.parent)!r})"
    again = dev(checkout, "demo", "--limit", "9", "--store", "my.klite", before=elsewhere, UV_OFFLINE="1")
    assert again.returncode == 0, again.stderr
    assert "install" not in again.stdout
    assert (checkout.parent / "my.klite").exists()


@pytest.mark.parametrize(
    ("directory", "path"),
    [
        (".", "tests/unit/test_errors.py"),
        ("tests", "unit/test_errors.py"),
        ("docs", str(ROOT / "tests/unit/test_errors.py")),
    ],
    ids=["root", "relative", "absolute"],
)
def test_pytest_gets_its_arguments_from_any_directory(directory: str, path: str) -> None:
    code = (
        f"import sys; sys.path.insert(0, {str(ROOT)!r}); import dev; "
        "dev.create_environment = dev.install = lambda *_: None; call = dev.subprocess.call; "
        "dev.subprocess.call = lambda command, **options: call([sys.executable, *command[1:]], **options); "
        "sys.exit(dev.main(sys.argv[1:]))"
    )
    arguments = ["test", "--collect-only", path, "--deselect", "tests/unit/test_errors.py::test_message"]
    listed = subprocess.check_output([sys.executable, "-c", code, *arguments], cwd=ROOT / directory, text=True)
    assert "::test_error_can_be_pickled" in listed
    assert "::test_message_is_preserved" not in listed


def test_its_tests_include_commit_flush_and_recovery() -> None:
    modules = [f"tests/unit/storage/test_{name}.py" for name in ("commit", "flush", "recovery")]
    command = [sys.executable, "-m", "pytest", "-q", "--collect-only", "-m", "quick", *modules]
    listed = subprocess.check_output(command, cwd=ROOT, text=True)
    assert all(listed.count(f"{module}::") >= 5 for module in modules)


def test_its_tests_include_tasks() -> None:
    modules = [f"tests/unit/tasks/test_{name}.py" for name in ("app", "cron", "runner", "task_store")]
    command = [sys.executable, "-m", "pytest", "-q", "--collect-only", "-m", "quick", *modules]

    listed = subprocess.check_output(command, cwd=ROOT, text=True)

    assert all(listed.count(f"{module}::") >= 5 for module in modules)
