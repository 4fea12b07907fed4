"""`python -m tests.benchmarks.growth`: the CPU time of operations in a store of three sizes, x1, x10 and x100.

Each section fills one store with one kind of thing, and measures operations that do not touch those things. An
operation through `kafka://` includes both the client and the server. It takes about three minutes.
"""

import argparse
import contextlib
import os
import platform
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.config import MIB
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.storage.cleaner.scheduler import cleaner_of
from tests.benchmarks import report
from tests.kit import large_store
from tests.kit.large_store import PATIENCE, Operation, unique
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch_request

FACTORS: Final = (1, 10, 100)
REMOTE: Final = " (kafka://)"
"""Follows the name of an operation that goes through a server."""
MIN_SAMPLES: Final = 5
MAX_SAMPLES: Final = 200
SEGMENT_BYTES: Final = MIB
LARGE_VALUE: Final = os.urandom(SEGMENT_BYTES // 4)


def _clean(store: Store) -> Callable[[], object]:
    store.topic("events").append(b"value", key=b"appended")
    return cleaner_of(engine_of(store)).clean


def _fill_segment(store: Store) -> Callable[[], object]:
    topic = store.topic("large")
    return lambda: [topic.append(LARGE_VALUE) for _ in range(SEGMENT_BYTES // len(LARGE_VALUE))]


def _scrape(store: Store) -> Callable[[], object]:
    topic = store.topic("events")
    store.admin.partition_stats("events")
    topic.append(b"value", key=b"appended")
    topic.delete_records({0: topic.beginning_offsets()[0] + 1})
    return partial(store.admin.partition_stats, "events")


def _deliver(store: Store) -> Callable[[], object]:
    topic = store.topic("other")
    records = topic.read(start="latest", until=None)
    return lambda: (topic.append(b"soon", delay=0.002), next(records))


OPERATIONS: Final[Mapping[str, Operation]] = large_store.OPERATIONS | {
    "regular cleaning": _clean,
    "fill a new segment": _fill_segment,
    "partition statistics after retention": _scrape,
    "schedule and deliver a record": _deliver,
}

Cost = Callable[[Callable[[], Callable[[], object]]], float]
"""Returns the CPU time of the calls that its argument prepares."""
Costs = Iterator[tuple[str, float]]


@contextlib.contextmanager
def _served(store: Store) -> Iterator[tuple[kafkalite.Server, Store]]:
    with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        yield server, remote


def _filled(fill: Callable[[Store, int], None], *names: str) -> Callable[[Store, int, int, Cost], Costs]:
    def run(store: Store, before: int, size: int, cost: Cost) -> Costs:
        fill(store, size - before)
        _clean(store)()  # so that no backlog of the cleaner counts
        for name in names:
            with contextlib.ExitStack() as stack:
                user = stack.enter_context(_served(store))[1] if name.endswith(REMOTE) else store
                yield name, cost(partial(OPERATIONS[name.removesuffix(REMOTE)], user))

    return run


def _partitions(store: Store, _before: int, size: int, cost: Cost) -> Costs:
    topic = store.topic(unique("wide"), partitions=size)

    def receive(poll: Callable[[], Sequence[object]]) -> None:
        topic.append(b"value")
        assert len(poll()) == 1

    with store.consumer_group(unique("readers"), topic) as group:
        yield "append and poll: consumer group", cost(lambda: partial(receive, partial(group.poll, timeout=PATIENCE)))
    records = topic.read(start="latest", until=None)
    yield "append and read: follower", cost(lambda: partial(receive, lambda: [next(records)]))
    topic = store.topic(unique("wide"), partitions=size)
    with store.share_group(unique("workers"), topic) as workers:

        def work() -> Sequence[object]:
            return [workers.accept(record) for record in workers.poll(timeout=PATIENCE)]  # type: ignore[func-returns-value]

        yield "append and poll: share group", cost(lambda: partial(receive, work))


def _waiting(store: Store, _before: int, size: int, cost: Cost) -> Costs:
    topics = [store.topic(unique("quiet")) for _ in range(size)]
    busy = store.topic("other")
    threads = [threading.Thread(target=next, args=(followed.read(until=None),), daemon=True) for followed in topics]
    for thread in threads:
        thread.start()
    yield "append, beside waiting threads", cost(lambda: partial(busy.append, b"value"))
    for topic, thread in zip(topics, threads, strict=True):
        topic.append(b"stop")
        thread.join(PATIENCE)
    with _served(store) as (server, remote), contextlib.ExitStack() as stack:
        for topic in topics:
            client = stack.enter_context(WireClient(server.host, server.port))
            client.send(FETCH, fetch_request(topic.name, 1, max_wait_ms=PATIENCE * 1000), BY_NAME)
        yield f"append, beside long polls{REMOTE}", cost(lambda: partial(remote.topic("other").append, b"value"))


class Section(NamedTuple):
    """One kind of thing. `run(store, previous size, size, cost)` grows the store, and yields each operation's cost."""

    things: str
    count: int
    run: Callable[[Store, int, int, Cost], Costs]


BACKGROUND: Final = "regular cleaning", "fill a new segment"
# fmt: off
SECTIONS: Final = (
    Section("batches", 3000, _filled(
        large_store.add_batches, "append", "look up a key", "offsets for a time", "tail",
        "partition statistics after retention", *BACKGROUND,
    )),
    Section("keys", 5000, _filled(large_store.add_keys, "append", "look up a key", "transaction", "regular cleaning")),
    Section("topics", 1000, _filled(
        large_store.add_topics, "append", "create a topic", f"create a topic{REMOTE}", "delete a topic",
        "join a consumer group", "store statistics", "SQL query", *BACKGROUND,
    )),
    Section("groups", 100, _filled(
        large_store.add_groups, "join a consumer group", "join a share group", "describe a group",
        f"alter offsets{REMOTE}", "delete a topic", "regular cleaning",
    )),
    Section("transactional ids", 200, _filled(
        large_store.add_transactional_ids, "claim a transactional id", "end offsets", f"end offsets{REMOTE}",
        "regular cleaning",
    )),
    Section("scheduled records", 1000, _filled(
        large_store.add_scheduled_records, "schedule a record", "schedule and deliver a record",
        "count scheduled records", "regular cleaning",
    )),
    Section("partitions of a consumer", 10, _partitions),
    Section("waiting readers", 5, _waiting),
)
# fmt: on


def cpu_seconds(prepare: Callable[[], Callable[[], object]], *, seconds: float) -> float:
    """Return the median CPU time of an operation, in all threads of this process."""
    prepare()()
    samples: list[float] = []
    end = time.monotonic() + seconds
    while len(samples) < MIN_SAMPLES or (len(samples) < MAX_SAMPLES and time.monotonic() < end):
        operation = prepare()
        started = time.process_time()
        operation()
        samples.append(time.process_time() - started)
    return statistics.median(samples)


@dataclass
class Outcome:
    """The microseconds at each size, by the title of a section and the name of an operation."""

    rows: dict[tuple[str, str], list[float]] = field(default_factory=dict)

    def table(self) -> list[list[str]]:
        """Headings, then a line for each operation."""
        lines = [["Store with", "Operation", *(f"x{factor}, µs" for factor in FACTORS), "x100 / x1"]]
        for title, keys in groupby(self.rows, lambda key: key[0]):
            for number, key in enumerate(keys):
                costs = self.rows[key]
                lines.append(["" if number else title, key[1], *map(report.number, [*costs, costs[-1] / costs[0]])])
        return lines

    def notes(self) -> Iterator[str]:
        """What a reader has to know about these measurements."""
        yield (
            f"Measured on {time.strftime('%Y-%m-%d')}: {os.cpu_count()} processors, {platform.system()}, Python "
            f'{platform.python_version()}. Medians of CPU time, with `durability="none"` and segments of 1 MiB.'
        )


def measure(sections: Sequence[Section], directory: str | None, *, is_quick: bool) -> Outcome:
    """Run the sections, each on a new store."""
    outcome = Outcome()
    cost = partial(cpu_seconds, seconds=0 if is_quick else 0.3)
    for things, count, run in sections:
        sizes = [(1 if is_quick else count) * factor for factor in FACTORS]
        title = f"{sizes[0]:,} to {sizes[-1]:,} {things}"
        sys.stderr.write(f"{title}\n")
        with (
            tempfile.TemporaryDirectory(prefix="kafkalite-growth-", dir=directory) as temporary,
            kafkalite.connect(Path(temporary, "store"), durability="none", segment_bytes=SEGMENT_BYTES) as store,
        ):
            large_store.prepare(store)
            for before, size in zip([0, *sizes], sizes, strict=False):
                for name, seconds in run(store, before, size, cost):
                    outcome.rows.setdefault((title, name), []).append(max(seconds * 1e6, 0.1))
    return outcome


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--only", action="append", choices=[section.things for section in SECTIONS], help="run these sections"
    )
    parser.add_argument("--quick", action="store_true", help="tiny sizes, to test the benchmark itself")
    parser.add_argument("--directory", help="where to create the stores")
    options = parser.parse_args(arguments)
    sections = [section for section in SECTIONS if not options.only or section.things in options.only]
    outcome = measure(sections, options.directory, is_quick=options.quick)
    report.show(outcome)
    return 0


if __name__ == "__main__":
    sys.exit(main())
