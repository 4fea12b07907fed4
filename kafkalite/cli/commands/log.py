"""`kafkalite log`: the contents of a store's journal, frame by frame, as kafka-dump-log shows segments.

It reads only the journal's files, without the index and without locks. So it works on a store that is in use, and on
one that no longer opens. `dump` prints frames, `verify` only checks them. Both report damage and continue after it.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

import rich_click as click

from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, LazyGroup, examples, fail, show_error
from kafkalite.cli.journal_walk import JournalDamage, LogNames, OpenJournal, format_position, open_journal
from kafkalite.cli.options import json_option, store_argument
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch
from kafkalite.formats.records.compression import CODEC_NAMES
from kafkalite.formats.records.envelope import Envelope, parse
from kafkalite.storage import validation
from kafkalite.storage.access.users import is_secret
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.frame import Frame

COLUMNS: Final = (
    ("POSITION", 11), ("KIND", 6), ("LOG", 20), ("OFFSETS", 15), ("COUNT", 6), ("SIZE", 8), ("TIMESTAMP", 24),
    ("CODEC", 5), ("CHAIN", 16),
)  # fmt: skip
NUMBERS: Final = ("COUNT", "SIZE")


@click.group(cls=LazyGroup, epilog=examples("kafkalite log dump shop.klite", "kafkalite log verify shop.klite"))
def log() -> None:
    """Inspect the journal of a store, frame by frame."""


@log.command(
    epilog=examples(
        "kafkalite log dump shop.klite",
        "kafkalite log dump shop.klite --topic orders --records",
        "kafkalite log dump data/ --segment 3 --json",
    )
)
@store_argument
@click.option("--segment", "segments", type=click.IntRange(1), multiple=True, metavar="N", help="Only this segment.")
@click.option("--topic", "topics", multiple=True, metavar="TOPIC", help="Only frames of this topic, internal or not.")
@click.option("--records", is_flag=True, help="Also print the records in each batch.")
@click.option("-n", "--count", type=click.IntRange(min=0), metavar="N", help="Stop after N frames.")
@json_option
def dump(
    store: str, *, segments: Sequence[int], topics: Sequence[str], records: bool, count: int | None, as_json: bool
) -> None:
    """Print the frames of the journal: position, kind, log, offsets, sizes, times, codec, chain.

    A position is SEGMENT:BYTE. A kind with a + is part of a commit that continues in the next frame. This works on a
    store that is in use or damaged: it reports damage on standard error, prints the frames after it, and fails at the
    end.
    """
    with open_journal(store) as opened:
        logs = LogNames()
        shown = damaged = 0
        if not as_json:
            output.print_line(_line([name for name, _ in COLUMNS]))
        for found in opened.walk(segments):
            if isinstance(found, JournalDamage):
                show_error(CommandFailedError(str(found)))
                damaged += 1
                continue
            logs.learn(found)
            if topics and not logs.is_of(found.log_id, topics):
                continue
            if shown == count:
                break
            _show(found, logs, records=records, as_json=as_json)
            shown += 1
    if damaged:
        fail()


def _show(found: Frame, logs: LogNames, *, records: bool, as_json: bool) -> None:
    if as_json:
        output.print_json(_members(found, logs, records=records))
        return
    output.print_line(_line(_cells(found, logs)))
    if records and found.length:
        for offset, stamp, key, value in _rows(found):
            time = output.format_timestamp(stamp)
            output.print_line(f"  | offset {offset}  {time}  key {_shown(key)}  value {_shown(value)}")


def _line(cells: Sequence[str]) -> str:
    aligned = [
        cell.rjust(width) if name in NUMBERS else cell.ljust(width)
        for cell, (name, width) in zip(cells, COLUMNS, strict=True)
    ]
    return " ".join(aligned).rstrip()


def kind_of(found: Frame) -> str:
    """Return a frame's kind, with its flags."""
    kind = {frame.BATCH: "batch", frame.END: "end"}.get(found.kind, str(found.kind))
    kind += "" if found.is_commit else "+"  # its commit continues in the next frame
    return kind + (" moved" if found.flags & frame.RELOCATED else "")


def _cells(found: Frame, logs: LogNames) -> list[str]:
    if not found.length:
        return [format_position(found.position), kind_of(found), "", "", "", "0", "", "", f"{found.chain:016x}"]
    envelope = parse(found.batch)
    return [
        format_position(found.position),
        kind_of(found),
        logs.name(found.log_id),
        f"{envelope.base_offset}-{envelope.last_offset}",
        str(envelope.count),
        str(found.length),
        output.format_timestamp(envelope.max_timestamp),
        codec_of(envelope),
        f"{found.chain:016x}",
    ]


def codec_of(envelope: Envelope) -> str:
    """Return the name of a batch's compression."""
    return CODEC_NAMES.get(envelope.codec, str(envelope.codec))


def _members(found: Frame, logs: LogNames, *, records: bool) -> dict[str, Any]:
    members: dict[str, Any] = {
        "segment": segment.number_of(found.position),
        "byte": segment.byte_of(found.position),
        "kind": "end" if found.kind == frame.END else "batch" if found.kind == frame.BATCH else found.kind,
        "commit": found.is_commit,
        "relocated": bool(found.flags & frame.RELOCATED),
        "length": found.length,
        "durable": format_position(found.durable),
        "previous": f"{found.previous:016x}",
        "chain": f"{found.chain:016x}",
    }
    if found.length:
        envelope = parse(found.batch)
        members |= {"log": found.log_id, "name": logs.name(found.log_id), "codec": codec_of(envelope)}
        members |= {"last_offset": envelope.last_offset, **envelope._asdict()}
    if records and found.length:
        members["records"] = [
            {"offset": offset, "timestamp_ms": stamp} | output.json_content(key, value)
            for offset, stamp, key, value in _rows(found)
        ]
    return members


def _rows(found: Frame) -> Iterator[tuple[int, int, bytes | None, bytes | None]]:
    for offset, stamp, key, value, _ in zip(*batch.decode(found.batch)[1], strict=True):
        is_hidden = value is not None and found.log_id == CATALOG_LOG and is_secret(key)
        yield offset, stamp, key, b"(hidden)" if is_hidden else value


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
            for found in opened.walk():
                advance(found.end - found.position)
                if isinstance(found, JournalDamage):
                    damages.append(str(found))
                else:
                    damages += _count(found, counts)
        _report(opened, counts, damages, as_json=as_json)
    if damages:
        fail()


def _count(found: Frame, counts: dict[str, int]) -> list[str]:
    """Count a frame, and return the problems of its batch."""
    counts["frames"] += 1
    counts["bytes"] += found.end - found.position
    if not found.length:
        return []
    try:
        envelope = validation.check_batch(found.log_id, found.batch)
        batch.decode(found.batch)
    except CorruptRecordError as error:
        return [f"the batch at {format_position(found.position)} cannot be read: {error}"]
    counts["records"] += envelope.count
    return []


def _report(opened: OpenJournal, counts: dict[str, int], damages: Sequence[str], *, as_json: bool) -> None:
    if as_json:
        output.print_json({"store": str(opened.place.path), "ok": not damages, **counts, "damages": damages})
        return
    for text in damages:
        show_error(CommandFailedError(text))
    summary = f"{output.plural(counts['segments'], 'segment')}, {output.plural(counts['frames'], 'frame')}, "
    summary += f"{output.plural(counts['records'], 'record')}, {output.size(counts['bytes'])}"
    verdict = "ok" if not damages else output.plural(len(damages), "damage")
    output.print_line(f"{verdict}: {summary}")
