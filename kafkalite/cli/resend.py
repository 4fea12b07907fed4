"""`kafkalite resend`: send dead letters back to their source topics."""

from collections import Counter
from functools import cache, partial
from typing import Final

import rich_click as click

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.options import complete_topic, get_topic, json_option, open_store, store_or_url_argument
from kafkalite.formats.records.dead_letter import HEADER_PREFIX

MAX_BYTES: Final = 1 << 20
"""The maximum size of the values in one transaction."""


@click.command(
    cls=StoreCommand,
    epilog=examples(
        "kafkalite resend shop.klite orders.failed", "kafkalite resend shop.klite orders.failed --to orders"
    ),
)
@store_or_url_argument
@click.argument("name", metavar="TOPIC", shell_complete=complete_topic)
@click.option(
    "--to", "target", metavar="TOPIC", shell_complete=complete_topic,
    help="Send all records to this topic instead of their source topics.",
)  # fmt: skip
@json_option
def resend(store: str, name: str, *, target: str | None, as_json: bool) -> None:
    """Resend the records of a dead letter topic, once you have fixed the cause of the failure.

    Each goes back to its topic as a new record, with its key and its own headers. The consumer group `resend-TOPIC`
    tracks the progress, so the next run sends only new dead letters.
    """
    with open_store(store, write=True) as opened:
        letters = get_topic(opened, name)
        topic_named = cache(partial(get_topic, opened))
        if target is not None:
            topic_named(target)
        sent: Counter[str] = Counter()
        group = opened.consumer_group(f"resend-{letters.name}", letters, enable_auto_commit=False)
        with opened.producer() as producer, group:
            records = group.records(until="end")
            is_over = False
            while not is_over:
                found: Counter[str] = Counter()
                size = 0
                with producer.transaction(group) as transaction:
                    for letter in records:
                        topic = target or _source(letter)
                        headers = [one for one in letter.headers if not one[0].startswith(HEADER_PREFIX)]
                        transaction.send(topic_named(topic), letter.value, key=letter.key, headers=headers)
                        found[topic] += 1
                        size += len(letter.value or b"")
                        if size > MAX_BYTES:
                            break
                    else:
                        is_over = True
                sent += found
    if as_json:
        for topic, count in sorted(sent.items()):
            output.print_json({"topic": topic, "records": count})
    elif sent:
        output.print_table(["TOPIC", "RECORDS"], sorted(sent.items()), right=["RECORDS"])
    else:
        output.note(f"{name} has no new dead letters")


def _source(letter: kafkalite.Record[bytes, bytes | None]) -> str:
    """Return the topic that a dead letter came from."""
    for header, value in reversed(letter.headers):
        if header == f"{HEADER_PREFIX}topic" and value:
            return value.decode()
    raise CommandFailedError(
        f"{letter.topic!r}, partition {letter.partition}, offset {letter.offset} has no source topic: pass --to TOPIC"
    )
