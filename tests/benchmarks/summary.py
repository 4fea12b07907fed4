"""`python -m tests.benchmarks.summary` draws the chart and writes the README's table.

It measures nothing. Both repeat the table that `overview` has written into `docs/benchmarks.md`, so the three cannot
disagree.
"""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple
from xml.sax.saxutils import escape

from tests.benchmarks import overview, report
from tests.benchmarks.measuring import PROJECT

PAGE: Final = PROJECT / "docs" / "benchmarks.md"
CHART: Final = PROJECT / "docs" / "images" / "benchmarks.svg"
README: Final = PROJECT / "README.md"
MARK: Final = "<!-- summary: `python -m tests.benchmarks.summary` writes what follows -->"
OWN: Final = "kafkalite"
CAPTION: Final = "Elapsed time: lower is better. Each panel has its own scale."


class Row(NamedTuple):
    """A row of the overview. `cells` has each measured system's time, and a peer's ratio: "250 µs (0.80)"."""

    title: str
    cells: dict[str, str]


def read_rows(page: str) -> list[Row]:
    section = page.partition(overview.MARK)[2].partition(report.END)[0]
    lines = [[cell.strip() for cell in line.split("|")[1:-1]] for line in re.findall(r"(?m)^\|.*", section)]
    (_, *systems), _rule, *body = lines

    rows = []
    for title, *cells in body:
        measured = {system: cell for system, cell in zip(systems, cells, strict=True) if cell != report.NOTHING}
        rows.append(Row(title, measured))
    return rows


def table(rows: Sequence[Row]) -> str:
    """Return the README's table, between its marks."""
    lines = [f"| {report.HEADING} | {OWN} | Alternatives (kafkalite / alternative) |", "|---|---:|---|"]
    for row in rows:
        alternatives = "; ".join(f"{system} {cell}" for system, cell in row.cells.items() if system != OWN)
        lines.append(f"| {row.title} | {row.cells[OWN]} | {alternatives} |")
    return "\n".join([MARK, "", *lines, "", report.END])


PANEL_WIDTH = 410
PANEL_HEIGHT = 112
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
    height = CAPTION_HEIGHT + PANEL_HEIGHT * ((len(rows) + 1) // 2)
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
        y = CAPTION_HEIGHT + number // 2 * PANEL_HEIGHT
        parts += [f'<g transform="translate({x} {y})">', *draw(row), "</g>"]
    return "\n".join([*parts, "</svg>", ""])


def main(page: Path = PAGE, image: Path = CHART, readme: Path = README) -> None:
    rows = read_rows(page.read_text("utf-8"))
    image.write_text(chart(rows), "utf-8")
    before, _, rest = readme.read_text("utf-8").partition(MARK)
    readme.write_text(before + table(rows) + rest.partition(report.END)[2], "utf-8")


if __name__ == "__main__":
    main()
