"""Event store: balances are derived from events, and concurrent writers cannot overdraw them.

    python examples/event_store.py

All events are in one topic: the key is the account, and the offset is the global order. To change an account, read its
records, make a decision, and append with `expected_key_offset=` set to the offset of its last record. If another writer
has appended to that account in the meantime, `append` raises `OffsetConflictError` and writes nothing. In that case,
read again and retry.

`docs/how-to/event-store.md` also has transfers, idempotent retries and snapshots.
"""

import sqlite3
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from threading import Barrier, Thread

import msgspec

import kafkalite
from kafkalite import Record, Topic


class Deposited(msgspec.Struct, tag=True):
    """A deposit."""

    amount: int


class Withdrawn(msgspec.Struct, tag=True):
    """A withdrawal."""

    amount: int


Event = Deposited | Withdrawn
Events = Topic[str, Event]

SCHEMA = "CREATE TABLE balances (account TEXT PRIMARY KEY, balance INTEGER)"
ADD_TO_BALANCE = "INSERT INTO balances VALUES (?, ?) ON CONFLICT DO UPDATE SET balance = balance + excluded.balance"


def balance_change(event: Event) -> int:
    """Return the amount that an event adds to the balance."""
    if isinstance(event, Deposited):
        return event.amount
    return -event.amount


def print_line(line: str) -> None:
    """Print a line in a single write, so that output from two threads does not interleave."""
    sys.stdout.write(f"{line}\n")


def withdraw(events: Events, account: str, amount: int, barrier: Barrier) -> None:
    """Withdraw the amount if the balance covers it, even with concurrent writers."""
    is_first_attempt = True
    while True:
        records = list(events.read(key=account))
        balance = sum(balance_change(record.value) for record in records)
        if is_first_attempt:
            barrier.wait()  # Force a conflict: both threads have now read the same balance.
            is_first_attempt = False

        if balance < amount:
            print_line(f"withdrawing {amount}: refused, the balance is {balance}")
            return

        try:
            events.append(Withdrawn(amount), key=account, expected_key_offset=records[-1].offset)
        except kafkalite.OffsetConflictError as conflict:
            print_line(f"withdrawing {amount}: the last event is {conflict.actual}, not {conflict.expected}; retrying")
        else:
            print_line(f"withdrawing {amount}: done")
            return


def apply(record: Record[str, Event], cursor: sqlite3.Cursor) -> None:
    """Apply an event to the table of balances. The projection does this exactly once for each event."""
    cursor.execute(ADD_TO_BALANCE, (record.key, balance_change(record.value)))


def main() -> None:
    """Attempt two concurrent withdrawals of 80 from a balance of 100, project the balances, and erase an account."""
    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(Path(directory) / "bank.klite") as store,
        closing(sqlite3.connect(Path(directory) / "balances.db")) as database,
    ):
        database.execute(SCHEMA)
        events: Events = store.topic("events", key=str, value=kafkalite.json(Event), key_index=True)
        balances = store.projection("balances", events, database, apply)

        # An expected offset of -1 means that the account must have no events yet.
        events.append_many([Deposited(60), Deposited(40)], key="a1", expected_key_offset=-1)
        events.append(Deposited(7), key="b2", expected_key_offset=-1)
        balances.catch_up()

        barrier = Barrier(2, timeout=30)
        threads = [Thread(target=withdraw, args=(events, "a1", 80, barrier)) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

        for record in events.read():
            print(f"{record.offset}: {record.key} {record.value}")
        balances.catch_up()
        print("balances:", database.execute("SELECT * FROM balances ORDER BY account").fetchall())

        events.delete_key("b2")
        # Deleted records can no longer be read, but their bytes are still in the file. The purge erases the values.
        store.compact(purge=True)
        with database:  # The projection has its own copy of the account, which must be erased too.
            database.execute("DELETE FROM balances WHERE account = 'b2'")
        print("offsets after erasing b2:", [record.offset for record in events.read()])


if __name__ == "__main__":
    main()
