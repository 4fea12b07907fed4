"""What uses the disk: the commands, the console and the metrics agree with each other, and with the file system."""

import dataclasses
import json
import shlex
import sys
from collections.abc import Callable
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
        pytest.param(workload, marks=pytest.mark.slow)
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


@pytest.mark.slow
@pytest.mark.parametrize("workload", [stay_tiny, append_tiny_batches, index_keys, schedule])
def test_nothing_is_reclaimable_if_nothing_was_removed(
    run: Run, layout_path: Path, workload: Callable[[kafkalite.Store], None]
) -> None:
    with connect(layout_path) as store:
        workload(store)

    report = info(run, layout_path)

    assert report["disk_bytes"]["reclaimable"] < 1000  # Each finished segment has a frame that ends it.
    assert report["reclaim_command"] is None


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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
