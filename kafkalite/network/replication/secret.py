"""The shared secret: one PEM file, the same on all hosts, with a private key and two certificates for it.

The first certificate names the hosts' addresses. The second is the authority that signed it, so a certificate for other
addresses can be added later, and running hosts and clients accept it.

With TLS, both sides of a connection between hosts prove that they have the key. The hosts' etcd does the same with the
same file. Kafka clients verify the hosts with the certificates alone.
"""

import contextlib
import os
import re
import shutil
import ssl
import subprocess
import tempfile
from collections.abc import Iterable
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.errors import ConfigError
from kafkalite.network.server.security.tls import Renewable, server_context
from kafkalite.system import disk

DAYS: Final = 36_500
"""How long a certificate is valid: replication must not stop one day because nobody renewed it."""
BEGIN: Final = "-----BEGIN CERTIFICATE-----"
_CERTIFICATE: Final = re.compile(rf"{BEGIN}[^-]*-----END CERTIFICATE-----\s*")
_NEW_AUTHORITY: Final = (
    "req", "-x509",
    "-newkey", "ec",
    "-pkeyopt", "ec_paramgen_curve:P-256",
    "-nodes",
    "-days", str(DAYS),
    "-subj", "/CN=kafkalite authority",
    "-addext", "keyUsage=critical,keyCertSign",
    "-addext", "basicConstraints=critical,CA:TRUE,pathlen:0",
    "-addext", "subjectKeyIdentifier=hash",
)  # fmt: skip
_EXTENSIONS: Final = (
    "keyUsage=critical,digitalSignature\nbasicConstraints=critical,CA:FALSE\nauthorityKeyIdentifier=keyid:always\n"
)


class _Contexts(NamedTuple):
    for_clients: ssl.SSLContext
    """For Kafka clients, which need no certificate."""
    accepting: ssl.SSLContext
    """For connections from other hosts, which must have the secret."""
    connecting: ssl.SSLContext
    """For connections to other hosts."""


def _load_contexts(path: Path) -> _Contexts:
    accepting = server_context(path)
    accepting.load_verify_locations(path)
    accepting.verify_mode = ssl.CERT_REQUIRED
    accepting.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the same rules as `connecting` and etcd

    connecting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    connecting.check_hostname = False  # only the hosts have the key
    connecting.load_cert_chain(path)
    connecting.load_verify_locations(path)
    return _Contexts(server_context(path), accepting, connecting)


class Secret:
    """A secret that follows the renewals of its file. Raises `ConfigError` for an unusable one, and `OSError`."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = Path(path)
        if "-----" in str(path):
            raise ConfigError("--secret has the contents of a PEM file: pass its path instead")
        absolute_path = self.path.absolute()
        self._contexts = Renewable(partial(_load_contexts, absolute_path), [absolute_path])

    def for_clients(self) -> ssl.SSLContext:
        """Return the context for a connection from a Kafka client, which has no key."""
        return self._contexts.current().for_clients

    def accepting(self) -> ssl.SSLContext:
        """Return the context for a connection from another host."""
        return self._contexts.current().accepting

    def connecting(self) -> ssl.SSLContext:
        """Return the context for a connection to another host."""
        return self._contexts.current().connecting

    @property
    def certificate(self) -> str:
        """Return only the certificate, in PEM format. It is not secret."""
        return "".join(_CERTIFICATE.findall(self.path.read_text(encoding="ascii")))

    def is_valid_for(self, host: str) -> bool:
        """Return whether the certificate names this address, which etcd and Kafka clients check when they connect."""
        checking = ssl.create_default_context(cadata=self.certificate)
        checking.verify_flags = ssl.VERIFY_DEFAULT

        # A handshake in memory has OpenSSL compare the names, exactly as it does for a real client.
        to_client = ssl.MemoryBIO()
        to_server = ssl.MemoryBIO()
        client = checking.wrap_bio(to_client, to_server, server_hostname=host)
        server = self.for_clients().wrap_bio(to_server, to_client, server_side=True)
        try:
            for side in (client, server, client):
                with contextlib.suppress(ssl.SSLWantReadError):
                    side.do_handshake()
        except ssl.SSLCertVerificationError:
            return False
        return True


def make_secret(name: str, hosts: Iterable[str], source: Secret | None = None) -> Path:
    """Create a secret for hosts with these addresses, and a certificate file next to it; return the latter's path.

    With a `source`, the new secret has the same key and authority, so each of the two accepts the other. Only this user
    can read the secret.
    """
    path = Path(name)
    if disk.exists(path):
        raise ConfigError(f"{path} exists: copy it to the other hosts, or choose another name for the new secret")
    certificate = path.with_name(f"{path.stem}-certificate.pem")
    refuse_other_certificate(certificate)

    names = ",".join(sorted({f"{_kind(host)}:{host}" for host in hosts}))
    with tempfile.TemporaryDirectory(dir=path.parent) as directory:
        key = Path(directory, "key")
        authority = Path(directory, "authority")
        extensions = Path(directory, "extensions")
        if source is None:
            _openssl(path, *_NEW_AUTHORITY, "-keyout", str(key), "-out", str(authority))
        else:
            key.write_text(source.path.read_text(encoding="ascii").partition(BEGIN)[0], encoding="ascii")
            authority.write_text(BEGIN + source.certificate.rpartition(BEGIN)[2], encoding="ascii")

        extensions.write_text(f"subjectAltName={names}\n{_EXTENSIONS}", encoding="utf-8")
        request = _openssl(path, "req", "-new", "-key", str(key), "-subj", "/CN=kafkalite")
        signed = _openssl(
            path, "x509", "-req", "-sha256",
            "-CA", str(authority),
            "-CAkey", str(key),
            "-days", str(DAYS),
            "-set_serial", f"0x01{disk.random_bytes(8).hex()}",
            "-extfile", str(extensions),
            stdin=request,
        )  # fmt: skip

        key.chmod(0o600)
        with key.open("a", encoding="ascii") as file:
            file.write(signed + authority.read_text(encoding="ascii"))
        key.rename(path)

    certificate.unlink(missing_ok=True)  # it may be a link
    certificate.write_text(Secret(path).certificate, encoding="ascii")
    return certificate


def refuse_other_certificate(path: Path) -> None:
    """Raise `ConfigError` if a file that is about to be replaced has anything but the certificates of a secret."""
    if disk.is_symlink(path) or not disk.exists(path):
        return

    if disk.is_file(path):
        text = path.read_text(encoding="ascii", errors="replace").strip("\0")  # A power failure may leave zeros.
        with contextlib.suppress(ValueError):
            decoded = [ssl.PEM_cert_to_DER_cert(certificate) for certificate in _CERTIFICATE.findall(text)]
            if not _CERTIFICATE.sub("", text) and all(b"kafkalite" in certificate for certificate in decoded):
                return
    raise ConfigError(f"kafkalite needs the name {path} for a certificate, but did not write that file: move it away")


def _openssl(path: Path, *arguments: str, stdin: str = "") -> str:
    """Run one step of the creation of `path`, and return its output."""
    program = shutil.which("openssl")
    if program is None:
        raise ConfigError("`openssl`, which creates the secret, is not installed: install it, or use another machine")
    command = [program, *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)  # noqa: S603  (no shell)
    if done.returncode:
        raise ConfigError(f"openssl could not create {path}: {' '.join(done.stderr.split())}")
    return done.stdout


def _kind(host: str) -> str:
    """Return the type of an address in a certificate's subjectAltName."""
    try:
        ip_address(host)
    except ValueError:
        return "DNS"
    return "IP"
