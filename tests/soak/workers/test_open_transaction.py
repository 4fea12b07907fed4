"""On Apache Kafka, a worker that is killed in the middle of a commit does not stall `read_committed` readers."""

from pathlib import Path

import pytest

import kafkalite
from tests.kit.apache_kafka import apache_kafka
from tests.soak.workers.kit import PATIENCE_S, Pools, has_open_transaction, kill_worker

pytestmark = pytest.mark.needs("signals", "java", "mvn")

NO_TRANSACTION_TIMEOUTS = f"transaction.abort.timed.out.transaction.cleanup.interval.ms={2**31 - 1}"
"""The broker never looks for expired transactions, so only the pool can end one."""


def test_the_replacement_aborts_the_transaction_of_a_killed_worker(tmp_path: Path) -> None:
    values = [b"%d" % number for number in range(100)]
    with apache_kafka(tmp_path, 1, NO_TRANSACTION_TIMEOUTS) as broker:
        url = f"kafka://{broker.bootstrap}"
        with kafkalite.connect(url) as store, Pools("tests.soak.workers.interrupted_copier:run", url) as pools:
            store.topic("input").append_many(values)
            output = store.topic("output")
            pool = pools.start(tmp_path / "was-interrupted")
            _, pid = pool.wait_for("committing", timeout=PATIENCE_S).split()
            assert has_open_transaction(url, "output")

            assert kill_worker(pool, int(pid))
            pools.until(lambda: len(list(output.read())) >= len(values), "the output is visible", interval=0.2)
            pools.stop(pool)

            assert not has_open_transaction(url, "output")
            assert [record.value for record in output.read()] == values
