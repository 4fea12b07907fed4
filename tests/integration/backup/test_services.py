"""Continuous backup by real processes, and to HTTP servers that refuse or never answer."""

import contextlib
import http.server
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.backup import Uploader, restore
from kafkalite.errors import AuthenticationError, BackupError
from tests.kit import procs
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_port
from tests.kit.replicas import replicas

SECRETS = {"AWS_ACCESS_KEY_ID": "AKIAHUNTER1", "AWS_SECRET_ACCESS_KEY": "hunter2", "AWS_SESSION_TOKEN": "hunter3"}


def command(*arguments: object) -> procs.Child:
    return procs.Child([sys.executable, "-m", "kafkalite", *map(str, arguments)])


def restored(url: str, path: Path) -> list[bytes | None]:
    with kafkalite.connect(restore(url, path).path, create=False) as store:
        store.topic("other").append(b"it is not a replica")
        return [record.value for record in store.topic("orders").read()]


def use_endpoint(monkeypatch: pytest.MonkeyPatch, port: int) -> None:
    for name, value in (SECRETS | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}", "AWS_ALLOW_HTTP": "true"}).items():
        monkeypatch.setenv(name, value)


@pytest.mark.needs("signals")
@pytest.mark.parametrize("name", ["backup", "serve"])
def test_a_service_uploads_until_sigterm(name: str, tmp_path: Path) -> None:
    url = (tmp_path / "bucket").as_uri()
    path = tmp_path / "shop.klite"
    options = [url, "--follow", "--interval", "1h"]
    if name == "serve":
        options = ["--port", "0", "--backup", url, "--backup-interval", "1h"]
    with kafkalite.connect(path) as store, command(name, path, *options) as child:
        until(lambda: store.admin.stats().backup_lag_bytes == 0 and "Ctrl-C" in "".join(child.complaints))
        store.topic("orders").append(b"last")
        child.signal(signal.SIGTERM)
        child.succeed()
    assert restored(url, tmp_path / "new.klite") == [b"last"]


@pytest.mark.gate
@pytest.mark.needs("signals")
@pytest.mark.parametrize("name", ["backup", "serve"])
def test_a_failed_last_upload_is_an_error(tmp_path: Path, name: str) -> None:
    bucket = tmp_path / "bucket"
    path = tmp_path / "shop.klite"
    options = [bucket.as_uri(), "--follow", "--interval", "1h"]
    if name == "serve":
        options = ["--port", "0", "--backup", bucket.as_uri(), "--backup-interval", "1h"]
    with kafkalite.connect(path) as store, command(name, path, *options) as child:
        until(lambda: store.admin.stats().backup_lag_bytes == 0 and "Ctrl-C" in "".join(child.complaints))
        bucket.rename(tmp_path / "moved")
        bucket.write_text("not a directory")
        store.topic("orders").append(b"last")
        child.signal(signal.SIGTERM)
        assert child.wait() == 1
        assert "lacks the last commits" in " ".join("".join(child.complaints).split())


def test_the_loser_of_a_race_exits_with_an_error(tmp_path: Path) -> None:
    url = (tmp_path / "bucket").as_uri()
    path = tmp_path / "shop.klite"
    with kafkalite.connect(path) as store, command("backup", path, url, "--follow", "--interval", "20ms") as child:
        until(lambda: store.admin.stats().backup_lag_bytes == 0)
        with kafkalite.connect(restore(url, tmp_path / "new.klite").path) as new:
            new.topic("orders").append(b"new")
            Uploader(new, url, take_over=True).sync()
        store.topic("orders").append(b"old")
        assert child.wait() == 1
        assert "another uploader" in "".join(child.complaints)
    assert restored(url, tmp_path / "again") == [b"new"]


@contextlib.contextmanager
def echoing(status: int) -> Iterator[int]:
    """Run a server whose errors quote the request's credentials, as those of S3 do."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = f"<Error><Code>SignatureDoesNotMatch</Code><Request>{self.headers}</Request></Error>".encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


@pytest.mark.parametrize(("status", "error"), [(403, AuthenticationError), (400, BackupError)])
def test_errors_have_no_credentials(
    status: int, error: type[Exception], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with echoing(status) as port, kafkalite.connect(tmp_path / "shop.klite") as store:
        use_endpoint(monkeypatch, port)
        for call in (Uploader(store, "s3://b/shop").sync, lambda: restore("s3://b/shop", tmp_path / "new")):
            with pytest.raises(error, match="SignatureDoesNotMatch") as caught:
                call()
            assert caught.value.__context__ is None
            assert "hunter" not in "".join(traceback.format_exception(caught.value)).lower()
            assert "Signature=" not in str(caught.value)


def test_a_silent_bucket_delays_no_append_and_fills_no_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    errors: list[Exception] = []
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        kafkalite.connect(tmp_path / "shop", segment_bytes=1 << 19) as store,
    ):
        use_endpoint(monkeypatch, silent.getsockname()[1])
        uploader = Uploader(store, "s3://b/shop")
        orders = store.topic("orders", compression_type="uncompressed")

        def upload() -> None:
            with pytest.raises(BackupError) as caught:
                uploader.sync()
            errors.append(caught.value)

        thread = threading.Thread(target=upload)
        thread.start()
        silent.settimeout(procs.PATIENCE_S)
        with silent.accept()[0]:
            for _ in range(30):
                orders.append(bytes(100_000))
            orders.delete_records(orders.end_offsets())
            store.compact()
            assert store.admin.stats().segments <= 2
            assert store.admin.stats().backup_lag_bytes
            assert thread.is_alive()
            silent.close()
        thread.join()
    assert len(errors) == 1


def test_an_uploader_starts_while_the_bucket_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    use_endpoint(monkeypatch, reserve_port())
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        with Uploader(store, "s3://b/shop") as uploader:
            until(lambda: "will be tried again" in caplog.text)
            assert uploader.error is None
            assert store.admin.stats().backup_lag_bytes
            uploader.close(None)
        assert store.admin.stats().backup_lag_bytes is None  # the URL has never worked
    assert "hunter" not in caplog.text.lower()


@pytest.mark.full
@pytest.mark.needs("etcd")
def test_each_leader_continues_the_backup(tmp_path: Path) -> None:
    url = (tmp_path / "bucket").as_uri()
    values = []

    def lag(name: str) -> int | None:
        with kafkalite.connect(tmp_path / name, create=False, read_only=True) as store:
            return store.admin.stats().backup_lag_bytes

    with replicas(tmp_path, "--backup", url, "--backup-interval", "50ms") as hosts:
        for number in range(3):
            leader = hosts.leader()
            with kafkalite.connect(hosts.url) as store:
                values.append(b"%d" % number)
                store.topic("orders").append(values[-1])
            until(lambda leader=leader: {name: lag(name) for name in "abc"} == dict.fromkeys("abc") | {leader: 0})
            assert restored(url, tmp_path / f"restored-{number}") == values
            hosts.kill(leader)
            hosts.start()
    assert len(list((tmp_path / "bucket" / "generations").iterdir())) == 1
