"""The shared secret: one PEM file, the same on all hosts, with a private key and its certificate.

With TLS, both sides of a connection between hosts prove that they have the key, and accept only this certificate. The
hosts' etcd does the same with the same file. Kafka clients verify the hosts with the certificate alone.
"""

import contextlib
import os
import shutil
import ssl
import subprocess
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from kafkalite.errors import ConfigError
from kafkalite.server.tls import server_context
from kafkalite.system import disk

DAYS: Final = 36_500
"""How long a certificate is valid: replication must not stop one day because nobody renewed it."""
BEGIN: Final = "-----BEGIN CERTIFICATE-----"


class Secret:
    """A secret that was read from its file. Raises `ConfigError` for an unusable one, and `OSError`."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = Path(path)
        self.for_clients = server_context(path)
        """TLS for Kafka clients, who have no key."""
        self.accepting = server_context(path)
        self.accepting.load_verify_locations(path)
        self.accepting.verify_mode = ssl.CERT_REQUIRED
        self.connecting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.connecting.check_hostname = False  # only the hosts have the key
        self.connecting.load_cert_chain(path)
        self.connecting.load_verify_locations(path)

    @property
    def certificate(self) -> str:
        """Return only the certificate, in PEM format. It is not secret."""
        return BEGIN + self.path.read_text(encoding="ascii").partition(BEGIN)[2]

    def is_valid_for(self, host: str) -> bool:
        """Return whether the certificate names this address, which etcd and Kafka clients check when they connect."""
        checking = ssl.create_default_context(cadata=self.certificate)
        checking.verify_flags = ssl.VERIFY_DEFAULT
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = checking.wrap_bio(to_client, to_server, server_hostname=host)
        server = self.for_clients.wrap_bio(to_server, to_client, server_side=True)
        try:
            for side in (client, server, client):
                with contextlib.suppress(ssl.SSLWantReadError):
                    side.do_handshake()
        except ssl.SSLCertVerificationError:
            return False
        return True


def make_secret(name: str, hosts: Iterable[str]) -> Path:
    """Create a secret for hosts with these addresses, and a certificate file next to it; return the latter's path.

    openssl creates the secret so that only this user can read it.
    """
    path = Path(name)
    if path.exists():
        raise ConfigError(f"{path} exists: copy it to the other hosts, or choose another name for the new secret")
    program = shutil.which("openssl")
    if program is None:
        raise ConfigError("`openssl`, which creates the secret, is not installed: install it, or use another machine")
    names = ",".join(sorted({f"{_kind(host)}:{host}" for host in hosts}))
    command = [
        program, "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", str(DAYS),
        "-subj", "/CN=kafkalite", "-addext", f"subjectAltName={names}", "-addext", "keyUsage=critical,digitalSignature",
        "-addext", "basicConstraints=critical,CA:FALSE", "-keyout", str(path), "-out", str(path),
    ]  # fmt: skip
    done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603  (the user's own hosts)
    if done.returncode:
        disk.unlink(path)
        raise ConfigError(f"openssl could not create {path}: {' '.join(done.stderr.split())}")
    certificate = path.with_name(f"{path.stem}-certificate.pem")
    certificate.write_text(Secret(path).certificate, encoding="ascii")
    return certificate


def _kind(host: str) -> str:
    try:
        ip_address(host)
    except ValueError:
        return "DNS"
    return "IP"
