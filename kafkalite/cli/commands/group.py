"""`kafkalite group`: list, describe, seek, config, delete."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import rich_click as click

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.app import LazyGroup, examples
from kafkalite.cli.commands.topic import is_confirmed, run_each, successes
from kafkalite.cli.options import (
    complete_names,
    complete_topic,
    get_topic,
    json_option,
    open_store,
    partitions_option,
    settings_option,
    store_or_url_argument,
)
from kafkalite.cli.position import PositionSpec, PositionType, offsets_at
from kafkalite.config import as_text
from kafkalite.console import diagnosis
from kafkalite.runtime.log import printable
from kafkalite.system import clock

complete_group = partial(complete_names, lambda opened: [info.group_id for info in opened.admin.groups()])


groups_argument = click.argument("names", nargs=-1, required=True, metavar="GROUP...", shell_complete=complete_group)


@click.group(cls=LazyGroup, epilog=examples("kafkalite group list shop.klite"))
def group() -> None:
    """List, describe, seek, configure and delete consumer groups and share groups."""


@group.command("list", epilog=examples("kafkalite group list shop.klite", "kafkalite group list shop.klite --json"))
@store_or_url_argument
@json_option
def list_(store: str, *, as_json: bool) -> None:
    """List the groups of a store: type, state, members and lag.

    The state is "Stalled" if records have waited for a minute without progress. `group describe` shows where.
    """
    with open_store(store) as opened:
        groups = opened.admin.groups()
    if as_json:
        for info in groups:
            fields = {"group": info.group_id, "type": info.type, "state": info.state, "stalled": info.is_stalled}
            output.print_json(fields | {"members": len(info.members), "lag": info.lag})
    elif groups or not output.is_terminal():
        rows = [(info.group_id, info.type, diagnosis.status(info), len(info.members), info.lag) for info in groups]
        output.print_table(["GROUP", "TYPE", "STATE", "MEMBERS", "LAG"], rows, right=["MEMBERS", "LAG"])
    else:
        output.print_message("there are no groups")


@group.command(
    epilog=examples(
        "kafkalite group describe -s shop.klite billing", "kafkalite group describe -s shop.klite billing --json"
    )
)
@store_or_url_argument
@click.argument("names", nargs=-1, metavar="[GROUP]...", shell_complete=complete_group)
@json_option
def describe(store: str, names: Sequence[str], *, as_json: bool) -> None:
    """Show the members and the progress of the specified groups, or of all groups.

    A consumer group has a committed offset in each partition, and a member that owns it. A share group has a start
    offset, before which all records are finished, and in-flight records, which members have acquired.

    The group's lag is the sum of the LAG column. A partition without a committed offset has no lag, as in Kafka.

    AGE is the age of the oldest unprocessed record. Hints say why a group is behind: it is stalled, it has no members,
    or a record is being retried. PID is the process id of a member, and is not shown for clients of a server.
    """
    with open_store(store) as opened:
        listed = {} if names else {info.group_id: info for info in opened.admin.groups()}
        for _, info in successes(names or listed, lambda name: listed.get(name) or opened.admin.groups(name)[0]):
            if as_json:
                output.print_json(_as_json(info))
            else:
                _print(info)


def _as_json(info: kafkalite.GroupInfo) -> dict[str, Any]:
    return {
        "group": info.group_id,
        "type": info.type,
        "state": info.state,
        "stalled": info.is_stalled,
        "hints": diagnosis.hints(info),
        "epoch": info.epoch,
        "assignor": info.assignor,
        "lag": info.lag,
        "members": [
            {
                "member": member.member_id,
                "client": member.client_id,
                "host": member.host,
                "pid": member.pid,
                "instance": member.instance_id,
                "epoch": member.epoch,
                "partitions": [f"{partition.topic}-{partition.partition}" for partition in member.partitions],
            }
            for member in info.members
        ],
        "partitions": [partition._asdict() | {"age_seconds": _age(partition)} for partition in info.partitions],
    }


def _age(partition: kafkalite.GroupPartition) -> float | None:
    return diagnosis.age_seconds(partition.oldest_timestamp_ms, clock.now_ms())


def _print(info: kafkalite.GroupInfo) -> None:
    state = diagnosis.status(info)
    fields = {"group": info.group_id, "type": info.type, "state": state, "epoch": info.epoch, "lag": info.lag}
    if info.assignor:
        fields["assignor"] = info.assignor
    output.print_fields(fields)

    if info.members:
        output.print_heading("members")
        _print_members(info.members)
    output.print_heading("partitions")
    _print_partitions(info)

    hints = diagnosis.hints(info)
    if hints:
        output.print_heading("hints")
        for hint in hints:
            output.print_line(printable(hint))


def _print_members(members: Sequence[kafkalite.GroupMember]) -> None:
    rows = []
    for member in members:
        # As a number, the PID would get a thousands separator.
        pid = None if member.pid is None else str(member.pid)
        names = (member.member_id, member.client_id, member.host, pid, member.instance_id)
        rows.append((*names, member.epoch, len(member.partitions)))

    columns = ["MEMBER", "CLIENT", "HOST", "PID", "INSTANCE", "EPOCH", "PARTITIONS"]
    output.print_table(columns, rows, right=["PID", "EPOCH", "PARTITIONS"])


def _print_partitions(info: kafkalite.GroupInfo) -> None:
    is_share = info.type == "Share"
    if is_share:
        columns = ["TOPIC", "PARTITION", "START", "END", "LAG", "IN-FLIGHT", "DELAYED", "AGE"]
    else:
        columns = ["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "AGE", "MEMBER"]

    rows = []
    for partition in info.partitions:
        seconds = _age(partition)
        age = None if seconds is None else output.format_duration(seconds)
        progress = (partition.topic, str(partition.partition), partition.committed, partition.end, partition.lag)
        details = (partition.in_flight, partition.delayed, age) if is_share else (age, partition.owner)
        rows.append((*progress, *details))

    numbers = [column for column in columns if column not in ("TOPIC", "MEMBER")]
    output.print_table(columns, rows, right=numbers)


@group.command(
    epilog=examples(
        "kafkalite group seek -s shop.klite billing -o earliest",
        "kafkalite group seek -s shop.klite billing -t orders -o @-1h",
        "kafkalite group seek -s shop.klite billing -t orders -p 2 -o 1500 --dry-run",
    )
)
@store_or_url_argument
@click.argument("name", metavar="GROUP", shell_complete=complete_group)
@click.option(
    "-o",
    "--offset",
    "position",
    type=PositionType(),
    required=True,
    metavar="WHERE",
    help="Where the group resumes: earliest, latest, an offset (42), the last ten (-10), a time (@2013-01-01T05:00, "
    "UTC), or a time before now (@-1h).",
)
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    metavar="TOPIC",
    shell_complete=complete_topic,
    help="Only this topic; otherwise all topics in which the group has offsets. May be repeated.",
)
@partitions_option(help="Only this partition. May be repeated.")
@click.option("--dry-run", is_flag=True, help="Print the changes without applying them.")
@json_option
def seek(
    store: str,
    name: str,
    *,
    position: PositionSpec,
    topics: Sequence[str],
    partitions: Sequence[int],
    dry_run: bool,
    as_json: bool,
) -> None:
    """Set the offsets of a group that has no members. With --topic, create a consumer group if it is missing.

    A share group restarts at these offsets: it delivers all later records, even those that were already processed.
    """
    with open_store(store, write=not dry_run) as opened:
        known = _known_offsets(opened, name, must_exist=not topics)
        new_offsets: dict[kafkalite.TopicPartition, int] = {}
        for topic in topics or sorted({partition.topic for partition in known}):
            offsets = offsets_at(get_topic(opened, topic), position, partitions)
            new_offsets |= {kafkalite.TopicPartition(topic, number): offset for number, offset in offsets.items()}
        if warning := diagnosis.resend_warning_for_group(opened, name):
            output.print_message(warning)
        if not dry_run:
            opened.admin.alter_offsets(name, new_offsets)

    rows = [
        (partition.topic, str(partition.partition), known.get(partition), offset)
        for partition, offset in sorted(new_offsets.items())
    ]
    if as_json:
        for topic, partition, before, offset in rows:
            output.print_json({"topic": topic, "partition": int(partition), "before": before, "offset": offset})
    else:
        columns = ["TOPIC", "PARTITION", "BEFORE", "OFFSET"]
        output.print_table(columns, rows, right=columns[1:])


def _known_offsets(
    opened: kafkalite.Store, name: str, *, must_exist: bool
) -> Mapping[kafkalite.TopicPartition, int | None]:
    """Return a group's committed offsets. A missing group has none, or raises if it `must_exist`."""
    try:
        (info,) = opened.admin.groups(name)
    except LookupError:
        if must_exist:
            raise
        return {}
    return {
        kafkalite.TopicPartition(partition.topic, partition.partition): partition.committed
        for partition in info.partitions
    }


@group.command(
    epilog=examples(
        "kafkalite group config -s shop.klite mailers",
        "kafkalite group config -s shop.klite mailers -c share.auto.offset.reset=latest",
        "kafkalite group config -s shop.klite mailers --reset share.auto.offset.reset",
    )
)
@store_or_url_argument
@click.argument("name", metavar="GROUP", shell_complete=complete_group)
@settings_option
@click.option("--reset", multiple=True, metavar="NAME", help="Restore the default of a setting. May be repeated.")
@json_option
def config(store: str, name: str, *, settings: dict[str, str], reset: Sequence[str], as_json: bool) -> None:
    """Show the settings that were set on a group, or change them with -c and --reset. The group need not exist yet."""
    if both := sorted(settings.keys() & set(reset)):
        raise click.UsageError(f"{both[0]} is both set and reset: remove one")

    changes = {**settings, **dict.fromkeys(reset)}
    with open_store(store, write=bool(changes)) as opened:
        if changes:
            opened.admin.alter_group(name, config=changes)
        current = dict(sorted(opened.admin.group_settings(name).items()))
    if as_json:
        output.print_json({"group": name, "settings": current})
    elif current:
        output.print_fields({setting.replace("_", "."): as_text(value) for setting, value in current.items()})
    else:
        output.print_message(f"all settings of group {name!r} have their defaults")


@group.command(
    epilog=examples(
        "kafkalite group delete -s shop.klite billing", "kafkalite group delete -s shop.klite old-1 old-2 --yes"
    )
)
@store_or_url_argument
@groups_argument
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
def delete(store: str, names: Sequence[str], *, yes: bool, as_json: bool) -> None:
    """Delete groups that have no members, and their offsets. On a terminal, this asks for confirmation."""
    with open_store(store, write=True) as opened:

        def delete_group(name: str) -> str:
            if warning := diagnosis.resend_warning_for_group(opened, name):
                output.print_message(warning)
            if not is_confirmed(f"Delete group {name!r} and its offsets?", yes=yes):
                return "kept"
            opened.admin.delete_group(name)
            return "deleted"

        run_each(names, delete_group, as_json=as_json, field="group")
