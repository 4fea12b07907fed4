"""The rules of docs/internals.md that are not about the order of imports."""

import ast
import importlib
import inspect
import pkgutil
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

import kafkalite
from kafkalite import aio

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "kafkalite"
SOURCES = {path.relative_to(PACKAGE).as_posix(): path.read_text() for path in PACKAGE.rglob("*.py")}
PUBLIC_CLASSES = ("Store", "Admin", "Topic", "Producer", "Transaction", "ConsumerGroup", "ShareGroup", "QueryResult")
OPTIONAL = (
    "network",
    "backup",
    "sql",
    "registry",
    "mirror",
    "metrics.py",
    "contrib",
    "console",
    "cli",
    "pytest_plugin.py",
)
PLATFORM_MODULES = {f"kafkalite.system.platforms.{name}" for name in ("linux", "darwin", "posix", "windows")}
LIBRARY_TESTS = ("api", "aio", "backend", "formats", "local", "storage", "system")


def test_nothing_subclasses_a_public_class() -> None:
    for module in pkgutil.walk_packages(kafkalite.__path__, "kafkalite."):
        if module.name not in (*PLATFORM_MODULES, "kafkalite.pyinstaller.hook-kafkalite"):  # a script for PyInstaller
            importlib.import_module(module.name)
    classes = [getattr(api, name) for api in (kafkalite, aio) for name in PUBLIC_CLASSES]
    assert all(map(inspect.isclass, classes))
    assert [child for parent in classes for child in parent.__subclasses__()] == []


@pytest.mark.gate
def test_only_connect_chooses_a_backend() -> None:
    importers = {
        name
        for name, source in SOURCES.items()
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.ImportFrom)
        and re.match(r"kafkalite\.(network\.client|local\.backend)", node.module or "")
    }
    assert {name for name in importers if not name.startswith(("local/", "network/client/"))} == {"api/connect.py"}


def test_private_names_cross_only_between_api_aio_and_workers() -> None:
    lint = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["lint"]
    exempt = {pattern for pattern, rules in lint["per-file-ignores"].items() if "SLF001" in rules}
    assert exempt == {
        "tests/**",
        *(f"kafkalite/{packages}/**" for packages in ("{api,workers}", "aio", "{tasks,contrib/django}")),
    }
    of_django = {"_wrapped", "_from_testcase", "_post_teardown"}
    for package, foreign in (("tasks", set()), ("contrib/django", of_django)):
        text = "".join(path.read_text() for path in (ROOT / "kafkalite" / package).rglob("*.py"))
        own = {"_asdict", *re.findall(r"(?:self\.|def )(_[a-z]\w*)", text)}
        assert set(re.findall(r"\.(_[a-z]\w*)", text)) - own == foreign
    assert [name for name, source in SOURCES.items() if "SLF001" in source] == []


@pytest.mark.gate
def test_finalizers_leave_all_work_to_the_background_thread() -> None:
    """The garbage collector may run a `__del__` inside a commit of the same thread, which holds the store's locks."""
    calls = {
        ast.unparse(call.func)
        for name, source in SOURCES.items()
        if name != "system/disk.py"  # it closes descriptors
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.FunctionDef) and node.name == "__del__"
        for call in ast.walk(node)
        if isinstance(call, ast.Call)
    }
    assert calls - {"getattr", "hasattr"} == {"exiting.leaked"}


def test_paths_are_examined_without_dropping_an_alarm() -> None:
    """`Path`'s methods drop every `OSError`, so a store's code calls the functions of the same names in `disk`."""
    packages = ("api/", "backup/", "network/replication/", "storage/", "system/disk.py")
    method_call = re.compile(r"\.(exists|is_dir|is_file|is_symlink)\(\)")

    assert [name for name, source in SOURCES.items() if name.startswith(packages) and method_call.search(source)] == []


def test_the_tests_of_the_library_start_no_server() -> None:
    """The sample of the next test would miss it: `kafkalite.serve` imports the server when it is used."""
    modules = (path for name in LIBRARY_TESTS for path in (ROOT / "tests" / "unit" / name).rglob("*.py"))
    assert [path.relative_to(ROOT) for path in modules if "kafkalite.serve(" in path.read_text()] == []


def test_the_library_passes_its_tests_without_the_optional_packages(
    tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    """A sample runs the API's tests and imports the others. `--full` runs all their cheap cases."""
    shutil.copytree(PACKAGE, tmp_path / "kafkalite", ignore=lambda at, _: OPTIONAL if Path(at) == PACKAGE else ())
    shutil.copytree(ROOT / "tests", tmp_path / "tests")
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    chosen = ("-n", "2") if pytestconfig.getoption("full") else ("-k", "test_store or test_topic or test_transaction")
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:kafkalite", *chosen]
    done = subprocess.run(
        [*command, *(f"tests/unit/{name}" for name in LIBRARY_TESTS)],
        cwd=tmp_path, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout[-5000:]
    probe = "import kafkalite; print(kafkalite.__file__)"
    used = subprocess.run([sys.executable, "-c", probe], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert Path(used.stdout.strip()).is_relative_to(tmp_path)
