"""Handlers that scan in a pool's transaction."""

from contextvars import Context
from typing import Any

import kafkalite


def number_records(_record: Any, *, tx: kafkalite.Transaction) -> None:
    output = tx._open_topic("out")
    tx.send(output, b"%d" % len(list(output.read())))


def scan_every_third(record: Any, *, tx: kafkalite.Transaction) -> None:
    if record.offset % 3 == 2:
        number_records(record, tx=tx)
    else:
        tx.send("out", b"%d" % record.offset)


def scan_busy_topic(_record: Any, *, tx: kafkalite.Transaction) -> None:
    busy = tx._open_topic("busy")
    list(busy.read())
    Context().run(busy.append, b"")
    tx.send("out", b"")


def test_a_call_that_scans_gets_a_transaction_of_its_own(store: kafkalite.Store) -> None:
    store.topic("jobs").append_many([b""] * 9)
    output = store.topic("out")

    store.consumer_group("g", "jobs").run(scan_every_third, transactional=True, until="end", retries=0)

    assert [int(record.value or b"") for record in output.read()] == list(range(9))


def test_ten_conflicts_of_a_scan_use_an_attempt(store: kafkalite.Store) -> None:
    store.topic("jobs").append(b"")
    output = store.topic("out")
    busy = store.topic("busy")

    group = store.consumer_group("g", "jobs", on_error="skip")
    group.run(scan_busy_topic, transactional=True, until="end", retries=0)

    assert busy.end_offsets() == {0: 10}
    assert list(output.read()) == []
