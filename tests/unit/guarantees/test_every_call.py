"""Every public method and property keeps every promise. The rows are in `table_kit`."""

import itertools
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context
from typing import Any
from unittest import mock

import pytest

from kafkalite import Store
from kafkalite.storage.engine import Engine
from tests.kit.manual_clock import ManualClock
from tests.unit.contract.kit import blocking_only, only
from tests.unit.guarantees import promises_kit as promises
from tests.unit.guarantees.kit import Scene, Site, hurry
from tests.unit.guarantees.promises_kit import for_each_class, rows_of, try_in_a_full_store, try_rows
from tests.unit.guarantees.table_kit import POOLS, ROWS, Outcome, Records, Row, public_members

MAX_COMMITS = 200
"""More than the number of snapshots that a read of a few records takes."""


def test_every_public_member_has_a_row() -> None:
    members_with_rows = {f"{row.class_name}.{row.method}" for row in ROWS if not row.method.startswith("__")}

    assert members_with_rows == public_members()


@for_each_class
def test_after_buffered_sends(site: Site, class_name: str) -> None:
    try_rows(site, rows_of(class_name), promises.after_buffered_sends)


@for_each_class
def test_inside_a_transaction(site: Site, class_name: str) -> None:
    refused_pools = [row for row in POOLS if row.class_name == class_name]

    try_rows(site, rows_of(class_name) + refused_pools, promises.inside_a_transaction)


# In a full store


def returns_at_once(row: Row) -> bool:
    return row.rule.behind_stuck_sends != Outcome.TIMES_OUT and not row.awaits_a_send and not row.starts_processes


@pytest.mark.gate
def test_in_a_full_store_behind_stuck_sends(site: Site) -> None:
    rows = [row for row in ROWS if returns_at_once(row) and not row.rule.is_progress]

    try_in_a_full_store(site, rows, is_behind_sends=True)


@pytest.mark.gate
def test_in_a_full_store_progress_passes_sends_that_do_not_hold_it(site: Site) -> None:
    rows = [row for row in ROWS if row.rule.is_progress and not row.starts_processes]

    try_in_a_full_store(site, rows, is_behind_sends=True)


@only("file")
@blocking_only("the wait takes a minute, so it needs the manual clock")
def test_in_a_full_store_a_write_times_out_behind_stuck_sends(
    site: Site, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    hurry(monkeypatch, manual_clock, 61)
    rows = [row for row in ROWS if row.rule.behind_stuck_sends == Outcome.TIMES_OUT]

    try_in_a_full_store(site, rows, is_behind_sends=True)


@pytest.mark.gate
def test_in_a_full_store_beside_stuck_sends_that_a_call_does_not_store(site: Site) -> None:
    held_rows = [row for row in ROWS if row.rule.behind_stuck_sends != Outcome.WORKS]
    # With asyncio, a send waits until its own record is stored.
    rows = [row for row in held_rows if row.rule.stores != Records.ALL and row.class_name != "Producer"]

    try_in_a_full_store(site, rows, is_behind_sends=False)


# Beside a writer of atomic pairs


def keys_by_partition(owner: Store) -> list[list[str]]:
    """Return `MAX_COMMITS` or more keys for each of two partitions."""
    probe = owner.topic("probe", partitions=2, key=str)
    keys = [str(number) for number in range(3 * MAX_COMMITS)]
    probe.append_many([b""] * len(keys), keys=keys)
    return [[str(record.key) for record in probe.read(partition)] for partition in (0, 1)]


def commit_pairs(scene: Scene, keys: tuple[str, ...]) -> None:
    """Commit one record to each partition of both topics. Its `side` names its topic and partition."""
    with scene.site.owner.transaction() as tx:
        for topic in (scene.owned_topic, scene.owned_other_topic):
            for partition, key in enumerate(keys):
                tx.send(topic, {"side": f"{topic.name}-{partition}"}, key=key)


@contextmanager
def after_each_snapshot(commit: Callable[[], object]) -> Iterator[None]:
    """Commit in another thread after each snapshot of the index, so that no two snapshots are alike."""
    read = Engine.read
    state = threading.local()

    def read_and_commit(engine: Engine, *arguments: Any) -> Any:
        if getattr(state, "is_busy", False) or threading.current_thread().name.startswith("pairs"):
            return read(engine, *arguments)

        state.is_busy = True
        try:
            result = read(engine, *arguments)
            writer.submit(Context().run, commit).result()
        finally:
            state.is_busy = False
        return result

    with ThreadPoolExecutor(1, "pairs") as writer, mock.patch.object(Engine, "read", read_and_commit):
        yield


@pytest.mark.real_time
@pytest.mark.parametrize("class_name", ["Store", "Topic", "QueryResult", "Projection"])
def test_beside_a_writer_of_atomic_pairs(site: Site, class_name: str) -> None:
    keys = keys_by_partition(site.owner)

    def sees_whole_commits(site: Site, row: Row) -> None:
        key_pairs = itertools.islice(zip(*keys, strict=False), MAX_COMMITS)
        with site.scene(is_empty=True) as scene:
            row.prepare(scene)
            commit_pairs(scene, next(key_pairs))

            with after_each_snapshot(lambda: commit_pairs(scene, next(key_pairs))):
                counts = Counter(row.call(scene))

        assert len(counts) > 1
        assert len(set(counts.values())) == 1, counts
        assert scene.ends()[scene.name, 0] > 1, "the writer has not run"

    try_rows(site, [row for row in rows_of(class_name) if row.reads_pairs], sees_whole_commits)
