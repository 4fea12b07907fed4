"""A crash mark survives librdkafka, which may return metadata with arbitrary bytes after it."""

from unittest.mock import Mock

import pytest

from kafkalite.network.client.kafka.member.member import KafkaMember
from kafkalite.workers.crash_marks import CrashMark


@pytest.mark.parametrize("suffix", [b"", b"7f", b"a\xc3\xff"])
def test_bytes_after_a_mark_are_ignored(suffix: bytes) -> None:
    mark = CrashMark(offset=5, crashes=2, end=1005, pool_id="0abc")

    class CommittedOffset:
        offset = mark.offset

        @property
        def metadata(self) -> str:
            return (str(mark).encode() + suffix).decode()

    member = Mock()
    member._client.committed_offsets.return_value = [CommittedOffset()]

    assert CrashMark.parse(*KafkaMember.committed_metadata(member, ("jobs", 0))) == mark
