"""`examples/README.md` lists every example, and refers only to files that exist."""

import re
from pathlib import Path

from tests.project.docs_kit import ROOT

EXAMPLES = ROOT / "examples"
INDEX = (EXAMPLES / "README.md").read_text(encoding="utf-8")

LINK_TARGET = re.compile(r"\]\(([^)#]+)")
FIRST_CELL_TARGET = re.compile(r"^\| \[[^]]+\]\(([^)]+)\)", re.MULTILINE)
PATH_IN_COMMAND = re.compile(r"\bexamples/[\w./-]+")


def is_example(path: Path) -> bool:
    return path.name not in {"README.md", "__pycache__"} and not path.name.startswith(".")


def test_every_entry_of_the_directory_has_a_row() -> None:
    entries = {path.name for path in EXAMPLES.iterdir() if is_example(path)}
    listed_entries = {Path(target).parts[0] for target in FIRST_CELL_TARGET.findall(INDEX)}

    assert listed_entries == entries


def test_every_ecosystem_script_has_a_row() -> None:
    scripts = {f"ecosystem/{path.name}" for path in EXAMPLES.glob("ecosystem/*.py")}

    assert scripts
    assert scripts <= set(FIRST_CELL_TARGET.findall(INDEX))


def test_every_link_leads_to_an_existing_path() -> None:
    targets = [target for target in LINK_TARGET.findall(INDEX) if "://" not in target]

    assert targets
    assert [target for target in targets if not (EXAMPLES / target).exists()] == []


def test_every_path_in_a_command_exists() -> None:
    paths = PATH_IN_COMMAND.findall(INDEX)

    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []
