"""Disk usage: the commands, the console and the metrics agree with each other and with the file system."""

import dataclasses
import json
import shlex
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.cli import output
from kafkalite.config import MIB
from kafkalite.metrics import StoreCollector
from kafkalite.storage import disk_usage
from kafkalite.storage.cleaner.cleaner import Cleaner
from kafkalite.system import clock
from tests.kit.cost import assert_flat, cost_of
from tests.kit.disk_space import PREALLOCATED_BYTES, VALUE, delete_a_topic, du
from tests.unit.cli.conftest import Run
from tests.unit.console.kit import api_of

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the reference is st_blocks")


def info(run: Run, store: object) -> Any:
    return json.loads(run("info", store, "--json").stdout)


def connect(path: Path, **settings: Any) -> kafkalite.Store:
    return kafkalite.connect(path, durability="none", **settings)


def stay_tiny(store: kafkalite.Store) -> None:
    store.topic("t").append(b"x")


def apply_retention(store: kafkalite.Store) -> None:
    topic = store.topic("t", retention_bytes=MIB)
    for _ in range(60):
        topic.append_many([VALUE] * 10)
    store.compact()


def compact(store: kafkalite.Store) -> None:
    topic = store.topic("t", cleanup_policy="compact")
    for _ in range(10):
        topic.append_many([VALUE] * 50, keys=[b"%d" % number for number in range(50)])
    store.compact()


def append_tiny_batches(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=3)
    for _ in range(10_000):
        topic.append(b"x")


def index_keys(store: kafkalite.Store) -> None:
    keys = [b"%032d" % number for number in range(30_000)]
    store.topic("t", key_index=True).append_many([b"x"] * len(keys), keys=keys)


def schedule(store: kafkalite.Store) -> None:
    for _ in range(300):
        store.topic("t").append(VALUE, delay=3600)


def fill_to_the_bound(store: kafkalite.Store) -> None:
    store.alter(max_store_bytes=20 * MIB)
    with pytest.raises(kafkalite.StoreFullError):  # noqa: PT012
        while True:
            store.topic("t").append_many([VALUE] * 10)


WORKLOADS: Final = [
    stay_tiny,
    delete_a_topic,
    *(
        workload
        for workload in (apply_retention, compact, append_tiny_batches, index_keys, schedule, fill_to_the_bound)
    ),
]


@pytest.mark.parametrize("workload", WORKLOADS)
def test_the_parts_add_up_to_du(run: Run, layout_path: Path, workload: Callable[[kafkalite.Store], None]) -> None:
    with connect(layout_path) as store:
        workload(store)
        partition_bytes = sum(partition.size_bytes or 0 for partition in store.admin.partition_stats())

    parts = info(run, layout_path)["disk_bytes"]

    assert sum(parts.values()) == pytest.approx(du(layout_path), rel=0.05)
    assert parts["topics"] == partition_bytes

    with connect(layout_path) as store:
        assert store.admin.disk_usage().total_bytes == pytest.approx(du(layout_path), rel=0.05)


@pytest.mark.parametrize("workload", [stay_tiny, append_tiny_batches, index_keys, schedule])
def test_nothing_is_reclaimable_if_nothing_was_removed(
    run: Run, layout_path: Path, workload: Callable[[kafkalite.Store], None]
) -> None:
    with connect(layout_path) as store:
        workload(store)

    report = info(run, layout_path)

    assert report["disk_bytes"]["reclaimable"] < 1000  # Each finished segment has a frame that ends it.
    assert report["reclaim_command"] is None


@pytest.mark.needs("holes")
@pytest.mark.parametrize(("kept_mb", "deleted_mb"), [(1, 5), (5, 5), (13, 4), (20, 3)])
def test_the_suggested_command_frees_what_it_promises(
    run: Run, layout_path: Path, kept_mb: int, deleted_mb: int
) -> None:
    with connect(layout_path) as store:
        delete_a_topic(store, kept_mb, deleted_mb)
    before = info(run, layout_path)
    bytes_before = du(layout_path)

    result = run(*shlex.split(before["reclaim_command"])[1:])

    assert result.exit_code == 0
    promised_bytes = before["disk_bytes"]["reclaimable"]
    freed_bytes = bytes_before - du(layout_path)
    assert promised_bytes - PREALLOCATED_BYTES <= freed_bytes <= promised_bytes + before["disk_bytes"]["reserved"]
    after = info(run, layout_path)
    assert after["reclaim_command"] is None
    assert sum(after["disk_bytes"].values()) == pytest.approx(du(layout_path), rel=0.05)


@pytest.mark.needs("holes")
def test_the_suggested_command_frees_outdated_offset_commits(run: Run, path: Path) -> None:
    with connect(path) as store:
        offsets = {TopicPartition("t", partition): 0 for partition in range(100)}
        topic = store.topic("t", partitions=100)
        for _ in range(100):
            topic.append_many([VALUE] * 6, partition=0)
            store.admin.alter_offsets("g" * 200, offsets)
            store.admin.alter_offsets("h" * 200, offsets)
        # Erasing this topic rewrites the log of offsets, whose old records remain in all earlier segments.
        store.topic("deleted").append(b"x")
        store.delete_topic("deleted")
        store.compact(purge=True)
    report = info(run, path)
    bytes_before = du(path)

    run(*shlex.split(report["reclaim_command"])[1:])

    assert bytes_before - du(path) >= report["disk_bytes"]["reclaimable"] - PREALLOCATED_BYTES
    assert info(run, path)["reclaim_command"] is None


@pytest.mark.needs("holes")
def test_the_holes_of_a_sparse_copy_are_not_reserved(run: Run, path: Path) -> None:
    with connect(path) as store:
        store.topic("t").append_many([VALUE] * 10)
    data = path.read_bytes()
    with path.open("wb") as file:
        file.write(data.rstrip(b"\0"))
        file.truncate(len(data))

    parts = info(run, path)["disk_bytes"]

    assert sum(parts.values()) == pytest.approx(du(path), rel=0.05)


def test_the_command_for_a_replica_names_the_cluster(path: Path) -> None:
    with connect(path) as store:
        usage = dataclasses.replace(store.admin.disk_usage(), reclaimable_bytes=100 * MIB, is_replicated=True)

    assert usage.reclaim_command("data/") == "kafkalite compact kafka://HOST:PORT --purge"
    assert usage.reclaim_command("kafka://a:1") == "kafkalite compact kafka://a:1 --purge"


@pytest.mark.needs("holes")
def test_space_is_reclaimed_over_the_network(run: Run, path: Path) -> None:
    with connect(path) as store, kafkalite.serve(store, port=0) as server:
        delete_a_topic(store)
        url = f"kafka://{server.bootstrap}"
        report = info(run, url)
        bytes_before = du(path)

        result = run("compact", url, "--purge")

        assert report["reclaim_command"] == f"kafkalite compact {url} --purge"
        assert sum(report["disk_bytes"].values()) == pytest.approx(bytes_before, rel=0.05)
        assert result.exit_code == 0
        assert bytes_before - du(path) >= report["disk_bytes"]["reclaimable"] - PREALLOCATED_BYTES


def test_all_views_give_the_same_numbers(run: Run, path: Path) -> None:
    with connect(path) as store:
        delete_a_topic(store)

    with connect(path) as store, api_of(store) as api:
        overview = api("overview")
        (console_topic,) = api("topics")["rows"]
        report = info(run, path)
        info_text = run("info", path).stdout
        listing = run("topic", "list", path)
        metrics = {sample.name: sample.value for family in StoreCollector(store).collect() for sample in family.samples}

    parts = report["disk_bytes"]
    assert {part["name"]: part["size_bytes"] for part in overview["disk"]["parts"]} == pytest.approx(parts, abs=8192)
    assert console_topic["bytes"] == report["topics"][0]["bytes"] == metrics["kafka_log_log_size"]
    assert metrics["kafkalite_index_bytes"] == parts["index"]
    assert output.size(parts["topics"]) in listing.stdout
    for name in ("index", "reserved", "reclaimable"):
        assert f"{name} {output.size(parts[name])}" in listing.stderr
        assert f"{name} {output.size(parts[name])}" in " ".join(info_text.split())
    assert overview["disk"]["reclaim_command"] == report["reclaim_command"]
    assert report["reclaim_command"] in listing.stderr
    assert report["reclaim_command"] in info_text


def test_removed_records_are_reclaimable_before_the_cleaner_has_counted_them(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with connect(path) as store:
        for name in ("deleted", "trimmed", "trimmed"):
            store.topic(name).append(VALUE)
        store.compact()
        monkeypatch.setattr(Cleaner, "free_space", lambda _: None)
        before = store.admin.disk_usage()

        store.delete_topic("deleted")
        store.topic("trimmed").delete_records({0: 1})
        after = store.admin.disk_usage()

    batch_bytes = before.topics["deleted"]
    assert after.topics == {"trimmed": batch_bytes}
    assert after.reclaimable_bytes == before.reclaimable_bytes + 2 * batch_bytes


def test_many_uncounted_batches_are_sampled_at_a_constant_cost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_usage, "MAX_ROWS", 1000)
    random = Random(0)
    costs = []
    for count in (4000, 40_000):
        with connect(tmp_path / f"{count}.klite") as store:
            topic = store.topic("t")
            for _ in range(count):
                topic.append_many([b"x" * random.randrange(40)] * random.randint(1, 4))

        with kafkalite.connect(tmp_path / f"{count}.klite", read_only=True) as store:
            usage = store.admin.disk_usage()
            costs.append(cost_of(store.admin.disk_usage))
            (partition,) = store.admin.partition_stats()

        assert usage.is_estimate
        assert usage.topics["t"] == pytest.approx(partition.size_bytes, rel=0.05)

    assert_flat(costs[0], costs[1], slack=2000)  # The larger store has a few more segments.


@pytest.mark.gate
@pytest.mark.parametrize("has_deleted_a_topic", [False, True])
@pytest.mark.parametrize("large_offsets", [range(300, 3000, 200), range(66, 3000, 734)], ids=["missed", "sampled"])
def test_sampling_neither_invents_nor_hides_reclaimable_space(
    path: Path, monkeypatch: pytest.MonkeyPatch, large_offsets: range, *, has_deleted_a_topic: bool
) -> None:
    with connect(path) as store:
        if has_deleted_a_topic:
            delete_a_topic(store)
        topic = store.topic("t")
        for offset in range(3000):
            topic.append(VALUE * 10 if offset in large_offsets else b"x")

    with kafkalite.connect(path, read_only=True) as store:
        exact = store.admin.disk_usage()
        monkeypatch.setattr(disk_usage, "MAX_ROWS", 64)
        sampled = store.admin.disk_usage()

    assert not exact.is_estimate
    assert sampled.is_estimate
    assert sampled.topics == pytest.approx(exact.topics, abs=1000)
    assert sampled.reclaimable_bytes == pytest.approx(exact.reclaimable_bytes, abs=1000)


@pytest.mark.parametrize("is_counted", [False, True])
@pytest.mark.parametrize(
    ("settings", "overdue_mb"),
    [
        ({"retention_ms": 3_600_000}, 8),
        ({"retention_ms": 9_000_000}, 4),
        ({"retention_ms": 86_400_000}, 0),
        ({"cleanup_policy": "compact", "min_compaction_lag_ms": 5_400_000}, 8),
        ({"cleanup_policy": "compact", "min_compaction_lag_ms": 86_400_000}, 0),
    ],
)
def test_what_has_become_due_in_a_closed_store_is_reported(
    run: Run,
    path: Path,
    monkeypatch: pytest.MonkeyPatch,
    settings: dict[str, Any],
    overdue_mb: int,
    *,
    is_counted: bool,
) -> None:
    now_ms = clock.now_ms()
    with connect(path) as store:
        topic = store.topic("t", **settings)
        for timestamp_ms in [now_ms - 3_000_000] * 8 + [now_ms] * 8:
            topic.append_many([VALUE] * 50, keys=[b"k"] * 50, timestamps_ms=[timestamp_ms] * 50)
        if is_counted:
            store.compact()
    monkeypatch.setattr(clock, "now_ms", lambda: now_ms + 7_200_000)

    report = info(run, path)

    assert report["disk_overdue_bytes"] == pytest.approx(overdue_mb * 1_000_000, rel=0.01)
    assert ("To reclaim up to" in run("info", path).stdout) == bool(overdue_mb)
    run("compact", path, "--purge")
    assert info(run, path)["reclaim_command"] is None


def test_bytes_beyond_the_retention_limit_are_overdue(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Cleaner, "clean_for_space", lambda _: None)
    with connect(path) as store:
        topic = store.topic("t", retention_bytes=100_000)
        for _ in range(50):
            topic.append(VALUE)
        before = store.admin.disk_usage()
        store.compact()
        after = store.admin.disk_usage()

    assert before.overdue_bytes == pytest.approx(before.topic_bytes - after.topic_bytes, abs=2 * len(VALUE))
    assert after.overdue_bytes == 0


@pytest.mark.needs("holes")
@pytest.mark.parametrize("options", [[], ["--purge"]])
@pytest.mark.parametrize("workload", [delete_a_topic, fill_to_the_bound])
def test_compact_prints_the_change_of_du(
    run: Run, layout_path: Path, workload: Callable[[kafkalite.Store], None], options: list[str]
) -> None:
    with connect(layout_path) as store:
        workload(store)
        if "t" in store.topics():
            store.topic("t").delete_records({0: 555})
    bytes_before = du(layout_path)

    report = json.loads(run("compact", layout_path, "--json", *options).stdout)

    assert report["freed_bytes"] == pytest.approx(max(0, bytes_before - du(layout_path)), abs=65536)


def test_the_files_of_group_members_are_counted(path: Path) -> None:
    with connect(path) as store, ExitStack() as consumers:
        store.topic("t").append(b"x")
        for number in range(23):
            consumers.enter_context(store.consumer_group(f"g{number}", ["t"])).poll(0)

        assert store.admin.disk_usage().total_bytes == pytest.approx(du(path), rel=0.05)


@pytest.mark.needs("holes")
def test_the_console_reports_the_change_of_du(path: Path) -> None:
    with connect(path) as store:
        topic = store.topic("t", cleanup_policy="compact")
        for _ in range(10):
            topic.append_many([VALUE] * 50, keys=[b"%d" % number for number in range(50)])

    with connect(path) as store, api_of(store, write=True) as api:
        bytes_before = du(path)

        report = api("clean")

        assert report["freed_bytes"] == pytest.approx(max(0, bytes_before - du(path)), abs=65536)
