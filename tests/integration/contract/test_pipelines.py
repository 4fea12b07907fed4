"""Stages that read from a group and send with a producer lose nothing when they are killed."""

from functools import partial
from pathlib import Path
from typing import Any

import pytest

from examples.flights.flights import read_flights
from kafkalite import Store
from kafkalite.errors import WorkerError
from tests.kit import pipeline
from tests.unit.contract.kit import blocking_only, only

pytestmark = [
    blocking_only("the stages are other processes"),
    only("file", "served"),
    pytest.mark.parametrize("kind", ["consumer_group", "share_group"]),
]
BEFORE = [b"%d" % number for number in range(40)]


def run_pool(store: Store, target: str, kind: str, directory: Path, mishap: bytes) -> None:
    """Run a pool that forwards "in" to "out". `mishap` is the value of a record that makes the handler fail."""
    store.topic("out")
    store.topic("in").append_many([*BEFORE, mishap, b"after"])

    group = getattr(store, kind)("stage", "in")
    group.run(
        partial(pipeline.forward, directory),
        lifespan=partial(pipeline.lingering_producer, target),
        dead_letter=store.topic("dead"),
        backoff=0.01,
        until="end",
    )


def values(store: Store, topic: str) -> set[Any]:
    return {record.value for record in store.topic(topic).read()}


@pytest.mark.needs("signals")
@pytest.mark.usefixtures("connect")
def test_killed_stages_lose_no_records(target: str, kind: str, seed: int) -> None:
    flights = read_flights().rows

    arrivals = pipeline.carry(target, flights, kills=3, seed=seed, kind=kind)

    assert arrivals.keys() == {flight.line for flight in flights}


def test_a_crashed_worker_loses_no_output(store: Store, target: str, kind: str, tmp_path: Path) -> None:
    run_pool(store, target, kind, tmp_path, b"crash")

    assert values(store, "out") == {*BEFORE, b"crash", b"after"}


@pytest.mark.parametrize("mishap", [b"poison", b"failed send and error"])
def test_only_the_failing_record_is_a_dead_letter(
    store: Store, target: str, kind: str, tmp_path: Path, mishap: bytes
) -> None:
    run_pool(store, target, kind, tmp_path, mishap)

    assert values(store, "out") == {*BEFORE, b"after"}
    assert values(store, "dead") == {mishap}


@pytest.mark.gate
def test_a_failed_send_stops_the_pool_and_keeps_its_input(store: Store, target: str, kind: str, tmp_path: Path) -> None:
    with pytest.raises(WorkerError, match="a send to topic 'doomed'"):
        run_pool(store, target, kind, tmp_path, b"failed send")

    with getattr(store, kind)("stage", "in") as group:
        assert b"failed send" in [record.value for record in group.records(until="end")]
