"""A continuous backup to a directory, under faults. Expected values are the store's contents at upload time."""

import contextlib
import errno
import os
import shutil
from collections.abc import Callable
from datetime import datetime, timedelta
from pathlib import Path

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.backup import Uploader, restore, shipper
from kafkalite.backup.failures import sanitized
from kafkalite.errors import (
    BackupConflictError,
    BackupError,
    ConfigError,
    CorruptRecordError,
    NotLeaderError,
    StoreExistsError,
    StoreNotFoundError,
)
from kafkalite.metrics import StoreCollector
from kafkalite.system import disk
from tests.conftest import OpenStore
from tests.kit import damage
from tests.kit.manual_clock import ManualClock, until
from tests.unit.backup.continuous_kit import DAY, HOUR, SEGMENT, Site, contents, flip, hooked, now, rebuild


def unreachable(_: str) -> None:
    raise BackupError("unreachable")


@pytest.fixture
def site(path: Path, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setattr(shipper, "OBJECT_BYTES", 300_000)
    made = Site(open_store(path, segment_bytes=SEGMENT), path.parent)
    made.append(3)
    return made


# What is restored


def test_a_restored_store_has_records_offsets_and_scheduled_records(site: Site, manual_clock: ManualClock) -> None:
    uploader = site.uploader()
    uploader.sync()
    site.append(12, 100_000)
    site.store.admin.alter_offsets("billing", {TopicPartition("orders", 0): 2})
    site.store.topic("later").append(b"reminder", delay=60)
    uploader.sync()
    seen: list[tuple[int, int]] = []
    report = restore(site.url, site.directory / "new.klite", progress=lambda *both: seen.append(both))
    assert seen == sorted(seen)
    assert seen[-1][0] == seen[-1][1] > 1_200_000
    with kafkalite.connect(report.path, create=False) as new:
        assert contents(new) == contents(site.store)
        assert [partition.committed for partition in new.admin.groups("billing")[0].partitions] == [2]
        manual_clock.advance(61)
        assert [record.value for record in new.topic("later").read()] == [b"reminder"]
        assert new.topic("orders").append(b"more").offset == 15
    assert not list(site.directory.glob("*unfinished"))


def test_until_restores_each_upload(site: Site, manual_clock: ManualClock) -> None:
    uploader = site.uploader(snapshot_interval=25)
    start = now()
    history = []
    for _ in range(5):
        manual_clock.advance(9)
        site.append(2)
        uploader.sync()
        manual_clock.advance(1)
        history.append((now(), contents(site.store)))
    assert len(site.names("generations")) == 2
    assert [site.restored(time) for time, _ in history] == [expected for _, expected in history]
    with pytest.raises(StoreNotFoundError, match="begins at"):
        site.restored(start)


def test_objects_end_at_commit_boundaries(site: Site) -> None:
    uploader = site.uploader()
    uploader.sync()
    for _ in range(3):
        with site.store.transaction() as transaction:
            for name in ("a", "b", "c"):
                transaction.send(site.store.topic(name), site.random.randbytes(160_000))
    uploader.sync()
    assert len(site.names("log")) > 3
    for last in reversed(site.names("log")[1:]):
        restored = site.restored()
        assert len({len(restored.get(name, ())) for name in "abc"}) == 1
        last.unlink()


@pytest.mark.parametrize("durability", ["none", "interval"])
def test_only_flushed_bytes_are_uploaded(site: Site, durability: str) -> None:
    site.store.alter(durability=durability)
    uploader = site.uploader()
    engine = engine_of(site.store)
    unflushed = []

    def on_request(step: str) -> None:
        if step.startswith("put") and step != "put conditional":
            unflushed.append(engine.positions().tail - engine.positions().durable)

    for _ in range(2):
        site.append(2)
        assert engine.positions().durable < engine.positions().tail
        with hooked(on_request):
            uploader.sync()
    assert set(unflushed) == {0}
    site.assert_restores()


def test_restore_overwrites_nothing_and_leaves_nothing(site: Site) -> None:
    with pytest.raises(StoreNotFoundError, match="no complete snapshot"):
        site.restored()
    assert not site.bucket.exists()
    site.uploader().sync()
    with pytest.raises(StoreExistsError, match="never overwrites"):
        restore(site.url, site.store.path)
    with pytest.raises(ConfigError, match="time zone"):
        site.restored(datetime(2030, 1, 1))  # noqa: DTZ001  (the error)
    with pytest.raises(ZeroDivisionError):
        restore(site.url, site.directory / "new" / "x.klite", check_progress=lambda *_: 1 / 0)
    assert not list((site.directory / "new").iterdir())


def test_a_full_disk_during_a_restore_leaves_nothing(site: Site) -> None:
    def fail(step: str) -> None:
        if step == "write":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    site.uploader().sync()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "on_fault_point", fail)
        with pytest.raises(kafkalite.StoreFullError):
            restore(site.url, site.directory / "new" / "x.klite")
    assert not list((site.directory / "new").iterdir())


# Damage


DAMAGES: dict[str, Callable[[Path], object]] = {
    "missing": Path.unlink,
    "flipped": flip,
    "empty": lambda path: path.write_bytes(b""),
    "misplaced": lambda path: shutil.copy(min(path.parent.iterdir()), path),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_in_the_log_is_refused_with_the_time_before_it(site: Site, damage: str) -> None:
    uploader = site.uploader()
    history = []
    for _ in range(4):
        site.append()
        uploader.sync()
        history.append(contents(site.store))
    DAMAGES[damage](site.names("log")[2])
    with pytest.raises(CorruptRecordError, match=r"log/0+3 .* --until") as caught:
        site.restored()
    assert not list(site.directory.glob("restored*"))
    assert site.restored(datetime.fromisoformat(str(caught.value).split()[-1])) == history[1]


@pytest.mark.parametrize("directory", ["snapshots", "generations"])
@pytest.mark.parametrize("damage", ["missing", "flipped"])
def test_an_older_snapshot_replaces_a_damaged_one(
    site: Site, manual_clock: ManualClock, directory: str, damage: str
) -> None:
    uploader = site.uploader(snapshot_interval=10)
    for seconds in (0, 11, 1):
        manual_clock.advance(seconds)
        site.append()
        uploader.sync()
    DAMAGES[damage](site.names(directory)[1])
    site.assert_restores()
    flip(site.names(directory)[0])
    with pytest.raises(CorruptRecordError, match="no older snapshot"):
        site.restored()


@pytest.mark.parametrize("directory", ["snapshots", "generations"])
def test_an_older_history_never_replaces_a_damaged_snapshot(site: Site, directory: str) -> None:
    for _ in range(2):
        site.append()
        site.uploader().sync()
    flip(site.names("log")[-1])
    site.uploader().sync()
    site.append()
    site.uploader().sync()
    site.assert_restores()
    site.names(directory)[-1].unlink()
    with pytest.raises(CorruptRecordError):
        site.restored()


def test_a_new_uploader_replaces_a_generation_with_a_gap(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(3):
        site.append()
        site.uploader().sync()
    site.names("log")[1].unlink()
    site.uploader().sync()
    assert "begins a new generation" in caplog.text
    site.assert_restores()


def test_a_running_uploader_notices_an_emptied_bucket(site: Site, manual_clock: ManualClock) -> None:
    uploader = site.uploader()
    uploader.sync()
    shutil.rmtree(site.bucket)
    site.bucket.mkdir()
    manual_clock.advance(HOUR)
    uploader.sync()
    site.assert_restores()


def test_a_damaged_store_gets_no_new_snapshot(tmp_path: Path, manual_clock: ManualClock) -> None:
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        site = Site(store, tmp_path)
        store.topic("orders").append(b"precious")
        uploader = site.uploader()
        uploader.sync()
        site.append()
        expected = contents(store)
        with store.path.open("r+b") as file:
            file.seek(file.read().index(b"precious"))
            file.write(b"P")
        manual_clock.jump(DAY)
        with pytest.raises(CorruptRecordError, match="kafkalite check"):
            uploader.sync()
        uploader.sync()
        assert site.restored() == expected


# Failed requests


class Killed(BaseException):
    pass


@pytest.mark.parametrize("is_killed", [False, pytest.param(True, marks=pytest.mark.full)])
def test_a_failure_at_each_request(tmp_path: Path, manual_clock: ManualClock, is_killed: bool) -> None:
    """A failure after the answer is a put that timed out, but was stored."""
    for failing in range(1000):
        (tmp_path / str(failing)).mkdir()
        with kafkalite.connect(tmp_path / str(failing) / "shop.klite") as store:
            steps = _upload_with_failure(Site(store, store.path.parent), manual_clock, failing, is_killed=is_killed)
        shutil.rmtree(tmp_path / str(failing))
        if steps <= failing:
            break
    assert 50 < failing < 999


def _upload_with_failure(site: Site, manual_clock: ManualClock, failing: int, *, is_killed: bool) -> int:
    steps = 0
    uploaded = None

    def fail(_: str) -> None:
        nonlocal steps
        steps += 1
        if steps == failing + 1:
            raise Killed if is_killed else BackupError("timed out")

    uploader = site.uploader(snapshot_interval=100, retention=60)
    for seconds in (0, 1, 100, HOUR):
        manual_clock.jump(seconds)
        site.append()
        try:
            with hooked(fail):
                uploader.sync()
        except Killed, BackupError:
            if uploaded is not None:
                assert site.restored() in (uploaded, contents(site.store))
            site.append()
            uploader = site.uploader(snapshot_interval=100, retention=60) if is_killed else uploader
            uploader.sync()
        uploaded = contents(site.store)
    site.assert_restores()
    return steps


def test_lag_is_visible_without_an_uploader(site: Site, manual_clock: ManualClock) -> None:
    def lag() -> list[float]:
        families = StoreCollector(site.store).collect()
        return [sample.value for family in families for sample in family.samples if "backup_lag" in sample.name]

    assert lag() == []
    with hooked(unreachable), pytest.raises(BackupError):
        site.uploader().sync()
    manual_clock.advance(5)
    assert lag()[0] == 5
    uploader = site.uploader()
    uploader.sync()
    manual_clock.advance(100)
    assert lag() == [0, 0]
    uploader.sync()
    site.append(1, 10_000)
    manual_clock.advance(7)
    assert lag() == [7, pytest.approx(10_100, abs=100)]
    uploader.release()
    assert lag() == []


def test_lag_includes_the_commits_from_before_a_takeover(site: Site, manual_clock: ManualClock) -> None:
    """A restored store, a new leader and a store whose uploader was released have no record of the last upload."""

    def refuse_log_objects(request: str) -> None:
        if "put log/" in request:
            raise BackupError("unreachable")

    previous_uploader = site.uploader()
    previous_uploader.sync()
    previous_uploader.release()
    manual_clock.advance(10)
    site.append()
    manual_clock.advance(30)

    with hooked(refuse_log_objects), pytest.raises(BackupError):
        site.uploader().sync()

    # The missing commit is 30 s old, and the last upload 40 s.
    assert site.store.admin.stats().backup_lag_seconds == pytest.approx(40, abs=0.1)


def test_an_idle_store_makes_one_request_per_hour(site: Site, manual_clock: ManualClock) -> None:
    uploader = site.uploader()
    requests = []
    uploader.sync()
    with hooked(requests.append):
        for _ in range(2 * 48):
            manual_clock.advance(HOUR / 2)
            uploader.sync()
    assert requests == ["list generations", "answered list generations"] * 48


# The cleaner


def test_the_cleaner_keeps_segments_for_a_dead_uploader(site: Site, open_store: OpenStore) -> None:
    site.uploader().sync()
    site.append(20, 100_000)
    path = site.store.path
    site.store.close()
    site.store = open_store(path)
    site.delete_all()
    kept = site.store.admin.stats().segments
    site.uploader().sync()
    assert len(site.names("generations")) == 1
    site.assert_restores()
    site.store.compact()
    assert site.store.admin.stats().segments <= kept - 3


def test_disk_use_is_bounded_and_a_new_generation_follows(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    uploader = site.uploader(max_retained_bytes=2 * SEGMENT)
    uploader.sync()
    for _ in range(8):
        site.append(5, 100_000)
        site.delete_all()
        assert site.store.admin.stats().segments <= 4
    site.append(2)
    uploader.sync()
    assert "new snapshot" in caplog.text
    assert "begins a new generation" in caplog.text
    site.assert_restores()


@pytest.mark.parametrize("max_retained_bytes", [0, 1 << 30])
def test_the_cleaner_runs_during_a_snapshot(site: Site, max_retained_bytes: int) -> None:
    site.append(20, 100_000)
    uploader = site.uploader(max_retained_bytes=max_retained_bytes)
    cleanings = [site.delete_all]
    with (
        hooked(lambda step: step.startswith("put snapshots") and cleanings and cleanings.pop()()),
        contextlib.nullcontext() if max_retained_bytes else pytest.raises(CorruptRecordError, match="slower"),
    ):
        uploader.sync()
    site.append()
    uploader.sync()
    assert {snapshot.parent.name for snapshot in site.names("snapshots")} == {site.names("generations")[0].name}
    site.assert_restores()


def test_a_snapshot_with_freed_segments_between_live_ones(site: Site) -> None:
    site.store.topic("kept").append_many([site.random.randbytes(100_000) for _ in range(4)])
    site.append(20, 100_000)
    site.delete_all()
    site.uploader().sync()
    assert sum(snapshot.stat().st_size for snapshot in site.names("snapshots")) < 1_500_000
    site.assert_restores()


def test_a_restored_store_has_none_of_the_segments_that_were_freed_since_the_snapshot(site: Site, path: Path) -> None:
    uploader = site.uploader()
    restored = path.with_stem("bounded")
    for _ in range(6):
        site.append(5, 100_000)
        uploader.sync()
        site.delete_all()
    uploader.sync()
    assert len(site.names("generations")) == 1
    restore(site.url, restored)
    assert sum(file.stat().st_size for file in ([restored] if restored.is_file() else restored.glob("*.segment"))) < (
        4 * SEGMENT
    )
    site.assert_restores()


def test_the_log_continues_during_a_periodic_snapshot(site: Site, manual_clock: ManualClock) -> None:
    uploader = site.uploader()
    puts = []
    site.append(10, 100_000)
    uploader.sync()
    site.append()
    manual_clock.jump(DAY)

    def slowly(step: str) -> None:
        if step.startswith("put"):
            puts.append(step[4])
        if step.startswith("put snapshots"):
            manual_clock.jump(2)
            site.append()

    with hooked(slowly):
        uploader.sync()
    assert "slsls" in "".join(puts)
    site.assert_restores()


# Generations


def test_retention_keeps_every_time_within_it(site: Site, manual_clock: ManualClock) -> None:
    uploader = site.uploader(retention=2.5 * DAY)
    history = []
    for _ in range(7):
        site.append()
        uploader.sync()
        manual_clock.jump(1)
        history.append((now(), contents(site.store)))
        manual_clock.jump(DAY)
    generations = [generation.name for generation in site.names("generations")]
    assert len(generations) == 4
    assert [snapshot.parent.name for snapshot in site.names("snapshots")] == generations
    assert site.names("log")[0].name == generations[0]
    assert [site.restored(time) for time, _ in history[3:]] == [expected for _, expected in history[3:]]
    for _ in range(2):
        manual_clock.jump(100 * DAY)
        uploader.sync()
    assert len(site.names("generations")) == 1
    site.assert_restores()


def test_a_generation_that_outgrows_its_store_is_renewed(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shipper, "RENEWAL_BYTES", SEGMENT)
    uploader = site.uploader()
    for deletes in (False, True):
        for _ in range(4):
            site.append(10, 100_000)
            uploader.sync()
            if deletes:
                site.delete_all()
        assert (len(site.names("generations")) > 1) == deletes
    uploader.sync()
    site.assert_restores()


def test_the_chain_survives_a_rebuild_and_a_repartition(site: Site, open_store: OpenStore) -> None:
    site.uploader().sync()
    before = now()
    site.append(2)
    path = site.store.path
    site.store.close()
    rebuild(path)
    kafkalite.repartition(path, "orders", 3)
    site.store = open_store(path)
    assert site.store.admin.stats().era == 1
    site.uploader().sync()
    assert len(site.names("generations")) == 1
    site.assert_restores()
    with kafkalite.connect(restore(site.url, site.directory / "earlier", until=before).path) as earlier:
        assert earlier.admin.stats().era >= 1000  # clients must not mistake it for the abandoned history


def test_a_vacuum_begins_a_generation(tmp_path: Path, open_store: OpenStore) -> None:
    site = Site(open_store(tmp_path / "shop.klite", segment_bytes=SEGMENT), tmp_path)
    site.append(30, 100_000)
    site.delete_all()
    site.append(2)
    site.uploader().sync()
    site.store.close()
    report = kafkalite.vacuum(tmp_path / "shop.klite")
    assert report.bytes_after < report.bytes_before
    site.store = open_store(tmp_path / "shop.klite")
    site.append()
    site.uploader().sync()
    assert len(site.names("generations")) == 2
    site.assert_restores()


@pytest.mark.parametrize("goes_back", [False, True])
def test_a_restored_store_takes_over_the_url(
    site: Site, open_store: OpenStore, manual_clock: ManualClock, goes_back: bool
) -> None:
    old = site.uploader()
    old.sync()
    manual_clock.advance(10)
    site.append(2)
    old.sync()
    before = now() + timedelta(seconds=1)
    expected = contents(site.store)
    manual_clock.advance(2)
    until = now() - timedelta(seconds=5) if goes_back else None
    new = Site(open_store(restore(site.url, site.directory / "new.klite", until=until).path), site.directory)
    new.append(5, 30)
    new.uploader(take_over=True).sync()
    assert len(site.names("generations")) == 1 + goes_back
    site.append()
    for _ in range(2):
        with pytest.raises(BackupConflictError, match="another uploader"):
            old.sync()
    new.assert_restores()
    assert new.restored(before) == expected


def test_an_uploader_whose_next_number_has_expired_stops(site: Site, manual_clock: ManualClock) -> None:
    old = site.uploader()
    new = site.uploader(retention=60, snapshot_interval=60)
    old.sync()
    for _ in range(3):
        manual_clock.jump(HOUR)
        site.append()
        new.sync()
    assert int(site.names("log")[0].name) > 2
    with pytest.raises(BackupConflictError, match="generations/"):
        old.sync()
    site.assert_restores()


@pytest.mark.real_time
def test_another_store_is_refused(site: Site, open_store: OpenStore) -> None:
    site.uploader().sync()
    other = open_store(site.directory / "other.klite")
    before = site.names("")
    with pytest.raises(ConfigError, match="another store"):
        Uploader(other, site.url).sync()
    with pytest.raises(ConfigError, match="another store"), Uploader(other, site.url):
        pass
    assert site.names("") == before
    assert other.admin.stats().backup_lag_bytes is None


def test_a_deposed_leader_never_replaces_the_backup(site: Site, open_store: OpenStore) -> None:
    deposed = open_store(site.store.backup(site.directory / "deposed").path)
    site.append(2)
    site.uploader().sync()
    engine = engine_of(deposed)
    before = site.names("")
    engine.set_replica(1, 0)
    uploader = Uploader(deposed, site.url)
    with pytest.raises(NotLeaderError, match="cluster run"):
        uploader.sync()
    engine.committer.leadership = None  # it believes that it leads
    with pytest.raises(BackupConflictError, match="no longer leads"):
        uploader.sync()
    engine.follow()
    assert site.names("") == before
    assert uploader.error is None


@pytest.mark.real_time
def test_a_new_leader_may_lag_behind_the_backup_until_its_epoch_opens(site: Site, open_store: OpenStore) -> None:
    """Its predecessor has uploaded commits that it has received, but not published yet."""
    elected = open_store(site.store.backup(site.directory / "elected").path)
    site.append(2)
    site.uploader().sync()
    engine = engine_of(elected)
    before = site.names("")
    engine.set_replica(1, engine.positions().era + 1)
    engine.committer.leadership = None  # it has taken over
    with Uploader(elected, site.url) as uploader:
        pass
    assert uploader.close() is True
    assert uploader.refusal == ""
    assert site.names("") == before


def test_a_leader_reports_that_a_restored_store_took_its_url(site: Site, open_store: OpenStore) -> None:
    site.uploader().sync()
    old = open_store(site.store.backup(site.directory / "old").path)
    new = open_store(restore(site.url, site.directory / "new").path)
    new.topic("orders").append(b"x")
    Uploader(new, site.url, take_over=True).sync()
    engine_of(old).set_replica(1, 0)
    engine_of(old).committer.leadership = None  # it leads
    uploader = Uploader(old, site.url)
    with pytest.raises(ConfigError, match="restored from it"):
        uploader.sync()
    assert "restored from it" in uploader.refusal


@pytest.mark.real_time
def test_a_replica_uploads_when_its_role_changes(
    site: Site, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kafkalite.backup.uploader.ROLE_SECONDS", 0.001)
    site.store = open_store(site.store.backup(site.directory / "replica").path)
    engine = engine_of(site.store)
    engine.set_replica(1, 0)
    with site.uploader(interval=HOUR) as uploader:
        until(lambda: uploader._role is not None)
        engine.committer.leadership = None  # it leads
        until(lambda: site.store.admin.stats().backup_lag_bytes == 0)
        site.append()
        engine.follow()
        until(lambda: site.store.admin.stats().backup_lag_bytes is None)
        site.assert_restores()


@pytest.mark.real_time
def test_closing_uploads_the_last_commits(site: Site) -> None:
    uploader = site.uploader(interval=HOUR)
    uploader.start()
    site.append(2)
    uploader.close(None)
    site.assert_restores()


# Bad input


@pytest.mark.parametrize(
    "url",
    ["s3://id:hunter2@bucket/x", "az://c/x?sig=hunter2", "https://id:hunter2@host/x", "file://hunter2/x", "hunter2"],
)
def test_a_bad_url_is_not_quoted(url: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        restore(url, tmp_path / "x.klite")
    assert "hunter2" not in str(caught.value)


def test_bad_settings_are_refused(site: Site) -> None:
    for name, value in [("interval", 0), ("retention", 59), ("max_retained_bytes", -1), ("snapshot_interval", "1d")]:
        with pytest.raises(ConfigError, match=name):
            site.uploader(**{name: value})


def test_errors_are_redacted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_KEY", "hunter2")
    text = "key hunter2: GET https://me:pw@host/a?sig=abc failed: <Error><Code>Denied</Code><Token>xyz</Token>\nDebug"
    assert sanitized(text) == "key ***: GET https://host/a failed (Denied)"


def test_the_original_cannot_take_the_url_back_from_a_restored_store(site: Site) -> None:
    site.append()
    site.uploader().sync()
    path = restore(site.url, site.directory / "new.klite").path
    assert os.name == "nt" or path.stat().st_mode & 0o077 == 0
    with kafkalite.connect(path) as new:
        new.topic("large").append_many([os.urandom(500_000)] * 6)
        new.delete_topic("large")
        Uploader(new, site.url, take_over=True).sync()
    assert kafkalite.vacuum(path).bytes_after < 3_000_000
    with kafkalite.connect(path) as new:
        new.topic("orders").append(b"after the restore")
        Uploader(new, site.url).sync()
        site.append()
        with pytest.raises(ConfigError, match="restored from it"):
            site.uploader().sync()
        assert site.restored() == contents(new)


def test_a_damaged_commit_is_not_uploaded(site: Site) -> None:
    site.append()
    uploader = site.uploader()
    uploader.sync()
    before = contents(site.store)
    for value in (b"first", b"to be damaged", b"last"):
        site.store.topic("orders").append(value)
    files = site.store.path.glob("*.segment") if site.store.path.is_dir() else [site.store.path]
    [(file, at)] = [
        (candidate, at) for candidate in files if (at := candidate.read_bytes().find(b"to be damaged")) >= 0
    ]
    with damage.flip(file, at), pytest.raises(CorruptRecordError):
        uploader.sync()
    assert site.restored() == before


@pytest.mark.parametrize(
    ("name", "value"),
    [("AWS_ENDPOINT_URL", "127.0.0.1:1"), ("AWS_ACCESS_KEY_ID", "id\n"), ("AWS_SESSION_TOKEN", "t\n")],
)
def test_a_malformed_variable_is_named(site: Site, monkeypatch: pytest.MonkeyPatch, name: str, value: str) -> None:
    monkeypatch.setenv(name, value)
    with pytest.raises(ConfigError, match=name):
        Uploader(site.store, "s3://bucket/shop")
