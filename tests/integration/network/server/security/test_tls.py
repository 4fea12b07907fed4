"""Integration tests that extend `tests/unit/network/server/security/test_tls.py`."""

import ssl
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme

from kafkalite.errors import ConfigError
from kafkalite.network.server.security.tls import server_context
from tests.unit.network.server.security.kit import issue

__all__ = ["issue"]  # fixtures


def test_a_certificate_may_be_self_signed(tmp_path: Path, issue: Callable[..., Path]) -> None:
    """As the guide has users make it."""
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    command += ["-days", "30", "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    certificate = tmp_path / "cert.pem"
    key = tmp_path / "key.pem"
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    assert server_context(certificate, key).minimum_version == ssl.TLSVersion.TLSv1_2
    with pytest.raises(ConfigError, match=r"other\.pem' does not belong"):
        server_context(certificate, issue("other.pem", key_type=trustme.KeyType.RSA))
    locked = tmp_path / "locked.pem"
    subprocess.run(["openssl", "pkey", "-in", key, "-aes256", "-passout", "pass:x", "-out", locked], check=True)
    with pytest.raises(ConfigError, match=r"locked\.pem' is encrypted.*openssl pkey"):
        server_context(certificate, locked)
