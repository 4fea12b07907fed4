"""Worker pools: processing, retries, permanent failures, and shutdown."""

import functools
import os
import random
import re
import signal
import subprocess
import sys
import threading
import traceback
import types
from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, StoreBusyError, WorkerError
from kafkalite.local.groups.admin import describe_group
from kafkalite.workers import PoolStatus, pool
from tests.integration.workers import worker_handlers as handlers
from tests.integration.workers.kit import headers
from tests.integration.workers.worker_handlers import PATIENCE_S, events, values
from tests.kit.lag import backlog
from tests.kit.manual_clock import until
from tests.kit.procs import KILL
from tests.unit.workers.kit import fill, store

__all__ = ["store"]  # fixtures


@pytest.fixture(autouse=True)
def _event_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(handlers.DIRECTORY, str(tmp_path))


def committed(store: kafkalite.Store, group_id: str = "g") -> list[int | None]:
    return [partition.committed for partition in describe_group(engine_of(store), group_id).partitions]


def test_several_processes_share_the_partitions_and_each_record_is_handled_once(store: kafkalite.Store) -> None:
    fill(store, *([b"%d-%d" % (number, at) for at in range(5)] for number in range(6)))
    group = store.consumer_group("g", "jobs")
    assert group.run(handlers.wait_for_another, workers=2, until="end") is None  # type: ignore[func-returns-value]
    assert sorted(values("handled")) == sorted(f"{number}-{at}" for number in range(6) for at in range(5))
    pids = {pid for _, _, pid in events()}
    assert len(pids) == 2
    assert str(os.getpid()) not in pids
    assert committed(store) == [5] * 6
    assert describe_group(engine_of(store), "g").members == ()


def test_a_worker_that_read_to_the_end_is_left_to_end_by_itself(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    store.consumer_group("g", "jobs").run(handlers.handle_and_note_the_end, until="end")
    assert values("ended") == ["a"]


def test_order_holds_in_each_partition_over_retries(store: kafkalite.Store) -> None:
    fill(store, [b"a", b"bad", b"c"])
    status = pool.run(store.consumer_group("g", "jobs"), handlers.fail_twice_at_bad, backoff=0.01, until="end")
    assert values("began") == ["a", "bad", "bad", "bad", "c"]
    assert values("handled") == ["a", "bad", "c"]
    assert status.handled == 3
    assert status.retried == 2
    assert status.letters == 0
    assert status.restarts == 0


def test_static_members_get_names_of_their_own(store: kafkalite.Store) -> None:
    fill(store, [b"a"], [b"b"])
    store.consumer_group("g", "jobs", group_instance_id="here").run(handlers.handle, workers=2, until="end")
    assert sorted(values("handled")) == ["a", "b"]
    assert {member.instance_id for member in describe_group(engine_of(store), "g").members} == {"here-1", "here-2"}


def test_record_that_fails_its_retries_goes_to_the_dead_letter_topic_as_it_was(store: kafkalite.Store) -> None:
    topic = store.topic("jobs")
    topic.append(b"a")
    topic.append(b"bad", key=b"k", headers=[("trace", b"\x00\xff")], timestamp_ms=123)
    topic.append(b"c")

    status = pool.run(
        store.consumer_group("g", "jobs"),
        handlers.fail_at_bad,
        retries=1,
        backoff=0.01,
        dead_letter="dead",
        until="end",
    )

    assert values("began") == ["a", "bad", "bad", "c"]
    (letter,) = store.topic("dead").read()
    assert letter.key == b"k"
    assert letter.value == b"bad"
    assert letter.timestamp_ms > 123
    assert letter.headers[0] == ("trace", b"\x00\xff")

    letter_headers = headers(letter)
    assert "in fail_at_bad" in letter_headers.pop("traceback")
    assert re.search(r"\b2 times.*ValueError: this one is bad$", letter_headers.pop("message"))
    assert letter_headers == {"topic": "jobs", "partition": "0", "offset": "1", "group": "g", "delivery.count": "2"}

    assert committed(store) == [3]
    assert status.handled == 2
    assert status.letters == 1


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_both_kinds_of_group_take_the_same_retry_options(store: kafkalite.Store, kind: str) -> None:
    fill(store, [b"bad"])
    group = getattr(store, kind)("g", "jobs", dead_letter=store.topic("overridden"))
    group.run(handlers.fail_at_bad, retries=2, backoff=0.01, dead_letter="dead", until="end")
    assert values("began") == ["bad"] * 3
    (letter,) = store.topic("dead").read()
    assert letter.value == b"bad"
    assert headers(letter)["delivery.count"] == "3"
    assert list(store.topic("overridden").read()) == []


def test_letter_and_offset_are_one_commit(store: kafkalite.Store) -> None:
    fill(store, [b"bad"])
    before = store.admin.stats()
    pool.run(store.consumer_group("g", "jobs"), handlers.fail_at_bad, retries=0, dead_letter="dead", until="end")
    assert committed(store) == [1]
    assert store.topic("dead").end_offsets() == {0: 1}
    assert store.admin.stats() != before


def test_record_that_kills_three_workers_ends_the_group_without_a_dead_letter_topic(store: kafkalite.Store) -> None:
    fill(store, [b"a", b"bad", b"c"])
    with pytest.raises(WorkerError, match=r"'jobs', partition 0, offset 1 killed .* 3 times") as raised:
        store.consumer_group("g", "jobs").run(handlers.die_of_bad)
    assert "kill -9" in str(raised.value)
    assert "next run delivers" in str(raised.value)
    assert raised.value.record == ("jobs", 0, 1)
    assert values("began") == ["a", "bad", "bad", "bad"]
    assert committed(store) == [1]


def test_record_that_cannot_be_decoded_goes_to_the_dead_letter_topic_raw(store: kafkalite.Store) -> None:
    store.topic("jobs").append_many([b"1", b"{broken", b"3"])
    group = store.consumer_group("g", store.topic("jobs", value=kafkalite.JSON))
    group.run(handlers.reset_at_bad, dead_letter=store.topic("dead"), until="end")
    assert values("handled") == ["1", "3"]
    (letter,) = store.topic("dead").read()
    assert letter.value == b"{broken"
    assert headers(letter)["message"].startswith("cannot be decoded: ")


@pytest.mark.gate
def test_skip_discards_failing_and_undecodable_records(
    store: kafkalite.Store, caplog: pytest.LogCaptureFixture
) -> None:
    store.topic("jobs").append_many([b"a", b"b", b"bad", b"d"], keys=[b"k", b"\xff", b"k", b"k"])
    group = store.consumer_group("g", store.topic("jobs", key=str), on_error="skip")
    group.run(handlers.fail_at_bad, retries=0, until="end")
    assert values("handled") == ["a", "d"]
    assert committed(store) == [4]
    assert "offset 1 cannot be decoded" in caplog.text
    assert re.search(r"offset 2 .*once.*ValueError: this one is bad.*skipped", caplog.text)


def test_workers_of_a_share_group_take_records_from_the_same_partition(store: kafkalite.Store) -> None:
    fill(store, [b"%d" % number for number in range(10)])
    store.share_group("g", "jobs").run(handlers.wait_for_another, workers=2, until="end")
    assert sorted(values("handled")) == sorted(map(str, range(10)))
    assert len({pid for _, _, pid in events()}) == 2


def test_share_group_warns_of_jobs_that_were_added_before_the_end(
    store: kafkalite.Store, caplog: pytest.LogCaptureFixture
) -> None:
    jobs = fill(store, [b"first"])
    group = store.share_group("g", "jobs")
    late_jobs = [b"second", b"third"]

    def add_jobs_once(_status: PoolStatus) -> None:
        while late_jobs:
            jobs.append(late_jobs.pop())

    pool.run(group, handlers.handle, until="end", watch=add_jobs_once)

    assert values("handled") == ["first"]
    assert len(re.findall("2 jobs .*--burst", caplog.text)) == 1

    caplog.clear()
    group.run(handlers.handle, until="end")

    assert len(values("handled")) == 3
    assert "--burst" not in caplog.text


def test_share_group_redelivers_a_failed_record_and_then_archives_it(store: kafkalite.Store) -> None:
    fill(store, [b"a", b"bad", b"c"])
    group = store.share_group("g", "jobs", max_delivery_count=2, dead_letter="dead")
    status = pool.run(group, handlers.fail_at_bad, backoff=0.1, until="end")
    assert values("began") == ["a", "bad", "c", "bad"]  # the others continue
    (letter,) = store.topic("dead").read()
    assert letter.value == b"bad"
    assert headers(letter)["delivery.count"] == "2"
    assert re.search(r"delivery 2 of 2 .*ValueError: this one is bad$", headers(letter)["message"])
    assert status.handled == 2
    assert status.retried == 1
    assert status.letters == 1
    assert status.restarts == 0
    assert backlog(describe_group(engine_of(store), "g")) == 0


def test_share_group_archives_an_undecodable_record_immediately(store: kafkalite.Store) -> None:
    store.topic("jobs").append_many([b"1", b"{broken", b"3"])
    group = store.share_group("g", store.topic("jobs", value=kafkalite.JSON), dead_letter="dead")
    group.run(handlers.reset_at_bad, until="end")
    assert values("handled") == ["1", "3"]
    assert [letter.value for letter in store.topic("dead").read()] == [b"{broken"]


def test_worker_that_cannot_join_stops_the_pool(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    with pytest.raises(WorkerError, match=r"status 7 3 times .* joined"):
        pool.run(store.consumer_group("g", "jobs"), handlers.handle, begin=functools.partial(os._exit, 7))


def test_failure_without_a_dead_letter_topic_ends_the_group_naming_the_record(store: kafkalite.Store) -> None:
    fill(store, [b"a", b"bad", b"c"])
    with pytest.raises(WorkerError, match=r"'jobs', partition 0, offset 1 failed once.*this one is bad") as raised:
        store.consumer_group("g", "jobs").run(handlers.fail_at_bad, retries=0)
    assert raised.value.record == ("jobs", 0, 1)
    assert committed(store) == [1]
    assert values("began") == ["a", "bad"]
    store.consumer_group("g", "jobs").run(handlers.handle, until="end")  # never skipped: the next run has it
    assert values("handled") == ["a", "bad", "c"]


@pytest.mark.full
@pytest.mark.parametrize("handler", [handlers.die_of_bad, handlers.exit_at_bad])
def test_record_that_kills_three_workers_goes_to_the_dead_letter_topic(store: kafkalite.Store, handler: Any) -> None:
    fill(store, [b"a", b"bad", b"c"], [b"d", b"e"])
    status = pool.run(store.consumer_group("g", "jobs"), handler, workers=2, dead_letter="dead", until="end")
    assert values("began").count("bad") == 3
    assert sorted(values("handled")) == ["a", "c", "d", "e"]
    (letter,) = store.topic("dead").read()
    assert headers(letter)["message"] == "killed its worker 3 times"
    assert committed(store) == [3, 2]
    assert status.restarts == 3


@pytest.mark.full
def test_pool_continues_if_the_store_is_busy_when_a_worker_dies(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(store, [b"a", b"bad", b"c"])
    busy = Mock(side_effect=StoreBusyError("another process writes"))
    monkeypatch.setattr(type(store._handle.backend.admin), "remove_dead_members", busy)
    store.consumer_group("g", "jobs").run(handlers.exit_at_bad, dead_letter="dead", until="end")
    assert [letter.value for letter in store.topic("dead").read()] == [b"bad"]
    assert busy.called


def test_the_last_failure_shows_the_line_of_the_handler(
    store: kafkalite.Store, caplog: pytest.LogCaptureFixture
) -> None:
    line = 'in fail_at_bad\n  |     raise ValueError("this one is bad")'
    fill(store, [b"bad"])
    with pytest.raises(WorkerError) as raised:
        store.consumer_group("g", "jobs").run(handlers.fail_at_bad, retries=0)
    assert line in "".join(traceback.format_exception(raised.value))
    store.consumer_group("g", "jobs").run(
        handlers.fail_at_bad, retries=1, backoff=0.01, dead_letter="dead", until="end"
    )
    assert [record.levelname for record in caplog.records if line in record.getMessage()] == ["ERROR"] * 2
    caplog.clear()
    store.share_group("s", "jobs", max_delivery_count=2).run(handlers.fail_at_bad, backoff=0.1, until="end")
    assert [record.levelname for record in caplog.records if line in record.getMessage()] == ["ERROR"]


def test_a_pool_refuses_a_dead_letter_topic_that_is_too_small(store: kafkalite.Store) -> None:
    fill(store, [b"bad"])
    store.topic("small", max_message_bytes=64)
    with pytest.raises(ConfigError, match="max_message_bytes=64"):
        store.consumer_group("g", "jobs").run(handlers.fail_at_bad, retries=0, dead_letter="small")


def test_worker_killed_between_records_is_restarted(store: kafkalite.Store) -> None:
    topic = fill(store, [b"a"])
    group = store.consumer_group("g", "jobs")
    killed: list[int] = []

    def watch(status: PoolStatus) -> None:
        (worker,) = status.workers
        if (
            not killed and worker.handled == 1 and worker.pid is not None and committed(store) == [1]
        ):  # it waits for more
            killed.append(worker.pid)
            os.kill(worker.pid, KILL)
            topic.append(b"b")
        elif worker.handled == 2:
            group.stop()

    status = pool.run(group, handlers.handle, watch=watch)
    assert values("handled") == ["a", "b"]
    assert status.restarts == 1


@pytest.mark.full
def test_killed_workers_lose_nothing_and_repeat_at_most_the_in_flight_record(store: kafkalite.Store) -> None:
    fill(store, *([b"%d-%d" % (number, at) for at in range(150)] for number in range(4)))
    killed: list[int] = []
    chance = random.Random(7)

    def watch(status: PoolStatus) -> None:
        living = [worker.pid for worker in status.workers if worker.state == "running" and worker.pid is not None]
        living = [pid for pid in living if pid not in killed]  # the pool may not have noticed the last death yet
        if living and len(killed) < 5:
            killed.append(chance.choice(living))
            os.kill(killed[-1], KILL)

    group = store.consumer_group("g", "jobs")
    status = pool.run(group, handlers.handle_slowly, workers=3, until="end", watch=watch, watch_seconds=0.15)
    handled_counts = Counter(values("handled"))
    assert sorted(handled_counts) == sorted(f"{number}-{at}" for number in range(4) for at in range(150))
    assert handled_counts.total() - len(handled_counts) <= len(killed)
    assert status.restarts == len(killed)
    assert committed(store) == [150] * 4


@pytest.mark.full
def test_record_that_kills_its_workers_is_archived_by_the_share_group(store: kafkalite.Store) -> None:
    fill(store, [b"bad", b"b"])
    group = store.share_group("g", "jobs", max_delivery_count=2, dead_letter="dead")
    status = pool.run(group, handlers.die_of_bad, until="end")
    assert values("began").count("bad") == 2
    assert values("handled") == ["b"]
    assert [letter.value for letter in store.topic("dead").read()] == [b"bad"]
    assert status.letters == 1
    assert status.restarts == 2


def test_stop_finishes_and_confirms_the_in_flight_record(store: kafkalite.Store, tmp_path: Path) -> None:
    fill(store, [b"a", b"b"])
    group = store.consumer_group("g", "jobs")

    def watch(status: PoolStatus) -> None:
        if status.is_stopping:  # the worker was told
            (tmp_path / "release").touch()

    thread = threading.Thread(target=pool.run, args=(group, handlers.wait_for_release), kwargs={"watch": watch})
    thread.start()
    until(lambda: values("began") == ["a"])
    group.stop()
    thread.join(PATIENCE_S)
    assert values("began") == ["a"]
    assert values("handled") == ["a"]
    assert committed(store) == [1]


def test_sigterm_finishes_the_in_flight_record_of_a_share_group(store: kafkalite.Store, tmp_path: Path) -> None:
    fill(store, [b"a", b"b"])

    def watch(status: PoolStatus) -> None:
        if status.is_stopping:
            (tmp_path / "release").touch()
        elif status.workers[0].in_flight is not None:
            assert status.workers[0].in_flight == ("jobs", 0, 0)
            signal.raise_signal(signal.SIGTERM)

    pool.run(store.share_group("g", "jobs"), handlers.wait_for_release, watch=watch)
    (partition,) = describe_group(engine_of(store), "g").partitions
    assert values("handled") == ["a"]
    assert partition.committed == 1
    assert partition.lag == 1


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_first_signal_finishes_the_in_flight_record(
    store: kafkalite.Store, tmp_path: Path, number: signal.Signals
) -> None:
    fill(store, [b"a", b"b"])
    before = signal.getsignal(number)

    def watch(status: PoolStatus) -> None:
        if status.is_stopping:
            (tmp_path / "release").touch()
        elif status.workers[0].in_flight is not None:
            assert status.workers[0].in_flight == ("jobs", 0, 0)
            signal.raise_signal(number)

    pool.run(store.consumer_group("g", "jobs"), handlers.wait_for_release, watch=watch)
    assert values("handled") == ["a"]
    assert committed(store) == [1]
    assert signal.getsignal(number) is before


@pytest.mark.parametrize(("number", "error"), [(signal.SIGINT, KeyboardInterrupt), (signal.SIGTERM, SystemExit)])
def test_second_signal_exits_immediately_and_the_record_is_redelivered(
    store: kafkalite.Store, number: signal.Signals, error: type[BaseException]
) -> None:
    fill(store, [b"a"])

    def watch(status: PoolStatus) -> None:
        if status.is_stopping or status.workers[0].in_flight is not None:
            signal.raise_signal(number)

    with pytest.raises(error):
        pool.run(store.consumer_group("g", "jobs"), handlers.wait_for_release, watch=watch)
    assert values("handled") == []
    store.consumer_group("g", "jobs").run(handlers.handle, until="end")
    assert values("handled") == ["a"]


def test_stop_between_two_attempts_redelivers_the_record(store: kafkalite.Store) -> None:
    fill(store, [b"bad"])
    group = store.consumer_group("g", "jobs")
    thread = threading.Thread(target=group.run, args=(handlers.fail_at_bad,), kwargs={"retries": 1000, "backoff": 0.05})
    thread.start()
    until(lambda: len(values("began")) >= 3)
    group.stop()
    thread.join(PATIENCE_S)
    assert committed(store) == [0]
    group.run(handlers.handle, until="end")
    assert values("handled") == ["bad"]


def test_worker_reports_a_module_that_it_cannot_import(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    made = types.ModuleType("made_here")
    exec("def handler(record): ...", vars(made))
    monkeypatch.setitem(sys.modules, "made_here", made)
    fill(store, [b"a"])
    with pytest.raises(WorkerError, match=r"its handler: ModuleNotFoundError.*made_here"):
        store.consumer_group("g", "jobs").run(made.handler)


@pytest.mark.full
def test_script_that_starts_its_pool_on_import_gets_a_hint(tmp_path: Path) -> None:
    script = tmp_path / "pool.py"
    script.write_text(
        "import kafkalite\n"
        "def handle(record): ...\n"
        "with kafkalite.connect('jobs.klite') as store:\n"
        "    store.consumer_group('g', store.topic('jobs')).run(handle)\n"
    )
    ended = subprocess.run([sys.executable, script], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert 'call run() under `if __name__ == "__main__":`' in ended.stderr
    assert "AttributeError" not in ended.stderr


def test_a_pool_that_retention_overtakes_continues(store: kafkalite.Store) -> None:
    store.alter(segment_bytes=1 << 19, durability="none")
    topic = store.topic("jobs", retention_bytes=2_000_000)
    for _ in range(150):
        topic.append(b"old".ljust(10_000), key=str(store.path).encode())
    store.consumer_group("g", topic).run(handlers.overtake_at_first, until="end")
    assert topic.beginning_offsets()[0] > 150
    assert 0 < values("handled").count("old") < 150
