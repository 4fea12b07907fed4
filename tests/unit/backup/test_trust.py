"""A backup trusts neither the wall clock, nor a put that timed out, nor another copy, nor what the bucket contains."""

import contextlib
import tracemalloc
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, Literal

import msgpack
import obstore
import pytest
import zstandard

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backup import Uploader, archive, restore, restoring
from kafkalite.backup import bucket as bucket_module
from kafkalite.backup.bucket import Bucket, name_of
from kafkalite.errors import (
    AuthenticationError,
    BackupConflictError,
    BackupError,
    ConfigError,
    CorruptRecordError,
    StoreLocationError,
)
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.journal import segment
from kafkalite.system import clock, health
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock, until
from tests.unit.backup.continuous_kit import DAY, HOUR, SEGMENT, Site, contents, flip, hooked, now, rebuild


@pytest.fixture
def site(tmp_path: Path, open_store: OpenStore) -> Site:
    made = Site(open_store(tmp_path / "shop.klite", segment_bytes=SEGMENT), tmp_path)
    upload(made)
    return made


def upload(site: Site, **settings: Any) -> None:
    site.append()
    site.uploader(**settings).sync()


def copy_of(site: Site, open_store: OpenStore, name: str, until: datetime | None = None) -> Site:
    return Site(open_store(restore(site.url, site.directory / name, until=until).path), site.directory)


# The clock


@contextlib.contextmanager
def wrong_clock(seconds: int) -> Iterator[None]:
    right = clock.wall_ns
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(clock, "wall_ns", lambda: right() + seconds * 10**9)
        yield


@pytest.mark.parametrize(
    ("shift", "verdict"),
    [
        (DAY, "ahead"),
        (-25, "behind"),
        *(pytest.param(*case, marks=pytest.mark.full) for case in [(25, "ahead"), (-DAY, "behind")]),
    ],
)
def test_a_restore_is_right_or_refused_after_a_clock_was_wrong(
    site: Site, manual_clock: ManualClock, shift: int, verdict: Literal["ahead", "behind"]
) -> None:
    history = []
    for number in range(6):
        manual_clock.jump(5)
        history.append((now(), contents(site.store)))
        manual_clock.jump(5)
        with wrong_clock(shift if number == 2 else 0):
            upload(site)
    site.assert_restores()
    for time, expected in history:
        with contextlib.suppress(ConfigError):
            assert site.restored(time) == expected
    time, expected = history[5 if verdict == "ahead" else 1]
    with kafkalite.connect(restore(site.url, site.directory / "told", until=time, clock=verdict).path) as store:
        assert contents(store) == expected


def test_a_clock_that_is_still_ahead_is_noticed(site: Site, manual_clock: ManualClock) -> None:
    with wrong_clock(DAY):
        upload(site)
    manual_clock.jump(1)
    with pytest.raises(ConfigError, match="in the future"):
        site.restored(now())


def test_a_wrong_clock_expires_nothing(site: Site, manual_clock: ManualClock) -> None:
    first = now() + timedelta(seconds=1)
    expected = contents(site.store)
    for shift in (0, -100 * DAY, 0, 100 * DAY, 0):
        manual_clock.jump(HOUR)
        with wrong_clock(shift):
            upload(site, snapshot_interval=60)
    with kafkalite.connect(restore(site.url, site.directory / "first", until=first, clock="behind").path) as store:
        assert contents(store) == expected


# Fencing


def test_only_a_copy_of_the_current_history_takes_the_url(site: Site, open_store: OpenStore) -> None:
    drill = copy_of(site, open_store, "drill")
    upload(site)
    chosen = copy_of(site, open_store, "chosen")
    spare = copy_of(site, open_store, "spare")
    assert (
        len({location.store.admin.stats().era // archive.RESTORE_ERAS for location in (site, drill, chosen, spare)})
        == 4
    )
    upload(chosen, take_over=True)
    upload(chosen)
    flip(site.names("log")[-1])  # the object before it has the token too
    for other in (site, drill, spare):
        with pytest.raises(ConfigError, match="restored from it"):
            upload(other)
    upload(chosen)
    chosen.assert_restores()


@pytest.mark.parametrize("new_records", [0, 3])
@pytest.mark.parametrize("is_original_idle", [False, True])
@pytest.mark.parametrize("is_replica", [False, True])
def test_a_restored_copy_is_refused(
    site: Site, open_store: OpenStore, new_records: int, is_original_idle: bool, is_replica: bool
) -> None:
    drill = copy_of(site, open_store, "drill")
    drill.append(new_records, 50)
    if is_replica:
        engine_of(drill.store).set_replica(1, 0)
        engine_of(drill.store).committer.leadership = None  # it leads
    if not is_original_idle:
        upload(site)

    with pytest.raises(ConfigError, match="--take-over"):
        drill.uploader().sync()

    upload(site)
    site.assert_restores()


@pytest.mark.parametrize("is_original_idle", [False, True])
def test_a_copy_that_is_told_to_take_over_keeps_the_url(
    site: Site, open_store: OpenStore, is_original_idle: bool
) -> None:
    chosen = copy_of(site, open_store, "chosen")
    if not is_original_idle:
        upload(site)

    chosen.uploader(take_over=True).sync()

    with pytest.raises(ConfigError, match="restored from it"):
        upload(site, take_over=True)
    upload(chosen)
    chosen.assert_restores()


@pytest.mark.parametrize("history", ["shorter", "longer", "rebuilt"])
def test_a_plain_copy_that_lacks_commits_is_refused(site: Site, open_store: OpenStore, history: str) -> None:
    path = site.store.backup(site.directory / "older").path
    upload(site)
    if history == "rebuilt":
        rebuild(path)
    older = Site(open_store(path), site.directory)
    older.append(0 if history == "shorter" else 3, 50)
    with pytest.raises(ConfigError, match=r"has commits that .* lacks"):
        older.uploader().sync()
    site.assert_restores()


def test_a_vacuumed_copy_that_lacks_commits_is_refused(site, open_store):
    site.append(12, 100_000)
    site.delete_all()  # Otherwise a vacuum would have no reason to rewrite the file.
    path = site.store.backup(site.directory / "older.klite").path
    site.append(1, 100_000)
    site.uploader().sync()
    kafkalite.vacuum(path)

    with pytest.raises(ConfigError, match=r"has commits that .* lacks"):
        Site(open_store(path), site.directory).uploader().sync()
    site.assert_restores()


def test_a_plain_copy_with_all_commits_takes_the_url(site: Site, open_store: OpenStore) -> None:
    upload(moved := Site(open_store(site.store.backup(site.directory / "moved").path), site.directory))
    with pytest.raises(ConfigError, match="lacks"):
        upload(site)
    moved.assert_restores()


def test_a_store_whose_repair_lost_uploaded_segments_keeps_the_url(tmp_path: Path, open_store: OpenStore) -> None:
    site = Site(open_store(path := tmp_path / "shop", segment_bytes=SEGMENT), tmp_path)
    site.append(12, 100_000)
    upload(site)
    site.store.close()
    for file in sorted(path.glob(f"*{Path(segment.file_name(1)).suffix}"))[1:]:
        file.unlink()
    kafkalite.repair(path)
    site.store = open_store(path)
    assert site.store.admin.stats().backup_lag_bytes > 0
    upload(site)
    site.assert_restores()


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_claim_does_not_serve_a_copy_from_another_url(
    site: Site, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch, is_shared: bool
) -> None:
    monkeypatch.setattr(restoring, "UNCLAIMED_TOKENS", 1 if is_shared else 100_000)
    Uploader(site.store, url := f"{site.url}-other").sync()
    foreign = Site(open_store(restore(url, site.directory / "foreign").path), site.directory)
    upload(site)
    chosen = copy_of(site, open_store, "chosen")
    assert (foreign.store.admin.stats().era == chosen.store.admin.stats().era) == is_shared
    for _ in range(2):
        with pytest.raises(ConfigError, match="restored from it"):
            upload(foreign, take_over=True)
        upload(chosen, take_over=True)
    chosen.assert_restores()


@pytest.mark.parametrize("directory", ["generations", "log"])
def test_foreign_objects_do_not_hide_the_backups_owner(site: Site, open_store: OpenStore, directory: str) -> None:
    upload(chosen := copy_of(site, open_store, "chosen"), take_over=True)
    (site.bucket / name_of(directory, 99)).write_bytes(b"junk")
    for other in (site, Site(open_store(site.directory / "other"), site.directory)):
        with pytest.raises(ConfigError, match=r"restored from it|another store"):
            upload(other)
    upload(chosen)
    chosen.assert_restores()


def test_a_restore_needs_no_write_permission(site: Site, open_store: OpenStore, manual_clock: ManualClock) -> None:
    def refuse(step: str) -> None:
        if step.startswith("put"):
            raise AuthenticationError("read-only")

    earlier = now() + timedelta(seconds=1)
    manual_clock.jump(2)
    upload(site)
    with hooked(refuse):
        old = copy_of(site, open_store, "old", earlier)
        latest = copy_of(site, open_store, "latest")
    with pytest.raises(ConfigError, match="credentials that may write"):
        upload(old)
    upload(latest, take_over=True)
    latest.assert_restores()


@pytest.mark.real_time
@pytest.mark.parametrize("is_replica", [False, True])
def test_a_server_that_overwrites_is_refused_at_startup(
    site: Site, monkeypatch: pytest.MonkeyPatch, is_replica: bool
) -> None:
    put = obstore.put
    monkeypatch.setattr(obstore, "put", lambda *arguments, **named: put(*arguments, **named | {"mode": "overwrite"}))
    monkeypatch.setattr("kafkalite.backup.uploader.START_SECONDS", 60)
    if is_replica:
        engine_of(site.store).set_replica(1, 0)
    with pytest.raises(ConfigError, match="ignores conditional writes"):
        site.uploader().start()


# Late puts


def test_a_put_of_the_previous_process_lands_at_any_later_request(tmp_path: Path, manual_clock: ManualClock) -> None:
    """The puts are those of commits, and of a generation's beginning, snapshot and completion."""
    for timed_out, landing in [(0, "put log"), (1, "put log"), (2, "put log"), (3, "put log"), (3, "put gen")]:
        directory = tmp_path / f"{timed_out} {landing}"
        directory.mkdir()
        with kafkalite.connect(directory / "shop.klite") as store:
            upload(site := Site(store, store.path.parent))
            manual_clock.jump(2 * DAY)
            land = _time_out(site, timed_out)
            site.append()
            with hooked(lambda step, land=land, at=landing: step.startswith(at) and land and land.pop()()):  # type: ignore[misc]
                upload(site)
            assert not land
            site.assert_restores()


def _time_out(site: Site, number: int) -> list[Callable[[], object]]:
    """Upload until a put times out; return a function that lands it."""
    put = obstore.put
    calls = list[Callable[[], object]]()

    def slow_put(store: Any, name: str, *given: Any, **named: Any) -> Any:
        def land() -> None:
            with contextlib.suppress(obstore.exceptions.AlreadyExistsError):
                put(store, name, *given, **named)

        calls.extend([land] * (name != "conditional"))
        if len(calls) > number:
            raise TimeoutError
        return put(store, name, *given, **named)

    with pytest.MonkeyPatch.context() as patch, pytest.raises(BackupError):  # noqa: PT012  (a patch)
        patch.setattr(obstore, "put", slow_put)
        upload(site)
    return calls[-1:]


@pytest.mark.real_time
def test_an_uploader_that_has_stopped_fails_the_health_check(site: Site) -> None:
    uploader = site.uploader(interval=0.001)
    site.append()
    uploader.sync()
    upload(site)
    with health.watching(), pytest.raises(BackupConflictError), uploader:
        until(lambda: "(backup)" in health.failure())


def test_a_leader_that_has_stepped_down_uploads_what_it_published(site: Site) -> None:
    uploader = site.uploader()
    uploader.sync()
    site.append()
    engine_of(site.store).set_replica(1, 0)
    assert uploader._step()
    site.assert_restores()
    assert site.store.admin.stats().backup_lag_bytes is None


def test_the_cleaner_keeps_what_a_periodic_snapshot_needs(site: Site, manual_clock: ManualClock) -> None:
    """The log is further ahead."""
    site.append(20, 100_000)
    uploader = site.uploader()
    cleanings = [site.delete_all]
    uploader.sync()
    manual_clock.jump(DAY)
    with hooked(lambda step: step.startswith("put log") and cleanings and cleanings.pop()()):
        uploader.sync()
    assert len(site.names("generations")) == 2
    assert cleanings == []
    site.assert_restores()


# Hostile objects


def forge(site: Site, name: str, body: bytes) -> None:
    compressed = zstandard.ZstdCompressor(level=1).compress(body)
    (site.bucket / name).write_bytes(archive._HEAD.pack(archive.MAGIC, 1, hash64(compressed)) + compressed)


def test_a_malformed_object_is_reported_and_the_backup_continues(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "MAX_OBJECT_BYTES", 1 << 20)
    upload(site)
    name = name_of("log", 2)
    good = archive.decode(Bucket(site.url), name, (site.bucket / name).read_bytes(), with_pieces=True)
    at, data = good.pieces[0]

    changes: list[dict[str, Any]] = [
        {"time_ms": 2**62}, {"era": 2**40}, {"era": "1"}, {"end": (1,)}, {"end": (-1, 0)}, {"name": [[None] * 9] * 9},
        {"pieces": [(at, "text")]}, {"pieces": [(at + 2**32, data)]}, {"pieces": [(at + 2**31, data)]},
        {"pieces": [(2**32, b"no header")]}, {"pieces": [(at, bytes(32 << 20))]},
        {"pieces": [(at, bytes(1 << 18))] * 128},
    ]  # fmt: skip

    for body in [
        b"",
        b"\xc1",
        b"\xdd\xff\xff\xff\xff",
        *(msgpack.packb(good._replace(**change)) for change in changes),
    ]:
        forge(site, name, body)
        tracemalloc.start()
        try:
            with pytest.raises(CorruptRecordError, match="--until"):
                site.restored()
            assert tracemalloc.get_traced_memory()[1] < 16 << 20
        finally:
            tracemalloc.stop()

    # The next upload makes the backup restorable again.
    forge(site, name, b"")
    upload(site)
    site.assert_restores()


def test_foreign_objects_do_not_stop_an_uploader(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bucket_module, "MAX_OBJECT_BYTES", 1 << 16)
    site.append()
    uploader = site.uploader()
    uploader.sync()
    for name in ("7", "٣" * 16, f"{3:016d}"):
        (site.bucket / "log" / name).write_bytes(bytes(1 << 17))
    site.append()
    with pytest.raises(CorruptRecordError, match="continues after it"):
        uploader.sync()
    uploader.sync()
    (site.bucket / name_of("log", 10**15)).touch()
    upload(site)
    site.assert_restores()


def test_a_malformed_object_is_not_a_conflict(site: Site, manual_clock: ManualClock) -> None:
    uploader = site.uploader()
    uploader.sync()
    (site.bucket / name_of("generations", 99)).touch()
    manual_clock.jump(HOUR)
    site.append()
    uploader.sync()
    site.assert_restores()


@pytest.mark.parametrize("directory", ["generations", "log"])
def test_junk_with_the_highest_numbers_is_ignored_or_reported(site: Site, directory: str) -> None:
    (site.bucket / name_of(directory, 10**16 - 1)).touch()
    upload(site)
    site.assert_restores()
    (site.bucket / name_of(directory, bucket_module.MAX_NUMBER)).touch()
    with pytest.raises(ConfigError, match="object numbers"):
        upload(site)


def test_commits_are_not_added_across_an_unfinished_generation(site: Site) -> None:
    """No uploader writes that, so the log was changed."""
    upload(site)
    bucket = Bucket(site.url)
    last = archive.decode(bucket, name_of("log", 2), bucket.get(name_of("log", 2)), with_pieces=True)
    forge(site, last.name, msgpack.packb(last._replace(start=archive.NO_POSITION, pieces=[])))
    archive.write(bucket, last._replace(name=name_of("log", 3)))
    with pytest.raises(CorruptRecordError, match="snapshot that is missing"):
        site.restored()


@pytest.mark.needs("symlinks")
def test_a_directory_may_be_a_link_but_contain_none(site: Site) -> None:
    (link := site.directory / "link").symlink_to(site.bucket)
    site.append()
    Uploader(site.store, link.as_uri()).sync()
    (site.bucket / "log").rename(other := site.directory / "other")
    (site.bucket / "log").symlink_to(other)
    with pytest.raises(StoreLocationError, match="link"):
        upload(site)
    assert len(list(other.iterdir())) == 2
