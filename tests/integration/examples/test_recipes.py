"""The outbox, taken from its page, keeps its promise when it is interrupted at any step.

A step is a line of the recipe or a change to the store's files. At each step in turn, the process is killed. At each
line in turn, a rival does the same work.
"""

import sqlite3
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

import kafkalite
from tests.integration.examples.recipes_kit import RECIPE, sweep
from tests.project.docs_kit import DOCS, blocks

ROWS = [(str(number), f"event {number}") for number in range(5)]


def recipe(page: str, old: str = "", new: str = "") -> SimpleNamespace:
    """Load the page's only file. A canary replaces `old` in it."""
    (source,) = (block.text for block in blocks((DOCS / "how-to" / page).read_text()) if block.title)
    assert old in source
    names = {"__name__": "recipe"}
    exec(compile(source.replace(old, new), RECIPE, "exec"), names)
    return SimpleNamespace(**names)


def sweep_outbox(root: Path, interruption: str, outbox: SimpleNamespace) -> None:
    schema = next(blocks((DOCS / "how-to" / "outbox.md").read_text())).text.split('"""')[1]

    def insert(directory: Path, rows: list[tuple[str, str]], script: str = "") -> None:
        with closing(sqlite3.connect(directory / "db")) as db, db:
            db.executescript(script)
            db.executemany("INSERT INTO outbox (key, value) VALUES (?, ?)", rows)

    def drain(directory: Path) -> None:
        # A rival cannot write while the first relay is in a SQLite transaction, so each statement commits at once.
        options = {"isolation_level": None} if interruption == "rival" else {}
        with closing(sqlite3.connect(directory / "db", **options)) as db, kafkalite.connect(directory / "s") as store:
            while outbox.relay(db, store, limit=2):
                pass

    def prepare(directory: Path) -> None:
        insert(directory, ROWS[:1], schema)
        drain(directory)
        insert(directory, ROWS[1:4])

    def verify(directory: Path) -> None:
        insert(directory, ROWS[4:])  # the restarted relay's batches differ from those of the first
        drain(directory)
        with kafkalite.connect(directory / "s") as store:
            sent = [(record.key, record.value) for record in store.topic("events", key=str, value=str).read()]
        assert sent == ROWS, "lost or duplicated"

    sweep(root, interruption, prepare, drain, verify)


@pytest.mark.matrix
@pytest.mark.parametrize("interruption", ["kill", "rival"])
def test_the_outbox_sends_each_row_once_and_in_order(tmp_path: Path, interruption: str) -> None:
    sweep_outbox(tmp_path, interruption, recipe("outbox.md"))


@pytest.mark.full
@pytest.mark.parametrize(
    ("interruption", "old", "new"),
    [("kill", "row_id > sent_id", "True"), ("rival", "tx.get(positions, ", "positions.get(")],
)
def test_canary_a_faulty_relay_is_seen(tmp_path: Path, interruption: str, old: str, new: str) -> None:
    with pytest.raises(AssertionError, match="lost or duplicated"):
        sweep_outbox(tmp_path, interruption, recipe("outbox.md", old, new))
