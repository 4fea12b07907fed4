"""A failed or interrupted call leaves an admin client with a pending request. Destroying it must do no harm."""

import socket
from collections.abc import Iterator

import pytest

import kafkalite
from tests.kit import procs


@pytest.fixture
def silent() -> Iterator[str]:
    """An address at which nothing listens."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


COLLECTING = """
import concurrent.futures, gc, sys, threading
from kafkalite.network.client.kafka.cluster import AdminClient
from kafkalite.system import background

is_garbage, is_collected = threading.Event(), threading.Event()

def collect(*_):  # librdkafka's thread calls it when a request ends
    is_garbage.wait()
    gc.collect()
    is_collected.set()

gc.disable()
concurrent.futures.Future.set_result = concurrent.futures.Future.set_exception = collect
client = AdminClient({"bootstrap.servers": sys.argv[1]})
client.describe_cluster(request_timeout=float(sys.argv[2]))
client.cycle = client
del client
is_garbage.set()
is_collected.wait()
background.finish(60)
gc.collect()
print(sum(type(one) is AdminClient for one in gc.get_objects()), "clients")
"""


def test_a_client_may_be_collected_in_its_own_thread(server: kafkalite.Server, silent: str) -> None:
    for address, seconds in (server.bootstrap, "60"), (silent, "0.1"):
        with procs.python(COLLECTING, address, seconds) as child:
            assert child.succeed() == ["0 clients"]


STATE = """
def state(client):
    try:
        client.poll(0)
    except kafkalite.KafkaliteError:
        return "destroyed"
    return "running"
"""
REFUSED = """
import gc, sys, kafkalite
from kafkalite.network.client.kafka.cluster import AdminClient

login = {"security.protocol": "SASL_PLAINTEXT", "sasl.username": "admin", "sasl.password": "wrong"}
try:
    kafkalite.connect(sys.argv[1], config=login | {"socket.connection.setup.timeout.ms": int(sys.argv[2])})
except kafkalite.KafkaliteError as error:
    print(type(error).__name__, *{state(one) for one in gc.get_objects() if type(one) is AdminClient})
    raise
"""


def test_a_failed_connect_stops_trying_and_the_process_exits(silent: str) -> None:
    """After two seconds, a second client tries too."""
    with kafkalite.connect(":memory:") as store:
        store.admin.add_user("admin", "secret")
        with kafkalite.serve(store, port=0) as server:
            cases = (server.bootstrap, "60000", "AuthenticationError"), (silent, "3500", "KafkaTimeoutError")
            for address, milliseconds, error in cases:
                with procs.python(STATE + REFUSED, f"kafka://{address}", milliseconds) as child:
                    assert child.wait() == 1, child.complaints
                    assert child.lines == [f"{error} destroyed"], child.complaints


EXITING = """
import atexit, sys, threading
kept = []
atexit.register(lambda: print(*map(state, kept)))  # it is called after kafkalite's function
import kafkalite
from kafkalite.network.client.kafka.cluster import KafkaCluster

def pending():
    cluster = KafkaCluster("kafka://" + sys.argv[1], {})
    cluster.admin.describe_cluster(request_timeout=3000)
    return cluster

kept.append(pending().admin)
busy, is_listing = pending(), threading.Event()
list_topics = busy.admin.list_topics
busy.admin.list_topics = lambda topic, timeout: is_listing.set() or list_topics(timeout=timeout)
threading.Thread(target=busy.metadata, args=[3000], daemon=True).start()
is_listing.wait()
kept.append(busy.admin)
"""


def test_clients_are_destroyed_at_exit_unless_a_daemon_thread_waits_in_them(silent: str) -> None:
    """Later, Python 3.13 would wait for them forever. If they kept running, TLS could crash while OpenSSL exits."""
    with procs.python(STATE + EXITING, silent) as child:
        assert child.succeed() == ["destroyed running"]
