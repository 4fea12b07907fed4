"""Every Python example passes `mypy --strict`: those on the pages, whether they run or not, and those in docstrings.

Each page becomes a package, so that one run of mypy checks them all. A titled block is a module of that package, and
the other blocks share one, as they do in `test_docs.py`. Every line keeps its number. The language `py` is for the
signatures of the generated reference, which are not examples.

To check only some pages: python -m tests.project.test_docs_types docs/tutorial.md
"""

import ast
import re
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from tests.project.docs_kit import PAGES, ROOT, Block, blocks, programs_of
from tests.project.reference import GENERATED

CONFIG = f"""
[mypy]
strict = True
warn_unused_configs = False
mypy_path = {ROOT}
untyped_calls_exclude = confluent_kafka

[mypy-kafkalite.*]
follow_imports = silent

# These have no type information, or the gate does not install them.
[mypy-django.*,pandas.*,polars.*,pyarrow.*]
ignore_missing_imports = True

[mypy-page_docs_how_to_django_md.*]
disallow_subclassing_any = False
disallow_untyped_decorators = False
"""
NOT_EXAMPLES = {
    "kafkalite/contrib/eventsourcing.py",  # environment variables
    "kafkalite/cli/options.py",  # sketches of internal code
    "kafkalite/formats/codec/fields.py",
}
INDENTED = re.compile(r"(?<=\n\n)(?: {4}.*\n+)+")
SUPPRESSION = re.compile(r"# *(type: *ignore|mypy:)|\bcast\(|\bno_type_check\b|(:|->) Any\b")


def page_examples(text: str) -> list[Block]:
    languages = {"python"} if GENERATED in text else {"python", "py"}
    return [block for block in blocks(text) if block.language in languages]


def docstring_examples(source: str) -> Iterator[Block]:
    """Yield the indented paragraphs that begin with an import or are valid Python. The others are tables."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            docstring = f"{ast.get_docstring(node) or ''}\n"
            for match in INDENTED.finditer(docstring):
                text = textwrap.dedent(match[0])
                if re.match(r"(from \S+ )?import ", text) or is_python(text):
                    line = node.body[0].lineno + docstring.count("\n", 0, match.start())
                    yield Block("python", "", text, line, is_left_out=True, is_output=False)


def is_python(text: str) -> bool:
    try:
        ast.parse(text)
    except SyntaxError:
        return False
    return True


def examples_in(paths: Iterable[Path]) -> dict[str, list[Block]]:
    by_page = {}
    for path in paths:
        name = path.relative_to(ROOT).as_posix()
        text = path.read_text(encoding="utf-8")
        examples = page_examples(text) if path.suffix == ".md" else list(docstring_examples(text))
        examples += programs_of(path)
        if examples and name not in NOT_EXAMPLES:
            by_page[name] = examples
    return by_page


def write_package(package: Path, examples: list[Block]) -> None:
    modules = {"__init__.py": ""}
    for block in sorted(examples, key=lambda block: block.line):
        name = block.title or "__main__.py"
        before = modules.get(name, "")
        modules[name] = before + "\n" * (block.line - 1 - before.count("\n")) + block.text
    siblings = "|".join(re.escape(Path(name).parts[0].removesuffix(".py")) for name in modules)
    for name, original in modules.items():
        text = re.sub(rf"(?m)^( *)from ({siblings})\b", rf"\1from {package.name}.\2", original)
        text = re.sub(rf"(?m)^( *)import ({siblings})\b", rf"\1from {package.name} import \2", text)
        (package / name).parent.mkdir(parents=True, exist_ok=True)
        (package / name).write_text(text, encoding="utf-8")


def type_errors(examples: dict[str, list[Block]]) -> list[str]:
    """Return mypy's messages, each beginning with `PAGE:LINE:`."""
    packages = {re.sub(r"\W", "_", f"page_{name}"): name for name in examples}
    with tempfile.TemporaryDirectory() as directory:
        for package, name in packages.items():
            write_package(Path(directory, package), examples[name])
        Path(directory, "mypy.ini").write_text(CONFIG, encoding="utf-8")
        command = [sys.executable, "-m", "mypy", "--no-error-summary", "--no-color-output", *packages]
        done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=directory)
    messages = re.sub(r"(?m)^(page_\w+)[^:]*", lambda match: packages[match[1]], done.stdout + done.stderr)
    assert bool(messages) == bool(done.returncode), done
    return messages.splitlines()


CANARY_PAGE = """\
```python title="shop.py"
import kafkalite
names = kafkalite.connect("shop.klite").topic("names", key=str, value=str)
names.append(1)  # error
```

```python
import shop
from shop import names
import no_such_package  # error
```

1. In a list:

   <!-- no-run -->
   ```py
   def unannotated():  # error
       names.get("a").value  # error
   shop.names.get(1)  # error
   ```
"""
CANARY_MODULE = '''\
def function():
    """Summary.

        a table   is not code

    An example:

        import kafkalite

        kafkalite.connect(1)  # error
    """
'''


@pytest.fixture(scope="module")
def examples() -> dict[str, list[Block]]:
    return examples_in([*PAGES, *ROOT.glob("examples/**/README.md"), *ROOT.glob("kafkalite/**/*.py")])


def test_mypy_accepts_every_example_and_rejects_the_canaries(examples: dict[str, list[Block]]) -> None:
    assert {"README.md", "docs/how-to/tasks.md", "kafkalite/__init__.py"} <= examples.keys()
    canaries = {"canary.md": page_examples(CANARY_PAGE), "canary.py": list(docstring_examples(CANARY_MODULE))}
    messages = type_errors(examples | canaries)
    errors = [message for message in messages if not message.startswith("canary.")]
    assert not errors, "\n".join(errors)
    assert {message.partition(": ")[0] for message in messages} == {
        f"{name}:{number}"
        for name, text in {"canary.md": CANARY_PAGE, "canary.py": CANARY_MODULE}.items()
        for number, line in enumerate(text.splitlines(), 1)
        if line.endswith("# error")
    }


def test_no_example_suppresses_type_errors(examples: dict[str, list[Block]]) -> None:
    assert all(map(SUPPRESSION.search, ["x = 1  # type: ignore[misc]", "cast(int, x)", "def f(x: Any): ..."]))
    assert [
        f"{name}:{example.line}" for name in examples for example in examples[name] if SUPPRESSION.search(example.text)
    ] == []


if __name__ == "__main__":
    sys.exit("\n".join(type_errors(examples_in(Path(name).resolve() for name in sys.argv[1:]))) or 0)
