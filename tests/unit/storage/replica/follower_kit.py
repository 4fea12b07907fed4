"""A leader whose journal is copied to followers without a network."""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.errors import OutcomeUnknownError
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.opening.marking import new_replica_id
from kafkalite.storage.replica.follower import FollowerJournal

PIECE = 10_000


class Leader:
    """The least leadership: every follower must have a commit, or none is confirmed."""

    def __init__(self, engine: Engine, epoch: int, *followers: FollowerJournal) -> None:
        own = FollowerJournal(engine)
        own.begin(epoch)
        own.publish(own.end.position)
        self.engine = engine
        self.followers = followers
        self.end = own.end
        self.loses_answers = False
        self.ship()
        engine.committer.leadership = self

    def check(self) -> None:
        pass

    def request_segment(self, sizes: Sequence[int]) -> int:
        return sizes[0]

    def confirm(self, end: int, chain: int) -> None:
        self.engine.journal.flush(self.end.position, end)
        self.end = JournalEnd(end, chain)
        self.ship()
        if self.loses_answers:
            raise OutcomeUnknownError("no answer")
        for follower in self.followers:
            follower.publish(end)

    def fail(self, error: BaseException) -> OutcomeUnknownError:
        self.engine.follow()
        return OutcomeUnknownError(str(error))

    def wait_for_purge(self, number: int) -> Sequence[str]:
        return ()

    def ship(self) -> None:
        journal = self.engine.journal
        for follower in self.followers:
            common = next(
                boundary
                for boundary in follower.boundaries()[::-1]
                if journal.chain_at(boundary[0], *self.end) == boundary[1]
            )
            follower.cut(common.position)
            while follower.end != self.end:
                at, data, _ = journal.commits(follower.end.position, self.end.position, PIECE)
                follower.append(at, data)


@pytest.fixture
def copies(tmp_path: Path) -> Iterator[list[Store]]:
    """Two copies of a store. In the end both must be sound, with the same records."""
    with kafkalite.connect(tmp_path / "a") as first:
        first.topic("t", partitions=2).append(b"before", partition=0)
        first.backup(tmp_path / "b")
    with contextlib.ExitStack() as stack:
        stores = [stack.enter_context(kafkalite.connect(tmp_path / name)) for name in "ab"]
        for store in stores:
            engine_of(store).set_replica(new_replica_id(), 0)
        yield stores
        for store in stores:
            report = store.check()
            assert report.ok, report
