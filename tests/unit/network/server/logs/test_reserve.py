"""Which writes may use the reserved space of a full store, locally and through a server."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

import kafkalite
from kafkalite import GroupMetadata, StoreFullError
from kafkalite.formats.records.dead_letter import letter_headers
from kafkalite.network.client.native import commit
from kafkalite.network.protocol.apis.commit import CommitData
from tests.conftest import OpenStore
from tests.unit.storage.space_kit import BOUND, VALUE, fill

pytestmark = pytest.mark.real_time


@pytest.fixture(params=["local", "served"])
def store(request: pytest.FixtureRequest, open_store: OpenStore) -> Iterator[kafkalite.Store]:
    full = open_store(":memory:", max_store_bytes=BOUND)
    jobs = full.topic("jobs")
    full.topic("dead")
    fill(lambda _: jobs.append(VALUE))
    if request.param == "local":
        yield full
    else:
        with kafkalite.serve(full, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
            yield remote


def commit_many_offsets(store: kafkalite.Store) -> None:
    """Commit more than the reserve has, so that the cleaner must free it again."""
    for offset in range(100):
        with store.transaction() as transaction:
            transaction.send_offsets(
                {("jobs", 0): offset}, GroupMetadata("other"), metadata={("jobs", 0): "x" * 30_000}
            )


def test_a_record_with_an_offset_is_an_ordinary_append(store: kafkalite.Store) -> None:
    with pytest.raises(StoreFullError), store.transaction() as transaction:  # noqa: PT012
        transaction.send("dead", VALUE)
        transaction.send_offsets({("jobs", 0): 1}, GroupMetadata("g"))


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_dead_letters_use_the_reserve_but_leave_room_for_offsets(store: kafkalite.Store, kind: str) -> None:
    jobs = store.topic("jobs", value=kafkalite.JSON) if kind == "consumer_group" else "jobs"  # these cannot be decoded
    with pytest.raises(StoreFullError), getattr(store, kind)("g", jobs, dead_letter="dead") as group:  # noqa: PT012
        while True:
            for record in group.poll(max_records=1, timeout=0.1):
                group.reject(record)
    assert store.topic("dead").end_offsets()[0] >= 5
    commit_many_offsets(store)


@pytest.mark.parametrize("store", ["served"], indirect=True)
def test_the_server_verifies_the_mark_of_a_dead_letter(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    def send(
        begin: Callable[[], Any], offset: int, value: bytes = VALUE, count: int = 1, is_marked: bool = True
    ) -> None:
        monkeypatch.setattr(commit, "CommitData", lambda **all_: CommitData(**all_ | {"is_dead_letter": is_marked}))
        assert [record.offset for record in group.poll(max_records=1, timeout=60)] == [1]
        try:
            with begin() as transaction:
                for _ in range(count):
                    transaction.send("dead", value, headers=letter_headers(("jobs", 0), offset, "g", 1, None))
                if begin == store.transaction:
                    transaction.send_offsets({("jobs", 0): 2}, GroupMetadata("stranger"))
        finally:
            group.seek(("jobs", 0), 1)

    store.admin.alter_offsets("g", {("jobs", 0): 1})
    with store.consumer_group("g", "jobs", enable_auto_commit=False) as group:
        own = partial(store.transaction, group)
        for forgery in [(store.transaction, 1), (own, 0), (own, 2), (own, 1, VALUE * 2), (own, 1, VALUE, 2)]:
            with pytest.raises(StoreFullError):
                send(*forgery)
        with pytest.raises(StoreFullError):
            send(own, 1, is_marked=False)
        send(own, 1)
        with pytest.raises(StoreFullError):  # nor may a forgery use the rest of the letter's segment
            send(own, 0)


def test_a_dead_letter_needs_the_offset_of_its_own_partition(
    open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    full = open_store(":memory:", max_store_bytes=BOUND)
    jobs = full.topic("jobs", partitions=2)
    dead = full.topic("dead")
    fill(lambda number: jobs.append(VALUE, partition=number % 2))
    monkeypatch.setattr(commit, "CommitData", lambda **all_: CommitData(**all_ | {"is_dead_letter": True}))
    with (
        kafkalite.serve(full, port=0) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}") as store,
        store.consumer_group("g", "jobs", enable_auto_commit=False) as group,
    ):
        (record,) = group.poll(max_records=1, timeout=60)
        with pytest.raises(StoreFullError), store.transaction(group) as transaction:
            transaction.send("dead", VALUE, headers=letter_headers(("jobs", 1 - record.partition), 0, "g", 1, None))
    assert dead.end_offsets() == {0: 0}
