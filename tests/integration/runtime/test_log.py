"""What the package prints in a process, with and without a configuration of `logging`."""

from pathlib import Path

import pytest

from tests.kit import procs

LOGGERS = ["kafkalite", "kafkalite.mirror", "kafkalite.sql", "kafkalite.tasks", "kafkalite.workers"]
WARNING_PROGRAM = """
import logging, sys
import kafkalite.mirror, kafkalite.sql.pipeline, kafkalite.tasks, kafkalite.workers
from kafkalite.runtime.log import log

{configuration}
for name in sys.argv[1:]:
    log(name).info("only for the curious")
    log(name).warning(name)
"""
HEALTHY_PROGRAM = """
import sys
import kafkalite

def work(store):
    orders = store.topic("orders", partitions=2, key=str, value=str, key_index=True)
    orders.append("tea", key="alice")
    with store.producer() as producer:
        producer.send(orders, "cake", key="bob")
    assert orders.get("bob").value == "cake"
    assert list(orders.read())
    with store.consumer_group("billing", orders, enable_auto_commit=False) as group:
        for batch in group.batches(until="end"):
            with store.transaction(group) as transaction:
                transaction.send_many(store.topic("invoices", value=str), batch.values)
    with store.share_group("mailers", orders) as group:
        assert len(list(group.records(until="end"))) == 2

with kafkalite.connect(sys.argv[1]) as store:
    if sys.argv[2] == "file":
        work(store)
    else:
        with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
            work(remote)
    store.compact()
"""


def test_warnings_are_printed_without_a_configuration() -> None:
    with procs.python(WARNING_PROGRAM.format(configuration=""), *LOGGERS) as child:
        child.succeed()

    assert child.complaints == LOGGERS


def test_a_configured_handler_gets_each_warning_once() -> None:
    configuration = "logging.basicConfig(stream=sys.stdout, format='%(message)s')"
    with procs.python(WARNING_PROGRAM.format(configuration=configuration), *LOGGERS) as child:
        lines = child.succeed()

    assert lines == LOGGERS
    assert child.complaints == []


@pytest.mark.gate
@pytest.mark.parametrize("backend", ["file", "server"])
def test_a_healthy_program_prints_nothing(tmp_path: Path, backend: str) -> None:
    with procs.python(HEALTHY_PROGRAM, tmp_path / "shop.klite", backend) as child:
        lines = child.succeed()

    assert lines == []
    assert child.complaints == []
