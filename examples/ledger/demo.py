"""Runs two releases of a ledger on one store, in a temporary directory."""

import sqlite3
import tempfile
from contextlib import closing
from pathlib import Path

import release_1
import release_2

import kafkalite


def deploy(store: kafkalite.Store, database: sqlite3.Connection) -> None:
    """Run release 1, then both releases side by side, and then only release 2."""
    old = release_1.Ledger(store, database)
    old.deposit("c7/main", 100)
    old.deposit("c8/main", 70)
    old.withdraw("c7/main", 30)
    print("release 1 has", old.balances())

    new = release_2.Ledger(store, database)
    new.withdraw("c7/main", 20, fee=1)
    new.deposit("c7/main", 5)
    print("release 1 shows", [record.value for record in old.feed("c7/main", size=2)])
    try:
        old.withdraw("c7/main", 55)
    except release_1.RefusedError as error:
        print("release 1 refuses:", error)
    print("release 1 has", old.balances())
    print("release 2 has", new.balances())

    new.retire_release_1()
    new.save_snapshot("c7/main")
    new.deposit("c7/main", 6)
    print("from the snapshot:", new.load("c7/main")[0])

    page = new.feed("c7/main", size=3)
    while page:
        print("page:", [record.value for record in page])
        page = new.feed("c7/main", size=3, before=page[-1].offset)

    new.erase("c7")
    print("after the erasure:", new.balances())


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(Path(directory) / "ledger.klite") as store,
        closing(sqlite3.connect(Path(directory) / "balances.db")) as database,
    ):
        deploy(store, database)
