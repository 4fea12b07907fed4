"""`kafkalite log`: the contents of a store's journal, frame by frame, as kafka-dump-log shows segments.

It reads only the journal's files, without the index and without locks. So it works on a store that is in use, and on
one that no longer opens. `dump` prints frames, `verify` only checks them. Both report damage and continue after it.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

import rich_click as click

from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, LazyGroup, examples, fail
from kafkalite.cli.journal_walk import JournalDamage, LogNames, OpenJournal, format_position, open_journal
from kafkalite.cli.options import json_option, store_argument
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch
from kafkalite.formats.records.compression import CODEC_NAMES
from kafkalite.formats.records.envelope import Envelope, parse
from kafkalite.storage import validation
from kafkalite.storage.access.users import is_secret
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.frame import BATCH, END, RELOCATED, Frame

COLUMNS: Final = (
    ("POSITION", 11), ("KIND", 6), ("LOG", 20), ("OFFSETS", 15), ("COUNT", 6), ("SIZE", 8), ("TIMESTAMP", 24),
    ("CODEC", 5), ("CHAIN", 16),
)  # fmt: skip
NUMBERS: Final = ("COUNT", "SIZE")
KINDS: Final = {BATCH: "batch", END: "end"}


@click.group(cls=LazyGroup, epilog=examples("kafkalite log dump shop.klite", "kafkalite log verify shop.klite"))
def log() -> None:
    """Inspect the journal of a store, frame by frame.

    The journal is the log to which a store appends all its data. It is divided into numbered segments. These consist of
    frames, each of which holds one record batch or marks the end of its segment.
    """


@log.command(
    epilog=examples(
        "kafkalite log dump shop.klite",
        "kafkalite log dump shop.klite --topic orders --records",
        "kafkalite log dump data/ --segment 3 --json",
    )
)
@store_argument
@click.option("--segment", "segments", type=click.IntRange(1), multiple=True, metavar="N", help="Only this segment.")
@click.option(
    "--topic", "topics", multiple=True, metavar="TOPIC", help="Only frames of this topic, which may be an internal one."
)
@click.option("--records", is_flag=True, help="Also print the records in each batch.")
@click.option("-n", "--count", type=click.IntRange(min=0), metavar="N", help="Stop after N frames.")
@json_option
def dump(
    store: str, *, segments: Sequence[int], topics: Sequence[str], records: bool, count: int | None, as_json: bool
) -> None:
    """Print the frames of the journal: position, kind, log, offsets, sizes, times, codec, chain.

    The journal is the log to which a store appends all its data, and a frame holds one record batch. A position is
    written SEGMENT:BYTE. A + after the kind means that the commit continues in the next frame. The chain is a checksum
    that also covers the previous frames.

    This works on a store that is in use or damaged: it reports damage on standard error, prints the frames after it,
    and fails at the end.
    """
    with open_journal(store) as opened:
        logs = LogNames()
        shown = damaged = 0
        if not as_json:
            output.print_line(_line([name for name, _ in COLUMNS]))

        for item in opened.walk(segments):
            if isinstance(item, JournalDamage):
                output.print_error(CommandFailedError(str(item)))
                damaged += 1
                continue
            logs.learn(item)
            if topics and not logs.is_of(item.log_id, topics):
                continue
            if shown == count:
                break
            _show(item, logs, records=records, as_json=as_json)
            shown += 1
    if damaged:
        fail()


def _show(frame: Frame, logs: LogNames, *, records: bool, as_json: bool) -> None:
    if as_json:
        output.print_json(_members(frame, logs, records=records))
        return
    output.print_line(_line(_cells(frame, logs)))
    if records and frame.length:
        for offset, timestamp_ms, key, value in _rows(frame):
            time = output.format_timestamp(timestamp_ms)
            output.print_line(f"  | offset {offset}  {time}  key {_shown(key)}  value {_shown(value)}")


def _line(cells: Sequence[str]) -> str:
    aligned = [
        cell.rjust(width) if name in NUMBERS else cell.ljust(width)
        for cell, (name, width) in zip(cells, COLUMNS, strict=True)
    ]
    return " ".join(aligned).rstrip()


def kind_of(frame: Frame) -> str:
    """Return a frame's kind, with its flags."""
    kind = KINDS.get(frame.kind, str(frame.kind))
    if not frame.is_commit:
        kind += "+"  # Its commit continues in the next frame.
    if frame.flags & RELOCATED:
        kind += " moved"
    return kind


def _cells(frame: Frame, logs: LogNames) -> list[str]:
    """Return a frame's text for each of the `COLUMNS`. A frame of length 0 has no batch."""
    if not frame.length:
        return [format_position(frame.position), kind_of(frame), "", "", "", "0", "", "", f"{frame.chain:016x}"]
    envelope = parse(frame.batch)
    return [
        format_position(frame.position),
        kind_of(frame),
        logs.name(frame.log_id),
        f"{envelope.base_offset}-{envelope.last_offset}",
        str(envelope.count),
        str(frame.length),
        output.format_timestamp(envelope.max_timestamp),
        codec_of(envelope),
        f"{frame.chain:016x}",
    ]


def codec_of(envelope: Envelope) -> str:
    """Return the name of a batch's compression."""
    return CODEC_NAMES.get(envelope.codec, str(envelope.codec))


def _members(frame: Frame, logs: LogNames, *, records: bool) -> dict[str, Any]:
    """Return a frame as a JSON object. If it has a batch, add its header, and with `records` its records."""
    members: dict[str, Any] = {
        "segment": segment.number_of(frame.position),
        "byte": segment.byte_of(frame.position),
        "kind": KINDS.get(frame.kind, frame.kind),
        "commit": frame.is_commit,
        "relocated": bool(frame.flags & RELOCATED),
        "length": frame.length,
        "durable": format_position(frame.durable),
        "previous": f"{frame.previous:016x}",
        "chain": f"{frame.chain:016x}",
    }

    if frame.length:
        envelope = parse(frame.batch)
        members |= {"log": frame.log_id, "name": logs.name(frame.log_id), "codec": codec_of(envelope)}
        members |= {"last_offset": envelope.last_offset, **envelope._asdict()}
    if records and frame.length:
        members["records"] = [
            {"offset": offset, "timestamp_ms": timestamp_ms} | output.json_content(key, value)
            for offset, timestamp_ms, key, value in _rows(frame)
        ]
    return members


def _rows(frame: Frame) -> Iterator[tuple[int, int, bytes | None, bytes | None]]:
    """Yield the offset, timestamp, key and value of each record. The catalog's secrets are hidden."""
    for offset, timestamp_ms, key, value, _ in zip(*batch.decode(frame.batch)[1], strict=True):
        is_hidden = value is not None and frame.log_id == CATALOG_LOG and is_secret(key)
        yield offset, timestamp_ms, key, b"(hidden)" if is_hidden else value


def _shown(data: bytes | None) -> str:
    return "null" if data is None else data.decode("utf-8", "backslashreplace")


@log.command(epilog=examples("kafkalite log verify shop.klite", "kafkalite log verify data/ --json"))
@store_argument
@json_option
def verify(store: str, *, as_json: bool) -> None:
    """Check every frame of the journal: checksums, chain, the links between segments, each batch.

    This needs no index and takes no lock. `kafkalite check` also compares the index with the journal.
    """
    with open_journal(store) as opened:
        counts = {"segments": len(opened.headers), "frames": 0, "records": 0, "bytes": 0}
        damages: list[str] = []
        with output.progress("verifying", opened.size, "bytes") as advance:
            for item in opened.walk():
                advance(item.end - item.position)
                if isinstance(item, JournalDamage):
                    damages.append(str(item))
                else:
                    damages += _count(item, counts)
        _report(opened, counts, damages, as_json=as_json)
    if damages:
        fail()


def _count(frame: Frame, counts: dict[str, int]) -> list[str]:
    """Count a frame, and return the problems of its batch."""
    counts["frames"] += 1
    counts["bytes"] += frame.end - frame.position
    if not frame.length:
        return []
    try:
        envelope = validation.check_batch(frame.log_id, frame.batch)
        batch.decode(frame.batch)
    except CorruptRecordError as error:
        return [f"the batch at {format_position(frame.position)} cannot be read: {error}"]
    counts["records"] += envelope.count
    return []


def _report(opened: OpenJournal, counts: dict[str, int], damages: Sequence[str], *, as_json: bool) -> None:
    if as_json:
        output.print_json({"store": str(opened.place.path), "ok": not damages, **counts, "damages": damages})
        return

    for text in damages:
        output.print_error(CommandFailedError(text))
    summary = f"{output.plural(counts['segments'], 'segment')}, {output.plural(counts['frames'], 'frame')}, "
    summary += f"{output.plural(counts['records'], 'record')}, {output.size(counts['bytes'])}"
    verdict = "ok" if not damages else output.plural(len(damages), "damage")
    output.print_line(f"{verdict}: {summary}")
