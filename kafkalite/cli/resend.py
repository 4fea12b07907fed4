"""`kafkalite resend`: send dead letters back to their source topics, each once.

The consumer group `resend-TOPIC` reads the letters. One transaction resends some of them and commits its offsets.

That offset also passes the letters that a filter skips. So the same transaction appends their offsets to the topic
`TOPIC.skipped`, as one JSON record per partition:

    {"topic_id": "…", "partition": 0, "offsets": [3, 4, 9]}

Each run first consumes that topic in the same way, with a group of its own, and appends again what it skips again. A
letter that has not been resent is therefore always in one of two places: after the group's offset, or in one unconsumed
record of `TOPIC.skipped`.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, cached_property, partial
from typing import Any, Final, NamedTuple

import rich_click as click

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.options import complete_topic, get_topic, json_option, open_store, store_or_url_argument
from kafkalite.formats.records.dead_letter import HEADER_PREFIX

MAX_BYTES: Final = 1 << 20
"""The approximate size of the letters that one transaction resends or skips."""
LETTER_BYTES: Final = 100
"""What each letter counts for besides its value. This also limits the size of a record of skipped offsets."""

Letter = kafkalite.Record[bytes, bytes | None]
Source = tuple[kafkalite.Topic[Any, Any], Callable[[Any], Iterable[Letter]]]
"""A topic that a group consumes, and the function that returns the letters for one of its records."""


class Filter(NamedTuple):
    """The conditions that a letter must meet. Each lists alternatives, and an empty one matches every letter."""

    topics: Sequence[str]
    groups: Sequence[str]
    errors: Sequence[str]
    keys: Sequence[str]
    partitions: Sequence[int]
    offsets: Sequence[int]

    def matches(self, letter: Letter) -> bool:
        """Return whether the letter meets all conditions."""
        key = None if letter.key is None else letter.key.decode(errors="surrogateescape")
        exact = (
            (self.topics, _header(letter, "topic")), (self.groups, _header(letter, "group")), (self.keys, key),
            (self.partitions, letter.partition), (self.offsets, letter.offset),
        )  # fmt: skip
        has_error = not self.errors or any(text in _header(letter, "message") for text in self.errors)
        return has_error and all(not wanted or value in wanted for wanted, value in exact)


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
    "--to", "target", metavar="TOPIC", shell_complete=complete_topic,
    help="Send all records to this topic instead of their source topics.",
)  # fmt: skip
@click.option(
    "--from", "topics", multiple=True, metavar="TOPIC", shell_complete=complete_topic,
    help="Only records from this topic. Each filter may be repeated, to name alternatives.",
)  # fmt: skip
@click.option("-g", "--group", "groups", multiple=True, metavar="GROUP", help="Only records that failed in this group.")
@click.option("--error", "errors", multiple=True, metavar="TEXT", help="Only records whose error contains this text.")
@click.option("--key", "keys", multiple=True, metavar="KEY", help="Only records with this key.")
@click.option("-p", "--partition", "partitions", multiple=True, type=int, help="Only this partition of TOPIC.")
@click.option("--offset", "offsets", multiple=True, type=int, help="Only this offset of TOPIC, as --dry-run shows it.")
@click.option("--dry-run", is_flag=True, help="List the records that would be resent, and change nothing.")
@json_option
def resend(store: str, name: str, *, target: str | None, dry_run: bool, as_json: bool, **conditions: Any) -> None:
    """Resend the records of a dead letter topic, once you have fixed the cause of the failure.

    Each goes back to its topic as a new record, with its key and its own headers. Every group that reads that topic
    receives it, not only the one that failed; to avoid that, pass --to with a topic that only this group reads.

    Each record is resent once: the consumer group `resend-TOPIC` tracks the progress. Records that a filter skips are
    listed in the topic `TOPIC.skipped`, and a later run can resend them.
    """
    wanted = Filter(**conditions)
    with open_store(store, write=not dry_run) as opened:
        resender = _Resender(opened, get_topic(opened, name), wanted, target)
        if dry_run:
            _print_letters(resender.preview(), as_json=as_json)
            return
        resender.resend()
    if as_json:
        for topic, count in sorted(resender.sent.items()):
            output.print_json({"topic": topic, "records": count})
    elif resender.sent:
        output.print_table(["TOPIC", "RECORDS"], sorted(resender.sent.items()), right=["RECORDS"])
    elif not resender.skipped_count:
        output.note(f"{name} has no new dead letters")
    if resender.skipped_count:
        output.note(f"the filter skipped {output.plural(resender.skipped_count, 'dead letter')}")


def _print_letters(rows: Iterable[dict[str, Any]], *, as_json: bool) -> None:
    if as_json:
        for row in rows:
            output.print_json(row)
        return
    found = list(rows)
    if found:
        cells = [["-" if value is None else value for value in row.values()] for row in found]
        output.print_table([name.upper() for name in found[0]], cells, right=["PARTITION", "OFFSET"])
    output.note(f"would resend {output.plural(len(found), 'dead letter')}")


class _Resender:
    """One run of the command."""

    def __init__(
        self, store: kafkalite.Store, letters: kafkalite.Topic[bytes, bytes | None], wanted: Filter, target: str | None
    ) -> None:
        self.sent: Counter[str] = Counter()
        self.skipped_count = 0
        self._store = store
        self._letters = letters
        self._wanted = wanted
        self._target = target
        self._skipped_name = f"{letters.name}.skipped"
        self._topic_named = cache(partial(get_topic, store))
        if target is not None:
            self._topic_named(target)

    def _sources(self) -> Iterator[Source]:
        """Yield where the letters are that have not been resent, the older ones first."""
        if self._skipped_name in self._store.topics():
            yield self._store.topic(self._skipped_name, create=False, value=kafkalite.JSON), self._listed
        yield self._letters, lambda letter: [letter]

    @cached_property
    def _skipped_topic(self) -> kafkalite.Topic[Any, Any]:
        """The topic of skipped offsets, created when it is first needed."""
        return self._store.topic(self._skipped_name, value=kafkalite.JSON, retention_ms=-1)

    def _listed(self, record: kafkalite.Record[Any, Any]) -> list[Letter]:
        """Return the letters that a record of skipped offsets lists."""
        try:
            topic_id, partition, offsets = (record.value[name] for name in ("topic_id", "partition", "offsets"))
        except (KeyError, TypeError) as error:
            raise CommandFailedError(
                f"resend keeps its state in the topic {record.topic!r}, which has another record at offset "
                f"{record.offset}: use that name for nothing else"
            ) from error
        found: list[Letter] = []
        if topic_id == self._letters.topic_id:
            start, end, listed = self._letters.beginning_offsets()[partition], max(offsets) + 1, set(offsets)
            if start < end:
                letters = self._letters.read(partition, start=max(start, min(offsets)), until=end)
                found = [letter for letter in letters if letter.offset in listed]
        if missing := len(offsets) - len(found):
            output.note(
                f"{output.plural(missing, 'skipped dead letter')} cannot be resent: since then, {self._letters.name} "
                "was truncated, repartitioned or created again"
            )
        return found

    def preview(self) -> Iterator[dict[str, Any]]:
        """Describe the letters that `resend` would send. This joins no group."""
        for topic, letters_of in self._sources():
            for record in self._unconsumed(topic):
                for letter in filter(self._wanted.matches, letters_of(record)):
                    yield {
                        "partition": letter.partition, "offset": letter.offset, "topic": self._destination(letter).name,
                        "group": _header(letter, "group") or None,
                        "key": None if letter.key is None else letter.key.decode(errors="backslashreplace"),
                        "value": None if letter.value is None else output.preview(letter.value),
                        "error": _header(letter, "message") or None,
                    }  # fmt: skip

    def _unconsumed(self, topic: kafkalite.Topic[Any, Any]) -> Iterator[kafkalite.Record[Any, Any]]:
        try:
            progress = self._store.groups(f"resend-{topic.name}")[0].partitions
        except kafkalite.GroupNotFoundError:
            progress = ()
        committed = {one.partition: one.committed or 0 for one in progress if one.topic == topic.name}
        for partition, start in topic.beginning_offsets().items():
            yield from topic.read(partition, start=max(start, committed.get(partition, 0)))

    def resend(self) -> None:
        """Resend the letters that match, and record the offsets of the others."""
        with self._store.producer() as producer:
            for topic, letters_of in self._sources():
                with self._store.consumer_group(f"resend-{topic.name}", topic, enable_auto_commit=False) as group:
                    some = map(letters_of, group.records(until="end"))
                    has_more = True
                    while has_more:
                        with producer.transaction(group) as transaction:
                            has_more = self._fill(transaction, some)

    def _fill(self, transaction: kafkalite.Transaction, some: Iterator[Iterable[Letter]]) -> bool:
        """Add letters to a transaction until it is full. Return whether there may be more."""
        skipped: defaultdict[int, list[int]] = defaultdict(list)
        size = 0
        for letters in some:
            for letter in letters:
                size += LETTER_BYTES + len(letter.value or b"")
                if self._wanted.matches(letter):
                    topic = self._destination(letter)
                    headers = [one for one in letter.headers if not one[0].startswith(HEADER_PREFIX)]
                    transaction.send(topic, letter.value, key=letter.key, headers=headers)
                    self.sent[topic.name] += 1
                else:
                    skipped[letter.partition].append(letter.offset)
            if size > MAX_BYTES:
                break
        for partition, offsets in skipped.items():
            listed = {"topic_id": self._letters.topic_id, "partition": partition, "offsets": offsets}
            transaction.send(self._skipped_topic, listed, partition=0)
            self.skipped_count += len(offsets)
        return size > MAX_BYTES

    def _destination(self, letter: Letter) -> kafkalite.Topic[bytes, bytes | None]:
        name = self._target or _header(letter, "topic")
        if not name:
            raise CommandFailedError(
                f"{letter.topic!r}, partition {letter.partition}, offset {letter.offset} has no source topic: pass "
                "--to TOPIC"
            )
        return self._topic_named(name)


def _header(letter: Letter, name: str) -> str:
    """Return the value of a dead letter's header, or an empty string."""
    return (dict(letter.headers).get(HEADER_PREFIX + name) or b"").decode(errors="replace")
