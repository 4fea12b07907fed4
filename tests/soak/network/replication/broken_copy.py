"""A follower is copied while the leader takes appends, and the link between them breaks five times.

`test_network` runs this with the argument MEGABYTES. The follower's network interface counts the bytes.
"""

import os
import shutil
import sys
import threading
import time
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import kafkalite
from tests.soak.network.replication import network
from tests.soak.network.replication.hosts import LOGIN, URL, Hosts, wait_until
from tests.soak.network.replication.network import NAMES

BREAKS = ("reset", "drop", "reset", "drop", "reset")
DROP_S = 12
MB = 1_000_000
RECORD_BYTES = 100_000
APPEND_BYTES = 10_000
SEGMENTS = 30
"""A store of 2 GB has segments of the default size, and a smaller one has as many."""
COPY_S = 30
"""The link is limited so that an unbroken copy takes this long, which makes the breaks hit it."""
BUFFER_BYTES = 6 * MB
"""What a receiver's socket may hold when its connection is reset."""
OVERHEAD = 1.02
"""The headers of frames, TLS and TCP, and etcd's traffic."""


def append_until(stopping: threading.Event) -> list[tuple[int, int]]:
    """Return the offset and checksum of each record. No append may fail."""
    acknowledged = []
    with kafkalite.connect(URL, config=LOGIN) as store:
        topic = store.topic("live", create=False)
        while not stopping.wait(0.05):
            value = os.urandom(APPEND_BYTES)
            acknowledged.append((topic.append(value).offset, zlib.crc32(value)))
    return acknowledged


def break_link(hosts: Hosts, leader: str, follower: str, start: int, size: int) -> Iterator[str]:
    def has_received(count: int) -> bool:
        return network.received_bytes(follower) - start >= count

    for number, kind in enumerate(BREAKS, 1):
        wait_until(partial(has_received, size * number // (len(BREAKS) + 1)), f"the copy before break {number}")
        print(f"{time.strftime('%H:%M:%S')} {kind} after {(network.received_bytes(follower) - start) / MB:.0f} MB")
        if kind == "reset":
            network.reset_connections(leader, follower)
        else:
            network.block(network.both_ways(leader, follower))
            time.sleep(DROP_S)
        if follower in hosts.statuses()[leader]["in_sync"]:
            yield f"break {number} came after the copy"
        network.unblock()


def checksums(store: kafkalite.Store, topic: str) -> list[tuple[int, int]]:
    return [(record.offset, zlib.crc32(record.value or b"")) for record in store.topic(topic, create=False).read()]


def main(size: int) -> Iterator[str]:
    """Yield the problems."""
    hosts = Hosts()
    stopping = threading.Event()
    segment_bytes = min(64 << 20, 1 << (size // SEGMENTS).bit_length())
    with hosts.create_store(segment_bytes=segment_bytes) as store:
        store.topic("live")
        for _ in range(size // MB):
            store.topic("old").append_many([os.urandom(RECORD_BYTES) for _ in range(MB // RECORD_BYTES)])
        old = checksums(store, "old")

    hosts.start()
    leader, status = hosts.leader_and_status()
    follower = max(set(NAMES) - {leader})
    epoch = status["epoch"]

    with ThreadPoolExecutor() as pool:
        appending = pool.submit(append_until, stopping)
        try:
            hosts.kill(follower, with_etcd=False)
            shutil.rmtree(hosts.store(follower))
            wait_until(lambda: follower not in hosts.statuses()[leader]["in_sync"], "the follower's removal")

            network.set_rate(size * 8 // MB // COPY_S, follower)
            start = network.received_bytes(follower)
            began = time.monotonic()
            hosts.start()
            yield from break_link(hosts, leader, follower, start, size)
            hosts.leader()
            sent = network.received_bytes(follower) - start
            seconds = time.monotonic() - began
        finally:
            stopping.set()

    live = appending.result()
    elections = hosts.leader_and_status()[1]["epoch"] - epoch
    hosts.stop_in_sync()

    appended = len(live) * APPEND_BYTES
    limit = (size + appended) * OVERHEAD + len(BREAKS) * (segment_bytes + BUFFER_BYTES)
    print(
        f"sent {sent / MB:.0f} MB in {seconds:.0f} s, {sent / size:.2f} times the store's {size / MB:.0f} MB; the "
        f"limit is {limit / MB:.0f} MB, with {appended / MB:.0f} MB of appends and {len(BREAKS)} breaks in segments "
        f"of {segment_bytes >> 20} MiB; elections: {elections}"
    )

    if not size < sent <= limit:
        yield "the copy did not resume" if sent > limit else "the counter has missed bytes"
    if elections:
        yield "the copy caused an election"
    for name in NAMES:
        with kafkalite.connect(hosts.store(name), create=False) as store:
            if (checksums(store, "old"), checksums(store, "live")) != (old, live):
                yield f"host {name} does not have exactly the acknowledged records"
    yield from hosts.tracebacks()


if __name__ == "__main__":
    problems = list(main(int(sys.argv[1]) * MB))
    print(*problems or ["no problems"], sep="\n")
    sys.exit(bool(problems))
