"""The second release of the ledger. It renames a field, and adds fees, snapshots and erasure."""

import sqlite3
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any

import kafkalite


@dataclass
class Deposited:
    """A deposit, in cents. Release 1 calls the field `sum`."""

    amount: int


@dataclass
class Withdrawn:
    """A withdrawal, in cents."""

    amount: int


@dataclass
class FeeCharged:
    """A fee, in cents."""

    amount: int


@dataclass
class Snapshot:
    """The balance after the account's earlier events."""

    balance: int


@dataclass
class Erased:
    """The account's earlier events were deleted."""


@dataclass
class Unknown:
    """An event that only a later release knows."""

    name: str
    fields: dict[str, Any]


type Stored = Deposited | Withdrawn | FeeCharged | Snapshot | Erased
type Event = Stored | Unknown


class RefusedError(Exception):
    """A command was refused, and has stored nothing."""


def upcast(event: dict[str, Any]) -> dict[str, Any]:
    """Read the deposits of release 1."""
    if event["type"] == "Deposited" and "sum" in event:
        event["amount"] = event.pop("sum")
    return event


def balance_change(event: Event) -> int:
    """Return the amount that an event adds to the balance, as far as this release knows."""
    match event:
        case Deposited(amount):
            return amount
        case Withdrawn(amount) | FeeCharged(amount):
            return -amount
    return 0


def apply(record: kafkalite.Record[str, Event], cursor: sqlite3.Cursor) -> None:
    """Apply an event to the table of balances."""
    if isinstance(record.value, Erased):
        cursor.execute("DELETE FROM balances_v2 WHERE account = ?", [record.key])
    else:
        cursor.execute(
            "INSERT INTO balances_v2 VALUES (?, ?) ON CONFLICT DO UPDATE SET balance = balance + excluded.balance",
            [record.key, balance_change(record.value)],
        )


class Ledger:
    """The commands and queries of this release."""

    def __init__(self, store: kafkalite.Store, database: sqlite3.Connection) -> None:
        """Open the events and the projection, or create them."""
        self.store = store
        value = kafkalite.json(Stored, upcast=upcast, unknown=Unknown)
        self.events = store.topic("events", key=str, value=value, key_index=True)
        self.database = database
        database.execute("CREATE TABLE IF NOT EXISTS balances_v2 (account TEXT PRIMARY KEY, balance INTEGER)")
        # Release 1's table lacks the fees. A projection with a new name starts from the first event.
        self.projection = store.projection("balances-v2", self.events, database, apply)

    def load(self, account: str) -> tuple[int, int]:
        """Return an account's balance and the offset of its latest event. Reads back to its latest snapshot."""
        balance = 0
        offset = -1
        for record in self.events.read(key=account, reverse=True):
            offset = max(offset, record.offset)
            if isinstance(record.value, Unknown):
                raise RefusedError(f"{account} has events of a newer release")
            if isinstance(record.value, Snapshot):
                return balance + record.value.balance, offset
            balance += balance_change(record.value)
        return balance, offset

    def deposit(self, account: str, amount: int) -> None:
        """Pay into an account."""
        self.events.append(Deposited(amount), key=account)

    def withdraw(self, account: str, amount: int, fee: int) -> None:
        """Take an amount and its fee from an account, or raise `RefusedError`."""
        while True:
            balance, offset = self.load(account)
            if not 0 < amount <= balance - fee:
                raise RefusedError(f"{account} cannot pay {amount}")

            with suppress(kafkalite.OffsetConflictError):  # after a conflict, load and decide again
                self.events.append_many([Withdrawn(amount), FeeCharged(fee)], key=account, expected_key_offset=offset)
                return

    def save_snapshot(self, account: str) -> None:
        """Store an account's balance in its stream, unless a new event outdates it meanwhile."""
        balance, offset = self.load(account)
        with suppress(kafkalite.OffsetConflictError):
            self.events.append(Snapshot(balance), key=account, expected_key_offset=offset)

    def feed(self, account: str, size: int, before: int | None = None) -> list[kafkalite.Record[str, Event]]:
        """Return a page of events, newest first. For the next page, pass the last one's offset as `before`."""
        records = self.events.read(key=account, reverse=True, until="end" if before is None else before)
        shown = (record for record in records if not isinstance(record.value, Snapshot))
        return list(islice(shown, size))

    def balances(self) -> dict[str, int]:
        """Return the balance of every account."""
        self.projection.catch_up()
        return dict(self.database.execute("SELECT * FROM balances_v2 ORDER BY account"))

    def retire_release_1(self) -> None:
        """Drop the old table, once no process of release 1 is left."""
        self.database.execute("DROP TABLE IF EXISTS balances_v1")

    def erase(self, customer: str) -> None:
        """Erase the accounts of a customer, who must send no more commands. If it is interrupted, call it again."""
        prefix = f"{customer}/"
        # After an interruption, an account may have lost its events, and still have its row.
        accounts = {account for account in self.balances() if account.startswith(prefix)}
        accounts.update(self.events.keys(prefix=prefix))
        for account in sorted(accounts):
            self.events.delete_key(account)
            self.events.append(Erased(), key=account)  # tells projections to delete their rows

        report = self.store.compact(purge=True)
        if report.problems:
            raise RuntimeError(report.problems)

        self.projection.catch_up()
        self.database.execute("VACUUM")  # otherwise SQLite keeps the bytes of deleted rows
