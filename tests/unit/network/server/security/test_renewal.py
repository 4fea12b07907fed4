"""Every listener serves a renewed certificate without a restart, and the previous one while the files are invalid."""

import contextlib
import itertools
import logging
import socket
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from prometheus_client import CollectorRegistry

import kafkalite
from kafkalite.metrics import StoreCollector
from kafkalite.network.replication.connection import accept, connect
from kafkalite.network.replication.secret import Secret
from kafkalite.network.server.http.metrics_server import serve_metrics
from kafkalite.network.server.http.monitoring_port import MonitoringPort
from kafkalite.network.server.http.server_watch import ServerWatch
from kafkalite.network.server.security import tls
from kafkalite.registry import Registry
from tests.unit.network.server.security.kit import CA

PATIENCE = 60


class Pair(NamedTuple):
    """A certificate and its key, in PEM format."""

    certificate: bytes
    key: bytes

    @property
    def der(self) -> bytes:
        return ssl.PEM_cert_to_DER_cert(self.certificate.decode())


def issue(**dates: Any) -> Pair:
    issued = CA.issue_cert("localhost", **dates)
    return Pair(issued.cert_chain_pems[0].bytes(), issued.private_key_pem.bytes())


def overwrite(directory: Path, pair: Pair) -> None:
    (directory / "cert.pem").write_bytes(pair.certificate)
    (directory / "key.pem").write_bytes(pair.key)


def rename(directory: Path, pair: Pair) -> None:
    for name, contents in (("cert.pem", pair.certificate), ("key.pem", pair.key)):
        (directory / "new").write_bytes(contents)
        (directory / "new").replace(directory / name)


VERSIONS = itertools.count()


def swap_link(directory: Path, pair: Pair) -> None:
    """Update the files as Kubernetes updates the volume of a secret."""
    version = directory / f"..{next(VERSIONS)}"
    version.mkdir()
    overwrite(version, pair)
    (directory / "..new").symlink_to(version.name)
    (directory / "..new").replace(directory / "..data")
    for name in ("cert.pem", "key.pem"):
        if not (directory / name).is_symlink():
            (directory / name).symlink_to(f"..data/{name}")


@contextlib.contextmanager
def listening(kind: str, certificate: Path, key: Path) -> Iterator[int]:
    """Run a listener, and provide its port."""
    with kafkalite.connect(":memory:") as store:
        server: Any
        if kind == "kafka":
            server = kafkalite.serve(store, port=0, tls_cert=certificate, tls_key=key)
        elif kind == "registry":
            server = Registry(store, port=0, tls_cert=certificate, tls_key=key)
        elif kind == "metrics":
            server = serve_metrics(store, CollectorRegistry(), ("127.0.0.1", 0), certificate, key)
        else:
            server = MonitoringPort(
                ("127.0.0.1", 0), tls.server_tls(certificate, key), ServerWatch().state, StoreCollector, frozenset()
            )
        with contextlib.closing(server):
            yield server.port


def served(port: int) -> bytes:
    return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(("127.0.0.1", port), timeout=PATIENCE))


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize("kind", ["kafka", "registry", "metrics", "monitoring"])
def test_every_listener_serves_a_renewed_certificate(tmp_path: Path, kind: str) -> None:
    old = issue()
    new = issue()
    overwrite(tmp_path, old)
    with listening(kind, tmp_path / "cert.pem", tmp_path / "key.pem") as port:
        assert served(port) == old.der

        rename(tmp_path, Pair(new.certificate, old.key))
        assert served(port) == old.der

        rename(tmp_path, new)
        assert served(port) == new.der


@pytest.mark.parametrize("install", [overwrite, rename, pytest.param(swap_link, marks=pytest.mark.needs("modes"))])
def test_every_way_to_replace_the_files_is_noticed(
    tmp_path: Path, install: Callable[[Path, Pair], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    install(tmp_path, issue())
    monkeypatch.chdir(tmp_path)
    with listening("kafka", Path("cert.pem"), Path("key.pem")) as port:
        monkeypatch.chdir(tmp_path.parent)
        for renewed in (issue(), issue()):
            install(tmp_path, renewed)
            assert served(port) == renewed.der


@pytest.mark.parametrize("defect", ["missing", "empty", "truncated", "another key", "expired"])
def test_invalid_files_are_logged_once_and_not_used(
    tmp_path: Path, defect: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "RETRY_SECONDS", 0)
    old = issue()
    new = issue()
    invalid = {
        "missing": new,
        "empty": Pair(b"", b""),
        "truncated": Pair(new.certificate[:200], new.key),
        "another key": Pair(old.certificate, new.key),
        "expired": issue(not_before=datetime(2000, 1, 1, tzinfo=UTC), not_after=datetime(2001, 1, 1, tzinfo=UTC)),
    }
    overwrite(tmp_path, old)
    with listening("kafka", tmp_path / "cert.pem", tmp_path / "key.pem") as port:
        overwrite(tmp_path, invalid[defect])
        if defect == "missing":
            (tmp_path / "key.pem").unlink()

        assert [served(port) for _ in range(3)] == [old.der] * 3
        (warning,) = warnings_in(caplog)
        assert "previous certificate" in warning

        overwrite(tmp_path, new)
        assert served(port) == new.der


@pytest.mark.parametrize(("retry_seconds", "expected"), [(0, "new"), (3600, "old")])
def test_refused_files_are_tried_again_after_a_while(
    tmp_path: Path, retry_seconds: int, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "RETRY_SECONDS", retry_seconds)
    outcomes: list[str | OSError] = ["old", PermissionError("not yet"), "new"]

    def load() -> str:
        outcome = outcomes.pop(0)
        if isinstance(outcome, OSError):
            raise outcome
        return outcome

    renewable = tls.Renewable(load, [tmp_path / "cert.pem"])
    assert renewable.current() == "old"

    (tmp_path / "cert.pem").touch()
    assert renewable.current() == "old"
    assert renewable.current() == expected


def exchange(secret: Secret) -> list[bytes]:
    """Connect two hosts, and return the certificate that each of them has received."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        connecting = thread.submit(connect, listener.getsockname(), PATIENCE, secret)
        connections: list[Any] = [accept(listener.accept()[0], PATIENCE, secret), connecting.result()]
    certificates = [connection.socket.getpeercert(binary_form=True) for connection in connections]
    for connection in connections:
        connection.close()
    return certificates


def test_both_sides_of_replication_use_a_renewed_secret(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    old = issue()
    new = issue()
    path = tmp_path / "cluster.pem"
    path.write_bytes(old.key + old.certificate + CA.cert_pem.bytes())
    secret = Secret(path)

    path.write_bytes(new.key)
    assert exchange(secret) == [old.der, old.der]
    assert len(warnings_in(caplog)) == 1

    path.write_bytes(new.key + new.certificate + CA.cert_pem.bytes())
    assert exchange(secret) == [new.der, new.der]
