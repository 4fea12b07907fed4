"""More than a hundred writers are killed at random, while readers follow the topic."""

import random
from pathlib import Path

import pytest

from tests.integration.processes import history
from tests.integration.processes.conftest import Fork
from tests.integration.processes.kills_kit import KILLS, hunt
from tests.kit.forks import Board, Forked, until


@pytest.mark.full
@pytest.mark.parametrize("durability", ["commit", "none"])
def test_writers_killed_while_readers_follow(
    fork: Fork, board: Board, place: Path, tmp_path: Path, durability: str, seed: int
) -> None:
    hunt(fork, board, place, tmp_path, durability=durability, seed=seed, rounds=range(KILLS))


def kill_after(child: Forked, board: Board, commits: int) -> None:
    until(lambda: board[0] >= commits or not child.is_running(), f"{commits} commits")
    child.kill()


def test_writers_killed_when_nobody_else_has_the_store_open(
    fork: Fork, board: Board, place: Path, tmp_path: Path, seed: int
) -> None:
    """Each next one is alone, meets what the last one left, and continues from there."""
    draw = random.Random(seed)
    history.create(place, segment_bytes=512 * 1024)
    for writer in range(1, 61):
        board[0] = 0
        child = fork(history.write_for_ever, place, writer, tmp_path / f"acks-{writer}", board, 0, seed)
        kill_after(child, board, draw.randint(0, 6))
    proof = fork(history.prove, place, list(history.ack_paths(tmp_path))).result()
    assert proof.acknowledged >= 60
    print(f"faults injected: 60, {proof}")
