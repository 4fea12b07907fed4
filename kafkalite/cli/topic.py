"""`kafkalite topic`: create, list, describe, alter, repartition, trim, delete."""

import sys
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

import rich_click as click

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.advance import advancing
from kafkalite.cli.app import CommandFailedError, LazyGroup, examples, fail, show_error
from kafkalite.cli.options import (
    complete_topic,
    connect,
    get_topic,
    json_option,
    open_store,
    settings_option,
    store_argument,
    store_or_cluster_argument,
)
from kafkalite.cli.position import Place, PlaceType, bounds_of, offsets_at

topics_argument = click.argument(
    "names", nargs=-1, required=True, metavar="TOPIC...", shell_complete=complete_topic
)  # fmt: skip


@click.group(cls=LazyGroup, epilog=examples("kafkalite topic create shop.klite orders -p 3"))
def topic() -> None:
    """Create, list, describe, alter, repartition, trim and delete topics."""


@topic.command(
    epilog=examples(
        "kafkalite topic create shop.klite orders refunds -p 3",
        "kafkalite topic create audit/ log --durability interval",
        "kafkalite topic create shop.klite prices -c max.message.bytes=65536 -c compression.type=zstd",
    )
)
@store_or_cluster_argument
@topics_argument
@click.option(
    "-p", "--partitions", type=click.IntRange(1), metavar="N",
    help="Partitions of each topic. Without it one, until a program asks for more while the topic is empty.",
)  # fmt: skip
@settings_option
@click.option("--if-not-exists", is_flag=True, help="Keep existing topics as they are; otherwise they are an error.")
@click.option(
    "--durability", type=click.Choice(["commit", "interval", "none"]),
    help="The store's durability, if this command creates it. The default is commit.",
)  # fmt: skip
@json_option
def create(
    store: str,
    names: Sequence[str],
    *,
    partitions: int | None,
    settings: dict[str, str],
    if_not_exists: bool,
    durability: Any,
    as_json: bool,
) -> None:
    """Create topics, and the store if it is missing.

    Records are kept without limit unless retention.ms or retention.bytes are set.
    """
    with connect(store, durability=durability) as opened:
        there = set(opened.topics())

        def one(name: str) -> str:
            if name in there and not if_not_exists:
                raise CommandFailedError(f"topic {name!r} exists: choose another name, or add --if-not-exists")
            if name in there:
                return "exists"
            opened.topic(name, partitions=partitions, config=settings)
            return "created"

        _each(names, one, as_json=as_json)


@topic.command("list", epilog=examples("kafkalite topic list shop.klite", "kafkalite topic list shop.klite --json"))
@store_or_cluster_argument
@click.option("--match", metavar="PATTERN", default="*", help="Only names that match, such as 'order*'.")
@json_option
def list_(store: str, *, match: str, as_json: bool) -> None:
    """List the topics of a store, with partitions and records."""
    with open_store(store) as opened:
        found = [get_topic(opened, name) for name in opened.topics() if fnmatchcase(name, match)]
        rows = [(each.name, each.partition_count, records_of(each)) for each in found]
    if as_json:
        for name, partitions, records in rows:
            output.print_json({"topic": name, "partitions": partitions, "records": records})
    elif rows or not output.is_terminal():
        output.print_table(["TOPIC", "PARTITIONS", "RECORDS"], rows, right=["PARTITIONS", "RECORDS"])
    else:
        output.note("there are no topics")


def records_of(found: kafkalite.Topic[Any, Any]) -> int:
    """How many offsets a topic's partitions have."""
    return sum(end - first for first, end in bounds_of(found).values())


@topic.command(
    epilog=examples("kafkalite topic describe shop.klite orders", "kafkalite topic describe shop.klite orders --json")
)
@store_or_cluster_argument
@click.argument("names", nargs=-1, metavar="[TOPIC]...", shell_complete=complete_topic)
@json_option
def describe(store: str, names: Sequence[str], *, as_json: bool) -> None:
    """Show topics, or all, with their settings, and each partition's offsets."""
    failed = 0
    with open_store(store) as opened:
        for name in dict.fromkeys(names or opened.topics()):
            try:
                found = get_topic(opened, name)
            except CommandFailedError as error:
                show_error(error)
                failed += 1
                continue
            bounds = bounds_of(found)
            if as_json:
                output.print_json(_described(found, bounds))
            else:
                _print_topic(found, bounds)
    if failed:
        fail()


def _described(found: kafkalite.Topic[Any, Any], bounds: Mapping[int, tuple[int, int]]) -> dict[str, Any]:
    return {
        "topic": found.name,
        "settings": found.settings,
        "partitions": [
            {"partition": partition, "beginning_offset": first, "end_offset": end, "records": end - first}
            for partition, (first, end) in bounds.items()
        ],
    }


def _in_kafkas_words(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _print_topic(found: kafkalite.Topic[Any, Any], bounds: Mapping[int, tuple[int, int]]) -> None:
    records = sum(end - first for first, end in bounds.values())
    output.print_facts({"topic": found.name, "partitions": len(bounds), "records": records})
    output.print_heading("settings")
    settings = sorted(found.settings.items())
    output.print_facts({name.replace("_", "."): _in_kafkas_words(value) for name, value in settings})
    output.print_heading("partitions")
    columns = ["PARTITION", "BEGINNING OFFSET", "END OFFSET", "RECORDS"]
    rows = [(str(number), str(first), str(end), end - first) for number, (first, end) in bounds.items()]
    output.print_table(columns, rows, right=columns)


@topic.command(
    epilog=examples(
        "kafkalite topic alter shop.klite orders -c retention.ms=604800000 -c compression.type=zstd",
        "kafkalite topic alter shop.klite orders --partitions 6",
    )
)
@store_or_cluster_argument
@topics_argument
@click.option(
    "-p", "--partitions", type=click.IntRange(1), metavar="N", help="The new number of partitions, more than there are."
)  # fmt: skip
@settings_option
@json_option
def alter(store: str, names: Sequence[str], *, partitions: int | None, settings: dict[str, str], as_json: bool) -> None:
    """Change settings of topics, or add partitions, for everybody who has the store open.

    Partitions are only ever added. Keys are then spread over all of them: later records of a key may go to another
    partition than its earlier ones. `kafkalite topic repartition` keeps them together.
    """
    if not settings and partitions is None:
        raise click.UsageError(
            "there is nothing to change: add -c NAME=VALUE, such as -c retention.ms=604800000, or --partitions N"
        )
    with open_store(store, write=True) as opened:

        def one(name: str) -> str:
            get_topic(opened, name).alter(partitions=partitions, config=settings)
            return "altered"

        _each(names, one, as_json=as_json)


@topic.command(epilog=examples("kafkalite topic repartition shop.klite orders --partitions 12"))
@store_argument
@topics_argument
@click.option(
    "-p", "--partitions", type=click.IntRange(1), metavar="N", required=True,
    help="Have so many in all: more than there are.",
)  # fmt: skip
@json_option
def repartition(store: str, names: Sequence[str], *, partitions: int, as_json: bool) -> None:
    """Give topics more partitions, and keep the order of each key, unlike `alter --partitions`.

    Copies the records while programs go on writing and reading, and changes over at the end. Offsets are others then.
    Consumer groups go on where they were. The copy takes as much disk space as the topic. Interrupted, it has changed
    nothing, and the same command goes on. Stop the Kafka clients of a served store before.
    """
    with open_store(store, write=True) as opened:

        def one(name: str) -> str:
            with advancing(f"repartitioning {name}", "items") as tell:
                get_topic(opened, name).repartition(partitions, progress=tell)
            return output.plural(partitions, "partition")

        _each(names, one, as_json=as_json)


@topic.command(
    epilog=examples(
        "kafkalite topic trim shop.klite orders --before @-7d",
        "kafkalite topic trim shop.klite orders --before 1000 -p 0 --yes",
    )
)
@store_or_cluster_argument
@topics_argument
@click.option(
    "--before", "place", type=PlaceType(), required=True, metavar="WHERE",
    help="The first record to keep: earliest, latest, an offset, -N (the last N), a time such as @-7d.",
)  # fmt: skip
@click.option(
    "-p", "--partition", "partitions", type=click.IntRange(min=0), multiple=True, metavar="N",
    help="Only this partition. May be repeated.",
)  # fmt: skip
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
@json_option
def trim(
    store: str, names: Sequence[str], *, place: Place, partitions: Sequence[int], yes: bool, as_json: bool
) -> None:
    """Delete the oldest records of topics, and free their disk space. On a terminal, ask first."""
    with open_store(store, write=True) as opened:

        def one(name: str) -> str:
            found = get_topic(opened, name)
            before, bounds = offsets_at(found, place, partitions), bounds_of(found)
            records = sum(max(0, offset - bounds[partition][0]) for partition, offset in before.items())
            question = f"Delete the oldest {output.plural(records, 'record')} of topic {name!r}?"
            if not yes and is_asked() and not click.confirm(question, err=True):
                return "kept"
            found.delete_records(before)
            return f"{output.plural(records, 'record')} deleted"

        _each(names, one, as_json=as_json)


@topic.command(
    epilog=examples("kafkalite topic delete shop.klite refunds", "kafkalite topic delete shop.klite old-1 --yes")
)
@store_or_cluster_argument
@topics_argument
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
@json_option
def delete(store: str, names: Sequence[str], *, yes: bool, as_json: bool) -> None:
    """Delete topics and all their records. On a terminal, ask first."""
    with open_store(store, write=True) as opened:

        def one(name: str) -> str:
            records = records_of(get_topic(opened, name))
            question = f"Delete topic {name!r} and its {output.plural(records, 'record')}?"
            if not yes and is_asked() and not click.confirm(question, err=True):
                return "kept"
            opened.delete_topic(name)
            return "deleted"

        _each(names, one, as_json=as_json)


def is_asked() -> bool:
    """Whether a person can answer a question."""
    return sys.stdin.isatty()


def _each(names: Sequence[str], do: Any, *, as_json: bool) -> None:
    """Call `do` for each topic and print its result. Report topics that fail, and fail at the end."""
    failed = 0
    for name in dict.fromkeys(names):
        try:
            done = do(name)
        except (kafkalite.KafkaliteError, CommandFailedError) as error:
            show_error(error)
            failed += 1
            continue
        if as_json:
            output.print_json({"topic": name, "result": done})
        else:
            output.console().print(f"{name}: {done}", markup=False)
    if failed:
        fail()
