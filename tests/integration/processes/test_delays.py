"""Scheduled records with real processes: which process delivers them, and kills during delivery."""

import random
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

import kafkalite
from kafkalite.system import clock
from tests.kit import procs
from tests.kit.manual_clock import until
from tests.kit.replicas import replicas

SCHEDULE = """
import os, sys, kafkalite
kafkalite.connect(sys.argv[1]).topic("jobs").append(b"job", delay=0.3)
os._exit(0)
"""
WAIT_READ_ONLY = """
import sys, kafkalite
with kafkalite.connect(sys.argv[1], read_only=True) as store:
    next(store.topic("jobs").read(until=None))
"""
WORK = """
import sys, time, kafkalite
from pathlib import Path
from tests.kit.procs import AckFile
with kafkalite.connect(sys.argv[1]) as store, AckFile(Path(sys.argv[2])) as done:
    with store.share_group("workers", store.topic("jobs", value=int), max_delivery_count=1000) as group:
        print("ready", flush=True)
        for job in group:
            done.append(job.value, job.timestamp_ms, time.time_ns() // 1000)
"""


@pytest.mark.parametrize("role", ["reader", "group", "share group", "writer", "server"])
def test_any_process_delivers_what_a_dead_one_has_scheduled(tmp_path: Path, role: str) -> None:
    path = tmp_path / "store.klite"
    with kafkalite.connect(path) as store, ExitStack() as stack:
        if role == "server":
            server = stack.enter_context(kafkalite.serve(store, port=0))
            store = stack.enter_context(kafkalite.connect(f"kafka://{server.bootstrap}"))  # noqa: PLW2901
        jobs = store.topic("jobs")
        if role in ("group", "share group"):
            join = store.consumer_group if role == "group" else store.share_group
            records = stack.enter_context(join("g", jobs)).records(until=None, timeout=60)
        else:
            records = jobs.read(until=None, timeout=60)

        with procs.python(SCHEDULE, path) as scheduler:
            if role == "writer":
                scheduler.succeed()
                store.topic("other").append(b"x")
                with procs.python(WAIT_READ_ONLY, path) as reader:
                    reader.succeed()
            record = next(records)

        assert record.value == b"job"
        assert record.timestamp_ms <= clock.now_ms()


def test_a_forked_child_has_its_own_timer(tmp_path: Path) -> None:
    code = """
import os, sys, kafkalite
jobs = kafkalite.connect(sys.argv[1]).topic("jobs")
jobs.append(b"job", delay=1)
if os.fork():
    os._exit(0)
print(next(jobs.read(until=None)).value.decode(), flush=True)
"""
    with procs.python(code, tmp_path / "store.klite") as child:
        until(lambda: child.lines == ["job"])


@pytest.mark.parametrize(("count", "seconds"), [(3000, 2), pytest.param(100_000, 60, marks=pytest.mark.release)])
def test_no_job_is_early_or_lost_while_workers_are_killed(tmp_path: Path, seed: int, count: int, seconds: int) -> None:
    """Only the workers have the store open, so the kills also hit deliveries. With `-s`, this prints the lateness."""
    draw = random.Random(seed)
    path = tmp_path / "store.klite"
    with kafkalite.connect(path) as store, store.producer() as producer:
        jobs = store.topic("jobs", value=int)
        for number in range(count):
            producer.send(jobs, number, delay=seconds / 10 + 1 + draw.random() * seconds)
    files: list[Path] = []

    def finished() -> list[tuple[int, ...]]:
        return [row for file in files if file.exists() for row in procs.whole_lines(file.read_bytes())]

    with ExitStack() as stack:

        def start() -> procs.Child:
            files.append(tmp_path / f"done-{len(files)}")
            return stack.enter_context(procs.python(WORK, path, files[-1]))

        workers = [start() for _ in range(3)]
        end = time.monotonic() + 1.1 * seconds + 1
        while time.monotonic() < end:
            time.sleep(draw.random())
            workers.pop(draw.randrange(3)).kill()
            workers.append(start())
        until(lambda: len({row[0] for row in finished()}) == count, "all jobs are done")
    with kafkalite.connect(path) as store:
        jobs = store.topic("jobs", value=int)
        assert Counter(record.value for record in jobs.read()) == Counter(range(count))
        assert jobs.scheduled_count() == 0
        assert store.check().ok
    rows = sorted(finished(), key=lambda row: -row[2])
    late = sorted({number: started_us / 1000 - due_ms for number, due_ms, started_us in rows}.values())
    assert late[0] >= 0
    print(
        f"{count} jobs, {len(files) - 3} kills, {len(rows) - count} repeated; late by {late[count // 2]:.1f} ms "
        f"(median), {late[count * 99 // 100]:.1f} ms (99th percentile), {late[-1]:.1f} ms (maximum)"
    )


def test_a_commit_whose_response_is_lost_schedules_once(tmp_path: Path) -> None:
    with (
        kafkalite.connect(tmp_path / "store.klite") as store,
        kafkalite.ControlledServer(store) as server,
        kafkalite.connect(f"kafka://{server.bootstrap}") as client,
    ):
        jobs = client.topic("jobs", value=int, partitions=2)
        jobs.append(0)
        lost = server.drop_response("Commit", times=2)
        jobs.append_many([1, 2, 3], delay=3600)
        with client.transaction() as transaction:
            transaction.send(jobs, 4)
            transaction.send(jobs, 5, delay=3600)
            also_lost = server.drop_response("Commit")
        assert lost.count == 2
        assert also_lost.count == 1
        assert jobs.scheduled_count() == 4
        server.advance_clock(3601)
        assert sorted(record.value for record in jobs.read()) == list(range(6))


@pytest.mark.full
@pytest.mark.needs("etcd")
def test_the_next_leader_delivers_scheduled_records_and_retries(tmp_path: Path) -> None:
    with replicas(tmp_path) as hosts, kafkalite.connect(hosts.url) as store:
        jobs = store.topic("jobs", value=str)
        jobs.append("retried")
        with store.share_group("g", jobs) as group:
            earliest_ms = clock.now_ms() + 15_000
            group.release(group.poll(timeout=60, max_records=1)[0], delay=15)
        jobs.append("scheduled", delay=15)
        hosts.kill(hosts.leader())
        with store.share_group("g", jobs) as group:
            records = group.records(until=None, timeout=60, max_records=2)
            deliveries = {(record.value, record.delivery_count, clock.now_ms() >= earliest_ms) for record in records}
        assert deliveries == {("retried", 2, True), ("scheduled", 1, True)}
