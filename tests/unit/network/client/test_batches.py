"""The client fits its batches to the server's limits. Expected values come from the same calls on a local store."""

from typing import Any

import pytest

import kafkalite
from kafkalite.backend.protocols import Commit, Topics
from kafkalite.errors import RecordTooLargeError
from kafkalite.network.client.native import extensions
from tests.unit.network.client.kit import TIMEOUT, append, connected, writer_of

pytestmark = pytest.mark.real_time

VALUES = [bytes([number]) * (1000 if number % 7 == 0 else number) for number in range(200)]


@pytest.mark.parametrize(
    "settings",
    [{}, {"compression_type": "zstd"}, {"compression_type": "zstd", "max_decompressed_message_bytes": 10}],
    ids=["plain", "compressed", "small-records"],
)
def test_append_many_behaves_as_on_a_file(
    served: kafkalite.Store, cluster: kafkalite.Store, settings: dict[str, Any]
) -> None:
    outcomes = []
    for store, name in ((served, "local"), (cluster, "remote")):
        topic = store.topic(name, max_message_bytes=1000, **settings)
        stamps = list(range(len(VALUES)))
        offsets = [topic.append_many(VALUES, timestamps_ms=stamps, expected_end_offset=end) for end in (0, len(VALUES))]
        with pytest.raises(kafkalite.OffsetConflictError):
            topic.append_many(VALUES, expected_end_offset=0)
        topic.append_many(VALUES, delay=3600)
        records = [(record.offset, record.timestamp_ms, record.value) for record in served.topic(name).read()]
        outcomes.append((offsets, records, topic.scheduled_count()))
    assert outcomes[0] == outcomes[1]


def test_commits_keep_their_order_when_the_limit_was_lowered(served: kafkalite.Store, server: kafkalite.Server) -> None:
    local = served.topic("t")
    with connected(server.bootstrap) as connection:
        topic = extensions.call(connection, Topics.get, "t")
        local.alter(max_message_bytes=1100)
        commits = [Commit([append(topic, *values)]) for values in (VALUES, [b"small"], [bytes(2000)], [b"last"])]
        writer_of(connection).commit_all(commits, TIMEOUT)
    assert [list(commit.offsets) for commit in commits] == [[0], [200], [], [201]]
    assert isinstance(commits[2].error, RecordTooLargeError)
    assert [record.value for record in local.read()] == [*VALUES, b"small", b"last"]


@pytest.mark.full
def test_a_commit_that_expands_beyond_the_budget_of_its_request(
    served: kafkalite.Store, cluster: kafkalite.Store
) -> None:
    assert cluster.topic("t", compression_type="zstd").append_many([bytes(10**6)] * 200) == {0: range(200)}
    assert served.topic("t").end_offsets() == {0: 200}
