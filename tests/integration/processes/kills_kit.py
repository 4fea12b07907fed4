"""Kills writers and followers at random, and checks the store against their history."""

import random
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.integration.processes import history
from tests.integration.processes.conftest import Fork
from tests.kit.forks import Board, Forked

WRITERS = 3
FOLLOWERS = 2
KILLS = 50
STALL_S = 10.0
"""Without progress for so long, with writers at work all the while, is a stall."""
FIRST_FOLLOWER = WRITERS


@dataclass
class Victim:
    """A writer, and when it is to be killed: so many seconds after its birth, or once it made so many commits."""

    child: Forked
    seconds: float
    commits: int
    born: float = field(default_factory=time.monotonic)

    def is_due(self, commits: int) -> bool:
        assert self.child.is_running(), f"a writer ended with {self.child.result()!r}"
        age = time.monotonic() - self.born
        assert age < STALL_S, f"a writer made {commits} commits in {age:.1f} s: it stalls{self.child.where()}"
        return age >= self.seconds and commits >= self.commits


class Hunt:
    """Keeps three writers alive and kills one after another, watching that followers get on."""

    def __init__(self, fork: Fork, board: Board, path: Path, directory: Path, seed: int) -> None:
        self._fork = fork
        self._board = board
        self._path = path
        self._directory = directory
        self._seed = seed
        self._random = random.Random(seed)
        self._born = 0
        self._progress = dict.fromkeys(range(FIRST_FOLLOWER, FIRST_FOLLOWER + FOLLOWERS), (0, time.monotonic()))

    def run(self, rounds: Iterable[int]) -> int:
        """Kill one writer in each round. Return the number of rounds."""
        victims = {cell: self._new(cell) for cell in range(WRITERS)}
        killed = 0
        for _, cell in zip(rounds, self._due_cells(victims), strict=False):
            victims[cell].child.kill()
            victims[cell].child.close()  # or each later child inherits its descriptors
            killed += 1
            victims[cell] = self._new(cell)

        for victim in victims.values():
            victim.child.kill()
        return killed

    def _due_cells(self, victims: dict[int, Victim]) -> Iterator[int]:
        while True:
            time.sleep(0.001)
            self._watch()
            for cell, victim in victims.items():
                if victim.is_due(self._board[cell]):
                    yield cell

    def _new(self, cell: int) -> Victim:
        """One in three is killed at any moment, its opening included, the others once they have committed."""
        self._board[cell] = 0
        self._born += 1
        acks = self._directory / f"acks-{self._born}"
        child = self._fork(history.write_for_ever, self._path, self._born, acks, self._board, cell, self._seed)
        if self._random.random() < 1 / 3:
            return Victim(child, self._random.uniform(0, 0.03), 0)
        return Victim(child, self._random.uniform(0, 0.02), self._random.randint(1, 10))

    def _watch(self) -> None:
        now = time.monotonic()
        for cell, (seen, since) in self._progress.items():
            if self._board[cell] != seen:
                self._progress[cell] = (self._board[cell], now)
            else:
                assert now - since < STALL_S, f"a follower stands at {seen} records for {STALL_S} s: it stalls"


def hunt(
    fork: Fork, board: Board, path: Path, directory: Path, *, durability: str, seed: int, rounds: Iterable[int]
) -> None:
    """Kill writers while followers read; then prove that nothing acknowledged is missing."""
    history.create(path, durability=durability, segment_bytes=512 * 1024)
    followers = [fork(history.follow, path, board, FIRST_FOLLOWER + number) for number in range(FOLLOWERS)]
    kills = Hunt(fork, board, path, directory, seed).run(rounds)
    fork(history.stop_followers, path).result()
    seen = [follower.result() for follower in followers]
    proof = fork(history.prove, path, list(history.ack_paths(directory))).result()
    assert seen == [proof.digests] * FOLLOWERS
    assert proof.acknowledged >= kills
    print(f"faults injected: {kills + WRITERS}, {proof}")
