"""Capture every change to a PostgreSQL table exactly once with Kafka Connect, even if the worker is killed.

    mvn -q -f examples/ecosystem dependency:copy-dependencies -DoutputDirectory=jars
    python examples/ecosystem/change_capture.py postgresql://me:secret@localhost/shop

Debezium's connector reads the changes, and Connect's file sink writes the topic to a file. Requires `psql` and a
database with `wal_level=logical`.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections import Counter
from pathlib import Path
from urllib.parse import urlsplit

import kafkalite

JARS = os.environ.get("JARS", Path(__file__).parent / "jars")
REST = os.environ.get("CONNECT_URL", "http://127.0.0.1:8083")
ORDERS = 1000
CHANGES = 3 * (ORDERS + 1)
"""Each order, and the row that the table starts with, is inserted, updated and deleted."""
WORKER = """
bootstrap.servers={bootstrap}
listeners={rest}
group.id=connect
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
status.storage.topic=connect-status
config.storage.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
exactly.once.source.support=enabled
scheduled.rebalance.max.delay.ms=0
key.converter=org.apache.kafka.connect.json.JsonConverter
value.converter=org.apache.kafka.connect.json.JsonConverter
key.converter.schemas.enable=false
value.converter.schemas.enable=false
"""


def source(database: str) -> dict[str, object]:
    """Return the settings for Debezium's connector."""
    url = urlsplit(database)
    return {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": url.hostname,
        "database.port": url.port or 5432,
        "database.user": url.username,
        "database.password": url.password or "",
        "database.dbname": url.path.removeprefix("/"),
        "plugin.name": "pgoutput",
        "topic.prefix": "shop",
        "table.include.list": "public.orders",
        "tombstones.on.delete": False,
        "exactly.once.support": "required",
    }


def sink(path: Path) -> dict[str, object]:
    """Return the settings for the file sink."""
    return {
        "connector.class": "org.apache.kafka.connect.file.FileStreamSinkConnector",
        "topics": "shop.public.orders",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
        "file": str(path),
    }


def configure(name: str, settings: dict[str, object]) -> None:
    """Create a connector, retrying until the worker responds."""
    body = json.dumps({key: str(value) for key, value in settings.items()})
    request = urllib.request.Request(
        f"{REST}/connectors/{name}/config",
        data=body.encode(),
        headers={"Content-Type": "application/json"},
        method="PUT",
    )

    while True:
        try:
            urllib.request.urlopen(request).close()
        except urllib.error.HTTPError as response:
            response.close()  # A worker that is still starting answers with an error.
        except OSError:
            pass
        else:
            return
        time.sleep(0.5)


def count_distinct_lines(path: Path) -> int:
    """Count a file's lines without duplicates, because the file sink may repeat some after a crash."""
    return len(set(path.read_text().splitlines()))


def main(database: str) -> None:
    """Change the table, kill the worker while it copies, change the table again, and compare."""

    def sql(statements: str) -> None:
        subprocess.run(["psql", "-q", "-v", "ON_ERROR_STOP=1", "-c", statements, database], check=True)

    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(f"{directory}/shop.klite") as store,
        kafkalite.serve(store, port=0) as server,
    ):
        settings = Path(directory, "worker.properties")
        sink_path = Path(directory, "changes.txt")
        settings.write_text(WORKER.format(bootstrap=server.bootstrap, rest=REST))
        command = ["java", "-cp", f"{JARS}/*", "org.apache.kafka.connect.cli.ConnectDistributed", str(settings)]
        changes = store.topic("shop.public.orders", value=kafkalite.json(dict))

        def wait_for(count: int) -> None:
            """Wait until the topic has this many changes, or the worker has exited."""
            while sum(1 for _ in changes.read()) < count and worker.poll() is None:
                time.sleep(0.2)

        sql("CREATE TABLE orders (id int PRIMARY KEY, amount int); INSERT INTO orders VALUES (0, 0)")
        worker = subprocess.Popen(command)
        configure("orders", source(database))
        configure("file", sink(sink_path))
        wait_for(1)

        # Kill the worker as soon as the first of the new orders has arrived.
        sql(f"INSERT INTO orders SELECT n, n FROM generate_series(1, {ORDERS}) n")
        wait_for(2)
        worker.kill()
        worker.wait()
        sql("UPDATE orders SET amount = amount + 1")

        worker = subprocess.Popen(command)
        sql("DELETE FROM orders")
        wait_for(CHANGES)
        while count_distinct_lines(sink_path) < CHANGES and worker.poll() is None:
            time.sleep(0.2)
        worker.terminate()
        worker.wait()

        # In Debezium's records, "op" is "r" for a row of the initial snapshot, or "c", "u" or "d" for an insert, update
        # or delete.
        operation_counts = Counter(record.value["op"] for record in changes.read())
        print("changes:", dict(operation_counts))
        print("lines in the file:", count_distinct_lines(sink_path))
        print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main(sys.argv[1])
