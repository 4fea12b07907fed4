"""The two releases of `examples/ledger` on one store. The documentation's tests run its demo."""

import importlib
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import kafkalite

LEDGER = Path(__file__).parents[3] / "examples" / "ledger"
RELEASES = ("release_1", "release_2")
SECRET = 7_301_948_265_017


@pytest.fixture
def ledgers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Any]]:
    monkeypatch.syspath_prepend(LEDGER)
    with (
        kafkalite.connect(tmp_path / "ledger.klite") as store,
        closing(sqlite3.connect(tmp_path / "balances.db")) as database,
    ):
        database.execute("PRAGMA secure_delete = OFF")  # SQLite's default, which Debian changes
        yield [importlib.import_module(name).Ledger(store, database) for name in RELEASES]
    for name in RELEASES:
        del sys.modules[name]


def test_each_release_reads_the_deposits_of_the_other(ledgers: list[Any]) -> None:
    old, new = ledgers

    old.deposit("c7/main", 100)
    new.deposit("c7/main", 50)
    old.withdraw("c7/main", 120)

    assert old.balances() == {"c7/main": 30}
    assert new.balances() == {"c7/main": 30}


def test_the_old_release_cannot_spend_a_fee(ledgers: list[Any]) -> None:
    old, new = ledgers
    old.deposit("c7/main", 100)
    new.withdraw("c7/main", 50, fee=1)

    with pytest.raises(sys.modules["release_1"].RefusedError, match="newer release"):
        old.withdraw("c7/main", 50)

    assert new.balances() == {"c7/main": 49}


def test_a_repeated_erasure_leaves_no_amount_in_any_file(ledgers: list[Any], tmp_path: Path) -> None:
    old, new = ledgers
    for account in ("c7/main", "c7/savings"):
        old.deposit(account, SECRET)
        new.save_snapshot(account)
    new.deposit("c77/main", 1)
    old.balances()
    new.balances()
    new.retire_release_1()
    new.events.delete_key("c7/main")  # where an earlier call was killed

    new.erase("c7")

    contents = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert b"%d" % SECRET not in contents
    assert SECRET.to_bytes(6) not in contents
    assert new.balances() == {"c77/main": 1}
