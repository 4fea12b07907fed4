"""A repair recovers the logs whose topic was lost to damage, but not those that the intact catalog has deleted."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.storage.catalog import CATALOG_LOG
from tests.unit.storage.kit import LOG, flip, frames_of, patch, values
from tests.unit.storage.repair.repair_kit import BODY, reported

VALUE = bytes(50_000)


def shop_with_deleted_log(path: Path, change: str) -> None:
    """Delete the log of "customers". The cleaner frees the segment with its definition, but not that of its record."""
    with kafkalite.connect(path, segment_bytes=1 << 19, durability="none") as store:
        customers, orders, clicks = map(store.topic, ("customers", "orders", "clicks"))
        for _ in range(20):
            clicks.append(VALUE)
        for number in range(30):
            orders.append(VALUE)
            if number == 15:
                customers.append(b"an address")
        if change != "repartitioned":
            store.delete_topic("customers")
        if change == "recreated":
            store.topic("customers")
    if change == "repartitioned":
        kafkalite.repartition(path, "customers", 2)

    with kafkalite.connect(path) as store:
        store.topic("clicks").delete_records({0: 20})
        store.compact()
        store.topic("orders").append(b"last")
    assert frames_of(path, LOG)


@pytest.mark.parametrize("change", ["deleted", "recreated", "repartitioned"])
def test_damage_of_unknown_extent_brings_back_no_deleted_log(path: Path, change: str) -> None:
    shop_with_deleted_log(path, change)
    patch(path, frames_of(path, LOG + 1)[-1].position, bytes(BODY))

    report = reported(path)

    assert not report.is_exact
    assert report.recovered == []


def test_only_the_topic_whose_definition_is_damaged_is_recovered(path: Path) -> None:
    shop_with_deleted_log(path, "deleted")
    with kafkalite.connect(path) as store:
        store.topic("customers").append(b"a new address")
        store.topic("later")
    flip(path, frames_of(path, CATALOG_LOG)[-2].position + BODY)

    (name,) = reported(path).recovered

    with kafkalite.connect(path) as store:
        assert values(store, name) == [b"a new address"]


def test_the_new_logs_of_a_repartition_are_recovered_if_its_last_commit_is_lost(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t", partitions=2).append(b"moved")
    kafkalite.repartition(path, "t", 1)
    patch(path, frames_of(path, CATALOG_LOG)[-1].position, bytes(BODY))

    assert reported(path).recovered == [f"recovered-log-{LOG + 2}"]
