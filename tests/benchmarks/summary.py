"""`python -m tests.benchmarks.summary` draws the chart and writes the README's table.

It measures nothing. Both repeat rows of `docs/benchmarks.md`, so the three cannot disagree.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple
from xml.sax.saxutils import escape

from tests.benchmarks import jobs, report, server
from tests.benchmarks.experiments import PROJECT

PAGE: Final = PROJECT / "docs" / "benchmarks.md"
CHART: Final = PROJECT / "docs" / "images" / "benchmarks.svg"
README: Final = PROJECT / "README.md"
MARK: Final = "<!-- summary: `python -m tests.benchmarks.summary` writes what follows -->"
OWN: Final = "kafkalite"


class Panel(NamedTuple):
    """A row of the table that follows `mark`, with the peers to show."""

    title: str
    unit: str
    mark: str
    row: str
    peers: tuple[str, ...]


LOGS: Final = ("SQLite", "Redis Streams")
HUEY: Final = ("huey on SQLite",)
PANELS: Final = (
    Panel("Append one record, flushed", "µs", report.BEGIN, "append one record, flushed", LOGS),
    Panel("Append one record, unflushed", "µs", report.BEGIN, "append one record, unflushed", LOGS),
    Panel("Append from 4 processes, flushed", "records/s", report.BEGIN, "4 processes append", LOGS),
    Panel("Enqueue a task with a result, flushed", "tasks/s", jobs.TASKS_MARK, "flushed: enqueue", HUEY),
    Panel("Run such tasks in 2 workers", "tasks/s", jobs.TASKS_MARK, "flushed: drain", HUEY),
    Panel("From enqueue to start, when idle", "ms", jobs.TASKS_MARK, "flushed: enqueue to start, median", HUEY),
    Panel("Run jobs without results in 2 workers", "jobs/s", jobs.MARK, "flushed: drain", (*HUEY, "Celery on Redis")),
    Panel("Send one record to a broker, flushed", "µs", server.MARK, "flushed: one record ack", ("Apache Kafka",)),
)


def measurements(page: str, panel: Panel) -> dict[str, str]:
    """Return the panel's numbers by system, as the page writes them."""
    section = page.partition(panel.mark)[2].partition(report.END)[0]
    headings, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in re.findall(r"(?m)^\|.*", section))
    cells = dict(zip(headings, next(row for row in rows if row[0].startswith(panel.row)), strict=True))
    return {name: cells[name].split()[0] for name in (OWN, *panel.peers)}


def table(page: str) -> str:
    """Return the README's table, between its marks."""
    lines = ["| | kafkalite | Alternatives |", "|---|---:|---|"]
    for panel in PANELS:
        (_, own), *peers = ((name, f"{value} {panel.unit}") for name, value in measurements(page, panel).items())
        lines.append(f"| {panel.title} | {own} | {'; '.join(f'{name} {value}' for name, value in peers)} |")
    return "\n".join([MARK, "", *lines, "", report.END])


PANEL_WIDTH = 410
PANEL_HEIGHT = 112
LABELS = 118
BARS = 190
LINE = 22


def draw(panel: Panel, found: dict[str, str]) -> Iterator[str]:
    """Yield a title, and a bar for each system on a linear axis that starts at zero."""
    values = {name: float(value.replace(",", "")) for name, value in found.items()}
    direction = "higher" if panel.unit.endswith("/s") else "lower"
    yield (
        f'<text x="12" y="24" font-weight="bold">{escape(panel.title)} '
        f'<tspan font-weight="normal" font-size="11" fill="#616e7c">({direction} is better)</tspan></text>'
    )
    for number, (name, value) in enumerate(values.items()):
        y = 36 + LINE * number
        width = round(BARS * value / max(values.values()), 1)
        color = "#2f7ed8" if name == OWN else "#b6bfc9"
        yield f'<text x="{LABELS - 6}" y="{y + 12}" text-anchor="end">{escape(name)}</text>'
        yield f'<rect x="{LABELS}" y="{y}" width="{width}" height="16" fill="{color}"/>'
        yield f'<text x="{LABELS + width + 5:.1f}" y="{y + 12}">{found[name]} {panel.unit}</text>'


def chart(page: str) -> str:
    """Return an SVG image with the panels in two columns."""
    width = 2 * PANEL_WIDTH
    height = PANEL_HEIGHT * ((len(PANELS) + 1) // 2)
    parts = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" '
            'font-family="sans-serif" font-size="12" fill="#1f2933">'
        ),
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for number, panel in enumerate(PANELS):
        parts.append(f'<g transform="translate({number % 2 * PANEL_WIDTH} {number // 2 * PANEL_HEIGHT})">')
        parts += [*draw(panel, measurements(page, panel)), "</g>"]
    return "\n".join([*parts, "</svg>", ""])


def main(page: Path = PAGE, image: Path = CHART, readme: Path = README) -> None:
    text = page.read_text("utf-8")
    image.write_text(chart(text), "utf-8")
    before, _, rest = readme.read_text("utf-8").partition(MARK)
    readme.write_text(before + table(text) + rest.partition(report.END)[2], "utf-8")


if __name__ == "__main__":
    main()
