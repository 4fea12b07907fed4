"""The client of an external etcd: logins, tokens and certificates."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kafkalite.network.replication import etcd as etcd_module
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError, existing_etcd
from tests.integration.network.replication.kit import (
    Hosts,
    enable_authentication,
    needs_etcd,
    running_etcd,
    wait_for_etcd,
)
from tests.kit.manual_clock import until

pytestmark = [needs_etcd, pytest.mark.full]


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd hashes passwords slowly, and these tests allow no request to fail."""
    monkeypatch.setattr(etcd_module, "TIMEOUT", 60.0)


@pytest.fixture
def root(etcd: str) -> Iterator[Etcd]:
    with closing(Etcd([etcd], user=("root", "root"))) as client:
        wait_for_etcd(client)
        yield client


def openssl(directory: Path, arguments: str) -> None:
    subprocess.run(["openssl", *arguments.split()], cwd=directory, check=True, capture_output=True)


def test_hosts_with_a_user_elect_a_leader_while_authentication_is_off(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ETCDCTL_USER", "kafkalite:a long password")

    hosts.start("abc")

    until(lambda: not hosts.problems())


def test_no_request_fails_when_authentication_is_turned_on_and_off(etcd: str, root: Etcd) -> None:
    with closing(Etcd([f"{etcd}/shop"], user=("host", "host"))) as client:
        client.put("x", "before")

        enable_authentication(root)
        assert client.get("x")[0].value == "before"

        root.call("auth/disable", {})
        assert client.get("x")[0].value == "before"


@pytest.mark.needs("openssl")
@pytest.mark.parametrize("kind", ["simple", "jwt"])
def test_no_request_fails_after_the_token_has_expired(tmp_path: Path, kind: str) -> None:
    openssl(tmp_path, "genrsa -out key.pem 2048")
    openssl(tmp_path, "rsa -in key.pem -pubout -out public.pem")
    jwt = f"--auth-token=jwt,pub-key={tmp_path}/public.pem,priv-key={tmp_path}/key.pem,sign-method=RS256,ttl=2s"
    option = jwt if kind == "jwt" else "--auth-token-ttl=2"

    with running_etcd(tmp_path, option) as url, closing(Etcd([url], user=("root", "root"))) as client:
        wait_for_etcd(client)
        enable_authentication(client)
        (missing,) = client.get("x")
        first_token = client._connections[0]._headers

        time.sleep(4)  # Any use would extend a simple token, so its end cannot be polled for.
        is_written, _ = client.replace("x", missing, 1)

        assert is_written
        assert client._connections[0]._headers != first_token


def test_a_wrong_password_is_reported_as_a_refusal(etcd: str, root: Etcd) -> None:
    enable_authentication(root)

    client = Etcd([etcd], user=("host", "wrong"))

    with closing(client), pytest.raises(EtcdUnavailableError, match=r"refused.*password"):
        client.get("x")


@pytest.mark.needs("openssl")
def test_an_authority_without_key_usage_is_accepted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for name in ("ca", "other"):
        openssl(tmp_path, f"req -x509 {new_key} -subj /CN={name} -keyout {name}.key -out {name}.pem")
    openssl(tmp_path, f"req {new_key} -subj /CN=etcd -keyout etcd.key -out etcd.csr")
    (tmp_path / "names").write_text("subjectAltName=IP:127.0.0.1")
    openssl(tmp_path, "x509 -req -in etcd.csr -CA ca.pem -CAkey ca.key -set_serial 1 -extfile names -out etcd.pem")
    options = f"--cert-file={tmp_path}/etcd.pem", f"--key-file={tmp_path}/etcd.key"

    with running_etcd(tmp_path, *options, scheme="https") as url:
        monkeypatch.setenv("ETCDCTL_CACERT", str(tmp_path / "ca.pem"))
        with closing(existing_etcd([url])) as client:
            wait_for_etcd(client)

        monkeypatch.setenv("ETCDCTL_CACERT", str(tmp_path / "other.pem"))
        with closing(existing_etcd([url])) as client, pytest.raises(EtcdUnavailableError, match="VERIFY_FAILED"):
            client.get("x")
