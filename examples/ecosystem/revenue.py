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
MINUTE_MS = 60_000


def main() -> None:
    """Write half of the orders, kill the pipeline while it works, write the rest, and compare."""
    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(f"{directory}/shop.klite") as store,
        kafkalite.serve(store, port=0) as server,
    ):
        begin_ms = (time.time_ns() // 1_000_000 // MINUTE_MS - 10) * MINUTE_MS
        customers = store.topic("customers", partitions=2, key=str, value=str)
        customers.append_many(CITIES.values(), keys=CITIES, timestamps_ms=[begin_ms] * len(CITIES))
        orders = store.topic("orders", partitions=2, key=str, value=str)
        revenue = store.topic("revenue", partitions=2, key=str, value=str)
        expected: Counter[str] = Counter()

        def sell(numbers: range) -> None:
            names = [list(CITIES)[number % len(CITIES)] for number in numbers]
            times = [begin_ms + number * 30 for number in numbers]  # five minutes in total
            orders.append_many(map(str, numbers), keys=names, timestamps_ms=times)
            for number, name, time_ms in zip(numbers, names, times, strict=True):
                expected[f"{CITIES[name]} {time_ms // MINUTE_MS * MINUTE_MS}"] += number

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
