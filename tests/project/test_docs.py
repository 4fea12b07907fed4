"""The documentation is correct: its examples run and print the output shown, and its links resolve.

The reference pages must also match the code, and the README's commands must be those of the gate.

The blocks of a page run top to bottom in one empty directory:

    python               runs in one module for the whole page
    python title="x.py"  (or any language) is written to the file x.py
    sh                   runs in bash, until the first failure; `python` and `kafkalite` are those under test
    text                 below `<!-- output -->`, is the output of the previous block; a `…` matches anything in its
                         line, and a line `…` matches any lines

A block below `<!-- no-run -->` is skipped, and so are blocks in other languages. The stores that a page creates are
checked, unless it says `<!-- leaves damage -->`. The directory of a recipe, which is a page in `examples`, starts
with a copy of the programs beside that page.
"""

import contextlib
import io
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
import types
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite import aio
from tests.kit.golden import compare
from tests.kit.table import for_each
from tests.project import reference
from tests.project.docs_kit import DOCS, FENCE, HAZARDS, NO_RUN, OUTPUT, PAGES, ROOT, Block, blocks, programs_of

SITE_PAGES = [page for page in PAGES if page.is_relative_to(DOCS)]
USERS_PAGES = [page for page in SITE_PAGES if page.name not in ("format.md", "decisions.md")]
"""The others are for developers, and not in the navigation."""
REFERENCE_PAGES = [page for page in PAGES if page.is_relative_to(DOCS / "reference")]
GUIDES = [page for page in PAGES if page.is_relative_to(DOCS / "how-to")]
LEAVES_DAMAGE = "<!-- leaves damage -->"
LINK = re.compile(r"\[[^]]*\]\(([^)#\s]+)[^)]*\)")
ANCHORED = re.compile(r"\[[^]]*\]\(([^)#\s]*)#([^)\s]+)\)")
HEADING = re.compile(r"^#+ +(.*)$", re.MULTILINE)
TABLE_HEADER = re.compile(r"^ *(\|.*)\n *\|[ :|-]+$", re.MULTILINE)
EMPTY_CELL = re.compile(r"\| *\|")
SHELL = {"sh", "bash", "shell", "console"}
RUN_BY_THE_GATE = "python3 dev.py"
PATIENCE_S = 120
MAX_SUMMARY_WORDS = 400


def play(page: str, name: str, monkeypatch: pytest.MonkeyPatch) -> int:
    """Run the page's blocks in the current directory, errors at the page's own lines; how many there were."""
    module = types.ModuleType("page")
    monkeypatch.setitem(sys.modules, "page", module)  # where decorators and serdes look up types
    said = ""
    played = 0
    for block in blocks(page):
        if block.is_left_out:
            continue
        if block.is_output:
            assert said_as(block.text, said), f"{name}:{block.line}: the page says\n{block.text}\nand it was\n{said}"
        elif block.title:
            Path(block.title).write_text(block.text, encoding="utf-8")
        elif block.language == "python":
            said = run_python(block, name, module)
        elif block.language in SHELL:
            said = run_shell(block, name)
        else:
            continue
        played += 1
    return played


def run_python(block: Block, name: str, module: types.ModuleType) -> str:
    code = compile("\n" * (block.line - 1) + block.text, name, "exec")
    with contextlib.redirect_stdout(io.StringIO()) as said:
        exec(code, vars(module))
    return said.getvalue()


def run_shell(block: Block, name: str) -> str:
    """What the block prints, errors among it; the programs of this Python's environment come first.

    What it leaves running in the background is ended with it.
    """
    environment = {key: value for key, value in os.environ.items() if not key.startswith(("KAFKALITE_", "PYTEST_"))}
    environment["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), environment.get("PATH", os.defpath)])

    with tempfile.TemporaryFile() as output:
        child = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", block.text],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=environment | {"COLUMNS": "120", "NO_COLOR": "1"},
            start_new_session=True,
        )
        try:
            ended = f"exit status {child.wait(PATIENCE_S)}"
        except subprocess.TimeoutExpired:
            ended = f"not done after {PATIENCE_S} s"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)
            child.wait()

        output.seek(0)
        said = output.read().decode(errors="backslashreplace")

    assert ended == "exit status 0", f"{name}:{block.line}: {ended}\n{block.text}\n{said}"
    return said


def said_as(expected: str, said: str) -> bool:
    """Whether a program said what the page says; spaces at the ends of lines do not count."""
    lines = [line.rstrip() for line in expected.strip("\n").splitlines()]
    pattern = "\n".join("(?s:.*)" if line == "…" else re.escape(line).replace("…", ".*") for line in lines)
    return re.fullmatch(pattern, "\n".join(line.rstrip() for line in said.strip("\n").splitlines())) is not None


def shell_commands(page: str) -> list[list[str]]:
    """The lines of each shell block."""
    return [block.text.splitlines() for block in blocks(page) if block.language in SHELL]


def without_the_gates_commands(page: str) -> str:
    """The README without the two blocks that `.ci/run` runs, each in an environment that it makes for it.

    Those must be its first shell blocks, so a sentence says how to run the example.
    """
    page = re.sub(r"`(python \w+\.py[^`]*)` prints:", r"```sh\n\1\n```", page)
    return page.replace(f"```sh\n{RUN_BY_THE_GATE}", f"{NO_RUN}\n```sh\n{RUN_BY_THE_GATE}")


def has_examples(page: Path) -> bool:
    return any(not block.is_left_out for block in blocks(page.read_text(encoding="utf-8")))


def stores_in(directory: Path) -> list[Path]:
    files = [path for path in directory.rglob("*.klite") if path.is_file()]
    return [*files, *(path.parent for path in directory.rglob("superblock"))]


@pytest.mark.gate
@pytest.mark.parametrize("page", [*filter(has_examples, PAGES)], ids=lambda page: str(page.relative_to(ROOT)))
def test_examples_of_a_page_run(page: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for program in programs_of(page):
        Path(program.title).write_text(program.text, encoding="utf-8")
    text = page.read_text(encoding="utf-8")
    play(without_the_gates_commands(text) if page == ROOT / "README.md" else text, str(page), monkeypatch)
    if LEAVES_DAMAGE in text:
        return
    for store_path in stores_in(tmp_path):
        with kafkalite.connect(store_path, create=False) as store:
            assert store.check().ok


@for_each(PAGES)
def test_links_of_a_page_lead_somewhere(page: Path) -> None:
    targets = [target for target in LINK.findall(page.read_text(encoding="utf-8")) if "://" not in target]
    assert [target for target in targets if not (page.parent / target).exists()] == []


@for_each(PAGES)
def test_links_into_a_page_lead_to_a_heading(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    links = [(target, anchor) for target, anchor in ANCHORED.findall(text) if "://" not in target]
    assert [
        f"{target}#{anchor}"
        for target, anchor in links
        if anchor not in anchors((page.parent / target if target else page).read_text(encoding="utf-8"))
    ] == []


def anchors(page: str) -> set[str]:
    return {reference.slug(heading) for heading in HEADING.findall(FENCE.sub("", page))}


@for_each(SITE_PAGES)
def test_a_page_of_the_site_links_within_the_site(page: Path) -> None:
    targets = [target for target in LINK.findall(page.read_text(encoding="utf-8")) if "://" not in target]
    assert [target for target in targets if not (page.parent / target).resolve().is_relative_to(DOCS)] == []


@for_each(PAGES)
def test_no_page_links_to_an_address_where_the_project_is_not_published(page: Path) -> None:
    assert "github.com/kafkalite" not in page.read_text(encoding="utf-8")


@for_each(SITE_PAGES)
def test_the_examples_that_a_page_names_exist(page: Path) -> None:
    paths = re.findall(r"`(examples/[\w./-]*)`", page.read_text(encoding="utf-8"))
    assert [path for path in paths if not (ROOT / path).exists()] == []


@for_each(GUIDES)
def test_a_guide_ends_with_a_recommendation(page: Path) -> None:
    headings = HEADING.findall(FENCE.sub("", page.read_text(encoding="utf-8")))
    assert headings[-1] == "Recommendation"


def test_every_page_is_in_the_navigation_once() -> None:
    site = tomllib.loads((ROOT / "zensical.toml").read_text(encoding="utf-8"))["project"]
    named = sorted(targets_of(site["nav"]))
    assert named == sorted(str(page.relative_to(DOCS)) for page in USERS_PAGES)


def targets_of(nav: object) -> Iterator[str]:
    if isinstance(nav, str):
        yield nav
    elif isinstance(nav, list | dict):
        for entry in nav.values() if isinstance(nav, dict) else nav:
            yield from targets_of(entry)


@pytest.mark.parametrize("name", reference.PAGES)
def test_the_reference_is_what_the_code_says(name: str) -> None:
    compare(DOCS / "reference" / name, reference.PAGES[name]())


def test_every_public_name_is_on_a_page_of_the_reference() -> None:
    pages = "".join(page.read_text() for page in REFERENCE_PAGES)
    public = [name for name in kafkalite.__all__ if not name.startswith("_") and name != "errors"]
    error_page = (DOCS / "reference" / "errors.md").read_text()
    assert [name for name in public if f"# kafkalite.{name}\n" not in pages and f"| `{name}` |" not in error_page] == []


def test_every_asyncio_name_is_in_the_reference() -> None:
    pages = "".join(page.read_text() for page in REFERENCE_PAGES)
    assert [name for name in aio.__all__ if f"# kafkalite.aio.{name}\n" not in pages] == []


def test_no_page_of_the_api_is_left_over() -> None:
    pages = {page.relative_to(DOCS / "reference").as_posix() for page in DOCS.glob("reference/*/*.md")}
    assert pages == reference.API_PAGES.keys()


@for_each(PAGES)
def test_every_column_of_a_table_has_a_header(page: Path) -> None:
    headers = TABLE_HEADER.findall(page.read_text(encoding="utf-8"))
    assert [header for header in headers if EMPTY_CELL.search(header)] == []


def test_the_readme_shows_python() -> None:
    assert [block for block in blocks((ROOT / "README.md").read_text()) if block.language == "python"]


def test_the_first_two_commands_of_the_readme_are_one_line_each() -> None:
    demo, tests, *_ = shell_commands((ROOT / "README.md").read_text())
    assert demo == [f"{RUN_BY_THE_GATE} demo"]
    assert tests == [f"{RUN_BY_THE_GATE} test"]


def test_ci_runs_the_commands_of_the_readme() -> None:
    gate = (ROOT / ".ci" / "run").read_text()
    reading = re.search(r"^readme_command\(\) \{\n.*?^\}", gate, re.MULTILINE | re.DOTALL)
    assert reading is not None
    for number, lines in enumerate(shell_commands((ROOT / "README.md").read_text())[:2], start=1):
        script = f"{reading[0]}\nreadme_command {number}"
        said = subprocess.run(["bash", "-c", script], cwd=ROOT, capture_output=True, text=True, check=True)
        assert said.stdout.splitlines() == lines


def test_every_package_is_on_the_map_of_the_internals() -> None:
    page = (DOCS / "internals.md").read_text()
    assert [path for path in ROOT.glob("kafkalite/*/__init__.py") if f"`{path.parent.name}/`" not in page] == []


def test_the_internals_name_only_files_that_exist() -> None:
    text = (DOCS / "internals.md").read_text()
    paths = re.findall(r"`(\w+/[\w/]+\.(?:py|c|h))`", text)
    assert len(paths) > 40
    assert [path for path in paths if not (ROOT / "kafkalite" / path).exists() and not (ROOT / path).exists()] == []


def test_every_page_is_reached_from_the_front_page() -> None:
    # The pages of the Python API are one step further, in their index.
    linked = {(DOCS / target).resolve() for target in LINK.findall((DOCS / "index.md").read_text())}
    api_index = DOCS / "reference" / "api.md"
    targets = LINK.findall(api_index.read_text())
    linked |= {api_index.parent / target for target in targets if target in reference.API_PAGES}

    assert set(USERS_PAGES) - {DOCS / "index.md"} <= linked


def test_pages_for_developers_are_reached_from_contributing_and_the_internals() -> None:
    for page in (ROOT / "CONTRIBUTING.md", DOCS / "internals.md"):
        linked = {(page.parent / target).resolve() for target in LINK.findall(page.read_text())}
        assert {DOCS / "format.md", DOCS / "decisions.md"} <= linked


def test_the_changelog_opens_with_this_version() -> None:
    first = next(line for line in (ROOT / "CHANGELOG.md").read_text().splitlines() if line.startswith("## "))
    assert first.startswith(f"## {kafkalite.__version__},")


def test_each_release_in_the_changelog_begins_with_a_short_summary() -> None:
    _, *releases = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")
    summaries = [release.partition("\n### ")[0] for release in releases]
    assert max(len(summary.split()) for summary in summaries) <= MAX_SUMMARY_WORDS


# Canaries: each of these checks can fail


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_canary_a_block_that_fails_names_the_line_of_its_page(monkeypatch: pytest.MonkeyPatch) -> None:
    page = "# A page\n\n```python\nx = 1\n```\n\nand\n\n```python\nassert x == 1\nassert x == 2\n```\n"
    with pytest.raises(AssertionError) as raised:
        play(page, "page.md", monkeypatch)
    assert raised.traceback[-1].path == "page.md"
    assert raised.traceback[-1].lineno + 1 == 11


def test_canary_a_block_is_left_out_only_where_the_page_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    page = f"{NO_RUN}\n```python\nassert False\n```\n\n```python\nx = 1\n```\n```text\nnot python\n```\n"
    assert play(page, "page.md", monkeypatch) == 1


def test_canary_a_shell_block_that_fails_names_its_line(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = '```sh\necho hello > said\n```\n\n```sh\ngrep -q hello said\nfalse | cat\necho "not reached"\n```\n'
    with pytest.raises(AssertionError, match=r"page\.md:6: exit status 1"):
        play(page, "page.md", monkeypatch)
    assert (here / "said").read_text() == "hello\n"


def test_canary_a_shell_block_that_hangs_is_ended(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.modules[__name__], "PATIENCE_S", 0.2)
    with pytest.raises(AssertionError, match=r"page\.md:2: not done after 0\.2 s"):
        play("```sh\nsleep 600 & wait\n```\n", "page.md", monkeypatch)


def test_what_a_shell_block_leaves_in_the_background_ends_with_it(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    play("```sh\nsleep 600 &\necho $! > pid\n```\n", "page.md", monkeypatch)
    pid = (here / "pid").read_text().strip()
    until = time.monotonic() + PATIENCE_S
    while is_running(pid) and time.monotonic() < until:
        time.sleep(0.01)
    assert not is_running(pid)


def is_running(pid: str) -> bool:
    """Whether there is such a process; one that only waits to be collected has ended."""
    try:
        return Path("/proc", pid, "stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


def test_a_titled_block_is_a_file_of_the_page(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = '1. Save\n\n   ```python title="hello.py"\n   print("hello")\n   ```\n\n```sh\npython hello.py\n```\n'
    assert play(f"{page}\n{OUTPUT}\n```text\nhello\n```\n", "page.md", monkeypatch) == 3
    assert (here / "hello.py").read_text() == 'print("hello")\n'


@pytest.mark.parametrize(
    ("expected", "said", "agrees"),
    [
        ("a\nb\n", "a\nb\n", True),
        ("a\n", "a\nb\n", False),
        ("took … ms\n", "took 17 ms\n", True),
        ("took … ms\n", "took 17 s\n", False),
        ("took …\nb\n", "took 1\n2\nb\n", False),
        ("…\nb\n", "1\n2\nb\n", True),
        ("a.c\n", "abc\n", False),
    ],
)
def test_canary_output_that_differs_is_seen(expected: str, said: str, agrees: bool) -> None:
    assert said_as(expected, said) is agrees


def test_canary_a_page_that_misquotes_a_program_fails(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = f'```python\nprint("one")\n```\n\n{OUTPUT}\n```text\ntwo\n```\n'
    with pytest.raises(AssertionError, match=r"page\.md:7: the page says"):
        play(page, "page.md", monkeypatch)


def test_canary_a_link_that_leads_nowhere_is_seen() -> None:
    assert LINK.findall("[a](b.md), [c](d/e.md#f), [g](#h)") == ["b.md", "d/e.md"]
    assert ANCHORED.findall("[a](b.md), [c](d/e.md#f), [g](#h)") == [("d/e.md", "f"), ("", "h")]
    assert anchors("# One `two`, three\n\n```sh\n# no heading\n```\n") == {"one-two-three"}


def test_each_hazard_names_tests_that_exist() -> None:
    page = HAZARDS.read_text(encoding="utf-8")
    source = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("test_*.py"))
    existing = set(re.findall(r"def (test_\w+)", source))
    rows = [line for line in page.splitlines() if line.startswith("| ") and not line.endswith("| test |")]
    assert rows
    assert [row for row in rows if not set() < set(re.findall(r"`(test_\w+)`", row)) <= existing] == []
