"""Disk usage as `info` and `topic list` show it."""

import dataclasses
import shlex
from typing import Any, Final

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.options import is_url, open_store
from kafkalite.errors import StorePermissionError, UnsupportedError
from kafkalite.stats import DiskUsage
from kafkalite.storage.journal import replacement
from kafkalite.system import disk
from kafkalite.system.locks import is_store_open

ESTIMATE: Final = "The sizes of the newest batches are estimated until the next cleaning."


def is_in_use(store: str) -> bool:
    """Return whether a server or another process has a store open. Call it before this process opens the store."""
    if is_url(store):
        return True
    try:
        with disk.opened(replacement.locate(store).file, write=False) as fd:
            return is_store_open(fd)
    except OSError, kafkalite.KafkaliteError:
        return False  # Opening the store reports what is wrong with it.


def measure(opened: kafkalite.Store, *, is_in_use: bool) -> DiskUsage | None:
    """Return a store's disk usage; None on Apache Kafka, or if the user may not describe the cluster."""
    try:
        usage = opened.admin.disk_usage()
    except UnsupportedError, StorePermissionError:
        return None

    if is_in_use:
        return usage
    # The runtime files exist only because this command has opened the store, and `du` will not find them.
    return dataclasses.replace(usage, runtime_bytes=0)


def total_bytes(store: str) -> int | None:
    """Return what `du` reports for a store that this process does not have open; None if `measure` has no answer."""
    was_in_use = is_in_use(store)
    with open_store(store) as opened:
        usage = measure(opened, is_in_use=was_in_use)
    return usage.total_bytes if usage else None


def as_json(usage: DiskUsage, store: str) -> dict[str, Any]:
    """Return the members that describe the disk usage in a JSON object."""
    return {
        "disk_bytes": {part.name: part.size_bytes for part in usage.parts()},
        "disk_overdue_bytes": usage.overdue_bytes,
        "disk_is_estimate": usage.is_estimate,
        "reclaim_command": usage.reclaim_command(store),
    }


def print_parts(usage: DiskUsage, store: str) -> None:
    """Print a table of the parts and their total, and how to reclaim space."""
    rows = [(part.name, output.size(part.size_bytes), part.description) for part in usage.parts()]
    rows.append(("total", output.size(usage.total_bytes), ""))
    output.print_heading("disk")
    output.print_table(["PART", "SIZE", "CONTENTS"], rows, right=["SIZE"])
    for note in _notes(usage, store):
        output.print_line(note)


def print_summary(usage: DiskUsage, store: str) -> None:
    """Print the parts in one line on standard error, where they do not disturb a program that reads the output."""
    parts = ", ".join(f"{part.name} {output.size(part.size_bytes)}" for part in usage.parts() if part.size_bytes)
    output.print_message(f"{output.size(usage.total_bytes)} on disk: {parts}", *_notes(usage, store))


def _notes(usage: DiskUsage, store: str) -> list[str]:
    """Return the remarks below the sizes: how to reclaim space, and whether they are estimated."""
    notes = []
    if command := usage.reclaim_command(store):
        size = output.size(usage.reclaimable_bytes + usage.overdue_bytes)
        if usage.overdue_bytes:
            notes.append(f"Retention or compaction is due for about {output.size(usage.overdue_bytes)} of the topics.")
            size = f"up to {size}"
        notes.append(f"To reclaim {size}, and often most of the reserved space, run: {command}")
    if usage.is_estimate:
        notes.append(ESTIMATE)
    return notes


def describe_length(length: int, store: str) -> str:
    """Explain the length of a single file with holes, which `ls -l` shows."""
    command = shlex.join(["kafkalite", "vacuum", store])
    return f"{output.size(length)}, including holes that use no disk space. To shorten the closed file, run: {command}"
