"""Containers share a store with each other and with the host, although their pids, users and clocks differ."""

import json
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreBusyError
from kafkalite.system import clock
from tests.integration.containers.kit import Start
from tests.kit import containers

pytestmark = pytest.mark.needs(*containers.NEEDS)

each_container = pytest.mark.parametrize(
    "options", [{"user": 1001}, {"time_offset_s": 86_400}, {"proc": "none"}], ids=["user", "time", "no-proc"]
)


def test_a_site_and_two_pools_run_each_task_once_through_a_kill(host_store: kafkalite.Store, start: Start) -> None:
    site = start("order", 300, host="web", user=1001)
    first_pool = start("run_tasks", host="first")
    start("run_tasks", host="second", user=1002)

    site.wait_for("shipped 100")
    first_pool.kill()
    start("run_tasks", host="first")
    site.succeed()

    assert [record.value for record in host_store.topic("shipped", value=int).read()] == list(range(300))


def test_a_pool_runs_without_proc(host_store: kafkalite.Store, start: Start) -> None:
    start("run_tasks", proc="none")

    start("order", 2, proc="none").succeed()

    assert [record.value for record in host_store.topic("shipped", value=int).read()] == [0, 1]


@each_container
@pytest.mark.usefixtures("host_store")
def test_an_append_wakes_a_reader_in_another_container(start: Start, options: dict[str, Any]) -> None:
    follower = start("follow", **options)
    follower.wait_for("ready")

    start("append", 7, user=1002).succeed()

    assert follower.wait_for("record") == "record 7"


def test_a_container_wakes_a_reader_whose_pid_it_cannot_see(host_store: kafkalite.Store, start: Start) -> None:
    wakeup = engine_of(host_store).wakeup
    log_id = host_store.topic("jobs")._state.log_id(0)
    sleeper = wakeup.sleeper()
    wakeup.page.arm(log_id)

    start("append").succeed()

    assert sleeper.drain() == [log_id]
    sleeper.close()


@each_container
def test_containers_respect_each_others_record_locks(
    host_store: kafkalite.Store, start: Start, options: dict[str, Any]
) -> None:
    host_store.topic("jobs", value=int).append_many(range(3))

    assert start("acquire_job").wait_for("acquired") == "acquired [0]"
    assert start("acquire_job", **options).wait_for("acquired") == "acquired [1]"
    assert start("acquire_job").wait_for("acquired") == "acquired [2]"


def test_a_time_namespace_reads_the_clocks_of_the_host(start: Start) -> None:
    awake_before_ns = clock.awake_ns()
    boot_before_ns = clock.boot_ns()

    [line] = start("print_clocks", time_offset_s=86_400).succeed()

    awake_ns, boot_ns = map(int, line.split())
    assert awake_before_ns <= awake_ns <= clock.awake_ns()
    assert boot_before_ns <= boot_ns <= clock.boot_ns()


def test_a_lock_names_its_holder_without_looking_up_a_foreign_pid(host_store: kafkalite.Store, start: Start) -> None:
    with start("hold_write_lock", host="web") as holder:
        holder.wait_for("ready")
        holder.stop()

        with pytest.raises(StoreBusyError, match=r"process web:1: .* paused container") as raised:
            engine_of(host_store).locks.write.holding(0, print)

    assert "kill" not in str(raised.value)


def test_the_pids_in_the_proc_of_the_host_are_not_used(start: Start) -> None:
    assert start("print_processes", proc="host").succeed() == ["[]"]


def test_workers_with_the_same_host_name_and_pid_have_different_names(start: Start) -> None:
    names = {start("print_worker_name").wait_for("name") for _ in range(2)}

    assert len(names) == 2


@pytest.mark.usefixtures("host_store")
def test_info_knows_that_a_store_is_in_use_outside_its_container(start: Start, path: Path) -> None:
    as_text = start("command", "info", path.name)
    as_json = start("command", "info", path.name, "--json")

    assert "user or container" in "".join(as_text.succeed())
    assert json.loads("".join(as_json.succeed()))["in_use"]
