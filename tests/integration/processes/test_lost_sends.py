"""A process that loses sends at its exit says so in its status. A daemon child has no buffered sends to lose."""

import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite
from kafkalite.system.exiting import LOSS_STATUS

ENDING = """
import atexit, gc, multiprocessing, sys
atexit.register(print, "earlier handler")
import kafkalite

def send(path, loses, is_dropped):
    global producer
    store = kafkalite.connect(path)
    producer = store.producer(linger_ms=3_600_000)
    # A scheduled commit would keep the producer alive.
    producer._buffer._is_commit_scheduled = is_dropped
    delivery = producer.send(store.topic("t"), b"")
    if loses:
        store.delete_topic("t")
    if is_dropped:
        producer._buffer._on_linger_expired()
        del producer, delivery
        gc.collect()

if __name__ == "__main__":
    path, how, loses = sys.argv[1], sys.argv[2], sys.argv[3] == "True"
    if how in ("fork", "spawn"):
        child = multiprocessing.get_context(how).Process(target=send, args=(path, loses, False))
        child.start()
        child.join()
        sys.exit(child.exitcode or 7)
    send(path, loses, how == "dropped")
    unclosed = open(path + ".txt", "w")
    unclosed.write("buffered")
    sys.exit(7)
"""

POOL = """
import functools, multiprocessing, sys, kafkalite

@functools.cache
def open_producer(path):
    return kafkalite.connect(path).producer(linger_ms=3_600_000, acks=0)

def send(path, number):
    producer = open_producer(path)
    producer.send_many("t", iter([b"lazy"]))
    producer.send_many("t", [b"list"])
    producer.send("t", b"one")

def is_buffered_in_block(path):
    with kafkalite.connect(path) as store, store.producer(linger_ms=3_600_000) as producer:
        return not producer.send(store.topic("other"), b"").done()

if __name__ == "__main__":
    with multiprocessing.get_context(sys.argv[2]).Pool(2) as pool:
        assert pool.apply(is_buffered_in_block, [sys.argv[1]])
        pool.map(functools.partial(send, sys.argv[1]), range(10))
"""


def run(folder: Path, program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    script = folder / "program.py"
    script.write_text(program)
    command = [sys.executable, str(script), str(folder / "store.klite"), *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.parametrize("how", ["main", "dropped", "fork", "spawn"])
@pytest.mark.parametrize("loses", [False, True])
def test_the_status_shows_a_loss_at_exit(tmp_path: Path, how: str, *, loses: bool) -> None:
    ended = run(tmp_path, ENDING, how, loses)

    assert ended.returncode == (LOSS_STATUS if loses else 7), ended.stderr
    assert ("1 record was not committed" in ended.stderr) == loses
    assert "earlier handler" in ended.stdout
    if how == "main":
        assert (tmp_path / "store.klite.txt").read_text() == "buffered"


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_the_workers_of_a_multiprocessing_pool_lose_no_sends(tmp_path: Path, method: str) -> None:
    with kafkalite.connect(tmp_path / "store.klite") as store:
        topic = store.topic("t")

        ended = run(tmp_path, POOL, method)

        assert ended.returncode == 0, ended.stderr
        assert len(list(topic.read())) == 30
