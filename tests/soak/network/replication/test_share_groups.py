"""A share group loses no job when the leader of a replicated store is killed."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import InvalidRecordStateError
from tests.kit.replicas import replicas


@pytest.mark.needs("etcd")
def test_only_unconfirmed_jobs_are_delivered_again(tmp_path: Path) -> None:
    with replicas(tmp_path) as hosts, kafkalite.connect(hosts.url) as store:
        jobs = store.topic("jobs", value=int)
        jobs.append_many(range(30))
        with store.share_group("g", jobs, acquire_timeout_ms=3_600_000) as group:
            for record in group.poll(max_records=10):
                group.accept(record)
            group.commit()
            in_flight = group.poll(max_records=10)
            assert [record.value for record in in_flight] == list(range(10, 20))
            hosts.kill(hosts.leader())
            for record in in_flight:
                group.accept(record)
            with pytest.raises(InvalidRecordStateError, match="connection was lost"):
                group.commit()
            assert sorted(record.value for record in group.records(until="end")) == list(range(10, 30))
            assert sum(group.lag().values()) == 0
