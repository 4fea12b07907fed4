"""Users are told to import only from the modules that docs/internals.md lists as public."""

import re
from collections.abc import Iterator
from pathlib import Path
from pkgutil import resolve_name

import pytest

from tests.kit import procs

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
SECTION = (DOCS / "internals.md").read_text().partition("\n## Public modules\n")[2].partition("\n## ")[0]
PUBLIC_MODULES = set(re.findall(r"^\| `([\w.]+)` \|", SECTION, re.MULTILINE))

PLAIN_IMPORT = re.compile(r"\bimport (kafkalite(?:\.\w+)*)\b")
FROM_IMPORT = re.compile(r"\bfrom (kafkalite(?:\.\w+)*) import (\([^)]*\)|[\w, ]+)")
HEADING = re.compile(r"^#+ (kafkalite(?:\.\w+)+)$", re.MULTILINE)


def is_module(name: str) -> bool:
    """Compare the names of files exactly, because some file systems would find `Task` in `task.py`."""
    path = ROOT.joinpath(*name.split("."))
    return path.name in {entry.stem for entry in path.parent.glob("*")}


def imported_modules(text: str) -> Iterator[str]:
    """Yield the modules of kafkalite that a page, a notebook or a program imports."""
    yield from PLAIN_IMPORT.findall(text)
    for module, names in FROM_IMPORT.findall(text):
        for name in re.findall(r"\w+", names):
            full_name = f"{module}.{name}"
            yield full_name if is_module(full_name) else module


def test_the_listed_modules_exist() -> None:
    assert "kafkalite.reports" in PUBLIC_MODULES
    assert [name for name in PUBLIC_MODULES if not is_module(name)] == []


def test_every_name_in_the_reference_is_in_a_public_module() -> None:
    reference = "\n".join(page.read_text() for page in DOCS.glob("reference/**/*.md"))
    names = set(HEADING.findall(reference)) - PUBLIC_MODULES

    assert "kafkalite.reports.CheckReport" in names
    for name in names:
        module, _, attribute = name.rpartition(".")
        assert module in PUBLIC_MODULES, name
        assert hasattr(resolve_name(module), attribute), name


def test_the_documentation_and_the_examples_import_only_public_modules() -> None:
    for path in [ROOT / "README.md", *DOCS.rglob("*"), *ROOT.glob("examples/**/*")]:
        if path.suffix in (".md", ".py", ".ipynb"):
            assert set(imported_modules(path.read_text())) <= PUBLIC_MODULES, path


@pytest.mark.parametrize(
    "code",
    [
        "import kafkalite.model",
        "from kafkalite.model import Record",
        "from kafkalite import Store, model",
        "from kafkalite import (\n    Store,\n    model,\n)",
    ],
)
def test_an_internal_import_is_noticed(code: str) -> None:
    assert set(imported_modules(code)) - PUBLIC_MODULES == {"kafkalite.model"}


def test_reports_and_statistics_are_imported_on_first_use() -> None:
    code = """
import sys, kafkalite
assert "kafkalite.reports" not in sys.modules
assert kafkalite.reports.CheckReport().ok
assert kafkalite.stats.Stats
"""
    with procs.python(code) as child:
        child.succeed()
