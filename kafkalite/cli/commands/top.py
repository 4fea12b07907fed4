"""`kafkalite top`: the activity of a store, as `top` shows it for a machine.

It samples the store periodically and compares each sample with the previous one. This shows the rates of all processes,
at no cost to them.

A *view* is the result of `console.activity.compare` for two samples, with the store's location and the time.
"""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from time import monotonic, sleep
from typing import Any, Final

import rich_click as click
from rich.console import Group
from rich.live import Live
from rich.text import Text

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.app import examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.options import json_option, open_store, store_or_url_argument
from kafkalite.console.activity import Sampler, compare
from kafkalite.runtime.log import printable

OTHER_LINES: Final = 10
"""Lines of a screen that do not belong to the two tables."""
TOPICS: Final = ("TOPIC", "PARTITIONS", "RECORDS", "SIZE", "RECORDS/S", "BYTES/S")
KAFKA_TOPICS: Final = ("TOPIC", "PARTITIONS", "OFFSETS", "OFFSETS/S")
"""Apache Kafka reports neither sizes nor record counts."""
GROUPS: Final = ("GROUP", "STATE", "MEMBERS", "LAG", "RECORDS/S")


@click.command(
    cls=StoreCommand,
    epilog=examples(
        "kafkalite top shop.klite", "kafkalite top shop.klite --once", "kafkalite top shop.klite --json --interval 10"
    ),
)
@store_or_url_argument
@click.option(
    "-i",
    "--interval",
    type=click.FloatRange(min=0.1),
    default=1.0,
    show_default=True,
    metavar="SECONDS",
    help="The refresh interval.",
)
@click.option("--once", is_flag=True, help="Print one view and exit.")
@json_option
def top(store: str, *, interval: float, once: bool, as_json: bool) -> None:
    """Monitor a store until Ctrl-C: appends, flushes, the cleaner, topics, groups and their lag.

    The busiest topics and the groups with the highest lag come first. In a pipe, each view is appended to the output.
    """
    with open_store(store) as opened:
        views = _views(opened, interval)
        if as_json or once or not output.is_terminal():
            for view in views:
                _print(view, as_json=as_json)
                if once:
                    return
        with Live(screen=True, auto_refresh=False) as live:
            for view in views:
                live.update(_drawn(view, (live.console.height - OTHER_LINES) // 2), refresh=True)


def _views(opened: kafkalite.Store, interval: float) -> Iterator[dict[str, Any]]:
    """Yield a view for each interval, forever."""
    sampler = Sampler(opened)
    before = sampler.sample(monotonic())
    while True:
        sleep(interval)
        now = sampler.sample(monotonic())
        yield {"store": opened.location, "time": datetime.now(UTC)} | compare(before, now)
        before = now


# Rendering


def _fields(view: Mapping[str, Any]) -> dict[str, str]:
    """Return the summary lines above the tables, by label. Without the store's statistics there are only two."""
    store = f"{view['store']}, {view['time']:%H:%M:%S} UTC"
    appends = f"{view['records_per_s']:,.0f} offsets/s"
    if view["bytes_per_s"] is not None:
        appends = f"{view['records_per_s']:,.0f} records/s, {output.size(view['bytes_per_s'])}/s"
    if "journal_bytes" not in view:
        return {"store": store, "appends": appends}

    flushes = f"{view['flushes_per_s']:,.0f} flushes/s"
    if view["flush_ms"] is not None:
        flushes += f" of {view['flush_ms']:.1f} ms"
    cleaner = "running (or a check or backup is)" if view["cleaning"] else "idle"
    size = output.size
    return {
        "store": store,
        "appends": appends,
        "commits": f"{view['commits_per_s']:,.0f} commits/s, {flushes}, {size(view['unpublished_bytes'])} waiting",
        "disk": f"journal {size(view['journal_bytes'])} in {output.plural(view['segments'], 'segment')}, "
        f"index {size(view['index_bytes'])}",
        "cleaner": f"{cleaner}, {view['removed_per_s']:,.0f} records/s removed",
    }


def _tables(view: Mapping[str, Any]) -> Iterator[tuple[str, tuple[str, ...], list[Any], tuple[str, ...]]]:
    """Yield the title, the columns, the rows and the numeric columns of each table."""
    columns = KAFKA_TOPICS if view["bytes_per_s"] is None else TOPICS
    topics = [_topic_row(topic, has_sizes=columns is TOPICS) for topic in view["topics"]]
    yield "topics", columns, topics, columns[1:]
    groups = [
        (group["group"], group["state"], group["members"], group["lag"], _rate(group)) for group in view["groups"]
    ]
    yield "groups", GROUPS, groups, GROUPS[2:]


def _topic_row(topic: Mapping[str, Any], *, has_sizes: bool) -> tuple[object, ...]:
    if not has_sizes:
        return topic["topic"], topic["partitions"], topic.get("offsets", 0), _rate(topic)
    size = output.size(topic["bytes"])
    size_per_s = output.size(topic["bytes_per_s"])
    return topic["topic"], topic["partitions"], topic["records"], size, _rate(topic), size_per_s


def _rate(row: Mapping[str, Any]) -> str:
    return f"{row['records_per_s']:,.0f}"


def _print(view: Mapping[str, Any], *, as_json: bool) -> None:
    if as_json:
        output.print_json(view)
    else:
        output.print_fields(_fields(view))
        for title, columns, rows, numbers in _tables(view):
            output.print_heading(title)
            output.print_table(columns, rows, right=numbers)
        output.print_line()
    output.flush()


def _drawn(view: Mapping[str, Any], max_rows: int) -> Group:
    """Draw a view, with at most `max_rows` rows in each table."""
    fields = [Text.assemble((name.ljust(9), "bold"), printable(text)) for name, text in _fields(view).items()]
    topics, groups = (
        output.table_of(columns, rows[:max_rows], right=right) for _, columns, rows, right in _tables(view)
    )
    return Group(*fields, "", topics, "", groups)
