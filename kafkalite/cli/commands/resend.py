"""`kafkalite resend`: send dead letters back to their source topics, each once."""

from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial
from typing import Any, NamedTuple

import rich_click as click

import kafkalite
from kafkalite.api.dead_letters import SourceGroups, check_not_late
from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.decoding import readable
from kafkalite.cli.options import complete_topic, get_topic, json_option, open_store, store_or_url_argument
from kafkalite.errors import InvalidTopicError, StorePermissionError, UnknownTopicError
from kafkalite.formats.serde import recorded
from kafkalite.reports import ResendReport


class DeadLetterFilter(NamedTuple):
    """The conditions that a letter must meet. Each lists alternatives, and an empty one matches every letter."""

    topics: Sequence[str]
    groups: Sequence[str]
    errors: Sequence[str]
    keys: Sequence[str]
    partitions: Sequence[int]
    offsets: Sequence[int]

    def matches(self, letter: kafkalite.DeadLetter) -> bool:
        """Return whether the letter meets all conditions."""
        record = letter.record
        key = None if record.key is None else record.key.decode(errors="surrogateescape")
        conditions = (
            (self.topics, letter.source_topic or ""),
            (self.groups, letter.group_id or ""),
            (self.keys, key),
            (self.partitions, record.partition),
            (self.offsets, record.offset),
        )
        if self.errors and not any(text in (letter.error or "") for text in self.errors):
            return False
        return all(not alternatives or value in alternatives for alternatives, value in conditions)


@click.command(
    cls=StoreCommand,
    epilog=examples(
        "kafkalite resend shop.klite orders.failed",
        "kafkalite resend shop.klite orders.failed --group billing --error TimeoutError --dry-run",
        "kafkalite resend shop.klite orders.failed --to orders.billing",
    ),
)
@store_or_url_argument
@click.argument("name", metavar="TOPIC", shell_complete=complete_topic)
@click.option(
    "--to",
    "target",
    metavar="TOPIC",
    shell_complete=complete_topic,
    help="Send all records to this topic instead of their source topics.",
)
@click.option(
    "--from",
    "topics",
    multiple=True,
    metavar="TOPIC",
    shell_complete=complete_topic,
    help="Only records from this topic. Each filter may be repeated, to name alternatives.",
)
@click.option("-g", "--group", "groups", multiple=True, metavar="GROUP", help="Only records that failed in this group.")
@click.option("--error", "errors", multiple=True, metavar="TEXT", help="Only records whose error contains this text.")
@click.option("--key", "keys", multiple=True, metavar="KEY", help="Only records with this key.")
@click.option("-p", "--partition", "partitions", multiple=True, type=int, help="Only this partition of TOPIC.")
@click.option("--offset", "offsets", multiple=True, type=int, help="Only this offset of TOPIC, as --dry-run shows it.")
@click.option("--dry-run", is_flag=True, help="List the records that would be resent, and change nothing.")
@json_option
def resend(store: str, name: str, *, target: str | None, dry_run: bool, as_json: bool, **conditions: Any) -> None:
    """Resend the records of a dead letter topic, once you have fixed the cause of the failure.

    Each goes back to its topic as a new record, with its key and its own headers. That is refused if another group
    reads the topic too. Then pass --to with a topic that only the failed group reads, or with the source topic itself
    to resend to all of its groups.

    Each record is resent once: the consumer group `resend-TOPIC` tracks the progress. Records that a filter skips are
    listed in the topic `TOPIC.skipped`, and a later run can resend them.
    """
    letter_filter = DeadLetterFilter(**conditions)
    with open_store(store, write=not dry_run) as opened:
        check_topic = cache(partial(get_topic, opened))  # The error of `get_topic` suggests a similar name.
        for topic in filter(None, [name, target]):
            check_topic(topic)

        formats_of = cache(partial(_formats_of, opened))

        def as_text(letter: kafkalite.DeadLetter) -> kafkalite.DeadLetter:
            key_format, value_format = formats_of(letter.source_topic or name)
            key = readable(key_format, letter.record.key)
            value = readable(value_format, letter.record.value)
            return letter._replace(record=letter.record._replace(key=key, value=value))

        def is_selected(letter: kafkalite.DeadLetter) -> bool:
            if not letter_filter.matches(as_text(letter)):
                return False
            check_not_late(letter)
            check_topic(_destination(letter, target))
            return True

        if dry_run:
            letters: Iterable[kafkalite.DeadLetter] = filter(is_selected, kafkalite.dead_letters(opened, name))
            if target is None:
                letters = _checked(letters, SourceGroups(opened))
            _print_letters((_row(as_text(letter), target) for letter in letters), as_json=as_json)
            return
        report = kafkalite.resend(opened, name, where=is_selected, to=target)
    _print_report(report, name, as_json=as_json)


def _checked(letters: Iterable[kafkalite.DeadLetter], groups: SourceGroups) -> Iterator[kafkalite.DeadLetter]:
    """Yield the letters, and refuse those that `resend` would refuse."""
    for letter in letters:
        groups.check(letter)
        yield letter


def _print_report(report: ResendReport, name: str, *, as_json: bool) -> None:
    if report.lost:
        output.print_message(
            f"{output.plural(report.lost, 'skipped dead letter')} cannot be resent: since then, {name} was truncated, "
            "repartitioned or created again"
        )

    if as_json:
        for topic, count in sorted(report.sent.items()):
            output.print_json({"topic": topic, "records": count})
    elif report.sent:
        output.print_table(["TOPIC", "RECORDS"], sorted(report.sent.items()), right=["RECORDS"])
    elif not report.skipped:
        output.print_message(f"{name} has no new dead letters")
    if report.skipped:
        output.print_message(f"the filter skipped {output.plural(report.skipped, 'dead letter')}")


def _formats_of(opened: kafkalite.Store, topic: str) -> tuple[str, str]:
    """Return the formats of a dead letter's source, which may be gone."""
    try:
        return opened.topic(topic, create=False).formats
    except UnknownTopicError, InvalidTopicError, StorePermissionError:
        return recorded.RAW, recorded.RAW


def _print_letters(rows: Iterable[dict[str, Any]], *, as_json: bool) -> None:
    """Print the result of `--dry-run`: the `_row` of each letter that would be resent."""
    if as_json:
        for row in rows:
            output.print_json(row)
        return
    letters = list(rows)
    if letters:
        cells = [list(row.values()) for row in letters]
        output.print_table([name.upper() for name in letters[0]], cells, right=["PARTITION", "OFFSET"])
    output.print_message(f"would resend {output.plural(len(letters), 'dead letter')}")


def _row(letter: kafkalite.DeadLetter, target: str | None) -> dict[str, Any]:
    record = letter.record
    return {
        "partition": record.partition,
        "offset": record.offset,
        "topic": _destination(letter, target),
        "group": letter.group_id,
        "key": None if record.key is None else record.key.decode(errors="backslashreplace"),
        "value": None if record.value is None else output.preview(record.value),
        "error": letter.error,
    }


def _destination(letter: kafkalite.DeadLetter, target: str | None) -> str:
    """Return the topic that a letter goes to: `target`, from `--to`, or else its source topic."""
    record = letter.record
    name = target or letter.source_topic
    if name is None:
        raise CommandFailedError(
            f"{record.topic!r}, partition {record.partition}, offset {record.offset} has no source topic: pass "
            "--to TOPIC"
        )
    return name
