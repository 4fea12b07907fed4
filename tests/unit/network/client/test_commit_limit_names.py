"""Over `kafka://`, the error for a commit that is too large names the limit that it has met."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.config import MIB
from kafkalite.errors import RecordTooLargeError
from tests.unit.api.writing.commit_limit_kit import LARGE, append_many, endless, send_many


def send_each(store: kafkalite.Store, values: Iterator[bytes]) -> None:
    topic = store.topic("t")
    with store.transaction() as tx:
        for value in values:
            tx.send(topic, value)


@pytest.mark.parametrize("write", [append_many, send_many, send_each])
@pytest.mark.parametrize(("request_bytes", "limit"), [(MIB, "socket_request_max_bytes"), (8 * MIB, "max_commit_bytes")])
def test_a_connection_names_the_lower_limit(
    tmp_path: Path, write: Callable[..., None], request_bytes: int, limit: str
) -> None:
    with (
        kafkalite.connect(tmp_path / "s.klite", max_commit_bytes=MIB) as store,
        kafkalite.serve(store, port=0, socket_request_max_bytes=request_bytes) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}") as remote,
        pytest.raises(RecordTooLargeError, match=f"{limit}={MIB}"),
    ):
        write(remote, values=endless(LARGE))
