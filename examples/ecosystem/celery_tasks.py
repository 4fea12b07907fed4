"""Run Celery tasks that write bills, with a kafkalite server as the broker.

pip install '.[wire]' celery 'kombu[confluentkafka]' pytest
pytest examples/ecosystem/celery_tasks.py

Celery does not support Windows.
"""

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from celery import Celery

import kafkalite

BILLS = 200
JAMMED_BILL = 7
TIMEOUT_S = 120

app = Celery("shop", broker=os.environ.get("BROKER"))


@app.task(bind=True, max_retries=3)
def bill(self: Any, number: int) -> None:
    """Write a bill. The printer jams once, and Celery retries the task."""
    if number == JAMMED_BILL and self.request.retries == 0:
        raise self.retry(countdown=0.1)
    with kafkalite.connect(os.environ["STORE"]) as store:
        store.topic("bills", value=int).append(number)


def test_each_task_is_done(tmp_path: Path) -> None:
    """Two processes run all tasks."""
    path = tmp_path / "shop.klite"
    with kafkalite.connect(path) as store, kafkalite.serve(store, port=0) as server:
        bills = store.topic("bills", value=int)
        app.conf.broker_url = f"confluentkafka://{server.bootstrap}"
        for number in range(BILLS):
            bill.delay(number)

        worker = subprocess.Popen(
            [sys.executable, "-m", "celery", "-A", "celery_tasks", "worker", "--concurrency=2", "--without-mingle"],
            env={**os.environ, "BROKER": app.conf.broker_url, "STORE": str(path)},
            cwd=Path(__file__).parent,
        )
        deadline = time.monotonic() + TIMEOUT_S
        while sum(bills.end_offsets().values()) < BILLS and time.monotonic() < deadline:
            time.sleep(0.05)
        worker.terminate()

        assert worker.wait(TIMEOUT_S) == 0
        assert sorted(record.value for record in bills.read()) == list(range(BILLS))
        assert store.check().ok
