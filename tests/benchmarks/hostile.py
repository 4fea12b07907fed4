"""The most expensive requests that fit into 1 KB, and how long they delay another client's appends. Linux only.

    python -m tests.benchmarks.hostile [REQUEST ...]

Each request runs on a new server, once for each kind of batch, and the table has the worst result in each column. A
write is repeated with fewer records until the server accepts it. A read finds the most expensive batches that a client
can store with the default settings. All times are CPU time of the server's process.
"""

import argparse
import contextlib
import functools
import itertools
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.backend.scheduled import new_id
from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.records import envelope, native
from kafkalite.formats.records.compression import ZSTD
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis import commit, fetch, list_offsets, lookup, produce, share, share_fetch
from tests.kit import v2_batches
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import produce_request, sent

MAX_REQUEST_BYTES = 1024
PARTITIONS = 30
BATCHES = 8
"""In the first partition. The others have one."""
NOW_MS = int(time.time() * 1000)
SERVER = "import sys, kafkalite; print(kafkalite.serve(sys.argv[1], port=0).port, flush=True); sys.stdin.read()"
NO_ID = bytes(16)


class Shape(NamedTuple):
    """A batch of equal records."""

    name: str
    records: int
    headers: int = 0
    value_bytes: int = 0
    name_bytes: int = 0
    is_native: bool = True

    def halved(self) -> "Shape":
        if self.records > 1:
            return self._replace(records=self.records // 2)
        return self._replace(headers=self.headers // 2, value_bytes=self.value_bytes // 2)


_NATIVE = [
    Shape("headers", 5, headers=99_000),
    Shape("records", 100_000, headers=4),
    Shape("values", 16, value_bytes=1_000_000),
    Shape("header names", 16, headers=1, name_bytes=1_000_000),
]
SHAPES = [*_NATIVE, *(variant._replace(is_native=False) for variant in _NATIVE)]


@functools.cache
def batch_of(shape: Shape) -> envelope.SealedBatch:
    count = shape.records
    headers = (("x" * shape.name_bytes, b""),) * shape.headers
    encode: Any = native.encode if shape.is_native else v2_batches.encode
    values = [bytes(shape.value_bytes)] * count
    keys = [b"k"] * count
    sealed: envelope.SealedBatch = encode(
        values, keys=keys, headers=[headers] * count, base_timestamp=NOW_MS, codec=ZSTD
    )
    return sealed


class Cost(NamedTuple):
    cpu_ms: float
    memory_mb: float
    delay_ms: float


class Target:
    """A served store, whose topic `t` has a key index."""

    def __init__(self, store: kafkalite.Store, pid: int, port: int, stack: contextlib.ExitStack) -> None:
        self.store = store
        self._pid = pid
        self.port = port
        self.client, self._other = (stack.enter_context(WireClient("127.0.0.1", port, "")) for _ in range(2))
        self.topic: TopicState = engine_of(store).topic("t")
        self.costs: list[Cost] = []
        self._append()

    def fill(self, shape: Shape, partitions: int = 1) -> None:
        logs = [self.topic.log_ids[0]] * (BATCHES - 1) + list(self.topic.log_ids[:partitions])
        for log_id in logs:  # only a request for a key needs the index, and it has one partition
            engine_of(self.store).append([Append(log_id, batch_of(shape), self.topic if partitions == 1 else None)])

    def fits(self, api: Api, request: Any, version: int) -> bool:
        return len(self.client.encoded(api, request, version)) <= MAX_REQUEST_BYTES

    def request(self, api: Api, request: Any, version: int) -> Any:
        assert self.fits(api, request, version)
        return self.measure(lambda: self.client.call(api, request, version))

    def measure(self, work: Callable[[], Any]) -> Any:
        """Run a request while another client appends every 10 ms. The CPU time includes those appends."""
        Path(f"/proc/{self._pid}/clear_refs").write_text("5")  # resets the peak
        cpu_ms = self._cpu_ms()
        memory_mb = self._peak_mb()
        delays = [0.0]
        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(work)
            while not done.done():
                time.sleep(0.01)
                delays.append(self._append())
        self.costs.append(Cost(self._cpu_ms() - cpu_ms, self._peak_mb() - memory_mb, max(delays)))
        return done.result()

    def _append(self) -> float:
        request = produce_request("other", sent(b"tea"))
        before = self._cpu_ms()
        assert not self._other.call(produce.PRODUCE, request, 8).responses[0].partition_responses[0].error_code
        return self._cpu_ms() - before

    def _cpu_ms(self) -> float:
        return 1000 * time.clock_gettime(~self._pid << 3 | 2)  # what clock_getcpuclockid() returns

    def _peak_mb(self) -> float:
        return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{self._pid}/status").read_text())[0]) / 1000


def _write(target: Target, shape: Shape, api: Api, version: int, build: Callable[[Shape, int], Any]) -> None:
    """Send as many batches as fit, then one; and again with smaller batches, until that one is stored."""
    while True:
        fitting = list(
            itertools.takewhile(
                lambda candidate: target.fits(api, candidate, version), (build(shape, n) for n in range(1, 20))
            )
        )
        for request in fitting[-1:] + fitting[:1]:
            response = target.request(api, request, version)
        if fitting and "too many" not in repr(response) and not re.search(r"error_code=[1-9]", repr(response)):
            return
        assert shape != shape.halved()
        shape = shape.halved()


def produce_batches(target: Target, shape: Shape) -> None:
    def build(one: Shape, count: int) -> Any:
        return produce_request("t", *[envelope.to_bytes(batch_of(one))] * count)

    _write(target, shape._replace(is_native=False), produce.PRODUCE, 8, build)


def produce_recompressed(target: Target, shape: Shape) -> None:
    target.store.topic("t").alter(compression_type="gzip", max_decompressed_message_bytes=2_000_000)
    produce_batches(target, shape)


def commit_batches(target: Target, shape: Shape, due_ms: int = 0) -> None:
    ids = itertools.count()

    def build(one: Shape, count: int) -> Any:
        batch = commit.CommitBatch(
            name="t", topic_id=NO_ID, log_id=target.topic.log_ids[0], partition_count=PARTITIONS,
            records=envelope.to_bytes(batch_of(one)),
            schedule_ids=b"".join(new_id(due_ms) for _ in range(one.records if due_ms else 0)),
        )  # fmt: skip
        data = commit.CommitData(producer_id=next(ids), producer_epoch=0, batches=[batch] * count)
        return commit.CommitRequest(commits=[data])

    _write(target, shape._replace(is_native=True), commit.COMMIT, 1, build)


def fetch_batches(target: Target, shape: Shape, *, waits: bool = False) -> None:
    count = 1 if waits else PARTITIONS
    requested = [fetch.FetchPartition(partition=n, fetch_offset=0, partition_max_bytes=50 << 20) for n in range(count)]
    topics = [fetch.FetchTopic(topic="t", partitions=requested)]
    request = fetch.FetchRequest(max_wait_ms=30_000, min_bytes=1, topics=topics)
    if waits:
        target.client.send(fetch.FETCH, request, 4)
        time.sleep(0.1)
        appends = [Append(target.topic.log_ids[0], batch_of(shape))] * BATCHES
        target.measure(lambda: (engine_of(target.store).append(appends), target.client.receive_frame()))
    else:
        target.fill(shape, PARTITIONS)
        target.request(fetch.FETCH, request, 4)


def search_by_time(target: Target, shape: Shape) -> None:
    target.fill(shape, PARTITIONS)
    requested = [list_offsets.ListOffsetsPartition(partition_index=n, timestamp=1) for n in range(PARTITIONS)]
    topics = [list_offsets.ListOffsetsTopic(name="t", partitions=requested)]
    target.request(list_offsets.LIST_OFFSETS, list_offsets.ListOffsetsRequest(replica_id=-1, topics=topics), 1)


def look_up(target: Target, shape: Shape) -> None:
    target.fill(shape)
    for last in (-1, 2**31 - 1):
        request = lookup.LookupRequest(name="t", topic_id=NO_ID, partition=0, record_key=b"k", last=last)
        assert target.request(lookup.LOOKUP, request, 1).batches


def fetch_shared(target: Target, shape: Shape) -> None:
    target.fill(shape, PARTITIONS)
    requested = [share_fetch.FetchPartition(partition_index=n) for n in range(PARTITIONS)]
    request = share_fetch.ShareFetchRequest(
        group_id="g", member_id="m", share_session_epoch=0, max_wait_ms=0, min_bytes=1, max_records=4096,
        batch_size=4096, topics=[share_fetch.FetchTopic(topic_id=target.topic.topic_id, partitions=requested)],
    )  # fmt: skip
    response = target.request(share_fetch.SHARE_FETCH, request, 1)
    assert any(partition.acquired_records for partition in response.responses[0].partitions)


def exchange(target: Target, shape: Shape, *, rejects: bool = False) -> None:
    target.fill(shape, 1 if rejects else PARTITIONS)
    source, letters = (share.ShareTopic(name=name, topic_id=NO_ID) for name in ("t", "letters"))
    settings = share.ShareSettings(
        topics=[source], max_delivery_count=5, acquire_timeout_ms=600_000, dead_letter=letters
    )
    joined = target.client.call(share.SHARE, share.ShareRequest(action=0, group_id="g", settings=settings))
    request = functools.partial(share.ShareRequest, action=1, group_id="g", member_id=joined.member_id)
    if not rejects:
        assert target.request(share.SHARE, request(max_records=4096), 1).acquired
        return
    ranges = [
        share.OffsetRange(
            topic="t", partition=0, first=header.base_offset, last=header.last_offset, type=3, message=b"x"
        )
        for _ in range(BATCHES)
        for acquired_range in target.client.call(share.SHARE, request(max_records=4096)).acquired
        for header in [envelope.parse(acquired_range.records)]
    ]
    assert target.request(share.SHARE, request(acknowledgements=ranges), 1).archived_count


def administer(target: Target, shape: Shape, call: Callable[[Any], object], *, has_index: bool = True) -> None:
    target.store.topic("single", partitions=1, key_index=has_index)
    target.topic = engine_of(target.store).topic("single")
    target.fill(shape)
    with kafkalite.connect(f"kafka://127.0.0.1:{target.port}") as remote:
        target.measure(functools.partial(call, remote.topic("single")))


WRITES: dict[str, Callable[[Target, Shape], None]] = {
    "Produce": produce_batches,
    "Produce, recompressed": produce_recompressed,
    "Commit": commit_batches,
    "Commit, scheduled": functools.partial(commit_batches, due_ms=NOW_MS),
}
REQUESTS: dict[str, Callable[[Target, Shape], None]] = {
    **WRITES,
    "Fetch": fetch_batches,
    "Fetch, after waiting": functools.partial(fetch_batches, waits=True),
    "ListOffsets": search_by_time,
    "Lookup": look_up,
    "ShareFetch": fetch_shared,
    "Share, acquiring": exchange,
    "Share, rejecting": functools.partial(exchange, rejects=True),
    "Admin, building a key index": functools.partial(
        administer, call=lambda t: t.alter(key_index=True), has_index=False
    ),
    "Admin, deleting a key": functools.partial(administer, call=lambda topic: topic.delete_key(b"k")),
}


@contextlib.contextmanager
def served() -> Iterator[Target]:
    with contextlib.ExitStack() as stack:
        path = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "store"
        store = stack.enter_context(kafkalite.connect(path))
        for name, count in ("t", PARTITIONS), ("letters", 1), ("other", 1):
            store.topic(name, partitions=count, key_index=name != "other")
        command = [sys.executable, "-c", SERVER, str(path)]
        server = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(server.kill)
        assert server.stdout is not None
        yield Target(store, server.pid, int(server.stdout.readline()), stack)


def worst_of(costs: Sequence[Cost]) -> Cost:
    return Cost(*map(max, zip(*costs, strict=True)))


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("requests", nargs="*", default=[""], help="only the rows that begin with one of these")
    options = parser.parse_args(arguments)
    lines = ["| Request | CPU time | Memory | Longest append of another client |", "|---|--:|--:|--:|"]
    for name in (request_name for request_name in REQUESTS if request_name.startswith(tuple(options.requests))):
        costs = []
        for shape in _NATIVE if name in WRITES else SHAPES:
            with served() as target:
                REQUESTS[name](target, shape)
            costs.append(worst_of(target.costs))
            kind = "" if shape.is_native else " in Kafka's format"
            print(f"{name}, {shape.name}{kind}:", *map(round, costs[-1]), file=sys.stderr)
        lines.append("| {} | {:,.0f} ms | {:,.0f} MB | {:,.0f} ms |".format(name, *worst_of(costs)))
    print("\n".join(lines))
    return 0


if __name__ == "__main__":
    sys.exit(main())
