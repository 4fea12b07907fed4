"""Tries one row of the table against one promise."""

import importlib.util
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest

from kafkalite import KafkaliteError, OffsetConflictError, StoreFullError
from tests.kit.table import check_each
from tests.unit.guarantees.kit import KEY, OTHER_KEY, VALUE, Scene, Site
from tests.unit.guarantees.one_task_kit import send_later
from tests.unit.guarantees.table_kit import CLASS_NAMES, PACKAGES, ROWS, Outcome, Records, Row

for_each_class = pytest.mark.parametrize("class_name", CLASS_NAMES)


def rows_of(class_name: str) -> list[Row]:
    """Return the rows of a class that run in one process."""
    return [row for row in ROWS if row.class_name == class_name and not row.starts_processes]


def applicable(site: Site, rows: list[Row]) -> list[Row]:
    """Return the rows that the site's API and target have."""
    return [row for row in rows if row.applies_to(site) and is_installed(row)]


def try_rows(site: Site, rows: list[Row], trial: Callable[[Site, Row], None]) -> None:
    """Try the applicable rows, and report all that fail."""
    if rows := applicable(site, rows):
        check_each(rows, lambda row: trial(site, row))


def is_installed(row: Row) -> bool:
    return row.title not in PACKAGES or importlib.util.find_spec(PACKAGES[row.title]) is not None


def outcome_of(call: Callable[[], object]) -> Outcome:
    """Make a call. An error that the table does not know passes."""
    try:
        call()
    except KafkaliteError as error:
        for outcome in Outcome:
            if outcome.value == type(error).__name__:
                return outcome
        raise
    return Outcome.WORKS


def send(scene: Scene, producer: Any, records: Records) -> dict[Records, Callable[[], Any]]:
    """Send one record of each kind, and return the functions that wait for them."""
    places = {
        Records.SAME_KEY: (scene.topic, KEY),
        Records.OTHER_KEY: (scene.topic, OTHER_KEY),
        Records.OTHER_TOPIC: (scene.other_topic, KEY),
    }
    deliveries = {}
    for kind in records:
        topic, key = places[kind]
        deliveries[kind] = send_later(producer, topic, VALUE, key=key)
    return deliveries


def stored_by(deliveries: dict[Records, Callable[[], Any]], ends: dict[tuple[str, int], int]) -> Records:
    """Return the sends whose offsets are before these ends."""
    stored = Records.NONE
    for kind, wait in deliveries.items():
        metadata = wait()
        if metadata.offset < ends[metadata.topic, metadata.partition]:
            stored |= kind
    return stored


def after_buffered_sends(site: Site, row: Row) -> None:
    """The call stores the sends that it could notice, and no others."""
    with site.scene() as scene:
        row.prepare(scene)
        deliveries = send(scene, site.lingering, Records.ALL)
        try:
            row.call(scene)
            ends = scene.ends()
        finally:
            scene.end_transaction()
            site.lingering.flush()
            site.producer.flush()

    assert stored_by(deliveries, ends) == row.rule.stores


def inside_a_transaction(site: Site, row: Row) -> None:
    """The call is refused, or the commit conflicts with exactly those writes that change what it has read."""
    checked = row.rule.conflicts_with
    for change in checked:
        assert has_conflict(site, row, change), f"a concurrent write of {change} goes unnoticed"

    assert not has_conflict(site, row, ~checked), f"a concurrent write of {~checked} makes it conflict"


def has_conflict(site: Site, row: Row, changes: Records) -> bool:
    """Make the call in a transaction that also writes, change these records, and commit."""
    with site.scene() as scene:
        row.prepare(scene)
        log = site.store.topic("log")
        ends = scene.ends()
        scene.tx.send(log, b"")

        assert outcome_of(partial(row.call, scene)) == row.rule.in_transaction
        if row.rule.in_transaction == Outcome.REFUSED:
            assert scene.ends() == ends
        if row.class_name == "Transaction" and row.method in ("abort", "close", "commit"):
            return False

        write_concurrently(scene, changes)
        try:
            scene.tx.commit()
        except OffsetConflictError:
            return True
        return False


def write_concurrently(scene: Scene, changes: Records) -> None:
    with scene.site.owner.autocommit():
        if Records.SAME_KEY in changes:
            scene.owned_topic.append(VALUE, key=KEY)
        if Records.OTHER_KEY in changes:
            scene.owned_topic.append(VALUE, key=OTHER_KEY)
        if Records.OTHER_TOPIC in changes:
            scene.owned_other_topic.append(VALUE, key=KEY)


def try_in_a_full_store(site: Site, rows: list[Row], *, is_behind_sends: bool) -> None:
    """Try each row while the process has sends that cannot be stored: any, or only those that it would not store.

    Filling a store takes long. So all scenes are prepared first, and the sends of each stay stuck until the end.
    """
    rows = applicable(site, rows)
    producer = site.sensor if any(row.rule.is_progress for row in rows) else site.lingering
    deliveries: list[Callable[[], Any]] = []

    def trial(_site: Site, row: Row) -> None:
        scene = scenes[row.title]
        scene.timeout = 0.01  # No record will come.
        stuck = Records.ALL if is_behind_sends else ~row.rule.stores
        deliveries.extend(send(scene, producer, stuck).values())

        try:
            outcome = outcome_of(partial(row.call, scene))
        finally:
            scene.end_transaction()

        assert outcome == (row.rule.behind_stuck_sends if is_behind_sends else row.rule.in_full_store)

    with ExitStack() as stack:
        scenes = {row.title: stack.enter_context(site.scene()) for row in rows}
        for row in rows:
            row.prepare(scenes[row.title])

        stack.callback(producer.flush)
        with site.full():
            try_rows(site, rows, trial)

            # Otherwise a row has freed space, and the later ones have shown nothing.
            with pytest.raises(StoreFullError):
                site.owner.topic("filler").append(b"x")

    # No send is lost: each is stored once there is space.
    for wait in deliveries:
        wait()
