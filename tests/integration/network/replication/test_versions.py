"""A host that meets a release with which it cannot replicate."""

from contextlib import closing

import pytest

from kafkalite.network.replication import leader, versions
from kafkalite.network.replication.etcd import Etcd
from kafkalite.network.replication.record import RECORD, LeadershipRecord
from tests.integration.network.replication.kit import Hosts, needs_etcd
from tests.kit.manual_clock import until


@needs_etcd
@pytest.mark.full
def test_a_host_says_that_it_is_too_old_although_the_record_has_a_new_field(
    hosts: Hosts, etcd: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    to_write = LeadershipRecord.to_write
    monkeypatch.setattr(LeadershipRecord, "to_write", lambda record: to_write(record) | {"novelty": 1})
    later = versions.own_versions() | {"software": "9.0", "protocol": 99, "min_protocol": 99}
    monkeypatch.setattr(leader, "own_versions", lambda: later)

    hosts.start("abc")

    until(lambda: "upgrade host c" in caplog.text)
    assert "host a runs 9.0" in caplog.text
    with closing(Etcd([etcd])) as client:
        assert client.get(RECORD)[0].value["novelty"] == 1
