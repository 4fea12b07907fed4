"""`kafkalite topic`: create, list, describe, scheduled, cancel, alter, repartition, trim, delete."""

import json
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from functools import partial
from itertools import islice
from typing import Any, Final

import rich_click as click

import kafkalite
from kafkalite.cli import counts, disk_report, output
from kafkalite.cli.app import CommandFailedError, LazyGroup, examples, fail
from kafkalite.cli.decoding import readable, stored_key
from kafkalite.cli.options import (
    complete_topic,
    connect,
    get_topic,
    json_option,
    open_store,
    partitions_option,
    settings_option,
    store_argument,
    store_or_url_argument,
)
from kafkalite.cli.position import PositionSpec, PositionType, offsets_at
from kafkalite.cli.progress_bar import progress_callback
from kafkalite.console import diagnosis
from kafkalite.stats import PartitionStats

SHOWN_SCHEDULED: Final = 20

topics_argument = click.argument("names", nargs=-1, required=True, metavar="TOPIC...", shell_complete=complete_topic)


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
@store_or_url_argument
@topics_argument
@click.option(
    "-p",
    "--partitions",
    type=click.IntRange(1),
    metavar="N",
    help="The number of partitions of each topic. Without this option, a topic has one, but an application that "
    "requests more gets them while the topic is still empty.",
)
@settings_option
@click.option("--if-not-exists", is_flag=True, help="Skip existing topics instead of failing.")
@click.option(
    "--durability",
    type=click.Choice(["commit", "interval", "none"]),
    help="When the store flushes records to disk, if this command creates it: before each acknowledgement (commit, the "
    "default), within about a second (interval), or only on request and on closing (none).",
)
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

    Records are retained forever unless retention.ms or retention.bytes is set.
    """
    with connect(store, durability=durability) as opened:
        existing = set(opened.topics())

        def create_topic(name: str) -> str:
            if name in existing and not if_not_exists:
                raise CommandFailedError(f"topic {name!r} exists: choose another name, or add --if-not-exists")
            if name in existing:
                return "exists"
            opened.topic(name, partitions=partitions, config=settings)
            return "created"

        run_each(names, create_topic, as_json=as_json)


@topic.command("list", epilog=examples("kafkalite topic list shop.klite", "kafkalite topic list shop.klite --json"))
@store_or_url_argument
@click.option("--match", metavar="PATTERN", default="*", help="Only names that match, such as 'order*'.")
@json_option
def list_(store: str, *, match: str, as_json: bool) -> None:
    """List the topics of a store, with their partition and record counts, and their disk space.

    The disk space of the whole store is printed after the list, as in `kafkalite info`. If the output is piped, that
    line goes to standard error.

    On Apache Kafka, and for a local store with very many batches, offsets are counted instead of records. Apache Kafka
    reports no sizes.
    """
    is_in_use = disk_report.is_in_use(store)
    with open_store(store) as opened:
        usage = disk_report.measure(opened, is_in_use=is_in_use)
        names = [name for name in opened.topics() if fnmatchcase(name, match)]
        topics = counts.by_topic(counts.partitions_of(opened, names))
    if as_json:
        for topic_json in counts.topics_as_json(topics, usage):
            output.print_json(topic_json)
        return

    if topics or not output.is_terminal():
        counts.print_topics(topics, usage)
    else:
        output.print_message("there are no topics")
    if usage and output.is_terminal():
        disk_report.print_parts(usage, store)
    elif usage:
        disk_report.print_summary(usage, store)


@topic.command(
    epilog=examples("kafkalite topic describe shop.klite orders", "kafkalite topic describe shop.klite orders --json")
)
@store_or_url_argument
@click.argument("names", nargs=-1, metavar="[TOPIC]...", shell_complete=complete_topic)
@click.option("-a", "--all", "shows_all", is_flag=True, help="Also show the settings that have their default value.")
@json_option
def describe(store: str, names: Sequence[str], *, shows_all: bool, as_json: bool) -> None:
    """Show the offsets of the specified topics, or of all topics, and the settings that differ from the defaults.

    With --json, the output includes all settings.
    """
    with open_store(store) as opened:
        for name, handle in successes(names or opened.topics(), partial(get_topic, opened)):
            partitions = counts.partitions_of(opened, [name])
            if as_json:
                output.print_json(_described(handle, partitions))
            else:
                _print_topic(handle, partitions, shows_all=shows_all)


def _described(handle: kafkalite.Topic[Any, Any], partitions: Sequence[PartitionStats]) -> dict[str, Any]:
    return {
        "topic": handle.name,
        "settings": handle.settings,
        "partitions": [
            {
                "partition": partition.partition,
                "beginning_offset": partition.start_offset,
                "end_offset": partition.end_offset,
            }
            | counts.total([partition]).as_json()
            for partition in partitions
        ],
    }


def _print_topic(handle: kafkalite.Topic[Any, Any], partitions: Sequence[PartitionStats], *, shows_all: bool) -> None:
    total = counts.total(partitions)
    unit = "offsets" if total.records is None else "records"
    output.print_fields({"topic": handle.name, "partitions": total.partitions, unit: getattr(total, unit)})

    output.print_heading("settings")
    settings = handle.describe_settings()
    shown = {setting.name: setting.value for setting in settings if shows_all or setting.value != setting.default}
    if not shows_all:
        shown[f"{len(settings) - len(shown)} others"] = "default (--all shows them)"
    output.print_fields(shown)

    output.print_heading("partitions")
    columns = ["PARTITION", "BEGINNING OFFSET", "END OFFSET", unit.upper()]
    rows = []
    for partition in partitions:
        amount = getattr(counts.total([partition]), unit)
        rows.append((str(partition.partition), str(partition.start_offset), str(partition.end_offset), amount))
    output.print_table(columns, rows, right=columns)


@topic.command(
    epilog=examples("kafkalite topic scheduled shop.klite mails", "kafkalite topic scheduled shop.klite mails --count")
)
@store_or_url_argument
@click.argument("name", metavar="TOPIC", shell_complete=complete_topic)
@click.option(
    "-n",
    "--limit",
    type=click.IntRange(1),
    metavar="N",
    help="List at most N records. The default is 20, or all with --json.",
)
@click.option("--count", "is_count", is_flag=True, help="Print only the number of scheduled records.")
@json_option
def scheduled(store: str, name: str, *, limit: int | None, is_count: bool, as_json: bool) -> None:
    """List the records that are waiting for their due time, the earliest first."""
    with open_store(store) as opened:
        handle = get_topic(opened, name)
        formats = handle.formats
        if is_count:
            output.print_json(handle.scheduled_count())
        elif as_json:
            _print_scheduled_json(handle, formats, limit)
        else:
            _print_scheduled_table(handle, formats, limit or SHOWN_SCHEDULED)


def _print_scheduled_json(handle: kafkalite.Topic[Any, Any], formats: tuple[str, str], limit: int | None) -> None:
    key_format, value_format = formats
    for record in islice(handle.scheduled(), limit):
        headers = [{"key": name} | output.json_member("value", value) for name, value in record.headers]
        members = {
            "topic": handle.name,
            "partition": record.partition,
            "deliver_at_ms": record.deliver_at_ms,
            "timestamp_ms": record.timestamp_ms,
            **output.json_content(record.key, record.value),
            "headers": headers,
            **_decoded_member("key", key_format, record.key),
            **_decoded_member("value", value_format, record.value),
            "schedule_id": record.schedule_id,
        }
        output.print_json(members)


def _print_scheduled_table(handle: kafkalite.Topic[Any, Any], formats: tuple[str, str], limit: int) -> None:
    key_format, value_format = formats
    rows = []
    for record in islice(handle.scheduled(), limit):
        due = output.format_timestamp(record.deliver_at_ms)
        key = output.preview(readable(key_format, record.key))
        value = output.preview(readable(value_format, record.value))
        rows.append((record.schedule_id, due, str(record.partition), key, value))
    output.print_table(["ID", "DUE", "PARTITION", "KEY", "VALUE"], rows, right=["PARTITION"])

    total = handle.scheduled_count()
    if total > len(rows):
        output.print_message(f"the first {len(rows)} of {output.count(total)}: pass --limit or --json for more")


def _decoded_member(part: str, format_name: str, data: bytes | None) -> dict[str, Any]:
    """Return `key_decoded` or `value_decoded` for data in a binary format, as `consume --json` prints them."""
    text = readable(format_name, data)
    if text is None or text is data:
        return {}
    return {f"{part}_decoded": json.loads(text)}


@topic.command(epilog=examples("kafkalite topic cancel shop.klite mails 03bb2cc3d800a1f07c52e96b40d3185e"))
@store_or_url_argument
@click.argument("name", metavar="TOPIC", shell_complete=complete_topic)
@click.argument("schedule_ids", metavar="ID...", nargs=-1, required=True)
@json_option
def cancel(store: str, name: str, schedule_ids: Sequence[str], *, as_json: bool) -> None:
    """Cancel scheduled records, by the ids that `kafkalite topic scheduled` lists. Fails if one is not scheduled."""
    with open_store(store, write=True) as opened:
        handle = get_topic(opened, name)

        def cancel_record(schedule_id: str) -> str:
            if not handle.cancel(schedule_id):
                raise CommandFailedError(
                    f"{schedule_id} is not scheduled in {name!r}: it may have been delivered or canceled"
                )
            return "canceled"

        run_each(schedule_ids, cancel_record, as_json=as_json, field="schedule_id")


@topic.command(
    epilog=examples(
        "kafkalite topic alter shop.klite orders -c retention.ms=604800000 -c compression.type=zstd",
        "kafkalite topic alter shop.klite orders --partitions 6",
    )
)
@store_or_url_argument
@topics_argument
@click.option("-p", "--partitions", type=click.IntRange(1), metavar="N", help="The new, larger number of partitions.")
@settings_option
@json_option
def alter(store: str, names: Sequence[str], *, partitions: int | None, settings: dict[str, str], as_json: bool) -> None:
    """Change topic settings or add partitions. The change applies to all clients.

    Partitions can only be added. Keys are then spread over all of them, so new records of a key may go to a different
    partition than its old ones. `kafkalite topic repartition` keeps them together.
    """
    if not settings and partitions is None:
        raise click.UsageError(
            "there is nothing to change: add -c NAME=VALUE, such as -c retention.ms=604800000, or --partitions N"
        )
    with open_store(store, write=True) as opened:

        def alter_topic(name: str) -> str:
            get_topic(opened, name).alter(partitions=partitions, config=settings)
            return "altered"

        run_each(names, alter_topic, as_json=as_json)


@topic.command(epilog=examples("kafkalite topic repartition shop.klite orders --partitions 12"))
@store_argument
@topics_argument
@click.option(
    "-p",
    "--partitions",
    type=click.IntRange(1),
    metavar="N",
    required=True,
    help="The new number of partitions, larger or smaller.",
)
@json_option
def repartition(store: str, names: Sequence[str], *, partitions: int, as_json: bool) -> None:
    """Change the number of partitions, and keep the order of each key. No process may have the store open.

    Copies the records by key, which needs at least as much disk space as the topic. Records get new offsets. Groups
    must have caught up, and continue with the next new record. If the command is interrupted, the store has either the
    old topic or the new one.

    A key's partition is chosen by its murmur2 hash, as in Kafka's Java client. Producers that are based on librdkafka,
    such as confluent-kafka, need partitioner=murmur2_random to choose the same partition.
    """
    from kafkalite.cli.service import showing_log  # noqa: PLC0415  (slow to import)

    def repartition_topic(name: str) -> str:
        log = showing_log("WARNING")
        with log, progress_callback(f"repartitioning {name}", "items") as on_progress:
            kafkalite.repartition(store, name, partitions, progress=on_progress)
        return output.plural(partitions, "partition")

    run_each(names, repartition_topic, as_json=as_json)


@topic.command(
    epilog=examples(
        "kafkalite topic trim shop.klite orders --before @-7d",
        "kafkalite topic trim shop.klite orders --before 1000 -p 0 --yes",
    )
)
@store_or_url_argument
@topics_argument
@click.option(
    "--before",
    "position",
    type=PositionType(),
    required=True,
    metavar="WHERE",
    help="The first record to keep: earliest, latest, an offset, -N (the last N), a time such as @-7d.",
)
@partitions_option(help="Only this partition. May be repeated.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
def trim(
    store: str, names: Sequence[str], *, position: PositionSpec, partitions: Sequence[int], yes: bool, as_json: bool
) -> None:
    """Delete the oldest records of topics, and free their disk space. On a terminal, this asks for confirmation."""
    with open_store(store, write=True) as opened:

        def trim_topic(name: str) -> str:
            handle = get_topic(opened, name)
            before = offsets_at(handle, position, partitions)
            trimmed = [partition for partition in counts.partitions_of(opened, [name]) if partition.partition in before]
            offsets = sum(max(0, before[partition.partition] - partition.start_offset) for partition in trimmed)
            total = counts.total(trimmed)
            # Offsets are records only where no record between them has been removed.
            amount = output.plural(offsets, "record" if total.records == total.offsets else "offset")
            if warning := diagnosis.resend_warning_for_topic(opened, name):
                output.print_message(warning)
            if not is_confirmed(f"Delete the oldest {amount} of topic {name!r}?", yes=yes):
                return "kept"
            handle.delete_records(before)
            return f"{amount} deleted"

        run_each(names, trim_topic, as_json=as_json)


@topic.command("delete-key", epilog=examples("kafkalite topic delete-key shop.klite orders --key alice"))
@store_or_url_argument
@topics_argument
@click.option("-k", "--key", required=True, metavar="KEY", help="The key to delete, as `consume` prints it.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
def delete_key(store: str, names: Sequence[str], key: str, *, yes: bool, as_json: bool) -> None:
    """Delete all records of a key, including scheduled ones and automatic dead letters.

    On a terminal, this asks for confirmation. The topics need key.index=true.
    The bytes stay in the store's files until `kafkalite compact --purge`.
    """
    with open_store(store, write=True) as opened:

        def delete_from_topic(name: str) -> str:
            handle = get_topic(opened, name)
            if not is_confirmed(f"Delete all records of key {key!r} in topic {name!r}?", yes=yes):
                return "kept"
            deleted_count = handle.delete_key(stored_key(handle, key))
            return f"{output.plural(deleted_count, 'record')} deleted"

        run_each(names, delete_from_topic, as_json=as_json)


@topic.command(
    epilog=examples("kafkalite topic delete shop.klite refunds", "kafkalite topic delete shop.klite old-1 --yes")
)
@store_or_url_argument
@topics_argument
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
def delete(store: str, names: Sequence[str], *, yes: bool, as_json: bool) -> None:
    """Delete topics and all their records. On a terminal, this asks for confirmation."""
    with open_store(store, write=True) as opened:

        def delete_topic(name: str) -> str:
            get_topic(opened, name)
            if warning := diagnosis.resend_warning_for_topic(opened, name):
                output.print_message(warning)
            if not yes and is_interactive():
                total = counts.total(counts.partitions_of(opened, [name]))
                if not click.confirm(f"Delete topic {name!r} and its {total}?", err=True):
                    return "kept"
            opened.delete_topic(name)
            return "deleted"

        run_each(names, delete_topic, as_json=as_json)


def is_interactive() -> bool:
    """Return whether a user can answer a prompt."""
    return sys.stdin.isatty()


def is_confirmed(question: str, *, yes: bool) -> bool:
    """Ask for confirmation, unless `--yes` was passed or nobody can answer."""
    if yes or not is_interactive():
        return True
    return click.confirm(question, err=True)


def successes[T](names: Iterable[str], action: Callable[[str], T]) -> Iterator[tuple[str, T]]:
    """Yield each name with the result of `action`. Report those that fail, and fail at the end."""
    failed = 0
    for name in dict.fromkeys(names):
        try:
            yield name, action(name)
        except (kafkalite.KafkaliteError, CommandFailedError) as error:
            output.print_error(error)
            failed += 1
    if failed:
        fail()


def run_each(names: Sequence[str], action: Callable[[str], str], *, as_json: bool, field: str = "topic") -> None:
    """Like `successes`, and print the results."""
    for name, result in successes(names, action):
        if as_json:
            output.print_json({field: name, "result": result})
        else:
            output.print_line(f"{name}: {result}")
