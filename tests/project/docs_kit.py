"""The pages of the documentation, and their code blocks."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
RECIPE_NAMES = (
    "chat",
    "data_in_and_out",
    "embedded_workers",
    "eventsourcing_bank",
    "fan_in",
    "ingest",
    "interceptor",
    "ledger",
    "outbox",
    "rate_limit",
    "stream_processing",
    "task_progress",
    "test_broker/python",
    "timers",
)
RECIPES = [ROOT / "examples" / name / "README.md" for name in RECIPE_NAMES]
"""The pages that explain the programs beside them. Those programs are tested as if they were blocks of the page."""
HAZARDS = ROOT / "tests" / "hazards.md"
PAGES = sorted([*ROOT.glob("*.md"), *DOCS.rglob("*.md"), *RECIPES, HAZARDS])
NO_RUN = "<!-- no-run -->"
OUTPUT = "<!-- output -->"
FENCE = re.compile(r"^( *)```(\w*)(?: +title=\"([^\"]+)\")?\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Block:
    """A fenced block: its language and file, its text, the line it begins in, what the page asks to do with it."""

    language: str
    title: str
    text: str
    line: int
    is_left_out: bool
    is_output: bool


def blocks(page: str) -> Iterator[Block]:
    for fence in FENCE.finditer(page):
        before = page[: fence.start()].rstrip()
        margin = fence[1]
        language = fence[2]
        title = fence[3] or ""
        text = fence[4]
        text = "".join(line.removeprefix(margin) for line in text.splitlines(keepends=True))
        line = page[: fence.start()].count("\n") + 2
        yield Block(language, title, text, line, before.endswith(NO_RUN), before.endswith(OUTPUT))


def programs_of(page: Path) -> list[Block]:
    """Return the Python files beside a recipe, as titled blocks. Other pages have none."""
    if page not in RECIPES:
        return []
    return [
        Block("python", path.name, path.read_text(encoding="utf-8"), line=1, is_left_out=False, is_output=False)
        for path in sorted(page.parent.glob("*.py"))
    ]
