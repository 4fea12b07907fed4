"""A host's arguments may contain secrets, and the files next to its store may be links."""

import shutil
from pathlib import Path

import pytest

from kafkalite.errors import ConfigError, StoreLocationError
from kafkalite.network.replication.etcd import existing_etcd
from kafkalite.network.replication.etcd_process import EtcdProcess
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.secret import BEGIN, Secret, make_secret
from tests.conftest import OpenStore
from tests.kit.ports import reserve_host_ports
from tests.kit.table import for_each
from tests.unit.network.replication.kit import transfer

KEY = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----\n"


@for_each(["https://root:hunter2@host:2379", "root:hunter2@host", "http://root:hunter2/@host", "http://h/?t=hunter2"])
def test_a_password_in_an_etcd_url_is_refused_and_not_quoted(url: str) -> None:
    with pytest.raises(ConfigError, match="ETCDCTL_USER") as caught:
        existing_etcd([url])
    assert "hunter2" not in str(caught.value)


def test_a_key_instead_of_its_path_is_not_quoted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_CERT", KEY)
    for use in (lambda: Secret(KEY), lambda: existing_etcd(["https://host"])):
        with pytest.raises(ConfigError, match="path") as caught:
            use()
        assert "hunter2" not in str(caught.value)


def test_the_certificate_never_includes_the_key(tmp_path: Path) -> None:
    secret = Secret.__new__(Secret)
    certificate = f"{BEGIN}\nAA==\n-----END CERTIFICATE-----\n"
    secret.path = tmp_path / "cluster.pem"
    secret.path.write_text(certificate + KEY + certificate)
    assert secret.certificate == 2 * certificate


@pytest.mark.parametrize("name", ["", "etcd.log", "data/member"])
def test_etcd_is_not_started_on_a_link(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr(shutil, "which", str)
    link = tmp_path / "store-etcd" / name
    link.parent.mkdir(parents=True, exist_ok=True)
    link.symlink_to(tmp_path)
    members = parse_peers(f"a=127.0.0.1:{reserve_host_ports()}")
    with pytest.raises(StoreLocationError, match="link"):
        EtcdProcess(tmp_path / "store-etcd", "a", members, bool)


def test_a_copy_is_not_received_through_a_link(tmp_path: Path, open_store: OpenStore) -> None:
    (other := tmp_path / "other").mkdir()
    (other / "file").touch()
    for name in ("b-received", "b-replaced"):
        (tmp_path / name).symlink_to(other)
    transfer(open_store(tmp_path / "a"), tmp_path / "b")
    assert [entry.name for entry in other.iterdir()] == ["file"]
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["a", "b", "other"]


@pytest.mark.parametrize("text", ["my notes", f"{BEGIN}\nAA==\n-----END CERTIFICATE-----\n"], ids=["text", "other"])
def test_a_new_secret_does_not_replace_a_users_certificate(tmp_path: Path, text: str) -> None:
    certificate = tmp_path / "cluster-certificate.pem"
    certificate.write_text(text)

    with pytest.raises(ConfigError, match=certificate.name):
        make_secret(str(tmp_path / "cluster.pem"), ["127.0.0.1"])

    assert list(tmp_path.iterdir()) == [certificate]
    assert certificate.read_text() == text
