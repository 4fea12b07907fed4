"""A process's slot in LMDB's table of readers, when processes fork or are suspended."""

import os
import random
import time
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import UnknownTopicError
from tests.conftest import OpenStore
from tests.integration.processes.conftest import Fork
from tests.kit import budget, procs
from tests.kit.forks import Board, until

FORK_AND_EXIT = """
import ctypes, os, sys, kafkalite
from kafkalite.api.store import engine_of

store = kafkalite.connect(sys.argv[1])
index = engine_of(store).index
with index.begin() as finished:
    pass
store.topics()
slots_before = index.env.readers()

fork = ctypes.PyDLL(None).fork if sys.argv[2] == "C" else os.fork
if sys.argv[2] == "Python without ctypes":
    sys.modules["ctypes"] = None
if not fork():
    exec(sys.argv[3])
    sys.exit()
_, status = os.wait()

assert status == 0
assert index.env.readers() == slots_before
assert store.topics() == []
"""


@pytest.mark.parametrize("child_code", ["pass", "store.close()", "store.topics()"])
@pytest.mark.parametrize("forked_by", ["Python", "Python without ctypes", "C"])
def test_a_child_leaves_its_parents_slots_alone(place: Path, forked_by: str, child_code: str) -> None:
    with procs.python(FORK_AND_EXIT, place, forked_by, child_code) as parent:
        parent.succeed()

    assert not any("ctypes" in line for line in parent.complaints)


def read_twice(path: Path, board: Board) -> None:
    with kafkalite.connect(path) as store, engine_of(store).reading, engine_of(store).snapshot() as transaction:
        rows = list(transaction.cursor())
        board[0] = 1
        until(lambda: board[1], "the appends")
        assert list(transaction.cursor()) == rows


def test_a_fork_does_not_take_away_the_snapshot_of_another_process(
    fork: Fork, board: Board, place: Path, open_store: OpenStore
) -> None:
    store = open_store(place, durability="none")
    topic = store.topic("t", key_index=True)
    with pytest.raises(UnknownTopicError) as kept_error:
        store.topic("missing", create=False)
    reader = fork(read_twice, place, board)
    until(lambda: board[0], "the reader")

    fork(os.getpid).result()
    del kept_error
    for number in range(100):
        topic.append(b"", key=b"%d" % number)

    board[1] = 1
    reader.result()


def read_forever(path: Path, board: Board) -> None:
    topic = kafkalite.connect(path).topic("t")
    board[0] = 1
    while True:
        topic.get(b"key")


def read_on_request(path: Path, board: Board) -> None:
    topic = kafkalite.connect(path).topic("t")
    while True:
        request = board[1]
        topic.get(b"key")
        board[2] = request
        time.sleep(0.0002)


@pytest.mark.parametrize("budget_s", [0, pytest.param(2, marks=pytest.mark.full)])
def test_a_suspended_reader_blocks_no_other_reader(
    fork: Fork, board: Board, place: Path, seed: int, budget_s: int
) -> None:
    with kafkalite.connect(place) as store:
        store.topic("t", key_index=True).append(b"value", key=b"key")
    busy_reader = fork(read_forever, place, board)
    fork(read_on_request, place, board)
    board[1] = 1
    until(lambda: board[0] and board[2], "both readers")

    draw = random.Random(seed)
    for _ in budget.rounds(budget_s, at_least=100):
        time.sleep(draw.uniform(0.0002, 0.001))
        busy_reader.stop()
        board[1] += 1
        until(lambda: board[2] == board[1], "the other reader")
        busy_reader.resume()
