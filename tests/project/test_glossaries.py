"""Each package has a map of its modules, and each term of the source has one definition."""

import re
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

from tests.kit.table import for_each

PACKAGE = Path(__file__).parents[2] / "kafkalite"
UNIFORM_FOLDERS = ("apis", "commands", "management", "rthooks")
"""These have a file for each API or command, so their docstring states that rule in place of a map."""
DEFINITION = re.compile(r"(?<![\w*`])\*([A-Za-z][\w -]*\w)\*(?![\w*])")


def opening_text(path: Path) -> str:
    """Return a module's docstring as one line."""
    match = re.match(r'r?"""(.*?)"""', path.read_text(), re.DOTALL)
    if match is None:
        return ""
    return " ".join(match[1].split())


def repeated_terms(texts: Mapping[str, str]) -> dict[str, set[str]]:
    """Return the terms that several files define, in the singular, each with those files."""
    files_by_term = defaultdict(set)
    for file, text in texts.items():
        for term in DEFINITION.findall(text):
            files_by_term[term.lower().removesuffix("s")].add(file)
    return {term: files for term, files in files_by_term.items() if len(files) > 1}


def test_no_term_is_defined_twice() -> None:
    sources = PACKAGE.rglob("*.py")
    texts = {path.relative_to(PACKAGE).as_posix(): opening_text(path) for path in sources}

    assert "frame" in DEFINITION.findall(texts["storage/__init__.py"])
    assert repeated_terms(texts) == {}


def test_canary_a_second_definition_is_found() -> None:
    texts = {"a": "A *slot* is a key.", "b": "The *slots* are bytes.", "c": "It passes `*slot` and `**rest`."}

    assert repeated_terms(texts) == {"slot": {"a", "b"}}


@for_each(path for path in PACKAGE.rglob("__init__.py") if path.parent.name not in UNIFORM_FOLDERS)
def test_the_map_of_a_package_names_all_of_its_modules(init_file: Path) -> None:
    folder = init_file.parent
    modules = {path.stem for path in folder.glob("*.py")}
    subpackages = {path.parent.name for path in folder.glob("*/__init__.py")}

    named_words = set(re.findall(r"[\w-]+", opening_text(init_file)))

    assert (modules | subpackages) - named_words - {"__init__"} == set()
