"""kafkalite's own connection trusts the same certificates as librdkafka."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import AuthenticationError

pytestmark = pytest.mark.needs("openssl")

CONFIGURATION = """[req]
distinguished_name=names
[names]
[ca]
basicConstraints=critical,CA:true
[server]
subjectAltName=IP:127.0.0.1
"""
NEW = "req -config openssl.cnf -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
COMMANDS = (
    f"{NEW} -x509 -extensions ca -subj /CN=ca -keyout ca.key -out ca.pem",
    f"{NEW} -x509 -extensions ca -subj /CN=other -keyout other.key -out other.pem",
    f"{NEW} -subj /CN=server -keyout server.key -out server.csr",
    "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -extfile openssl.cnf -extensions server -out server.pem",
)


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    """A server whose CA has no keyUsage, like one from a plain `openssl req -x509`."""
    (tmp_path / "openssl.cnf").write_text(CONFIGURATION)
    for command in COMMANDS:
        subprocess.run(["openssl", *command.split()], cwd=tmp_path, check=True, capture_output=True)

    with kafkalite.connect(":memory:") as store:
        store.topic("status", key_index=True).append(b"paid", key=b"order-1")
        with kafkalite.serve(
            store, port=0, tls_cert=tmp_path / "server.pem", tls_key=tmp_path / "server.key"
        ) as server:
            yield f"kafka://{server.bootstrap}"


def trusting(ca: Path) -> dict[str, str]:
    return {"security.protocol": "SSL", "ssl.ca.location": str(ca)}


def test_a_ca_without_key_usage_is_trusted(url: str, tmp_path: Path) -> None:
    with kafkalite.connect(url, config=trusting(tmp_path / "ca.pem")) as store:
        assert store.topic("status").get(b"order-1").value == b"paid"


def test_a_server_of_another_ca_is_refused(url: str, tmp_path: Path) -> None:
    with pytest.raises(AuthenticationError, match="certificate"):
        kafkalite.connect(url, config=trusting(tmp_path / "other.pem"))
