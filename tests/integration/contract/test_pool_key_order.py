"""`ordering="key"`: the keys of one partition run concurrently, and each in order.

`pipeline_handlers` says what the values of the records mean.
"""

import uuid
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.workers.key_order import LOOKAHEAD_RECORDS
from tests.integration.contract.kit import everywhere, numbers, running
from tests.integration.workers import pipeline_handlers as handlers
from tests.integration.workers.kit import _event_directory, letters
from tests.integration.workers.worker_handlers import values
from tests.kit.manual_clock import until
from tests.unit.contract.kit import blocking_only, only

__all__ = ["_event_directory"]  # fixtures
pytestmark = blocking_only("asyncio has no `run`")
BY_KEY: dict[str, Any] = {"ordering": "key", "concurrency": 4, "dead_letter": "dead"}
with_kafka = only("file", "served", "replicated", "plain", "kafka")


def group_of(store: kafkalite.Store, keys_by_value: dict[bytes, Any], **options: Any) -> Any:
    store.topic("dead")
    store.topic("jobs").append_many(keys_by_value, keys=keys_by_value.values())
    return store.consumer_group(f"keyed-{uuid.uuid4().hex}", "jobs", **options)


def committed(store: kafkalite.Store, group: Any) -> int | None:
    (info,) = store.admin.groups(group.group_id)
    return info.partitions[0].committed


def stopped_while_a_key_waits(store: kafkalite.Store, **options: Any) -> Any:
    group = group_of(store, {b"defer": b"a", b"next": b"a", b"other": b"b"}, **options)
    with running(group, handlers.act, **BY_KEY):
        until(lambda: "other" in values("handled"))
    return group


def resume(store: kafkalite.Store, group: Any, **options: Any) -> None:
    store.consumer_group(group.group_id, "jobs", **options).run(handlers.act, until="end", **BY_KEY)


@with_kafka
@pytest.mark.parametrize("handler", [handlers.act, handlers.act_async])
def test_a_record_holds_up_its_key_and_the_commits(store: kafkalite.Store, tmp_path: Path, handler: Any) -> None:
    others = dict.fromkeys(numbers(LOOKAHEAD_RECORDS + 50))
    group = group_of(store, {b"first": b"a", b"gate": b"a", b"third": b"a", b"bad": b"b", **others})

    with running(group, handler, retries=0, **BY_KEY):
        # The lookahead starts at "gate", and three of its records are not handled. "first" is before it.
        until(lambda: len(values("handled")) >= LOOKAHEAD_RECORDS - 2 and bool(letters(store)))
        began = values("began")
        offset = committed(store, group)

        (tmp_path / "release").touch()
        # On a Kafka cluster, `append_many` ends with a transaction marker, which a later commit passes too.
        record_count = len(others) + 4
        until(lambda: committed(store, group) in (record_count, record_count + 1))

    assert offset == 1
    assert "third" not in began
    assert len(began) == LOOKAHEAD_RECORDS
    assert len(values("began")) == len(others) + 4


@pytest.mark.gate
@everywhere
def test_a_stop_starts_no_further_call(store: kafkalite.Store, tmp_path: Path) -> None:
    group = group_of(store, {b"gate": b"a", b"before": b"a", b"started": b"b", b"after": b"a"})

    def watch(status: Any) -> None:
        if status.is_stopping:
            (tmp_path / "release").touch()
        elif "started" in values("handled"):
            group.stop()

    kafkalite.workers.run(group, handlers.act, watch=watch, **BY_KEY)

    assert values("handled") == ["started", "gate"]
    assert committed(store, group) == 1

    resume(store, group)

    assert values("handled") == ["started", "gate", "before", "after"]


@with_kafka
@pytest.mark.parametrize("callback", [None, handlers.commit_on_rebalance])
def test_clean_stops_repeat_nothing_while_a_key_waits(store: kafkalite.Store, tmp_path: Path, callback: Any) -> None:
    callbacks = {"on_assigned": callback, "on_revoked": callback}
    group = stopped_while_a_key_waits(store, **callbacks)

    # This pool's first worker leaves after one call, before it has reached the finished record.
    second = store.consumer_group(group.group_id, "jobs", **callbacks)
    with running(second, handlers.act, ordering="key", max_jobs=1):
        until(lambda: values("began").count("defer") == 2)
    (tmp_path / "release").touch()
    resume(store, group, **callbacks)

    assert values("handled") == ["other", "defer", "next"]


@with_kafka
@pytest.mark.parametrize("how", ["reset", "seek", "seek and commit"])
def test_a_rewind_to_the_committed_offset_repeats_everything(store: kafkalite.Store, tmp_path: Path, how: str) -> None:
    group = stopped_while_a_key_waits(store)
    (tmp_path / "release").touch()

    if how == "reset":
        store.admin.alter_offsets(group.group_id, {kafkalite.TopicPartition("jobs", 0): 0})
        resume(store, group)
    else:
        resume(store, group, on_assigned=partial(handlers.rewind_on_rebalance, commits=how != "seek"))

    assert sorted(values("handled")) == ["defer", "next", "other", "other"]


@with_kafka
def test_finished_offsets_share_the_metadata_with_the_retry_note(store: kafkalite.Store) -> None:
    group = group_of(store, {b"bad": b"a", b"other": b"b"})

    with running(group, handlers.act, ordering="key", backoff=600):
        until(lambda: "other" in values("handled"))
    (info,) = store.admin.groups(group.group_id)

    assert "attempt 1 failed with ValueError;" in info.partitions[0].metadata
    assert info.partitions[0].metadata.endswith("offset 0, steps 1;")


@everywhere
def test_a_timeout_repeats_no_finished_record_of_the_lookahead(store: kafkalite.Store) -> None:
    group = group_of(store, {b"hang": b"a", b"next": b"a", **dict.fromkeys(numbers(20))})

    group.run(handlers.act_with_limit, retries=1, backoff=0, until="end", **BY_KEY)

    assert len(values("handled")) == 21
    assert values("began").count("hang") == 2
    assert list(letters(store)) == [b"hang"]


@everywhere
def test_a_record_that_kills_its_worker_fails_alone(store: kafkalite.Store) -> None:
    group = group_of(store, {b"slow-1": b"a", b"slow-2": b"b", b"crash": b"c", b"next": b"c"})

    group.run(handlers.act, retries=0, until="end", **BY_KEY)

    assert set(values("handled")) == {"slow-1", "slow-2", "next"}
    assert list(letters(store)) == [b"crash"]


@pytest.mark.gate
@only("file")
def test_a_commit_in_a_callback_passes_no_unfinished_record(store: kafkalite.Store, tmp_path: Path) -> None:
    group = group_of(store, {b"gate": b"a", b"other": b"b"}, on_assigned=handlers.commit_on_rebalance)

    with running(group, handlers.act, **BY_KEY):
        until(lambda: "other" in values("handled"))
        store.topic("jobs").alter(partitions=2)
        until(lambda: len(values("callback")) == 2)
        offset = committed(store, group)
        (tmp_path / "release").touch()

    assert offset == 0
    assert values("handled") == ["other", "gate"]
