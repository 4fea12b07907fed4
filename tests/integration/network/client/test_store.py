"""Integration tests that extend `tests/unit/network/client/test_store.py`."""

import socket
import subprocess
import sys

import pytest

import kafkalite
from kafkalite import (
    KafkaTimeoutError,
)
from tests.unit.network.client.kit import QUICK


@pytest.mark.gate
def test_an_unreachable_host_is_named() -> None:
    with socket.socket() as silent:  # it does not listen, and nobody else can
        silent.bind(("127.0.0.1", 0))
        address = f"kafka://127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(KafkaTimeoutError, match=rf"broker of {address} .* within 1 s: .*refused"):
            kafkalite.connect(address, config=QUICK)


def test_the_extra_is_named_where_it_is_missing() -> None:
    program = "import sys; sys.modules['confluent_kafka'] = None; import kafkalite; kafkalite.connect('kafka://host')"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False, timeout=60)
    assert "UnsupportedError: connecting to kafka:// requires the 'kafka' extra" in done.stderr


FORKING = """
import os, sys, kafkalite
with kafkalite.connect(sys.argv[1]) as cluster:
    orders = cluster.topic("orders", value=str)
    orders.append("parent")
    producer, records = cluster.producer(), orders.read(until=None)
    next(records)
    child = os.fork()
    if not child:
        producer.send(orders, "producer").result()
        try:
            next(records)
        except kafkalite.errors.ForkedError:
            orders.append("child")
        sys.exit()
    print(os.waitpid(child, 0)[1])
"""
FORKING_TWICE = """
import os, sys, kafkalite
with kafkalite.connect(sys.argv[1]) as cluster:
    slept = []
    kafkalite.system.clock.monotonic, kafkalite.system.clock.sleep = lambda: sum(slept), slept.append
    again = kafkalite.connect(sys.argv[1])
    for _ in range(2):
        os.waitpid(os.fork() or os._exit(0), 0)
    print(slept)
"""
FORKING_WITH_GARBAGE = """
import gc, os, signal, sys

gc.disable()
os.register_at_fork(after_in_child=lambda: (signal.alarm(30), gc.collect()))  # before kafkalite's own hook

import kafkalite

def drop_clients():
    cluster = kafkalite.connect(sys.argv[1])
    orders = cluster.topic("orders", value=str)
    orders.append("parent")
    records = orders.read(until=None)
    next(records)
    cycle = [cluster, records]
    cycle.append(cycle)

drop_clients()
print(os.waitpid(os.fork() or os._exit(0), 0)[1])
"""
FORKING_IN_A_GROUP = """
import asyncio, os, sys, kafkalite

def fork_and_read(next_record):
    print("parent", next_record().offset, flush=True)
    if not os.fork():
        try:
            print("child", next_record().offset, flush=True)
        except kafkalite.errors.ForkedError:
            print("child refused", flush=True)
        os._exit(0)
    os.wait()
    print("parent", next_record().offset, flush=True)

with kafkalite.connect(sys.argv[1]) as cluster, cluster.consumer_group("blocking", "orders") as group:
    fork_and_read(iter(group).__next__)

async def read_with_asyncio():
    async with kafkalite.aio.connect(sys.argv[1]) as cluster, cluster.consumer_group("asyncio", "orders") as group:
        records = aiter(group)
        parent, loop = os.getpid(), asyncio.get_running_loop()

        def next_record():
            if os.getpid() == parent:
                return asyncio.run_coroutine_threadsafe(anext(records), loop).result()
            return asyncio.run(anext(records))

        await asyncio.to_thread(fork_and_read, next_record)

asyncio.run(read_with_asyncio())
"""


def test_a_fork_gives_a_new_client_time_to_look_up_addresses(server: kafkalite.Server) -> None:
    """Or the child may inherit the held lock of `getaddrinfo`."""
    program = [sys.executable, "-c", FORKING_TWICE, f"kafka://{server.bootstrap}"]
    done = subprocess.run(program, capture_output=True, text=True, check=False, timeout=60)
    assert done.stdout == "[0.5]\n", done.stderr


def test_a_forked_child_reconnects(server: kafkalite.Server, cluster: kafkalite.Store) -> None:
    program = [sys.executable, "-c", FORKING, f"kafka://{server.bootstrap}"]
    done = subprocess.run(program, capture_output=True, text=True, check=False, timeout=60)
    assert done.stdout == "0\n", done.stderr
    assert done.returncode == 0, done.stderr
    assert [record.value for record in cluster.topic("orders", value=str).read()] == ["parent", "producer", "child"]


@pytest.mark.full
def test_a_forked_child_gets_no_record_that_its_parents_group_has_fetched(
    server: kafkalite.Server, cluster: kafkalite.Store
) -> None:
    cluster.topic("orders").append_many([b"tea"] * 100)
    program = [sys.executable, "-c", FORKING_IN_A_GROUP, f"kafka://{server.bootstrap}"]
    done = subprocess.run(program, capture_output=True, text=True, check=False, timeout=60)
    assert done.stdout == "parent 0\nchild refused\nparent 1\n" * 2, done.stderr


@pytest.mark.full
def test_a_child_survives_collecting_clients_that_its_parent_dropped(server: kafkalite.Server) -> None:
    program = [sys.executable, "-c", FORKING_WITH_GARBAGE, f"kafka://{server.bootstrap}"]
    done = subprocess.run(program, capture_output=True, text=True, check=False, timeout=60)
    assert done.stdout == "0\n", done.stderr


@pytest.mark.full
def test_more_acls_are_deleted_than_one_request_may_name() -> None:
    acls = [kafkalite.Acl("User:alice", "READ", "TOPIC", f"t{number}") for number in range(1001)]
    with kafkalite.connect(":memory:") as store, kafkalite.serve(store, port=0) as server:
        store.admin.add_acls(*acls, kafkalite.Acl("User:ANONYMOUS", "ALL", "CLUSTER", "kafka-cluster"))
        with kafkalite.connect(f"kafka://{server.host}:{server.port}") as remote:
            remote.admin.delete_acls(*acls)
        assert len(store.admin.acls()) == 1
