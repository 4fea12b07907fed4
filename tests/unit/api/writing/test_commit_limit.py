"""An atomic write stops reading a generator soon after the limit on a commit, and its error names that limit."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import kafkalite
import kafkalite.aio
from kafkalite.config import MIB
from kafkalite.errors import RecordTooLargeError
from tests.unit.api.writing.commit_limit_kit import LARGE, append_many, endless, send_many


@pytest.fixture
def store(tmp_path: Path) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(tmp_path / "s.klite", max_commit_bytes=MIB) as store:
        yield store


@pytest.mark.parametrize("write", [append_many, send_many])
@pytest.mark.parametrize(
    ("column", "entry"),
    [("values", LARGE), ("keys", LARGE), ("headers", {"h": LARGE})],
    ids=["values", "keys", "headers"],
)
def test_a_generator_is_read_only_to_the_limit(
    store: kafkalite.Store, write: Callable[..., None], column: str, entry: object
) -> None:
    columns = {"values": endless(b""), column: endless(entry)}

    with pytest.raises(RecordTooLargeError, match=f"max_commit_bytes={MIB}"):
        write(store, **columns)

    assert store.topic("t").end_offsets() == {0: 0}


def test_generated_records_are_serialized_once(store: kafkalite.Store) -> None:
    topic = store.topic("t", key=str, value=kafkalite.JSON)

    topic.append_many(iter(range(300)), keys=map(str, range(300)))
    with store.transaction() as tx:
        tx.send_many(topic, iter(range(300, 600)), keys=map(str, range(300, 600)))

    assert [(record.key, record.value) for record in topic.read()] == [(str(n), n) for n in range(600)]


@pytest.mark.parametrize("is_queued", [False, True])
def test_asyncio_reads_a_generator_only_to_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_queued: bool
) -> None:
    async def main() -> None:
        async with kafkalite.aio.connect(tmp_path / "s.klite", max_commit_bytes=MIB) as store:
            topic = await store.topic("t")
            with pytest.raises(RecordTooLargeError, match="max_commit_bytes"):
                await topic.append_many(endless(LARGE))
            async with store.transaction() as tx:
                with monkeypatch.context() as patch:
                    patch.setattr(type(tx), "_is_idle", lambda _: not is_queued)
                    sending = tx.send_many(topic, endless(LARGE))
                with pytest.raises(RecordTooLargeError, match="max_commit_bytes"):
                    await sending

    asyncio.run(main())


def test_append_table_fits_its_commits_into_the_limit(store: kafkalite.Store) -> None:
    pyarrow = pytest.importorskip("pyarrow")

    assert store.topic("t").append_table(pyarrow.table({"text": ["x" * 2000] * 3000})) == 3000


@pytest.mark.parametrize("write", [append_many, send_many])
def test_a_generator_is_read_only_to_a_record_that_is_too_large(
    store: kafkalite.Store, write: Callable[..., None]
) -> None:
    store.alter(max_commit_bytes=1000 * MIB)
    values = iter([bytes(2 * MIB)] * 50)

    with pytest.raises(RecordTooLargeError, match="max_message_bytes"):
        write(store, values=values)

    assert len(list(values)) > 40
