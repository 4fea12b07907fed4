"""A failed or interrupted call leaves an admin client with a pending request. Destroying it must do no harm."""

import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest

import kafkalite


def run(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", program, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)


@pytest.fixture
def silent() -> Iterator[str]:
    """An address at which nothing listens."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


COLLECTING = """
import concurrent.futures, gc, sys, threading
from kafkalite.remote.kafka.cluster import AdminClient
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
        done = run(COLLECTING, address, seconds)
        assert (done.stdout, done.returncode) == ("0 clients\n", 0), done.stderr


REFUSED = """
import gc, sys, kafkalite
from kafkalite.remote.kafka.cluster import AdminClient

gc.disable()
login = {"security.protocol": "SASL_PLAINTEXT", "sasl.username": "admin", "sasl.password": "wrong"}
for is_last in False, True:
    try:
        kafkalite.connect(sys.argv[1], config=login)
    except kafkalite.errors.AuthenticationError:
        if is_last:
            raise
    print(sum(type(one) is AdminClient for one in gc.get_objects()), "clients")
"""


def test_a_refused_login_is_not_repeated_and_the_process_exits() -> None:
    """The traceback keeps the last client until exit, where newer versions of Python would wait for it forever."""
    with kafkalite.connect(":memory:") as store:
        store.admin.add_user("admin", "secret")
        with kafkalite.serve(store, port=0) as server:
            done = run(REFUSED, f"kafka://{server.bootstrap}")
    assert (done.stdout, done.returncode) == ("0 clients\n", 1), done.stderr
    assert done.stderr.splitlines()[-1].startswith("kafkalite.errors.AuthenticationError: ")
