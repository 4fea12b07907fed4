"""With `ordering="key"`, no key runs twice at once or skips a record, whatever happens to its pools.

Each partition keeps a backlog, and each disruption waits until its pool is busy, so it meets records in flight.
"""

import itertools
import random
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from uuid import uuid4

import pytest

import kafkalite
from tests.kit import budget
from tests.kit.apache_kafka import apache_kafka
from tests.kit.procs import Child, whole_lines
from tests.soak.workers.keyed_handlers import Event, Step
from tests.soak.workers.kit import NEEDS_KAFKA, Pools, kill_worker, worker_pids

pytestmark = pytest.mark.needs("signals")

PARTITIONS = 4
KEY_WEIGHTS = [5] + [1] * 20
"""The keys of each partition. One has a fifth of the records, so the others get ahead of it."""
BACKLOG_RECORDS = 700
"""For each partition. It is more than a window."""
MAX_CALL_S = 0.04
JOB_TIMEOUT_S = 1.0
ERROR_INTERVAL = 50
HANG_INTERVAL = 1000
DEFERRAL_INTERVAL = 199


class Model:
    """Checks the events that the handlers have written."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self.path = path
        self.next_sequences = Counter[int]()
        """By key, the latest record that may start. After a crash, it moves back with the key."""
        self.counts = Counter[Event]()
        self.caller_pids: list[int] = []
        self._latest_calls: dict[int, tuple[int, int]] = {}
        self._read_bytes = 0

    def check_new_events(self) -> None:
        with self.path.open("rb") as file:
            file.seek(self._read_bytes)
            data = file.read()
        self._read_bytes += data.rfind(b".") + 1  # The last line may be incomplete.

        for pid, call_number, key, sequence, event in whole_lines(data):
            self.counts[Event(event)] += 1
            if event == Event.STARTED:
                assert sequence <= self.next_sequences[key], f"key {key} skips a record in process {pid}"
                self.next_sequences[key] = sequence
                self._latest_calls[key] = (pid, call_number)
                self.caller_pids.append(pid)

            # A killed call writes no end. So an overlap is any event of a call after the start of the key's next one.
            assert self._latest_calls[key] == (pid, call_number), f"key {key} runs twice at once"
            if event == Event.FINISHED:
                self.next_sequences[key] = sequence + 1


class Workload:
    """A topic, which is read by the group of the same name."""

    def __init__(self, store: kafkalite.Store, producer: kafkalite.Producer, seed: int, *, has_hangs: bool) -> None:
        self.topic = store.topic(f"keyed-{uuid4().hex}", partitions=PARTITIONS, key=int, value=Step)
        self.counts_by_key = Counter[int]()
        self._store = store
        self._producer = producer
        self._chance = random.Random(seed)
        self._has_hangs = has_hangs
        self._hangs = itertools.cycle(["hang", "uninterruptible"])
        self._end_offsets = [0] * PARTITIONS

    def lags(self) -> list[int]:
        lags = list(self._end_offsets)
        with suppress(kafkalite.errors.GroupNotFoundError):
            for group in self._store.admin.groups(self.topic.name):
                for progress in group.partitions:
                    lags[progress.partition] -= progress.committed or 0
        return lags

    def refill(self) -> None:
        for partition, lag in enumerate(self.lags()):
            if lag < BACKLOG_RECORDS:
                own_keys = range(partition, PARTITIONS * len(KEY_WEIGHTS), PARTITIONS)
                keys = self._chance.choices(own_keys, KEY_WEIGHTS, k=BACKLOG_RECORDS - lag)
                steps = [self._next_step(key) for key in keys]
                self._end_offsets[partition] += len(keys)
                # On Apache Kafka, `append_many` would use further offsets for its transaction markers.
                self._producer.send_many(self.topic, steps, keys=keys, partition=partition)
        self._producer.flush()

    def _next_step(self, key: int) -> Step:
        step = Step(self.counts_by_key[key], self._chance.uniform(0, MAX_CALL_S), fault=None)
        self.counts_by_key[key] += 1

        count = self.counts_by_key.total()
        if self._has_hangs and count % HANG_INTERVAL == 0:
            step.fault = next(self._hangs)
        elif count % ERROR_INTERVAL == 0:
            step.fault = "error"
        elif count % DEFERRAL_INTERVAL == 0:
            step.fault = "deferral"
        return step


class Deployment:
    """A pool of two workers, and at times a second pool of one."""

    def __init__(self, pools: Pools, workload: Workload, model: Model, seed: int) -> None:
        self.workload = workload
        self.model = model
        self._pools = pools
        self._chance = random.Random(seed)
        self._disruptions = Counter[str]()
        self._main_pool = pools.start(2)
        self._second_pool: Child | None = None

    def _await_busy_worker(self, pool: Child) -> int:
        """Return the pid of a worker of this pool, at a random moment after it has started another call."""
        self.model.check_new_events()
        earlier_calls = len(self.model.caller_pids)

        def busy_pids() -> set[int]:
            self.workload.refill()
            self.model.check_new_events()
            return worker_pids(pool).intersection(self.model.caller_pids[earlier_calls:])

        self._pools.until(busy_pids, f"pool {pool.pid} is busy", interval=0.2)
        time.sleep(self._chance.uniform(0, 1))
        return self._chance.choice(sorted(busy_pids()))

    def toggle_second_pool(self) -> None:
        self._await_busy_worker(self._main_pool)
        if self._second_pool is None:
            self._second_pool = self._pools.start(1)
            self._await_busy_worker(self._second_pool)
        else:
            self._pools.stop(self._second_pool)
            self._second_pool = None
        self._disruptions["starts and stops of a second pool"] += 1

    def restart_pool(self) -> None:
        self._await_busy_worker(self._main_pool)
        self._pools.stop(self._main_pool)
        self._main_pool = self._pools.start(2)
        self._disruptions["restarts"] += 1

    def kill_pool(self) -> None:
        self._await_busy_worker(self._main_pool)
        self._pools.kill(self._main_pool)
        self._main_pool = self._pools.start(2)
        self._disruptions["killed pools"] += 1

    def kill_worker(self) -> None:
        pool = self._main_pool
        self._pools.until(lambda: kill_worker(pool, self._await_busy_worker(pool)), "a worker is killed")
        self._disruptions["killed workers"] += 1

    def faults(self) -> Counter[str]:
        """Count the planned faults that calls have had, by kind."""
        return Counter(marker.name.partition("-")[0] for marker in self.model.path.parent.glob("*.fault"))

    def finish(self) -> None:
        """Process the backlog, stop the pools, and print the counts."""
        self._pools.until(lambda: not any(self.workload.lags()), "the group has no lag", interval=0.2)
        self._pools.stop(self._main_pool)
        if self._second_pool is not None:
            self._pools.stop(self._second_pool)
        self.model.check_new_events()

        record_count = self.workload.counts_by_key.total()
        faults = self.faults()
        counts = {
            "records": record_count,
            "calls": self.model.counts[Event.STARTED],
            "repeats": self.model.counts[Event.FINISHED] - record_count,
            "errors": faults["error"],
            "deferrals": faults["deferral"],
            "hangs": faults["hang"] + faults["uninterruptible"],
            **self._disruptions,
        }
        print(", ".join(f"{count:,} {name}" for name, count in counts.items()))


@contextmanager
def deployed(location: str, api: str, directory: Path, seed: int, *, has_hangs: bool) -> Iterator[Deployment]:
    model = Model(directory / "events")
    job_timeout = JOB_TIMEOUT_S if has_hangs else None
    with kafkalite.connect(location) as store, store.producer() as producer:
        workload = Workload(store, producer, seed, has_hangs=has_hangs)
        arguments = (location, workload.topic.name, model.path, api, job_timeout)
        with Pools("tests.soak.workers.keyed_handlers:run", *arguments) as pools:
            yield Deployment(pools, workload, model, seed)


# Each backend meets one API in this test, and the other API in the next one.
@pytest.mark.parametrize(
    ("backend", "api"),
    [
        ("file", "blocking"),
        ("server", "async"),
        pytest.param("kafka", "blocking", marks=NEEDS_KAFKA),
        pytest.param("file", "async", marks=pytest.mark.release),
        pytest.param("server", "blocking", marks=pytest.mark.release),
        pytest.param("kafka", "async", marks=[NEEDS_KAFKA, pytest.mark.release]),
    ],
)
def test_keys_stay_in_order_under_faults(location: str, api: str, tmp_path: Path, seed: int) -> None:
    with deployed(location, api, tmp_path, seed, has_hangs=True) as deployment:
        disruptions = [
            deployment.kill_worker,
            deployment.toggle_second_pool,
            deployment.kill_worker,
            deployment.restart_pool,
            deployment.toggle_second_pool,
            deployment.kill_pool,
            deployment.toggle_second_pool,
        ]
        for number in budget.rounds(15, at_least=len(disruptions)):
            disrupt = disruptions[number % len(disruptions)]
            disrupt()
        deployment.finish()

        assert deployment.model.next_sequences == deployment.workload.counts_by_key


@pytest.mark.parametrize(
    ("backend", "api"),
    [
        ("file", "async"),
        ("server", "blocking"),
        pytest.param("kafka", "async", marks=NEEDS_KAFKA),
        pytest.param("file", "blocking", marks=pytest.mark.release),
        pytest.param("server", "async", marks=pytest.mark.release),
        pytest.param("kafka", "blocking", marks=[NEEDS_KAFKA, pytest.mark.release]),
    ],
)
def test_clean_stops_and_rebalances_repeat_nothing(location: str, api: str, tmp_path: Path, seed: int) -> None:
    with deployed(location, api, tmp_path, seed, has_hangs=False) as deployment:
        disruptions = [deployment.toggle_second_pool, deployment.restart_pool]
        # The third round is the first that stops the second pool.
        for number in budget.rounds(10, at_least=3):
            disrupt = disruptions[number % len(disruptions)]
            disrupt()
        deployment.finish()

        assert deployment.model.next_sequences == deployment.workload.counts_by_key
        record_count = deployment.workload.counts_by_key.total()
        assert deployment.model.counts[Event.STARTED] == record_count + deployment.faults().total()


@NEEDS_KAFKA
def test_offsets_that_do_not_fit_the_metadata_are_repeated(tmp_path: Path, seed: int) -> None:
    directory = tmp_path / "kafka"
    directory.mkdir()
    with (
        apache_kafka(directory, 1, "offset.metadata.max.bytes=90") as broker,
        deployed(f"kafka://{broker.bootstrap}", "blocking", tmp_path, seed, has_hangs=False) as deployment,
    ):
        deployment.restart_pool()
        deployment.finish()

        assert deployment.model.next_sequences == deployment.workload.counts_by_key
        assert deployment.model.counts[Event.FINISHED] > deployment.workload.counts_by_key.total()
