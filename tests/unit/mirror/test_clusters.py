"""Mirroring between a store and a cluster, which is either a served store or Apache Kafka."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import ConfigError
from kafkalite.mirror import Mirror
from tests.conftest import OpenStore
from tests.unit.mirror.kit import rows


def test_a_served_store_is_a_source_and_a_target(open_store: OpenStore, tmp_path: Path) -> None:
    shop, copy, third = (open_store(tmp_path / name) for name in ("shop", "copy", "third"))
    shop.topic("orders", partitions=2).append_many([b"%d" % n for n in range(100)])
    with shop.consumer_group("billing", ["orders"]) as group:
        for _ in group.records(until="end", max_records=70):
            pass
    with kafkalite.serve(shop, port=0) as server:
        assert Mirror(f"kafka://{server.bootstrap}", copy.path).run(until="end") == (100, 0)
        with pytest.raises(ConfigError, match="same store"):
            Mirror(f"kafka://{server.bootstrap}", shop.path).run()
    with kafkalite.serve(third, port=0) as server:
        assert Mirror(copy.path, f"kafka://{server.bootstrap}").run(until="end") == (100, 0)
    assert rows(copy) == rows(third) == rows(shop)
    assert [group.lag for group in copy.admin.groups()] == [30]
