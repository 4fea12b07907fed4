"""A mirror warns once of records that were removed before it copied them."""

import re
from pathlib import Path

import pytest

import kafkalite
from kafkalite.mirror import Mirror


@pytest.mark.parametrize("copied_count", [0, 2])
def test_an_emptied_partition_is_reported_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, copied_count: int
) -> None:
    source = tmp_path / "source.klite"
    target = tmp_path / "target.klite"
    with kafkalite.connect(source) as store:
        topic = store.topic("t")
        for _ in range(copied_count):
            topic.append(b"copied")
        Mirror(source, target).run(until="end")

        for _ in range(2):
            topic.append_many([b"removed"] * 3)
            topic.delete_records(topic.end_offsets())
            Mirror(source, target).run(until="end")
        Mirror(source, target).run(until="end")

    firsts = re.findall(r"offsets (\d+) to \d+ were removed", caplog.text)
    assert [int(first) for first in firsts] == [copied_count, copied_count + 3]
