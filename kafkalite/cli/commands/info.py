"""`kafkalite info`: a store's layout, size and contents, and the processes that have it open."""

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import rich_click as click

import kafkalite
from kafkalite.cli import counts, output
from kafkalite.cli.app import examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.journal_walk import OpenJournal, format_position, open_journal
from kafkalite.cli.options import is_url, json_option, open_store, store_or_url_argument
from kafkalite.errors import StorePermissionError, UnsupportedError
from kafkalite.stats import PartitionStats
from kafkalite.storage.engine import open_engine
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import Place
from kafkalite.system import disk
from kafkalite.system.locks import is_store_open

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
    """Show a store: its files, settings, topics, journal, and the processes that have it open.

    `disk` is the space that its files use. `unflushed` is the data that a power failure could lose now; with durability
    "commit", readers do not see it. Only root can see the processes of other users, and a container sees only its own.

    For kafka://HOST:PORT, it shows what the server reports, without the details of files and processes.
    """
    if is_url(store):
        _show_remote(store, as_json=as_json)
        return
    with open_journal(store) as journal:
        state = journal.superblock.state.name.lower()
    holders = disk.processes_with(journal.place.file)  # this process is not among them: it has closed the file
    with disk.opened(journal.place.file, write=False) as fd:
        is_in_use = is_store_open(fd)
    with open_store(store) as opened, open_journal(store) as journal:
        partitions = counts.partitions_of(opened, opened.topics())
        found = _fields(opened, journal, _positions(opened), partitions)
        open_by = [{"pid": pid, "command": command} for pid, command in holders] if disk.LISTS_PROCESSES else None
        found |= {"state": state, "in_use": is_in_use, "open_by": open_by}
        if as_json:
            output.print_json(found)
        else:
            _print(found, partitions)


def _show_remote(store: str, *, as_json: bool) -> None:
    settings, stats = None, None
    with open_store(store) as opened:
        cluster_id, partitions = opened.admin.cluster_id, opened.admin.partition_stats()
        with contextlib.suppress(UnsupportedError, StorePermissionError):
            settings = dict(opened.settings)
        with contextlib.suppress(StorePermissionError):
            stats = opened.admin.stats()
    topics = counts.by_topic(partitions)
    if as_json:
        found = {"store": store, "cluster_id": cluster_id, "settings": settings, "stats": stats and stats.as_dict()}
        output.print_json(found | {"topics": counts.topics_as_json(topics)})
        return
    fields = {"store": store, "cluster id": cluster_id} | (_settings(settings) if settings else {})
    if stats is not None and stats.journal_bytes is not None:
        fields["disk"] = f"journal {output.size(stats.journal_bytes)}, index {output.size(stats.index_bytes)}"
        fields["journal"] = f"{output.plural(stats.segments, 'segment')}, era {stats.era}"
    output.print_fields(fields | {"holds": _contents(partitions)})
    _print_topics(partitions)


def _positions(opened: kafkalite.Store) -> Positions:
    engine = open_engine(opened.path, read_only=True)
    with contextlib.closing(engine):
        return engine.positions()


def _fields(
    opened: kafkalite.Store, journal: OpenJournal, positions: Positions, partitions: Partitions
) -> dict[str, Any]:
    place = journal.place
    return {
        "store": str(place.path),
        "layout": "directory" if place.is_directory else "single file",
        "format": superblock.FORMAT_VERSION,
        "store_id": journal.superblock.store_id.hex(),
        "era": positions.era,
        "created_ms": journal.headers[0].created_ms if journal.headers else None,
        "settings": dict(opened.settings),
        "disk_bytes": {name: sum(map(disk_bytes, paths)) for name, paths in _files(place).items()},
        "topics": counts.topics_as_json(counts.by_topic(partitions)),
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


def _files(place: Place) -> dict[str, list[Path]]:
    """Return the files of a store, by purpose."""
    segments = sorted(place.path.glob("*.segment")) if place.is_directory else []
    return {
        "journal": [place.file, *segments],
        "index": list(place.index_files),
        "run": sorted(place.run.glob("*")),
    }


def disk_bytes(path: Path) -> int:
    """Return the disk space of a file; 0 if it is missing."""
    try:
        return disk.used_bytes(path)
    except OSError:
        return 0


def _print(found: dict[str, Any], partitions: Partitions) -> None:
    settings, where = found["settings"], found["positions"]
    sizes = found["disk_bytes"]
    created = found["created_ms"]
    fields = {
        "store": found["store"],
        "layout": f"{found['layout']}, format {found['format']}",
        "id": found["store_id"],
        "created": output.format_timestamp(created) if created is not None else None,
        "state": "in use" if found["in_use"] else STATES.get(found["state"], found["state"]),
        **_settings(settings),
        "disk": f"{output.size(sum(sizes.values()))} ({', '.join(f'{k} {output.size(v)}' for k, v in sizes.items())})",
        "holds": _contents(partitions),
        "journal": f"{output.plural(len(found['segments']), 'segment')}, era {found['era']}, ends at {where['tail']}",
        "unflushed": _unflushed(where),
        "open by": _names(found["open_by"], is_in_use=found["in_use"]),
    }
    output.print_fields(fields)
    _print_topics(partitions)


def _settings(settings: dict[str, Any]) -> dict[str, str]:
    others = (f"{name.replace('_', '.')}={settings[name]}" for name in sorted(settings) if name != "durability")
    return {"durability": settings["durability"], "settings": ", ".join(others)}


def _contents(partitions: Partitions) -> str:
    topics = output.plural(len({one.topic for one in partitions}), "topic")
    return f"{topics}, {output.plural(len(partitions), 'partition')}, {counts.total(partitions)}"


def _print_topics(partitions: Partitions) -> None:
    if partitions:
        output.print_heading("topics")
        counts.print_topics(counts.by_topic(partitions))


def _names(processes: Sequence[dict[str, Any]] | None, *, is_in_use: bool) -> str | list[str]:
    if processes is None:
        return "unknown on this system"
    if is_in_use and not processes:
        return "a process of another user or container"
    return [f"{each['pid']} {each['command']}" for each in processes] or "no other process"


def _unflushed(where: dict[str, Any]) -> str:
    if where["flush_failed"]:
        return "the last flush failed: the next commit rewrites the unflushed data"
    return f"from {where['durable']} on" if where["unflushed"] else "nothing"
