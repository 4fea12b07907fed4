"""A workload and a verifier for SQLite. It is known to be durable, so a loss here is a defect of the harness."""

import contextlib
import sqlite3
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.soak.power_cuts.history import Event, RowInserted, select
from tests.soak.power_cuts.machine import BUSY_PHASE, Life, Problem

FILE_NAME: Final = "shop.db"


def insert_rows(life: Life) -> None:
    life.begin_phase(BUSY_PHASE)
    with contextlib.closing(sqlite3.connect(life.root / FILE_NAME, isolation_level=None)) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("PRAGMA synchronous = FULL")
        database.execute("PRAGMA wal_autocheckpoint = 30")
        database.execute("CREATE TABLE IF NOT EXISTS events (value)")

        for _ in range(100):
            cursor = database.execute("INSERT INTO events VALUES (randomblob(3000))")
            life.record(RowInserted(cursor.lastrowid))


def verify_rows(root: Path, events: Sequence[Event]) -> list[Problem]:
    inserted_ids = {row.row_id for row in select(events, RowInserted)}
    with contextlib.closing(sqlite3.connect(root / FILE_NAME)) as database:
        (integrity,) = database.execute("PRAGMA integrity_check").fetchone()
        if integrity != "ok":
            return [Problem("wrong", integrity)]
        if not inserted_ids:
            return []  # The table may not exist yet.
        found_ids = {row_id for (row_id,) in database.execute("SELECT rowid FROM events")}
    return [Problem("lost", f"row {row_id} is missing") for row_id in sorted(inserted_ids - found_ids)]
