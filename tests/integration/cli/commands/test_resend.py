"""`kafkalite resend` with filters, killed and run concurrently."""

import os
import random
import subprocess
import sys
from pathlib import Path

import kafkalite
from kafkalite.formats.records.dead_letter import HEADER_PREFIX
from tests.kit.manual_clock import until

SMALL_TRANSACTIONS = (
    "import runpy, kafkalite.api.dead_letters as it; it.MAX_BYTES = 500; "
    "runpy.run_module('kafkalite', run_name='__main__')"
)


def test_each_letter_is_resent_once_whatever_is_killed(path: Path, seed: int) -> None:
    chance = random.Random(seed)
    values = [b"%d" % number for number in range(3000)]

    def started(*options: str) -> "subprocess.Popen[bytes]":
        command = [sys.executable, "-c", SMALL_TRANSACTIONS, "resend", str(path), "failed", *options]
        return subprocess.Popen(command, env={**os.environ, "PYTHONPATH": str(Path(kafkalite.__file__).parents[1])})

    with kafkalite.connect(path) as store:
        orders = store.topic("orders")
        with store.producer() as producer:
            for value in values:
                key = chance.choice([b"a", b"b", b"c", b"d"])
                headers = [(f"{HEADER_PREFIX}topic", b"orders")]
                producer.send(store.topic("failed", partitions=2), value, key=key, headers=headers)
        for key in "aba":
            goal = orders.end_offsets()[0] + chance.randrange(1, 200)
            with started("--key", key) as process:
                until(lambda: orders.end_offsets()[0] >= goal or process.poll() is not None)  # noqa: B023
                process.kill()
        with started("--key", "b") as first, started("--key", "c") as other:
            assert first.wait() == 0
            assert other.wait() == 0
        assert b"d" not in {record.key for record in orders.read()}
        assert {b"b", b"c"}.isdisjoint(letter.record.key for letter in kafkalite.dead_letters(store, "failed"))
        assert started().wait() == 0
        assert sorted(record.value or b"" for record in orders.read()) == sorted(values)
