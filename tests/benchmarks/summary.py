"""`python -m tests.benchmarks.summary` draws the chart and writes the README's table.

It measures nothing. Both repeat the table that `overview` has written into `docs/benchmarks.md`, so the three cannot
disagree.
"""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple
from xml.sax.saxutils import escape

from tests.benchmarks import report
from tests.benchmarks.measuring import PROJECT

PAGE: Final = PROJECT / "docs" / "benchmarks.md"
CHART: Final = PROJECT / "docs" / "images" / "benchmarks.svg"
README: Final = PROJECT / "README.md"
MARK: Final = "<!-- summary: `python -m tests.benchmarks.summary` writes what follows -->"
PAGE_MARK: Final = "<!-- overview: `python -m tests.benchmarks.overview --markdown` writes what follows -->"
OWN: Final = "kafkalite"
DELAY_MS: Final = 1
"""The flush delay of the README's second disk."""
README_PEERS: Final = ("SQLite", "Redis", "Kafka, flushed", "Kafka, unflushed")
HUEY: Final = "huey on SQLite"
CAPTION: Final = "Elapsed time: lower is better. Each panel has its own scale."


class Row(NamedTuple):
    """A row of the overview. `cells` has each measured system's time, and a peer's ratio: "250 µs (0.80)"."""

    title: str
    cells: dict[str, str]


def delay_heading(delay_ms: float) -> str:
    """Return the title of the line that precedes the rows with a flush delay."""
    return f"**With an emulated flush delay of {delay_ms:g} ms**"


def overview_of(page: str) -> str:
    return page.partition(PAGE_MARK)[2].partition(report.END)[0]


def read_rows(page: str, *, delayed: bool = False) -> list[Row]:
    """Return the rows of the disk as it is, or those with the flush delay."""
    lines = [[cell.strip() for cell in line.split("|")[1:-1]] for line in re.findall(r"(?m)^\|.*", overview_of(page))]
    (_, *systems), _rule, *body = lines

    rows = []
    is_after_heading = False
    for title, *cells in body:
        if title == delay_heading(DELAY_MS):
            is_after_heading = True
        elif is_after_heading == delayed:
            measured = {system: cell for system, cell in zip(systems, cells, strict=True) if cell != report.NOTHING}
            rows.append(Row(title, measured))
    return rows


def ratio_cell(cells: dict[str, str], peer: str) -> str:
    """Return a peer's ratio, in bold if kafkalite loses. In the rows of tasks, huey takes SQLite's place."""
    if peer == "SQLite" and HUEY in cells:
        return f"huey {ratio_cell(cells, HUEY)}"
    if peer not in cells:
        return report.NOTHING

    ratio = cells[peer].partition("(")[2].removesuffix(")")
    return f"**{ratio}**" if float(ratio.replace(",", "")) > 1 else ratio


def table(page: str) -> str:
    """Return the README's table, between its marks: kafkalite's times, and the peers' ratios."""
    delayed_cells = dict(read_rows(page, delayed=True))
    headings = [report.HEADING, OWN, *(f"÷ {peer}" for peer in README_PEERS)]
    headings += [f"{OWN}, {DELAY_MS} ms flush", f"÷ SQLite, {DELAY_MS} ms flush"]

    lines = [f"| {' | '.join(headings)} |", "|---|" + "--:|" * (len(headings) - 1)]
    for title, cells in read_rows(page):
        delayed = delayed_cells.get(title, {})
        line = [title, cells[OWN], *(ratio_cell(cells, peer) for peer in README_PEERS)]
        line += [delayed.get(OWN, report.NOTHING), ratio_cell(delayed, "SQLite")]
        lines.append(f"| {' | '.join(line)} |")

    # These notes say that the run was only a quick one, or why a column is empty.
    warnings = re.findall(r"(?m)^(?:\*\*|Not measured: ).*", overview_of(page))
    return "\n\n".join([MARK, "\n".join(lines), *warnings, report.END])


PANEL_WIDTH = 410
PANEL_MARGINS = 46
CAPTION_HEIGHT = 28
LABELS = 118
BARS = 190
LINE = 22


def draw(row: Row) -> Iterator[str]:
    """Yield a title, and a bar for each system on a linear axis that starts at zero."""
    times = {system: cell.partition(" (")[0] for system, cell in row.cells.items()}
    values = {system: float(time.split()[0].replace(",", "")) for system, time in times.items()}
    yield f'<text x="12" y="24" font-weight="bold">{escape(row.title)}</text>'
    for number, (system, value) in enumerate(values.items()):
        y = 36 + LINE * number
        width = round(BARS * value / max(values.values()), 1)
        color = "#2f7ed8" if system == OWN else "#b6bfc9"
        yield f'<text x="{LABELS - 6}" y="{y + 12}" text-anchor="end">{escape(system)}</text>'
        yield f'<rect x="{LABELS}" y="{y}" width="{width}" height="16" fill="{color}"/>'
        yield f'<text x="{LABELS + width + 5:.1f}" y="{y + 12}">{times[system]}</text>'


def chart(rows: Sequence[Row]) -> str:
    """Return an SVG image with a panel for each row, in two columns."""
    width = 2 * PANEL_WIDTH
    panel_height = PANEL_MARGINS + LINE * max(len(row.cells) for row in rows)
    height = CAPTION_HEIGHT + panel_height * ((len(rows) + 1) // 2)
    parts = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" '
            'font-family="sans-serif" font-size="12" fill="#1f2933">'
        ),
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="12" y="22" fill="#616e7c">{CAPTION}</text>',
    ]
    for number, row in enumerate(rows):
        x = number % 2 * PANEL_WIDTH
        y = CAPTION_HEIGHT + number // 2 * panel_height
        parts += [f'<g transform="translate({x} {y})">', *draw(row), "</g>"]
    return "\n".join([*parts, "</svg>", ""])


def main(page: Path = PAGE, image: Path = CHART, readme: Path = README) -> None:
    text = page.read_text("utf-8")
    image.write_text(chart(read_rows(text)), "utf-8")
    before, _, rest = readme.read_text("utf-8").partition(MARK)
    readme.write_text(before + table(text) + rest.partition(report.END)[2], "utf-8")


if __name__ == "__main__":
    main()
