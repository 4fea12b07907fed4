"""A gateway recovers from a full store: its sensor thread keeps sending while its uploader frees the space."""

import os
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Delivery, StoreFullError
from kafkalite.mirror import Mirror
from tests.kit.forks import until
from tests.kit.lag import backlog
from tests.unit.contract.kit import blocking_only
from tests.unit.guarantees.kit import Site, stored_ends, values

PATIENCE_S = 20
"""Less than the time after which a group that is held back raises."""
both_kinds = pytest.mark.parametrize("kind", ["consumer_group", "share_group"])


class Gateway:
    """A store that is full of readings, and the sends of its sensor."""

    def __init__(self, site: Site) -> None:
        self.readings = site.store.topic("readings")
        self.backlog_count = stored_ends(site.owner, "readings")["readings", 0]
        self.deliveries: list[Delivery[Any]] = []
        self.is_stopped = threading.Event()

    def send(self, producer: kafkalite.Producer) -> None:
        self.deliveries.append(producer.send("readings", os.urandom(5_000)))

    def sense(self, producer: kafkalite.Producer) -> None:
        while not self.is_stopped.wait(0.05):
            self.send(producer)

    def has_recovered(self) -> bool:
        """Return whether a reading is stored that was sent to the full store."""
        return self.deliveries[0].done()

    def repeat_until_recovered(self, upload: Callable[[], object]) -> None:
        def has_uploaded_enough() -> bool:
            upload()
            return self.has_recovered()

        until(has_uploaded_enough, "the store to accept readings again", PATIENCE_S)

    def run_until_recovered(self, run: Callable[[], object], stop: Callable[[], object]) -> None:
        with ThreadPoolExecutor(1) as thread:
            running = thread.submit(run)
            try:
                until(lambda: self.has_recovered() or running.done(), "the store to accept readings again", PATIENCE_S)
            finally:
                stop()
            running.result()

        assert self.has_recovered()


@contextmanager
def full_gateway(site: Site, uploader: str | None = None, **producer_settings: Any) -> Iterator[Gateway]:
    """Run a gateway. Its readings are deleted once the group `uploader` has finished them. None may be lost."""
    site.owner.topic("readings", delete_finished=[uploader] if uploader else False)

    with kafkalite.connect(site.target) as connection, connection.producer(**producer_settings) as producer:
        with site.full("readings"), ThreadPoolExecutor(1) as thread:
            gateway = Gateway(site)
            gateway.send(producer)
            sensing = thread.submit(gateway.sense, producer)
            try:
                yield gateway
            finally:
                gateway.is_stopped.set()
        sensing.result()

    offsets = [delivery.result().offset for delivery in gateway.deliveries]
    assert offsets == list(range(gateway.backlog_count, gateway.backlog_count + len(offsets)))


@pytest.mark.gate
def test_it_recovers_with_reads_and_delete_records(site: Site) -> None:
    uploaded: list[int] = []

    with full_gateway(site) as gateway:
        while len(uploaded) < gateway.backlog_count:
            end = min(gateway.backlog_count, len(uploaded) + 20)
            uploaded += [record.offset for record in gateway.readings.read(start=len(uploaded), until=end)]
            gateway.readings.delete_records({0: len(uploaded)})

        until(gateway.has_recovered, "the store to accept readings again", PATIENCE_S)

    assert uploaded == list(range(gateway.backlog_count))


@blocking_only("a mirror opens its own connections")
def test_it_recovers_with_a_mirror(site: Site, tmp_path: Path) -> None:
    mirror = Mirror(site.target, tmp_path / "center.klite", ["readings"], name="site")

    with full_gateway(site, "kafkalite-mirror-site") as gateway:
        gateway.run_until_recovered(mirror.run, mirror.stop)
    mirror = Mirror(site.target, tmp_path / "center.klite", ["readings"], name="site")
    mirror.run(until="end")

    with kafkalite.connect(tmp_path / "center.klite") as center:
        assert len(values(center.topic("readings").read())) == gateway.backlog_count + len(gateway.deliveries)


@both_kinds
def test_it_recovers_with_a_group(site: Site, kind: str) -> None:
    uploaded: list[int] = []

    with (
        full_gateway(site, "uploader", holds_progress=False) as gateway,
        getattr(site.store, kind)("uploader", gateway.readings) as group,
    ):
        gateway.repeat_until_recovered(lambda: uploaded.extend(record.offset for record in group.poll(0.1)))

    assert uploaded
    assert sorted(uploaded) == list(range(len(uploaded)))


@pytest.mark.full
@both_kinds
def test_without_the_option_a_group_names_it(site: Site, kind: str) -> None:
    def upload(readings: Any) -> None:
        with getattr(site.store, kind)("uploader", readings) as group:
            list(group.records(timeout=40))

    with full_gateway(site, "uploader") as gateway:
        start = time.monotonic()
        with pytest.raises(StoreFullError, match="holds_progress"):
            upload(gateway.readings)

        assert time.monotonic() - start > PATIENCE_S
        assert not gateway.has_recovered()


@blocking_only("asyncio has no projections")
@pytest.mark.parametrize("method", ["run", "catch_up"])
def test_it_recovers_with_a_projection(site: Site, method: str) -> None:
    applied: list[int] = []

    def catch_up() -> None:
        # The space is freed a moment after the projection has moved its group.
        with suppress(StoreFullError):
            projection.catch_up()

    with (
        full_gateway(site, "kafkalite-projection-copy", holds_progress=False) as gateway,
        closing(sqlite3.connect(":memory:", check_same_thread=False)) as database,
    ):
        projection = site.store.projection("copy", gateway.readings, database, lambda r, _: applied.append(r.offset))
        if method == "run":
            gateway.run_until_recovered(projection.run, projection.stop)
        else:
            gateway.repeat_until_recovered(catch_up)

    assert len(applied) >= gateway.backlog_count
    assert applied == list(range(len(applied)))


def test_it_can_be_monitored_and_backed_up(site: Site, tmp_path: Path) -> None:
    metrics = pytest.importorskip("kafkalite.metrics")
    site.owner.topic("readings")
    site.owner.admin.alter_offsets("uploader", {kafkalite.TopicPartition("readings", 0): 0})

    with full_gateway(site) as gateway, kafkalite.connect(site.target) as monitor:
        site.store.admin.stats()
        site.store.admin.disk_usage()
        (partition,) = site.store.admin.partition_stats("readings")
        (group,) = site.store.admin.groups("uploader")
        families = list(metrics.StoreCollector(monitor).collect())
        file_store = site.owner if site.is_served else site.store
        file_store.backup(tmp_path / "backup.klite")

        assert not gateway.has_recovered()

    assert partition.end_offset == gateway.backlog_count
    assert backlog(group) == gateway.backlog_count
    assert families
    with kafkalite.connect(tmp_path / "backup.klite", create=False) as backup:
        assert backup.topic("readings").end_offsets() == {0: gateway.backlog_count}
