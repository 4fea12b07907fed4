"""Against SeaweedFS, through a link that is slow or breaks, with the default time limits."""

import os
import random
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import kafkalite
from kafkalite.backup import Uploader, restore
from kafkalite.errors import BackupError
from tests.kit import procs
from tests.kit.seaweedfs import BUCKET, seaweedfs
from tests.kit.slow_proxy import SlowProxy, slow_proxy

pytestmark = pytest.mark.needs("weed")
VALUES = [random.Random(number).randbytes(400_000) for number in range(4)]
"""At 100 kbit/s, they take more than two minutes."""


@pytest.fixture(scope="module")
def server_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int | None]:
    with seaweedfs(tmp_path_factory.mktemp("seaweedfs")):
        yield urlsplit(os.environ["AWS_ENDPOINT_URL"]).port


@pytest.fixture
def link(server_port: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowProxy]:
    with slow_proxy(server_port) as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{proxy.port}")
        yield proxy


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        store.topic("orders").append_many(VALUES)
        yield store


def values_in(path: Path) -> list[bytes | None]:
    with kafkalite.connect(path) as store:
        return [record.value for record in store.topic("orders").read()]


def test_the_commands_work_at_100_kbit_per_second(link: SlowProxy, shop: kafkalite.Store, tmp_path: Path) -> None:
    """The restore of one backup runs during the upload of another, which halves the time of this test."""
    Uploader(shop, f"{BUCKET}/earlier").sync()
    link.up.bits_per_second = link.down.bits_per_second = 100_000
    command = [sys.executable, "-m", "kafkalite"]

    with (
        procs.Child([*command, "backup", str(shop.path), f"{BUCKET}/slow"]) as uploading,
        procs.Child([*command, "restore", f"{BUCKET}/earlier", str(tmp_path / "earlier.klite")]) as restoring,
    ):
        uploading.succeed(timeout=400)
        restoring.succeed(timeout=400)

    link.up.bits_per_second = link.down.bits_per_second = float("inf")
    assert values_in(tmp_path / "earlier.klite") == VALUES
    assert values_in(restore(f"{BUCKET}/slow", tmp_path / "slow.klite").path) == VALUES


def test_a_restore_resumes_downloads_although_no_connection_lasts(
    link: SlowProxy, shop: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Uploader(shop, f"{BUCKET}/cut").sync()
    link.down.fault = lambda carried: "cut" if carried > 100_000 else None
    monkeypatch.setattr("kafkalite.backup.restoring.RETRY_SECONDS", 0.1)  # Only progress keeps the restore trying.

    report = restore(f"{BUCKET}/cut", tmp_path / "new.klite")

    assert values_in(report.path) == VALUES


@pytest.mark.usefixtures("server_port")
def test_a_missing_bucket_is_reported(tmp_path: Path) -> None:
    with pytest.raises(BackupError, match="does not exist"):
        restore("s3://missing/shop", tmp_path / "new.klite")
