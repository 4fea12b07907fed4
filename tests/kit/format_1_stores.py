"""The golden stores of format 1, which `python -m tests.kit.format_1_stores COMMIT` writes with that commit's code.

It needs the Git history. `format_1_writer` says what the stores have. The archive of a commit has, for each layout:

    closed/LAYOUT/     the store, with its index
    killed/LAYOUT/     the store as left by a process that died with group members and in-flight jobs
    STATE/LAYOUT.json  the `contents` that the commit itself read from each
    sources/LAYOUT/    the store from which a mirror has copied
"""

import json
import os
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from kafkalite import Store
from tests.kit.golden_stores import (
    GOLDEN,
    LAYOUTS,
    NOW,
    ROOT,
    STATES,
    format_line,
    permission_entries,
    record_lines,
    unpack,
)

FIRST, LAST = "b933ddbf", "06e57380"
COMMITS = (FIRST, LAST)
ARCHIVES = GOLDEN / "format-1"


@dataclass
class Order:
    """The type of the topic `typed.dataclass`."""

    item: str
    amount: float
    placed: datetime
    note: str | None = None


ORDER = Order("tea", 1.5, NOW)
PLAIN_VALUE = {"item": "thé", "amounts": [1, 2.5, None], "paid": True}
"""The value in the topics `typed.json` and `typed.msgpack`."""
INSERTS = {
    "teas": "INSERT INTO teas SELECT * FROM sales WHERE item = 'tea' EMIT CHANGES",
    "sums": "INSERT INTO sums SELECT item, sum(amount) AS total FROM sales GROUP BY item EMIT CHANGES",
}
"""The only kind of persistent query that the first commit has, by target."""


def extract(commit: str, state: str, layout: str, directory: Path) -> Path:
    """Extract a store, and return its path. Only its own files are in the parent directory."""
    return unpack(ARCHIVES / f"{commit}.tar.xz", f"{state}/{layout}/", directory) / LAYOUTS[layout]


def extract_mirror_source(commit: str, layout: str, directory: Path) -> Path:
    """Extract the store that was mirrored into those of a layout, and return its path."""
    return unpack(ARCHIVES / f"{commit}.tar.xz", f"sources/{layout}/", directory) / "source.klite"


def expected_contents(commit: str, state: str, layout: str) -> dict[str, Any]:
    """Return the `contents` that the commit itself read from a store."""
    with tarfile.open(ARCHIVES / f"{commit}.tar.xz") as files:
        file = files.extractfile(f"{state}/{layout}.json")
        assert file is not None
        return json.load(file)


def contents(store: Store, quotas: Mapping[Any, Any]) -> dict[str, Any]:
    """Return what a store has, and change nothing. This runs with the code of the old commits too.

    A later version has more entries, for the settings and the calls that it has added.
    """
    admin: Any = getattr(store, "admin", store)
    entries: dict[str, Any] = {"topics": sorted(store.topics()), "cluster id": admin.cluster_id}
    entries |= {f"setting {name}": value for name, value in store.settings.items()}

    for name in store.topics():
        topic = store.topic(name, create=False)
        entries[f"{name}: id"] = topic._state.topic_id.hex()
        entries[f"{name}: start and end offsets"] = format_line(topic.beginning_offsets(), topic.end_offsets())
        entries[f"{name}: records"] = record_lines(topic)
        entries |= {f"{name}: setting {setting}": value for setting, value in topic.settings.items()}
        if hasattr(topic, "scheduled"):
            entries[f"{name}: scheduled"] = [
                format_line(job.deliver_at_ms, job.partition, job.timestamp_ms, job.key, job.value, *job.headers)
                for job in topic.scheduled()
            ]

    for group in admin.groups():
        rows = [row for row in group.partitions if row.committed is not None]
        prefix = f"group {group.group_id}"
        entries[f"{prefix}: type"] = group.type
        entries[f"{prefix}: offsets"] = [format_line(row.topic, row.partition, row.committed) for row in rows]
        if hasattr(admin, "group_settings"):
            entries[f"{prefix}: metadata and delayed"] = [format_line(row.metadata, row.delayed) for row in rows]
            entries[f"{prefix}: settings"] = dict(admin.group_settings(group.group_id))

    return entries | permission_entries(admin, quotas)


def main(commit: str) -> None:
    """Write a commit's archive, in a process that imports that commit's package."""
    if commit not in COMMITS:
        sys.exit(f"{commit!r} has no golden stores: pass one of {', '.join(COMMITS)}")

    with tempfile.TemporaryDirectory() as directory:
        package = subprocess.check_output(["git", "archive", commit, "kafkalite"], cwd=ROOT)
        subprocess.run(["tar", "x"], input=package, cwd=directory, check=True)

        # `-m` puts the working directory, and with it the old package, first on the path.
        command = [sys.executable, "-m", "tests.kit.format_1_writer", commit]
        subprocess.run(command, cwd=directory, env=os.environ | {"PYTHONPATH": str(ROOT)}, check=True)

        ARCHIVES.mkdir(exist_ok=True)
        with tarfile.open(ARCHIVES / f"{commit}.tar.xz", "w:xz") as archive:
            for name in (*STATES, "sources"):
                archive.add(Path(directory, name), name)


if __name__ == "__main__":
    main(sys.argv[-1])
