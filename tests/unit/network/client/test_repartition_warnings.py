"""After a repartition has removed partitions, added ones start above offset 0. That is no loss."""

from contextlib import ExitStack
from pathlib import Path

import pytest

import kafkalite


@pytest.mark.parametrize("is_served", [False, True])
@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_a_partition_that_is_added_again_has_lost_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: str, is_served: bool
) -> None:
    path = tmp_path / "store.klite"
    with kafkalite.connect(path) as store:
        store.topic("t", partitions=2).append(b"old", partition=1)
    kafkalite.repartition(path, "t", 1)

    with ExitStack() as stack:
        store = stack.enter_context(kafkalite.connect(path))
        if is_served:
            pytest.importorskip("confluent_kafka")
            server = stack.enter_context(kafkalite.serve(store, port=0))
            store = stack.enter_context(kafkalite.connect(f"kafka://{server.bootstrap}"))
        topic = store.topic("t")
        with getattr(store, kind)("g", topic) as group:
            list(group.records(until="end"))
        topic.alter(partitions=2)
        topic.append(b"new", partition=1)
        with getattr(store, kind)("g", topic) as group:
            values = [record.value for record in group.records(until="end")]

    assert values == [b"new"]
    assert "were removed" not in caplog.text
