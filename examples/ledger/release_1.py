"""The first release of a ledger: deposits, withdrawals, a paged feed and a table of balances."""

import sqlite3
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any

import kafkalite


@dataclass
class Deposited:
    """A deposit, in cents."""

    sum: int


@dataclass
class Withdrawn:
    """A withdrawal, in cents."""

    amount: int


@dataclass
class Erased:
    """The account's earlier events were deleted."""


@dataclass
class Unknown:
    """An event that only a later release knows."""

    name: str
    fields: dict[str, Any]


type Event = Deposited | Withdrawn | Erased | Unknown


class RefusedError(Exception):
    """A command was refused, and has stored nothing."""


def accept_amount(event: dict[str, Any]) -> dict[str, Any]:
    """Read the deposits of release 2, which renames `sum`. This is deployed before that release writes any."""
    if event["type"] == "Deposited" and "amount" in event:
        event["sum"] = event.pop("amount")
    return event


def balance_change(event: Event) -> int:
    """Return the amount that an event adds to the balance, as far as this release knows."""
    match event:
        case Deposited(amount):
            return amount
        case Withdrawn(amount):
            return -amount
    return 0


def apply(record: kafkalite.Record[str, Event], cursor: sqlite3.Cursor) -> None:
    """Apply an event to the table of balances."""
    if isinstance(record.value, Erased):
        cursor.execute("DELETE FROM balances_v1 WHERE account = ?", [record.key])
    else:
        cursor.execute(
            "INSERT INTO balances_v1 VALUES (?, ?) ON CONFLICT DO UPDATE SET balance = balance + excluded.balance",
            [record.key, balance_change(record.value)],
        )


class Ledger:
    """The commands and queries of this release."""

    def __init__(self, store: kafkalite.Store, database: sqlite3.Connection) -> None:
        """Open the events and the projection, or create them."""
        value = kafkalite.json(Deposited | Withdrawn | Erased, upcast=accept_amount, unknown=Unknown)
        self.events = store.topic("events", key=str, value=value, key_index=True)
        self.database = database
        database.execute("CREATE TABLE IF NOT EXISTS balances_v1 (account TEXT PRIMARY KEY, balance INTEGER)")
        self.projection = store.projection("balances-v1", self.events, database, apply)

    def deposit(self, account: str, amount: int) -> None:
        """Pay into an account."""
        self.events.append(Deposited(amount), key=account)

    def withdraw(self, account: str, amount: int) -> None:
        """Take from an account, or raise `RefusedError`."""
        while True:
            records = list(self.events.read(key=account))
            if any(isinstance(record.value, Unknown) for record in records):
                raise RefusedError(f"{account} has events of a newer release")
            if not 0 < amount <= sum(balance_change(record.value) for record in records):
                raise RefusedError(f"{account} cannot pay {amount}")

            with suppress(kafkalite.OffsetConflictError):  # after a conflict, read and decide again
                self.events.append(Withdrawn(amount), key=account, expected_key_offset=records[-1].offset)
                return

    def feed(self, account: str, size: int, before: int | None = None) -> list[kafkalite.Record[str, Event]]:
        """Return a page of events, newest first. For the next page, pass the last one's offset as `before`."""
        records = self.events.read(key=account, reverse=True, until="end" if before is None else before)
        return list(islice(records, size))

    def balances(self) -> dict[str, int]:
        """Return the balance of every account."""
        self.projection.catch_up()
        return dict(self.database.execute("SELECT * FROM balances_v1 ORDER BY account"))
