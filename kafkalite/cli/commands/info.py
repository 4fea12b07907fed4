"""`kafkalite info`: a store's layout, size and contents, and the processes that have it open."""

import contextlib
from collections.abc import Sequence
from typing import Any, Final

import rich_click as click

import kafkalite
from kafkalite.cli import counts, disk_report, output
from kafkalite.cli.app import examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.journal_walk import OpenJournal, format_position, open_journal
from kafkalite.cli.options import is_url, json_option, open_store, store_or_url_argument
from kafkalite.config import MIB
from kafkalite.errors import StorePermissionError, UnsupportedError
from kafkalite.stats import DiskUsage, PartitionStats
from kafkalite.storage.engine import open_engine
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import Place
from kafkalite.system import disk

Partitions = Sequence[PartitionStats]

STATES: Final = {
    "sealed": "closed cleanly, and not written since",
    "open": "in use, or left by a process that was killed",
    "failed": "a flush failed: the next process that opens the store alone rebuilds its index",
}


@click.command(cls=StoreCommand, epilog=examples("kafkalite info shop.klite", "kafkalite info data/ --json"))
@store_or_url_argument
@json_option
def info(store: str, *, as_json: bool) -> None:
    """Show a store: its settings, topics, disk usage, journal, and the processes that have it open.

    The parts under `disk` add up to what `du` reports for the store's files. If space can be reclaimed, the output
    names the command that reclaims it.

    `unflushed` is the data that a power failure could lose now; with durability "commit", readers do not see it. Only
    root can see the processes of other users, and a container sees only its own.

    For kafka://HOST:PORT, it shows what the server reports, without the details of files and processes.
    """
    if is_url(store):
        _show_remote(store, as_json=as_json)
        return

    with open_journal(store) as journal:
        state = "sealed" if journal.superblock.has_clean_end else journal.superblock.state.name.lower()
    # This process is not among the holders, because it has closed the file.
    holders = disk.processes_with(journal.place.file)
    is_in_use = disk_report.is_in_use(store)
    with open_store(store) as opened, open_journal(store) as journal:
        partitions = counts.partitions_of(opened, opened.topics())
        usage = disk_report.measure(opened, is_in_use=is_in_use)
        assert usage is not None, "a local store reports its disk usage"

        details = _fields(opened, journal, _positions(opened)) | disk_report.as_json(usage, store)
        details["topics"] = counts.topics_as_json(counts.by_topic(partitions), usage)
        open_by = None
        if disk.LISTS_PROCESSES:
            open_by = [{"pid": pid, "command": command} for pid, command in holders]
        details |= {"state": state, "in_use": is_in_use, "open_by": open_by}
        if as_json:
            output.print_json(details)
        else:
            _print(details, partitions, journal.place)
            _print_contents(partitions, usage, store)


def _show_remote(store: str, *, as_json: bool) -> None:
    """Show a kafka:// store, without what its server does not support or the user may not see."""
    settings = None
    stats = None
    with open_store(store) as opened:
        cluster_id = opened.admin.cluster_id
        partitions = opened.admin.partition_stats()
        with contextlib.suppress(UnsupportedError, StorePermissionError):
            settings = dict(opened.settings)
        with contextlib.suppress(StorePermissionError):
            stats = opened.admin.stats()
        usage = disk_report.measure(opened, is_in_use=True)

    topics = counts.by_topic(partitions)
    if as_json:
        details: dict[str, Any] = {"store": store, "cluster_id": cluster_id, "settings": settings}
        details["stats"] = None if stats is None else stats.as_dict()
        if usage:
            details |= disk_report.as_json(usage, store)
        output.print_json(details | {"topics": counts.topics_as_json(topics, usage)})
        return

    fields = {"store": store, "cluster id": cluster_id}
    if settings:
        fields |= _settings(settings)
    if stats is not None and stats.journal_bytes is not None:
        fields["journal"] = f"{output.plural(stats.segments, 'segment')}, era {stats.era}"
    output.print_fields(fields | {"holds": _contents(partitions)})
    _print_contents(partitions, usage, store)


def _positions(opened: kafkalite.Store) -> Positions:
    engine = open_engine(opened.path, read_only=True)
    with contextlib.closing(engine):
        return engine.positions()


def _fields(opened: kafkalite.Store, journal: OpenJournal, positions: Positions) -> dict[str, Any]:
    """Return the JSON members that describe a local store's files and journal.

    Positions are SEGMENT:BYTE. The journal is written up to `tail`, flushed up to `durable`, and visible to readers up
    to `published`.
    """
    place = journal.place
    return {
        "store": str(place.path),
        "layout": "directory" if place.is_directory else "single file",
        "format": superblock.FORMAT_VERSION,
        "store_id": journal.superblock.store_id.hex(),
        "era": positions.era,
        "created_ms": journal.headers[0].created_ms if journal.headers else None,
        "settings": dict(opened.settings),
        "segments": [
            {"segment": header.number, "bytes": header.size, "era": header.era, "created_ms": header.created_ms}
            for header in journal.headers
        ],
        "positions": {
            "tail": format_position(positions.tail),
            "durable": format_position(positions.durable),
            "published": format_position(positions.published),
            "unflushed": positions.durable < positions.tail,
            "flush_failed": bool(positions.flush_failed),
        },
    }


def _print(details: dict[str, Any], partitions: Partitions, place: Place) -> None:
    """Print the summary of a local store. `details` is the object that `--json` prints."""
    positions = details["positions"]
    created_ms = details["created_ms"]
    state = "in use" if details["in_use"] else STATES.get(details["state"], details["state"])
    segments = output.plural(len(details["segments"]), "segment")

    fields = {
        "store": details["store"],
        "layout": f"{details['layout']}, format {details['format']}",
        "id": details["store_id"],
        "created": None if created_ms is None else output.format_timestamp(created_ms),
        "state": state,
        **_settings(details["settings"]),
        "holds": _contents(partitions),
        "journal": f"{segments}, era {details['era']}, ends at {positions['tail']}",
        "unflushed": _unflushed(positions),
        "open by": _describe_holders(details["open_by"], is_in_use=details["in_use"]),
    }

    length = disk.path_size(place.file)
    if length > disk.used_bytes(place.file) + MIB:
        fields["length"] = disk_report.describe_length(length, details["store"])
    output.print_fields(fields)


def _settings(settings: dict[str, Any]) -> dict[str, str]:
    others = (f"{name.replace('_', '.')}={settings[name]}" for name in sorted(settings) if name != "durability")
    return {"durability": settings["durability"], "settings": ", ".join(others)}


def _contents(partitions: Partitions) -> str:
    topics = output.plural(len({partition.topic for partition in partitions}), "topic")
    return f"{topics}, {output.plural(len(partitions), 'partition')}, {counts.total(partitions)}"


def _print_contents(partitions: Partitions, usage: DiskUsage | None, store: str) -> None:
    if partitions:
        output.print_heading("topics")
        counts.print_topics(counts.by_topic(partitions), usage)
    if usage:
        disk_report.print_parts(usage, store)


def _describe_holders(processes: Sequence[dict[str, Any]] | None, *, is_in_use: bool) -> str | list[str]:
    if processes is None:
        return "unknown on this system"
    if is_in_use and not processes:
        return "a process of another user or container"
    if not processes:
        return "no other process"
    return [f"{process['pid']} {process['command']}" for process in processes]


def _unflushed(positions: dict[str, Any]) -> str:
    if positions["flush_failed"]:
        return "the last flush failed: the next commit rewrites the unflushed data"
    return f"from {positions['durable']} on" if positions["unflushed"] else "nothing"
