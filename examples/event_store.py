"""Event store: a balance is derived from events, and concurrent writers cannot overdraw it.

    python examples/event_store.py

Each account is a topic. To change it, read its records, make a decision, and append with `expected_end_offset=` set to
the offset where you stopped reading. If another writer has appended in the meantime, `append` raises
`OffsetConflictError` and writes nothing. In that case, read again and retry.
"""

import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from threading import Barrier, Thread

import msgspec

import kafkalite
from kafkalite import Topic


class Deposited(msgspec.Struct, tag=True):
    """A deposit."""

    amount: int


class Withdrawn(msgspec.Struct, tag=True):
    """A withdrawal."""

    amount: int


Change = Deposited | Withdrawn
Account = Topic[bytes, Change]


def balance(changes: Iterable[Change]) -> int:
    """Compute the balance from an account's events."""
    return sum(change.amount if isinstance(change, Deposited) else -change.amount for change in changes)


def say(line: str) -> None:
    """Print a line in a single write, so that output from two threads does not interleave."""
    sys.stdout.write(f"{line}\n")


def withdraw(account: Account, amount: int, ready: Barrier) -> None:
    """Withdraw the amount if the balance covers it, even with concurrent writers."""
    is_first_look = True
    while True:
        records = list(account.read())
        held = balance(record.value for record in records)
        if is_first_look:
            ready.wait()  # force a conflict: both threads read the same balance
            is_first_look = False
        if held < amount:
            say(f"withdrawing {amount}: refused, the balance is {held}")
            return
        try:
            account.append(Withdrawn(amount), expected_end_offset=records[-1].offset + 1)
        except kafkalite.OffsetConflictError as conflict:
            say(f"withdrawing {amount}: the end is {conflict.actual}, not {conflict.expected}; retrying")
        else:
            say(f"withdrawing {amount}: done")
            return


def main() -> None:
    """Attempt two concurrent withdrawals of 80 from a balance of 100."""
    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(Path(directory) / "bank.klite") as store,
    ):
        account: Account = store.topic("account-1", value=kafkalite.json(Change))
        account.append_many([Deposited(60), Deposited(40)], expected_end_offset=0)  # atomic; the topic must be empty

        ready = Barrier(2, timeout=30)
        threads = [Thread(target=withdraw, args=(account, 80, ready)) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

        for record in account.read():
            print(f"{record.offset}: {record.value}")
        print("balance:", balance(record.value for record in account.read()))


if __name__ == "__main__":
    main()
