"""A process that ends normally stores what it has buffered. One that is killed loses no input."""

import multiprocessing
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite import Store
from tests.kit import procs

pytestmark = pytest.mark.store("file")
PROGRAM = Path(__file__).with_name("exiting_children.py")

STALLED_GENERATOR = """
import sys, kafkalite

def values():
    for record in group.records(until="end"):
        yield record.value
    print("waiting")
    input()

store = kafkalite.connect(sys.argv[1])
with getattr(store, sys.argv[2])("g", store.topic("in")) as group, store.producer(linger_ms=3_600_000) as producer:
    producer.send_many("out", values())
"""

WITHOUT_NEW_THREADS = """
import sys, threading, kafkalite

def refuse(thread):
    raise RuntimeError("can't create new thread at interpreter shutdown")

producer = kafkalite.connect(sys.argv[1]).producer(linger_ms=3_600_000)
producer.send("t", b"last").add_done_callback(lambda delivery: print(delivery.result().offset))
threading.Thread.start = refuse
"""

WRITING_CALLBACKS = """
import sys, kafkalite

stores = [kafkalite.connect(sys.argv[1])]
stores.append(stores[0] if sys.argv[2] == "close" else kafkalite.connect(sys.argv[1]))
topics = [store.topic("t") for store in stores]
producers = [store.producer(linger_ms=3_600_000) for store in stores]

def continue_after(step):
    # The two producers take turns, so no order of closing them would do.
    side = step % 2
    topics[side].append(b"appended %d" % step)
    if step < 3:
        producers[side].send("t", b"sent %d" % step).add_done_callback(lambda _: continue_after(step + 1))

continue_after(0)
if sys.argv[2] == "close":
    stores[0].close()
"""


@pytest.fixture(params=["file", "served"])
def location(request: pytest.FixtureRequest, store: Store) -> Iterator[str]:
    if request.param == "file":
        yield store.location
        return
    with kafkalite.serve(store, port=0) as server:
        yield f"kafka://{server.bootstrap}"


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_children_of_multiprocessing_store_their_sends(store: Store, location: str, method: str) -> None:
    topic = store.topic("t", value=str)
    expected = ["own store", "main thread", "late thread", "inherited producer", "executor", "pool", "parent"]
    if method != "fork":
        expected.remove("inherited producer")

    with procs.Child([sys.executable, str(PROGRAM), location, method]) as program:
        program.succeed()

    assert [record.value for record in topic.read()] == expected


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_a_kill_in_the_iterable_of_send_many_loses_no_input(store: Store, location: str, kind: str) -> None:
    values = [b"a", b"b", b"c"]
    store.topic("in").append_many(values)
    output = store.topic("out")

    with procs.python(STALLED_GENERATOR, location, kind) as program:
        # The group has stored its progress at the end of the input.
        program.wait_for("waiting")
        program.kill()

    assert [record.value for record in output.read()] == values


def test_the_exit_needs_no_new_thread(store: Store, location: str) -> None:
    """Python 3.12 starts none in a function of `atexit`."""
    topic = store.topic("t")

    with procs.python(WITHOUT_NEW_THREADS, location) as program:
        printed_offsets = program.succeed()

    assert [record.value for record in topic.read()] == [b"last"]
    assert printed_offsets == ["0"]


@pytest.mark.parametrize("ending", ["close", "exit"])
def test_the_last_callbacks_can_still_write(store: Store, location: str, ending: str) -> None:
    topic = store.topic("t", value=str)

    with procs.python(WRITING_CALLBACKS, location, ending) as program:
        program.succeed()

    expected = ["appended 0", "sent 0", "appended 1", "sent 1", "appended 2", "sent 2", "appended 3"]
    assert [record.value for record in topic.read()] == expected
