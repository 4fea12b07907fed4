"""The commands and the console alone reveal a hung consumer, and a record that is being retried."""

import contextlib
import json
import os
import re
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.backend import wait_notes
from kafkalite.local.groups import stalls
from tests.kit.manual_clock import until
from tests.kit.procs import function
from tests.unit.cli.conftest import Run
from tests.unit.console.kit import api_of


def group_of(store: kafkalite.Store, kind: str) -> Any:
    return store.share_group("billing", "orders") if kind == "share" else store.consumer_group("billing", "orders")


def hang(location: str, kind: str) -> None:
    with kafkalite.connect(location) as store, group_of(store, kind) as group:
        for record in group.records():
            if record.value == b"bad":
                print("hung", flush=True)
                time.sleep(600)
            if kind == "share":
                group.accept(record)
            group.commit()


def bill(record: kafkalite.Record[Any, Any]) -> None:
    if record.value == b"bad":
        raise kafkalite.RetryAfter(600) from ConnectionError("the bank does not answer")


def retry(location: str, kind: str, options: dict[str, Any]) -> None:
    with kafkalite.connect(location) as store:
        group_of(store, kind).run(bill, workers=1, retries=5, **options)


def time_out(record: kafkalite.Record[Any, Any]) -> None:
    if record.value == b"bad":
        time.sleep(600)


def crash(record: kafkalite.Record[Any, Any]) -> None:
    if record.value == b"bad":
        time.sleep(1)
        os._exit(3)


def fail_quickly(record: kafkalite.Record[Any, Any]) -> None:
    if record.value == b"bad":
        raise kafkalite.RetryAfter(0.1)


def keep_failing(location: str, handler_name: str, options: dict[str, Any]) -> None:
    with kafkalite.connect(location) as store:
        group_of(store, "consumer").run(globals()[handler_name], workers=1, retries=100_000, **options)


@pytest.fixture(params=["file", "server"])
def location(request: pytest.FixtureRequest, path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """A store whose second order is bad. The groups are described in this process, with less patience."""
    monkeypatch.setattr(stalls, "STALL_MS", 1000)
    with contextlib.ExitStack() as stack:
        store = stack.enter_context(kafkalite.connect(path))
        store.topic("orders").append_many([b"good", b"bad", b"good"], keys=[b"a", b"b", b"b"])
        if request.param == "file":
            yield str(path)
        else:
            server = stack.enter_context(kafkalite.serve(store, port=0))
            yield f"kafka://{server.bootstrap}"


@pytest.mark.parametrize("kind", ["consumer", "share"])
def test_a_hung_consumer_is_revealed(run: Run, location: str, kind: str) -> None:
    with function(f"{__name__}:hang", location, kind) as consumer:
        consumer.wait_for("hung")
        until(lambda: "Stalled" in run("group", "list", location).stdout)
        text = run("group", "describe", location, "billing").stdout
        described = json.loads(run("group", "describe", location, "billing", "--json").stdout)
        with kafkalite.connect(location) as store, api_of(store) as api:
            until(lambda: api("overview").get("stalled") == {"groups": ["billing"], "total": 1})
            (listed,) = api("groups")["rows"]
            page = api("group", group="billing")
            (shown_member,) = api("members", group="billing")["rows"]

    is_remote = location.startswith("kafka://")
    host, pid = ("/127.0.0.1", None) if is_remote else (socket.gethostname(), consumer.pid)
    (member,) = described["members"]
    assert member["host"] == host
    assert member["pid"] == pid
    assert shown_member["host"] == host
    assert shown_member["pid"] == pid
    assert ("at 127.0.0.1" if is_remote else f"process {pid} on {host}") in text
    assert described["stalled"]
    assert described["partitions"][0]["age_seconds"] >= 1
    assert listed["state"] == page["state"] == "Stalled"
    assert page["hints"] == described["hints"]


@pytest.mark.parametrize(
    ("kind", "options"),
    [("consumer", {}), ("consumer", {"ordering": "key", "concurrency": 2}), ("share", {})],
    ids=["consumer", "by-key", "share"],
)
def test_a_retried_record_is_revealed(run: Run, location: str, kind: str, options: dict[str, Any]) -> None:
    def describe(*flags: str) -> str:
        return run("group", "describe", location, "billing", *flags).stdout

    with function(f"{__name__}:retry", location, kind, options) as pool:
        until(lambda: "Offset 1 of orders-0 failed in attempt 1" in describe())
        described = json.loads(describe("--json"))
        with kafkalite.connect(location) as store, api_of(store) as api:
            hints = api("group", group="billing")["hints"]

    assert ("ConnectionError" in hints[-1]) == (kind == "consumer")
    assert "the bank" not in json.dumps(described)
    assert hints[-1] == described["hints"][-1]
    assert described["members"][0]["pid"] != pool.pid
    assert (described["members"][0]["pid"] is None) == location.startswith("kafka://")


def fail_before_the_first_ends(record: kafkalite.Record[Any, Any]) -> None:
    if record.offset == 0:
        time.sleep(0.5)
    bill(record)


def test_a_record_that_fails_while_an_earlier_one_runs_is_revealed(run: Run, location: str) -> None:
    options = {"ordering": "key", "concurrency": 2}
    with function(f"{__name__}:keep_failing", location, "fail_before_the_first_ends", options):
        until(
            lambda: "Offset 1 of orders-0 failed in attempt 1" in run("group", "describe", location, "billing").stdout
        )


@pytest.mark.parametrize(
    ("handler_name", "options", "error"),
    [("time_out", {"job_timeout": 1}, "a timeout after job_timeout=1"), ("crash", {}, "a crash")],
)
def test_an_attempt_that_ends_its_worker_is_revealed(
    run: Run, location: str, handler_name: str, options: dict[str, Any], error: str
) -> None:
    hint = re.compile(rf"Offset 1 of orders-0 failed in attempt \d+: {error}")
    with function(f"{__name__}:keep_failing", location, handler_name, options):
        until(lambda: hint.search(run("group", "describe", location, "billing").stdout))


def test_failed_attempts_are_no_progress(run: Run, location: str) -> None:
    def is_stalled_by_retries() -> bool:
        text = run("group", "describe", location, "billing").stdout
        return "Stalled" in text and "failed in attempt" in text

    with function(f"{__name__}:keep_failing", location, "fail_quickly", {}):
        until(is_stalled_by_retries)


def load_slowly(batch: Any) -> None:
    print("loading", flush=True)
    time.sleep(600)


def fill_batches(location: str) -> None:
    with kafkalite.connect(location) as store:
        group_of(store, "consumer").run_batches(load_slowly, max_records=4, max_wait=600)


def committed_metadata(store: kafkalite.Store) -> str:
    return "".join(partition.metadata for group in store.admin.groups() for partition in group.partitions)


@pytest.mark.full
def test_a_pool_is_not_stalled_within_max_wait(location: str) -> None:
    with function(f"{__name__}:fill_batches", location) as pool, kafkalite.connect(location) as store:
        until(lambda: wait_notes.fill_ms(committed_metadata(store)))
        assert not store.admin.groups()[0].is_stalled

        store.topic("orders").append(b"last")
        pool.wait_for("loading")
        assert not store.admin.groups()[0].is_stalled


@pytest.mark.full
def test_a_pool_notes_a_slow_call(location: str) -> None:
    pool = function(f"{__name__}:keep_failing", location, "time_out", {"concurrency": 2})
    with pool, kafkalite.connect(location) as store:
        until(lambda: wait_notes.running_since_ms(committed_metadata(store)))

        assert store.admin.groups()[0].partitions[0].committed == 1
