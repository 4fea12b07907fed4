"""The processes that `test_kills` kills. Each prints "ready" once it is running, and never exits."""

import itertools
from pathlib import Path

import kafkalite
from kafkalite.errors import OffsetOutOfRangeError
from tests.kit.procs import AckFile

FILLER = bytes(range(256)) * 64


def write(path: str, acks: str, writer: int) -> None:
    """Append an event and its key's latest value in one transaction, and a record that expires."""
    with kafkalite.connect(path) as store, AckFile(Path(acks)) as acked:
        for number in itertools.count():
            value = b"%d %d" % (writer, number)
            with store.transaction() as transaction:
                transaction.send("events", value, partition=number % 4)
                transaction.send("latest", value, key=b"%d" % writer)
                transaction.send("expiring", FILLER)
            acked.append(writer, number)
            if not number:
                print("ready")


def copy(path: str, until: str | None = None) -> None:
    """Copy the events, exactly once."""
    with kafkalite.connect(path) as store, store.consumer_group("copier", "events", enable_auto_commit=False) as group:
        print("ready")
        for batch in group.batches(until=until):
            try:
                with store.transaction(group) as transaction:
                    for record in batch:
                        transaction.send("copies", record.value)
            except kafkalite.errors.FencedMemberError:  # the partition has moved to another member
                continue


def clean(path: str) -> None:
    with kafkalite.connect(path) as store:
        print("ready")
        while True:
            store.compact()


def follow(path: str) -> None:
    """Read all retained records, and then stay idle with the store open."""
    with kafkalite.connect(path) as store:
        while True:
            try:
                print("read", sum(1 for _ in store.topic("expiring").read()))
            except OffsetOutOfRangeError:  # the background cleaner has overtaken it
                continue
            input()
