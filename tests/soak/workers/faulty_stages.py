"""The stages of `examples/pipeline`, with handlers that fail after writing if a flight's carrier tells them to.

Such a carrier is "STAGE raises NUMBER" or "STAGE dies NUMBER". A busy worker keeps printing its process id.
"""

import logging
import os
import signal
import sqlite3
from unittest.mock import patch

from examples.flights.flights import COLUMN
from examples.pipeline import stages
from examples.pipeline.stages import Flight, Topics, enrich, load, parse
from kafkalite import Record, RecordBatch, Transaction

RECORDS_PER_REPORT = 20


def report_busy() -> None:
    os.write(1, b"%d\n" % os.getpid())


def after_writing(stage: str, offset: int, carrier: str) -> None:
    if carrier.startswith(f"{stage} raises"):
        raise RuntimeError(carrier)
    if carrier.startswith(f"{stage} dies"):
        os.kill(os.getpid(), signal.SIGKILL)
    if offset % RECORDS_PER_REPORT == 0:
        report_busy()


def faulty_parse(line: Record[str, str], topics: Topics, *, tx: Transaction) -> None:
    parse(line, topics, tx=tx)
    after_writing("parse", line.offset, line.value.split(",")[COLUMN["carrier"]])


def faulty_enrich(flight: Record[str, Flight], topics: Topics, *, tx: Transaction) -> None:
    enrich(flight, topics, tx=tx)
    after_writing("enrich", flight.offset, flight.value.carrier)


def reporting_load(flights: RecordBatch[str, Flight], database: sqlite3.Connection) -> None:
    report_busy()
    load(flights, database)


def run(location: str, database: str, is_stateless: bool, stage: str, workers: int, until: str | None = None) -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    options = {"workers": workers, "until": until, "backoff": 0.05}

    with patch.multiple(stages, parse=faulty_parse, enrich=faulty_enrich, load=reporting_load):
        if stage == "parse":
            stages.run_parse(location, **options)
        elif stage == "enrich":
            stages.run_enrich(location, **options)
        else:
            stages.run_load(location, database, is_stateless=is_stateless, **options)
