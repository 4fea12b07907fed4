"""Soak tests that extend `tests/unit/mirror/test_clusters.py`."""

import hashlib
import os
import random
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

import kafkalite
from kafkalite.mirror import Mirror, Status
from tests.integration.mirror.kit import MIRROR, READ, WRITE
from tests.kit import budget, procs
from tests.kit.apache_kafka import apache_kafka
from tests.unit.mirror.kit import Rows, rows

pytestmark = pytest.mark.xdist_group("mirror")


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of an Apache Kafka. `KAFKALITE_BROKER` names one that runs already."""
    if running := os.environ.get("KAFKALITE_BROKER"):
        yield running
        return
    with apache_kafka(tmp_path_factory.mktemp("kafka"), 1) as cluster:
        yield cluster.bootstrap


def digests(found: Rows) -> dict[tuple[str, int], tuple[int, str]]:
    """Count and hash of each partition's records: pytest takes hours to show how millions of records differ."""
    return {
        place: (len(partition_rows), hashlib.sha256(repr(partition_rows).encode()).hexdigest())
        for place, partition_rows in found.items()
    }


def unread(store: kafkalite.Store) -> Rows:
    """The records that the group of `READ` has not read yet."""
    (group,) = [group for group in store.admin.groups() if group.group_id == "billing"]
    topic = store.topic("orders")
    return {
        ("orders", partition.partition): [
            (record.timestamp_ms, record.key, record.value)
            for record in topic.read(partition.partition, start=partition.committed or 0)
        ]
        for partition in group.partitions
        if partition.topic == "orders"
    }


@pytest.mark.parametrize(
    ("setting", "copied"),
    [
        ({"max.message.bytes": "2147483647"}, {"max_message_bytes": 2147483647}),
        ({"cleanup.policy": "", "retention.ms": "1000"}, {"cleanup_policy": "", "retention_ms": 1000}),
    ],
)
def test_extreme_settings_are_copied(
    broker: str, tmp_path: Path, setting: dict[str, str], copied: dict[str, object]
) -> None:
    topic = NewTopic(f"limits-{len(setting)}", num_partitions=1, replication_factor=1, config=setting)
    admin = AdminClient({"bootstrap.servers": broker})
    (created,) = admin.create_topics([topic]).values()
    created.result()
    with kafkalite.connect(f"kafka://{broker}") as store:
        store.topic(topic.topic).append(b"x")
    assert Mirror(f"kafka://{broker}", tmp_path / "copy.klite", topics=[topic.topic]).run(until="end") == (1, 0)
    with kafkalite.connect(tmp_path / "copy.klite") as copy:
        assert copy.topic(topic.topic).settings.items() >= copied.items()
    (deleted,) = admin.delete_topics([topic.topic]).values()  # the next test copies all that the broker has
    deleted.result()


def test_round_trip_with_kills(broker: str, tmp_path: Path, seed: int) -> None:
    """A file into Apache Kafka, and from there into a new file, while a program writes, and both mirrors are killed."""
    draw = random.Random(seed)
    source = tmp_path / "shop.klite"
    cluster = f"kafka://{broker}"
    back = tmp_path / "back"
    with kafkalite.connect(source) as store:
        store.topic("orders", partitions=3)
        store.topic("users", partitions=2)

    with procs.python(WRITE, source, seed) as writer, procs.python(READ, source) as reader:
        writer.wait_for("ready")
        for _ in budget.rounds(4, at_least=3):
            with procs.python(MIRROR, source, cluster) as there, procs.python(MIRROR, cluster, back) as and_back:
                for mirror in (there, and_back):
                    mirror.wait_for("")
                time.sleep(draw.random())
                there.kill()
                and_back.kill()
        writer.kill()
        reader.kill()

    with kafkalite.connect(source) as store, kafkalite.connect(cluster) as copy:
        store.admin.groups()  # commits what the dead reader had confirmed
        for _ in range(2):
            status = Mirror(source, cluster).run(until="end")
            assert status.lag == 0
            assert digests(rows(copy)) == digests(rows(store))
            assert digests(unread(copy)) == digests(unread(store))
            store.topic("orders").append(b"last", partition=0)

        Mirror(cluster, back).run(until="end")
        with kafkalite.connect(back) as again:
            assert digests(rows(again)) == digests(rows(copy))
            assert digests(unread(again)) == digests(unread(copy))
            assert again.check().ok
        assert store.check().ok

        for name in copy.topics():
            copy.delete_topic(name)


def test_a_copy_that_is_created_again_gets_all_records(broker: str, tmp_path: Path) -> None:
    """Apache Kafka accepts a producer's records into a new topic with the same name."""
    with kafkalite.connect(tmp_path / "g.klite") as gateway, kafkalite.connect(f"kafka://{broker}") as center:
        gateway.topic("again").append(b"old")
        polls = []

        def on_progress(status: Status) -> None:
            polls.append(status)
            if len(polls) == 3:
                center.delete_topic("again")
                center.topic("again")
                gateway.topic("again").append(b"new")
            elif len(polls) > 3 and status.records > 1:
                running.stop()

        running = Mirror(gateway.path, f"kafka://{broker}", progress=on_progress)
        running.run()
        assert [record.value for record in center.topic("again").read()] == [b"old", b"new"]
        center.delete_topic("again")
