"""`kafkalite copy`: copy topics from one store to another."""

import rich_click as click

import kafkalite
from kafkalite.cli.advance import advancing
from kafkalite.cli.app import examples
from kafkalite.cli.options import is_url, json_option
from kafkalite.cli.output import note, plural, print_json, print_table, size


@click.command(
    epilog=examples(
        "kafkalite copy shop.klite shop/",
        "kafkalite copy shop.klite small.klite -t 'orders-*' -t users --exclude '*-test'",
        "kafkalite copy shop.klite archive.klite --regex -t 'orders-[0-9]+'",
        "kafkalite copy monday.klite week.klite --append -t orders",
    )
)
@click.argument("source", type=click.Path())
@click.argument("target", type=click.Path())
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    metavar="PATTERN",
    help="Topics to copy: a name, or a shell pattern in quotes. May be repeated; the default is all topics.",
)
@click.option("-x", "--exclude", multiple=True, metavar="PATTERN", help="Topics to exclude. May be repeated.")
@click.option("--regex", is_flag=True, help="Patterns are regular expressions for whole names.")
@click.option(
    "--append",
    is_flag=True,
    help="Append to topics that TARGET already has. Records get new offsets. An interrupted copy keeps what it "
    "appended, and repeating the command appends everything again.",
)
@json_option
def copy(
    source: str,
    target: str,
    *,
    topics: tuple[str, ...],
    exclude: tuple[str, ...],
    regex: bool,
    append: bool,
    as_json: bool,
) -> None:
    """Copy topics of the store SOURCE into the store TARGET, which is created if it is missing. Both may be in use.

    Records keep their bytes, headers, timestamps and offsets; topics keep their settings. All topics appear in TARGET
    atomically at the end. An interrupted copy shows none of them, and the same command resumes it. A topic that TARGET
    already has is refused, unless you pass --append. Internal topics are skipped; `kafkalite backup` copies
    everything.
    """  # fmt: skip
    if is_url(source) or is_url(target):
        raise click.UsageError("this command works on a store's files: use `kafkalite mirror` for kafka://HOST:PORT")
    patterns = topics or (".*" if regex else "*",)
    with advancing(f"copying {source}", "items") as on_progress:
        copied = kafkalite.copy_topics(
            source, target, patterns, exclude=exclude, regex=regex, append=append, progress=on_progress
        )
    if as_json:
        for topic in copied:
            print_json(topic._asdict())
        return
    rows = [(one.name, one.partitions, one.records, size(one.bytes)) for one in copied]
    print_table(("topic", "partitions", "records", "size"), rows, right=("partitions", "records", "size"))
    note(f"{plural(len(copied), 'topic')}, {plural(sum(one.records for one in copied), 'record')} to {target}")
