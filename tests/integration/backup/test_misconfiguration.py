"""A backup that is not being made says so. The statuses and codes are those of Amazon S3's list of errors."""

import json
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backup import Uploader, restore
from kafkalite.errors import AuthenticationError, BackupError, ConfigError
from tests.integration.backup.s3_kit import URL, FakeS3, Refusal
from tests.kit import procs
from tests.kit.manual_clock import until

REFUSALS = [
    ((404, "NoSuchBucket"), BackupError, "does not exist"),
    ((301, "PermanentRedirect"), BackupError, "AWS_REGION"),
    ((400, "AuthorizationHeaderMalformed"), BackupError, "AWS_REGION"),
    ((400, "IllegalLocationConstraintException"), BackupError, "AWS_REGION"),
    ((400, "InvalidBucketName"), BackupError, "InvalidBucketName"),
    ((400, "ExpiredToken"), AuthenticationError, "renew"),
    ((400, "InvalidToken"), AuthenticationError, "renew"),
    ((403, "AccessDenied"), AuthenticationError, "credentials"),
]


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[kafkalite.Store]:
    monkeypatch.setattr("kafkalite.backup.uploader.START_SECONDS", procs.PATIENCE_S)
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        store.topic("orders").append(b"tea")
        yield store


def restored(path: Path) -> list[bytes | None]:
    with kafkalite.connect(restore(URL, path).path) as store:
        return [record.value for record in store.topic("orders").read()]


@pytest.mark.parametrize(("refusal", "error", "remedy"), REFUSALS)
def test_a_refusal_is_raised_at_once(
    s3: FakeS3, shop: kafkalite.Store, tmp_path: Path, refusal: Refusal, error: type[Exception], remedy: str
) -> None:
    requests = []

    def refuse(_method: str, target: str) -> Refusal:
        requests.append(target)
        return refusal

    s3.refuse = refuse

    with pytest.raises(error, match=f"{URL}.*{remedy}"):
        Uploader(shop, URL).start()
    with pytest.raises(error, match=f"{URL}.*{remedy}"):
        restore(URL, tmp_path / "new.klite")

    assert len(requests) == 2
    assert shop.admin.stats().backup_lag_bytes is None


@pytest.mark.parametrize("is_replica", [False, True])
def test_a_mistyped_bucket_is_named(s3: FakeS3, shop: kafkalite.Store, is_replica: bool) -> None:
    if is_replica:
        engine_of(shop).set_replica(1, 0)

    with pytest.raises(BackupError, match=r"bakups.*does not exist"):
        Uploader(shop, "s3://bakups/shop").start()

    assert not s3.objects


@pytest.mark.parametrize(("scheme", "code"), [("az", "ContainerNotFound"), ("gs", "NoSuchBucket")])
def test_other_providers_report_a_missing_bucket(
    s3: FakeS3, shop: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, scheme: str, code: str
) -> None:
    endpoint = f"http://127.0.0.1:{s3.server_port}"
    account = {
        "gcs_base_url": endpoint,
        "disable_oauth": True,
        "client_email": "",
        "private_key": "",
        "private_key_id": "",
    }
    variables = {
        "AZURE_STORAGE_ENDPOINT": endpoint,
        "AZURE_STORAGE_ACCOUNT_NAME": "shop",
        "AZURE_STORAGE_ACCOUNT_KEY": "dGVzdA==",
        "AZURE_CREDENTIAL_TYPE": "access_key",
        "AZURE_ALLOW_HTTP": "true",
        "AZURE_OPENAI_ENDPOINT": "unrelated",
        "GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account),
        "GOOGLE_ALLOW_HTTP": "true",
        "GOOGLE_API_ENDPOINT": "unrelated",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    s3.refuse = lambda *_: (404, code)

    with pytest.raises(BackupError, match=f"{code}.*does not exist"):
        Uploader(shop, f"{scheme}://backups/shop").start()


def test_a_directory_that_cannot_be_created_is_reported(shop: kafkalite.Store, tmp_path: Path) -> None:
    (tmp_path / "file").touch()

    with pytest.raises(kafkalite.KafkaliteError, match="bucket"):
        Uploader(shop, (tmp_path / "file" / "bucket").as_uri()).start()


def test_a_replica_with_an_expired_token_starts_and_warns(
    s3: FakeS3, shop: kafkalite.Store, caplog: pytest.LogCaptureFixture
) -> None:
    s3.refuse = lambda *_: (400, "ExpiredToken")
    engine_of(shop).set_replica(1, 0)

    with Uploader(shop, URL):
        assert "ExpiredToken" in caplog.text


@pytest.mark.full
@pytest.mark.parametrize("way", ["ignored", "501", "400", "disabled"])
def test_a_bucket_without_conditional_writes_is_refused_but_can_be_restored(
    s3: FakeS3, shop: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    Uploader(shop, URL).sync()
    if way == "ignored":
        s3.ignores_conditions = True
    elif way == "disabled":
        monkeypatch.setenv("AWS_CONDITIONAL_PUT", "disabled")
    else:
        s3.refuse = lambda method, _: (int(way), "NotImplemented") if method == "PUT" else None

    with pytest.raises(ConfigError, match="conditional writes"):
        Uploader(shop, URL).start()

    assert restored(tmp_path / "new.klite") == [b"tea"]


@pytest.mark.usefixtures("s3")
def test_an_endpoint_without_tls_must_be_allowed(shop: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("AWS_ALLOW_HTTP")

    with pytest.raises(BackupError, match="AWS_ALLOW_HTTP"):
        Uploader(shop, URL).start()


def test_a_refusal_that_comes_too_late_for_start_is_raised_by_close(
    s3: FakeS3, shop: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_started = threading.Event()

    def refuse_late(*_: str) -> Refusal:
        has_started.wait()
        return 404, "NoSuchBucket"

    s3.refuse = refuse_late
    monkeypatch.setattr("kafkalite.backup.uploader.START_SECONDS", 0)

    with pytest.raises(BackupError, match="NoSuchBucket"), Uploader(shop, URL):
        has_started.set()


@pytest.mark.parametrize("refusal", [(503, "SlowDown"), (429, "TooManyRequests"), (400, "RequestTimeout")])
def test_an_uploader_starts_while_the_bucket_is_busy(
    s3: FakeS3, shop: kafkalite.Store, tmp_path: Path, refusal: Refusal
) -> None:
    s3.refuse = lambda *_: refusal

    with Uploader(shop, URL, interval=0.01):
        s3.refuse = lambda *_: None
        until(lambda: shop.admin.stats().backup_lag_bytes == 0)

    assert restored(tmp_path / "new.klite") == [b"tea"]


def test_a_running_uploader_reports_and_outlasts_a_refusal(
    s3: FakeS3, shop: kafkalite.Store, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with Uploader(shop, URL, interval=0.01):
        s3.refuse = lambda *_: (404, "NoSuchBucket")
        shop.topic("orders").append(b"pot")
        until(lambda: "NoSuchBucket" in caplog.text)
        s3.refuse = lambda *_: None
        until(lambda: shop.admin.stats().backup_lag_bytes == 0)

    assert restored(tmp_path / "new.klite") == [b"tea", b"pot"]


@pytest.mark.full
@pytest.mark.parametrize("refusal", [(404, "NoSuchBucket"), (400, "ExpiredToken"), (501, "NotImplemented")])
def test_commands_exit_with_the_refusal(s3: FakeS3, shop: kafkalite.Store, tmp_path: Path, refusal: Refusal) -> None:
    s3.refuse = lambda *_: refusal
    _, code = refusal

    for arguments in [
        ["backup", shop.path, URL],
        ["backup", shop.path, URL, "--follow"],
        ["serve", shop.path, "--port", "0", "--backup", URL],
        ["restore", URL, tmp_path / "new.klite"],
    ]:
        with procs.Child([sys.executable, "-m", "kafkalite", *map(str, arguments)]) as child:
            assert child.wait() == 1
            assert code in "".join(child.complaints)
            assert "Traceback" not in "".join(child.complaints)


# The environment


def test_variables_of_other_programs_are_ignored(
    s3: FakeS3, shop: kafkalite.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    address = f"127.0.0.1:{s3.server_port}"
    for name in ("AWS_IOT_ENDPOINT", "AWS_S3_ENDPOINT_URL", "AWS_ENDPOINT_URL_SQS", "AWS_ENDPOINT"):
        monkeypatch.setenv(name, address)
    for name in ("AWS_BEDROCK_TOKEN", "AWS_SES_REGION", "AWS_SES_ACCESS_KEY", "AWS_CLOUDFRONT_KEY_ID"):
        monkeypatch.setenv(name, "two\nlines")
    for name in ("AWS_TIMEOUT", "AWS_READ_TIMEOUT", "AWS_CONNECT_TIMEOUT"):
        monkeypatch.setenv(name, "60000")

    Uploader(shop, URL).sync()

    assert restored(tmp_path / "new.klite") == [b"tea"]


def test_an_uploader_keeps_its_server_when_the_environment_changes(
    s3: FakeS3, shop: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    uploader = Uploader(shop, URL)
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://127.0.0.1:{s3.server_port}/other")

    uploader.sync()

    assert "shop/generations/0000000000000001" in s3.objects
