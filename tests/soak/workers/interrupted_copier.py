"""A transactional pool whose first commit on Apache Kafka waits to be killed before its last request."""

import logging
import os
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import patch

import kafkalite
from kafkalite import Record, Transaction
from kafkalite.network.client.kafka.writer import _Client


def copy(record: Record[bytes, bytes], *, tx: Transaction) -> None:
    tx.send("output", record.value)


def interrupt_first_commit(marker: Path) -> Iterator[None]:
    send_offsets = _Client.send_offsets

    def send_offsets_and_wait(*arguments: object) -> None:
        send_offsets(*arguments)
        if not marker.exists():
            marker.touch()
            print("committing", os.getpid(), flush=True)
            threading.Event().wait()

    with patch.object(_Client, "send_offsets", send_offsets_and_wait):
        yield


def run(url: str, marker: str) -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    with kafkalite.connect(url) as store:
        lifespan = partial(interrupt_first_commit, Path(marker))
        store.consumer_group("copier", "input").run(copy, transactional=True, lifespan=lifespan)
