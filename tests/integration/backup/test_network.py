"""A backup and a restore with a busy server, and through a slow or unreliable link."""

import random
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.backup import Uploader, restore
from kafkalite.backup.bucket import MAX_OBJECT_BYTES, Bucket, name_of
from kafkalite.backup.clients import Clients
from kafkalite.errors import BackupError
from kafkalite.system.backoff import Backoff
from tests.integration.backup.s3_kit import URL, FakeS3, Refusal
from tests.kit import procs
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_port
from tests.kit.slow_proxy import SlowProxy, slow_proxy

VALUE = random.Random(1).randbytes(100_000)


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[kafkalite.Store]:
    monkeypatch.setattr("kafkalite.backup.bucket.BACKOFF", Backoff(initial=0.001, maximum=0.001))
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        store.topic("orders").append(VALUE)
        yield store


@pytest.fixture
def link(s3: FakeS3, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowProxy]:
    with slow_proxy(s3.server_port) as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{proxy.port}")
        yield proxy


def restored(path: Path) -> list[bytes | None]:
    with kafkalite.connect(restore(URL, path).path) as store:
        return [record.value for record in store.topic("orders").read()]


# A busy server


@pytest.mark.full
@pytest.mark.parametrize("refusal", [(503, "SlowDown"), (500, "InternalError"), (429, "TooManyRequests")])
def test_a_restore_repeats_each_kind_of_request(
    s3: FakeS3, shop: kafkalite.Store, tmp_path: Path, refusal: Refusal
) -> None:
    Uploader(shop, URL).sync()
    attempts = Counter[str]()

    def refuse_at_first(_method: str, target: str) -> Refusal | None:
        attempts[target] += 1
        return refusal if attempts[target] <= 4 else None

    s3.refuse = refuse_at_first

    assert restored(tmp_path / "new.klite") == [VALUE]
    assert any("restores/" in key for key in s3.objects)


@pytest.mark.full
def test_a_restore_gives_up_when_its_time_for_retries_has_passed(
    s3: FakeS3, shop: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Uploader(shop, URL).sync()
    s3.refuse = lambda _, target: (503, "SlowDown") if "/shop/snapshots/" in target else None
    monkeypatch.setattr("kafkalite.backup.restoring.RETRY_SECONDS", 1)

    with pytest.raises(BackupError, match="SlowDown"):
        restore(URL, tmp_path / "new.klite")

    assert not (tmp_path / "new.klite").exists()


def test_a_listing_resumes_after_its_last_page(s3: FakeS3) -> None:
    s3.objects = {f"shop/{name_of('log', number)}": b"x" for number in range(2500)}
    s3.refuse = lambda _, target: (503, "SlowDown") if "continuation-token" in target else None

    pages = Bucket(URL, retry_seconds=procs.PATIENCE_S).pages("log")

    assert [f"shop/{name}" for page in pages for name, _ in page] == list(s3.objects)


@pytest.mark.usefixtures("s3")
def test_a_restore_does_not_wait_for_an_address_that_has_never_answered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{reserve_port()}")

    with pytest.raises(BackupError, match="reachable"):
        restore(URL, tmp_path / "new.klite")

    assert "tried again" not in caplog.text


# A slow link


@pytest.mark.usefixtures("s3")
def test_each_upload_has_the_time_that_it_needs_at_100_kbit_per_second() -> None:
    clients = Clients(URL)

    for size in (0, 327_680, 327_681, 16 << 20, MAX_OBJECT_BYTES):
        durations = clients.uploading(size).client_options["read_timeout"].split()
        seconds = sum(int(duration.removesuffix("s")) for duration in durations)
        needed_seconds = size * 8 / 100_000
        assert needed_seconds + 30 < seconds < 3 * needed_seconds + 70


@pytest.mark.full
def test_transfers_may_take_longer_than_the_limit_of_silence(
    link: SlowProxy, shop: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_TIMEOUT", "3s")
    link.up.bits_per_second = link.down.bits_per_second = 100_000

    Uploader(shop, URL).sync()

    assert restored(tmp_path / "new.klite") == [VALUE]
    assert link.up.total_bytes < 2 * len(VALUE)


@pytest.mark.full
@pytest.mark.parametrize("fault", ["stall", "cut"])
def test_a_broken_download_restarts_if_the_server_ignores_ranges(
    link: SlowProxy, shop: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    Uploader(shop, URL).sync()
    monkeypatch.setenv("AWS_READ_TIMEOUT", "2s")
    faults = [fault]
    link.down.fault = lambda carried: faults.pop() if faults and carried > len(VALUE) // 2 else None

    assert restored(tmp_path / "new.klite") == [VALUE]
    assert not faults


@pytest.mark.full
def test_a_stalled_upload_fails_and_can_be_repeated(
    link: SlowProxy, shop: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_READ_TIMEOUT", "2s")
    monkeypatch.setattr("kafkalite.backup.clients.MIN_UPLOAD_BYTES_PER_SECOND", 1_000_000)
    faults = ["stall"]
    link.up.fault = lambda carried: faults.pop() if faults and carried > len(VALUE) // 2 else None
    uploader = Uploader(shop, URL)

    with pytest.raises(BackupError, match="TimedOut"):
        uploader.sync()
    uploader.sync()

    assert restored(tmp_path / "new.klite") == [VALUE]


@pytest.mark.full
@pytest.mark.needs("signals")
@pytest.mark.parametrize("name", ["backup", "restore"])
def test_ctrl_c_ends_a_long_transfer(link: SlowProxy, shop: kafkalite.Store, tmp_path: Path, name: str) -> None:
    shop.topic("orders").append_many([random.randbytes(500_000) for _ in range(4)])
    arguments = [shop.path, URL]
    direction = link.up
    if name == "restore":
        Uploader(shop, URL).sync()
        arguments = [URL, tmp_path / "new.klite"]
        direction = link.down
    direction.bits_per_second = 100_000  # The transfer would outlast the wait for the child.

    with procs.Child([sys.executable, "-m", "kafkalite", name, *map(str, arguments)]) as child:
        until(lambda: direction.total_bytes > 20_000)
        child.signal(signal.SIGINT)

        assert child.wait() != 0
