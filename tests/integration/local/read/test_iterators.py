"""Integration tests that extend `tests/unit/local/read/test_iterators.py`."""

import resource
import threading
import time
from collections.abc import Callable

from kafkalite import (
    Store,
)
from tests.kit import procs

OpenStore = Callable[..., Store]
PATIENCE = 60


FOLLOW = """
import kafkalite, resource, sys
with kafkalite.connect(sys.argv[1]) as store:
    records = store.topic("t").read(until=None)
    print("ready", next(records).value.decode())
    used = resource.getrusage(resource.RUSAGE_SELF)
    before = used.ru_utime + used.ru_stime
    print("woken", next(records).value.decode())
    used = resource.getrusage(resource.RUSAGE_SELF)
    print("cpu", used.ru_utime + used.ru_stime - before)
"""


def test_a_follower_is_woken_by_another_process_and_sleeps_until_then(store: Store) -> None:
    topic = store.topic("t")
    with procs.python(FOLLOW, store.path if store.path.suffix else f"{store.path}/") as follower:
        topic.append(b"first")
        assert follower.wait_for("ready") == "ready first"
        time.sleep(1.5)  # for this long a poller would burn its processor
        topic.append(b"second")
        assert follower.wait_for("woken") == "woken second"
        assert float(follower.wait_for("cpu").split()[1]) < 0.75
        follower.succeed()


def test_a_waiting_thread_uses_next_to_no_processor(store: Store) -> None:
    topic = store.topic("t", partitions=10)
    used: list[float] = []

    def follow() -> None:
        before = resource.getrusage(resource.RUSAGE_THREAD)
        next(topic.read(until=None))
        after = resource.getrusage(resource.RUSAGE_THREAD)
        used.append(after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)

    follower = threading.Thread(target=follow)
    follower.start()
    time.sleep(1)
    topic.append(b"v")
    follower.join(PATIENCE)
    assert used[0] < 0.5


def test_two_processes_answer_each_other(store: Store) -> None:
    code = """
import kafkalite, sys
with kafkalite.connect(sys.argv[1]) as store:
    answers = store.topic("answers")
    print("ready")
    for record in store.topic("questions").read(until=None):
        answers.append(record.value + b"!")
        if record.value == b"last":
            break
"""
    questions = store.topic("questions")
    answers = store.topic("answers")
    with procs.python(code, store.path if store.path.suffix else f"{store.path}/") as child:
        child.wait_for("ready")
        replies = answers.read(until=None)
        for question in [b"%d" % number for number in range(20)] + [b"last"]:
            questions.append(question)
            assert next(replies).value == question + b"!"
        child.succeed()
