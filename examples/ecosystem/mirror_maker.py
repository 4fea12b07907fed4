"""Copy topics in both directions between a kafkalite server and a Kafka cluster with MirrorMaker 2.

    mvn -q -f examples/ecosystem dependency:copy-dependencies -DoutputDirectory=jars
    python examples/ecosystem/mirror_maker.py localhost:9092

Each mirrored topic's name is prefixed with its source. Requires the `kafka` and `wire` extras.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import kafkalite

JARS = os.environ.get("JARS", Path(__file__).parent / "jars")
COUNT = 10_000
SETTINGS = """
clusters=store,kafka
store.bootstrap.servers={store}
kafka.bootstrap.servers={kafka}
store->kafka.enabled=true
kafka->store.enabled=true
topics=orders
replication.factor=1
config.storage.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
offset-syncs.topic.replication.factor=1
checkpoints.topic.replication.factor=1
heartbeats.topic.replication.factor=1
"""


def main(bootstrap: str) -> None:
    """Write a topic on each side, start MirrorMaker, and compare the copies."""
    with (
        tempfile.TemporaryDirectory() as directory,
        kafkalite.connect(f"{directory}/shop.klite") as store,
        kafkalite.serve(store, port=0) as server,
        kafkalite.connect(f"kafka://{bootstrap}") as cluster,
    ):
        store_orders = [f"here {number}" for number in range(COUNT)]
        kafka_orders = [f"there {number}" for number in range(COUNT)]
        store.topic("orders", value=str).append_many(store_orders)
        cluster.topic("orders", value=str).append_many(kafka_orders)

        settings = Path(directory, "mirror.properties")
        settings.write_text(SETTINGS.format(store=server.bootstrap, kafka=bootstrap))
        maker = subprocess.Popen(["java", "-cp", f"{JARS}/*", "org.apache.kafka.connect.mirror.MirrorMaker", settings])

        copies_in_store: list[str] = []
        copies_in_kafka: list[str] = []
        while maker.poll() is None and (len(copies_in_store) < COUNT or len(copies_in_kafka) < COUNT):
            time.sleep(0.5)
            if "kafka.orders" in store.topics():
                copies_in_store = [record.value for record in store.topic("kafka.orders", value=str).read()]
            if "store.orders" in cluster.topics():
                copies_in_kafka = [record.value for record in cluster.topic("store.orders", value=str).read()]
        maker.terminate()
        maker.wait()

        print("copied from Kafka:", len(copies_in_store), "identical:", copies_in_store == kafka_orders)
        print("copied to Kafka:", len(copies_in_kafka), "identical:", copies_in_kafka == store_orders)
        print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main(sys.argv[1])
