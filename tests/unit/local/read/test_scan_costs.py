"""Reads do not pay for partitions that are unchanged, nor decode batches that cannot have their key."""

from pathlib import Path

import kafkalite
from tests.kit.cost import cost_of


def test_bounds_are_reused_until_the_store_changes(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "a.klite") as store:
        topic = store.topic("t", value=int, partitions=8)
        topic.append(1, partition=3)
        ends = topic.end_offsets()
        list(topic.read(start=ends))

        unchanged = cost_of(lambda: list(topic.read(start=ends)))
        topic.append(2, partition=3)
        news = list(topic.read(start=ends))
        topic.delete_records({3: 1})
        remaining = list(topic.read())

    assert unchanged.called["visible_bounds"] == 0
    assert [record.value for record in news] == [2]
    assert [record.value for record in remaining] == [2]


def test_a_scan_for_a_key_decodes_only_batches_that_contain_its_bytes(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "a.klite") as store:
        topic = store.topic("t", key=str, value=str)
        for _ in range(5):
            topic.append_many(["x", "y"], key="other")
        topic.append("needle", key="other")
        topic.append("found", key="needle")
        values: list[str] = []

        cost = cost_of(lambda: values.extend(record.value for record in topic.read(key="needle")))

    assert values == ["found"]
    assert cost.called["stored_columns"] <= 2
