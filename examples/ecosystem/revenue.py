"""Sum revenue exactly once with a Kafka Streams join and window, even if the application is killed.

    mvn -q -f examples/ecosystem dependency:copy-dependencies -DoutputDirectory=jars
    python examples/ecosystem/revenue.py

The pipeline is in `Revenue.java`.
"""

import os
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path

import kafkalite

HERE = Path(__file__).parent
JARS = os.environ.get("JARS", HERE / "jars")
CITIES = {"alice": "Oslo", "bob": "Rome", "carol": "Oslo", "dave": "Lima"}
ORDERS = 10_000
ORDER_INTERVAL_MS = 30
"""With this interval, the orders span five minutes."""
MINUTE_MS = 60_000


def start_of_minute(timestamp_ms: int) -> int:
    """Round a timestamp down to the start of its window, which is one minute long."""
    return timestamp_ms // MINUTE_MS * MINUTE_MS


def main() -> None:
    """Write half of the orders, kill the pipeline while it works, write the rest, and compare."""
    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(f"{directory}/shop.klite") as store,
        kafkalite.serve(store, port=0) as server,
    ):
        now_ms = time.time_ns() // 1_000_000
        begin_ms = start_of_minute(now_ms) - 10 * MINUTE_MS

        customers = store.topic("customers", partitions=2, key=str, value=str)
        customers.append_many(CITIES.values(), keys=CITIES, timestamps_ms=[begin_ms] * len(CITIES))
        orders = store.topic("orders", partitions=2, key=str, value=str)
        revenue = store.topic("revenue", partitions=2, key=str, value=str)
        expected: Counter[str] = Counter()

        def sell(amounts: range) -> None:
            """Append an order for each amount, and add it to the expected revenue of its city and minute."""
            names = [list(CITIES)[amount % len(CITIES)] for amount in amounts]
            times = [begin_ms + amount * ORDER_INTERVAL_MS for amount in amounts]
            orders.append_many(map(str, amounts), keys=names, timestamps_ms=times)
            for amount, name, time_ms in zip(amounts, names, times, strict=True):
                expected[f"{CITIES[name]} {start_of_minute(time_ms)}"] += amount

        command = ["java", "-cp", f"{JARS}/*", f"{HERE}/Revenue.java", server.bootstrap, f"{directory}/state"]
        pipeline = subprocess.Popen(command)
        sell(range(ORDERS // 2))
        while not any(revenue.end_offsets().values()) and pipeline.poll() is None:
            time.sleep(0.01)
        sell(range(ORDERS // 2, ORDERS))
        pipeline.kill()
        pipeline.wait()

        pipeline = subprocess.Popen(command)
        sums: dict[str | None, int] = {}
        while sums != expected and pipeline.poll() is None:
            time.sleep(0.2)
            sums = {record.key: int(record.value) for record in revenue.read()}
        pipeline.terminate()
        pipeline.wait()

        print("orders summed:", ORDERS, "revenue:", sum(sums.values()), "in", len(sums), "windows")
        print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
