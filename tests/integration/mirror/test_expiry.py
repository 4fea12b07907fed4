"""Apache Kafka expires each offset of a group by itself, also while the group's other offsets are committed."""

import time
from pathlib import Path

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.mirror import Mirror
from tests.kit.apache_kafka import apache_kafka
from tests.kit.manual_clock import until
from tests.unit.mirror.kit import following, offsets

pytestmark = [pytest.mark.full, pytest.mark.needs("java", "mvn")]

RETENTION = "offsets.retention.minutes=1", "offsets.retention.check.interval.ms=500"


def test_the_offsets_of_quiet_partitions_outlast_kafkas_retention(tmp_path: Path) -> None:
    with (
        apache_kafka(tmp_path, 1, *RETENTION) as broker,
        kafkalite.connect(tmp_path / "source.klite") as source,
        kafkalite.connect(f"kafka://{broker.bootstrap}") as target,
    ):
        topic = source.topic("t", partitions=2)
        for partition in range(2):
            topic.append_many([b"a", b"b", b"c"], partition=partition)
        source.admin.alter_offsets("billing", {TopicPartition("t", 0): 1, TopicPartition("t", 1): 2})

        def group_ids() -> list[str]:
            return [group.group_id for group in target.admin.groups()]

        with following(Mirror(source.path, target.location)):
            until(lambda: "billing" in group_ids() and offsets(target, "billing") == {0: 1, 1: 2})
            # Nothing refreshes this younger offset, so its expiry shows that the retention has passed.
            target.admin.alter_offsets("control", {TopicPartition("t", 0): 0})
            while "control" in group_ids():
                assert offsets(target, "billing") == {0: 1, 1: 2}
                time.sleep(0.5)

            assert offsets(target, "billing") == {0: 1, 1: 2}
