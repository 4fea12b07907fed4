"""`kafkalite consume`: print records to standard output as lines, in a custom format, or as JSON.

It writes one batch of records at a time, as bytes, without the terminal's encoding. With --follow, it flushes each
batch before it waits.
"""

import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from itertools import chain
from queue import Empty, Queue
from threading import Thread
from typing import Any, Final, NamedTuple

import rich_click as click

import kafkalite
from kafkalite.api import topic_reads
from kafkalite.cli import output
from kafkalite.cli.app import examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.decoding import Decoder, stored_key
from kafkalite.cli.options import (
    complete_topic,
    get_topic,
    is_url,
    json_option,
    open_store,
    partitions_option,
    start_option,
    store_or_url_argument,
    until_option,
)
from kafkalite.cli.position import PositionSpec, key_argument
from kafkalite.cli.record_format import FormatError, Printer, RawRecord, printer
from kafkalite.errors import StorePermissionError, UnknownPartitionError
from kafkalite.system.signals import WAIT_SECONDS

PLAIN: Final = r"%v\n"

Batch = kafkalite.RecordBatch[bytes, bytes | None]
_encode_json: Final = json.JSONEncoder(ensure_ascii=False).encode


@click.command(
    cls=StoreCommand,
    epilog=examples(
        "kafkalite consume shop.klite orders",
        "kafkalite consume shop.klite orders -o -10 --follow",
        "kafkalite consume shop.klite orders --key alice",
        "kafkalite consume shop.klite orders --key alice --reverse -n 20",
        "kafkalite consume shop.klite orders refunds -o @-1h --until @-30m --json",
        r"kafkalite consume shop.klite orders -p 0 -o 42 -n 1 -f '%p %o %d{iso} %k %v %h\n'",
        r"kafkalite consume shop.klite blobs -f '%V{big4}%v' > blobs.bin",
    ),
)
@store_or_url_argument
@click.argument("topics", nargs=-1, required=True, metavar="TOPIC...", shell_complete=complete_topic)
@start_option
@until_option
@click.option("-F", "--follow", is_flag=True, help="Wait for new records at the end, until Ctrl-C.")
@click.option("--reverse", is_flag=True, help="Print the same records in the opposite order, the newest first.")
@click.option("-n", "--count", type=click.IntRange(min=0), metavar="N", help="Stop after N records.")
@partitions_option(help="Read only this partition. May be repeated.")
@click.option(
    "-k",
    "--key",
    metavar="KEY",
    help="Print only the records of this key; add -o -10 for its last ten. If the topic has key.index=true, no other "
    "records are read, and only the key's partition is searched unless you pass --partition.",
)
@click.option(
    "--latest",
    is_flag=True,
    help="Print only the last record of each key, or of --key. The topic needs key.index=true.",
)
@click.option(
    "-f",
    "--format",
    "template",
    metavar="FORMAT",
    default=PLAIN,
    show_default=True,
    help=r"How to print a record: %t topic, %p partition, %o offset, %d timestamp, %k key, %v value, %h headers, %K "
    r"and %V the lengths of key and value. The escapes are \n, \t and \xNN. A modifier in braces changes how a field "
    r"is printed: %v{hex}, %v{base64}, %v{json}, %v{int}, %d{iso}, or %o{big8} for 8 bytes in big-endian order.",
)
@click.option("-Z", "--nulls", is_flag=True, help="Print a null key or value as NULL instead of an empty string.")
@click.option(
    "--raw",
    "is_raw",
    is_flag=True,
    help="Do not decode keys and values by the topic's formats or registered schemas, and do not convert --key to the "
    "topic's key format.",
)
@json_option
def consume(
    store: str,
    topics: Sequence[str],
    *,
    start: PositionSpec,
    until: PositionSpec | None,
    follow: bool,
    reverse: bool,
    count: int | None,
    partitions: Sequence[int],
    key: str | None,
    latest: bool,
    template: str,
    nulls: bool,
    is_raw: bool,
    as_json: bool,
) -> None:
    r"""Print the records of topics.

    Prints all records from the first to the last, unless --offset, --until, --count or --follow change that. Records
    are in order within a partition. The default format is the value and a newline.

    Keys and values are decoded by the topic's key.format and value.format, or with the store's schema registry.
    Integers are printed as digits, and MessagePack, Avro, JSON Schema and Protobuf as JSON, unless --format asks for
    their length or their bytes: %V, {hex}, {base64} or {int}.

    In JSON, a key or value that is not UTF-8 becomes key_base64 or value_base64; `produce --json` can read it. One that
    was decoded also appears as key_decoded or value_decoded.
    """
    if follow and until is not None:
        raise click.UsageError("--follow and --until cannot be combined: omit one")
    if reverse and (follow or latest):
        raise click.UsageError("--reverse cannot be combined with --follow or --latest: omit one")
    if as_json and template != PLAIN:
        raise click.UsageError("--format and --json both set the format: omit one")
    if latest and (follow or until is not None or partitions or start.kind != "earliest"):
        raise click.UsageError("--latest applies to whole topics: omit --follow, --offset, --until and --partition")

    show: Printer | None = None
    if not as_json:
        null_text = b"NULL" if nulls else b""
        try:
            show = printer(template, null_text, sys.stdout.isatty())
        except FormatError as error:
            raise click.UsageError(str(error)) from error

    with open_store(store) as opened, _delivering(store, opened, topics, follow=follow):
        keys = {name: _key_in(opened, name, key, is_raw=is_raw) for name in topics}
        batches: Iterator[Sequence[RawRecord]]
        if latest:
            batches = _latest(opened, keys)
        else:
            scans = list(_scans(opened, keys, partitions, start, until, follow=follow, reverse=reverse))
            batches = _read_reversed(scans) if reverse else _read_all(scans, follow=follow)

        decoder = None if is_raw else Decoder(opened, topics, template)
        render = partial(_render, show, decoder)
        _print(batches, render, count, flush_each=follow or output.is_terminal())


def _key_in(opened: kafkalite.Store, topic: str, key: str | None, *, is_raw: bool) -> bytes | None:
    """Return --key as a topic stores it."""
    if key is None:
        return None
    return key.encode(errors="surrogateescape") if is_raw else stored_key(get_topic(opened, topic), key)


def _delivering(
    store: str, opened: kafkalite.Store, topics: Sequence[str], *, follow: bool
) -> AbstractContextManager[object]:
    """Open a local store for writing too, if scheduled records may have to be delivered and the user may do that."""
    if is_url(store):
        return nullcontext()
    with suppress(StorePermissionError):
        if follow or any(any(get_topic(opened, name).scheduled()) for name in topics):
            return open_store(store, write=True)
    return nullcontext()


def as_json_line(record: kafkalite.Record[Any, Any], decoded: Mapping[str, bytes] | None = None) -> bytes:
    """Format a record as one line of JSON, which `produce --json` can read. `decoded` has its key or value in JSON."""
    members: dict[str, object] = {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp_ms": record.timestamp_ms,
        **output.json_content(record.key, record.value),
    }
    if record.headers:
        members["headers"] = [{"key": name, **output.json_member("value", value)} for name, value in record.headers]
    line = _encode_json(members).encode()
    if decoded:
        # The decoded JSON is inserted as text, so that numbers keep all of their digits.
        extra_members = b"".join(b', "%s_decoded": %s' % (part.encode(), decoded[part]) for part in decoded)
        line = line[:-1] + extra_members + b"}"
    return output.printable_json(line.decode(errors="replace")).encode() + b"\n"


def _render(show: Printer | None, decoder: Decoder | None, records: Sequence[RawRecord], first: int) -> bytes:
    """Format a batch, given the number of records before it. Without `show`, each record is a line of JSON."""
    if decoder is None or not decoder.start_batch(records):
        return b"".join(map(as_json_line, records)) if show is None else show(list(records), first)
    if show is None:
        return b"".join([as_json_line(record, decoder.decode(record)) for record in records])
    return show([record._replace(**decoder.decode(record)) for record in records], first)


class ReadRange(NamedTuple):
    """A range of a topic, a partition or a key to read. Without an end, it is followed."""

    topic: kafkalite.Topic[bytes, bytes | None]
    partition: int | None
    start: Any
    until: Any
    key: bytes | None

    def batches(self) -> Iterator[Batch]:
        """Read the batches; raises the errors of `Topic.batches`."""
        return self.topic.batches(self.partition, key=key_argument(self.key), start=self.start, until=self.until)


def _scans(
    opened: kafkalite.Store,
    keys: Mapping[str, bytes | None],
    partitions: Sequence[int],
    start: PositionSpec,
    until: PositionSpec | None,
    *,
    follow: bool,
    reverse: bool,
) -> Iterator[ReadRange]:
    """Yield the ranges to read, in order. Each requested partition is its own range."""
    topics = {name: get_topic(opened, name) for name in keys}
    bounds_by_topic = topic_reads.bounds_of(list(topics.values()))
    has_several_ranges = len(topics) > 1 or len(partitions) > 1

    for name, key in keys.items():
        topic = topics[name]
        known = bounds_by_topic[name]
        for number in partitions:
            if number not in known:
                raise UnknownPartitionError(
                    f"topic {name!r} has partitions 0 to {topic.partition_count - 1}, but not {number}"
                )

        selected = sorted(set(partitions) or set(known))
        bounds = {number: known[number] for number in selected}
        resolve = partial(PositionSpec.resolve, topic=topic, bounds=bounds, key=key, is_chosen=bool(partitions))

        # A reverse read reaches its start last, when retention may have moved the earliest offset.
        begin = "earliest" if reverse and start.kind == "earliest" else resolve(start)
        finish: Any
        if follow:
            finish = None
        elif until is None or until.kind == "latest":
            finish = "end"
            # Each range would find its end at another time. That of a compacted topic must be able to move, though.
            if has_several_ranges and "compact" not in topic.settings["cleanup_policy"]:
                finish = {number: end for number, (_, end) in bounds.items()}
        else:
            finish = resolve(until)

        if partitions:
            yield from (ReadRange(topic, number, begin, finish, key) for number in selected)
        else:
            yield ReadRange(topic, None, begin, finish, key)


def _latest(opened: kafkalite.Store, keys: Mapping[str, bytes | None]) -> Iterator[Sequence[RawRecord]]:
    """Yield the latest record of each key, or of one key."""
    for name, key in keys.items():
        topic = get_topic(opened, name)
        records = topic.items() if key is None else filter(None, [topic.get(key)])
        yield from ([record] for record in records)


def _read_all(scans: Sequence[ReadRange], *, follow: bool) -> Iterator[Batch]:
    """Return the batches of each scan in turn. Several scans are followed concurrently, one per thread."""
    if not follow or len(scans) == 1:
        return chain.from_iterable(scan.batches() for scan in scans)
    arrived: Queue[Batch | BaseException] = Queue(maxsize=2 * len(scans))
    for scan in scans:
        Thread(target=_follow, args=(scan, arrived), daemon=True).start()
    return _arriving(arrived)


def _read_reversed(scans: Sequence[ReadRange]) -> Iterator[Sequence[RawRecord]]:
    """Yield the records of the scans from the last to the first."""
    for topic, partition, start, until, key in reversed(scans):
        for record in topic.read(partition, key=key_argument(key), start=start, until=until, reverse=True):
            yield [record]


def _follow(scan: ReadRange, arrived: "Queue[Batch | BaseException]") -> None:
    try:
        for batch in scan.batches():
            arrived.put(batch)
    except BaseException as error:  # noqa: BLE001  (the reading thread raises it)
        arrived.put(error)


def _arriving(arrived: "Queue[Batch | BaseException]") -> Iterator[Batch]:
    """Yield the batches that the `_follow` threads put in the queue, and raise their errors."""
    while True:
        try:
            # The timeout lets Ctrl-C through where a signal does not interrupt a wait, as on Windows.
            item = arrived.get(timeout=WAIT_SECONDS)
        except Empty:
            continue
        if isinstance(item, BaseException):
            raise item
        yield item


def _print(
    batches: Iterator[Sequence[RawRecord]],
    render: Callable[[Sequence[RawRecord], int], bytes],
    limit: int | None,
    *,
    flush_each: bool,
) -> None:
    """Write at most `limit` records to standard output. With `flush_each`, flush after each batch."""
    stream = sys.stdout.buffer
    if limit == 0:
        stream.flush()
        return

    printed = 0
    for batch in batches:
        records = batch if limit is None else batch[: limit - printed]
        stream.write(render(records, printed))
        printed += len(records)
        if flush_each:
            stream.flush()
        if printed == limit:
            break
    stream.flush()
