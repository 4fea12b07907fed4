"""The rules for tests, as CONTRIBUTING.md states them."""

import ast
import re
from pathlib import Path

from tests.kit.measured_costs import read_costs
from tests.kit.table import for_each

TESTS = Path(__file__).parents[1]
SHARED = [TESTS / "conftest.py", *(TESTS / "kit").rglob("*.py")]
UNIT = sorted((TESTS / "unit").rglob("*.py"))
PACKAGE = TESTS.parent / "kafkalite"
SUBJECTS = {
    "benchmarks",
    "clients",
    "containers",
    "guarantees",
    "contract",
    "costs",
    "deployment",
    "django",
    "examples",
    "faults",
    "interactions",
    "platforms",
    "power_cuts",
    "processes",
    "stress",
    "wine",
}
"""The folders of tests that span several packages."""


def real_waits(source: str) -> list[str]:
    """Calls that wait for a real duration. `asyncio.sleep` may yield for 0 seconds, or wait to be cancelled."""
    calls = [ast.unparse(node) for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call)]
    return [
        call for call in calls if re.match(r"(time\.sleep|threading\.Timer)\(|asyncio\.sleep\((?!(0|3600)\))", call)
    ]


@for_each(path for path in UNIT if path != TESTS / "unit" / "aio" / "kit.py")  # its `soon` polls a condition
def test_unit_tests_do_not_sleep(path: Path) -> None:
    assert real_waits(path.read_text()) == []


def test_canary_a_sleep_is_seen() -> None:
    waits = ["time.sleep(0)", "asyncio.sleep(0.01)", "threading.Timer(1, f)"]
    assert real_waits("\n".join([*waits, "asyncio.sleep(0)", "asyncio.sleep(3600)"])) == waits


@for_each([*UNIT, *SHARED])
def test_unit_tests_import_no_other_kind_of_test(path: Path) -> None:
    assert re.findall(r"^ *(?:from|import) tests\.(?:integration|project|soak).*", path.read_text(), re.MULTILINE) == []


def test_every_test_is_in_one_of_four_directories() -> None:
    directories = {path.relative_to(TESTS).parts[0] for path in TESTS.rglob("test_*.py")}
    assert directories == {"unit", "integration", "project", "soak"}


@for_each(read_costs())
def test_every_recorded_cost_belongs_to_a_test(subject: str) -> None:
    test_id, _, _backend = subject.partition(" on ")
    module, *_classes, function = test_id.split("::")
    path = TESTS.parent / module

    advice = "rename or remove this line of tests/costs.txt"
    assert path.is_file(), advice
    assert re.search(rf"\b{function}\b", path.read_text()), advice


@for_each(sorted(TESTS.rglob("test_*.py")))
def test_every_test_file_has_a_test(path: Path) -> None:
    names = [getattr(node, "name", "") for node in ast.parse(path.read_bytes()).body]
    assert any(name.startswith(("test_", "Test")) for name in names), "remove the file, or rename it if it is a helper"


def imported_test_modules(source: str) -> list[str]:
    """The imports in `source` of a test module, or of a name in one."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return [name for name in names if name.startswith("tests.") and ".test_" in name]


@for_each(sorted(TESTS.rglob("*.py")))
def test_nothing_imports_a_test_module(path: Path) -> None:
    assert imported_test_modules(path.read_text()) == [], "move what is shared to a kit or a conftest.py"


def test_canary_an_import_of_a_test_module_is_seen() -> None:
    source = "import tests.test_a; from tests import test_b, kit; from tests.test_c import fill"

    assert imported_test_modules(source) == ["tests.test_a", "tests.test_b", "tests.test_c.fill"]


@for_each(sorted(path for kind in ("unit", "integration", "soak") for path in (TESTS / kind).rglob("test_*.py")))
def test_the_folders_mirror_the_package(path: Path) -> None:
    _kind, *folders, name = path.relative_to(TESTS).parts

    if not folders:
        assert (PACKAGE / name.removeprefix("test_")).is_file(), "move the test to the folder of its package"
    elif folders[0] not in SUBJECTS:
        assert PACKAGE.joinpath(*folders).is_dir()
