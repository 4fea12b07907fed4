"""TLS: the server's certificate and its key, verified before any client connects."""

import os
import ssl
from pathlib import Path
from typing import Final, NoReturn

from kafkalite.config import refuse_pem
from kafkalite.errors import ConfigError

MISMATCHES: Final = {"KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"}
"""OpenSSL's errors for a key that does not belong to the certificate. The last one means a key of another kind."""
StrPath = str | os.PathLike[str]


def server_context(certificate: StrPath, key: StrPath | None = None) -> ssl.SSLContext:
    """Return the server's TLS context: TLS 1.2 and later, with Python's recommended defaults.

    `certificate` is a PEM file: the server's certificate, followed by any intermediate certificates. `key` is the
    PEM file of its private key, unless that is in the same file. Raises `ConfigError` for files that no client would
    accept, such as an expired certificate, and `OSError` for unreadable files.
    """
    key = certificate if key is None else key
    for name, path in (("tls_cert", certificate), ("tls_key", key)):
        refuse_pem(name, path)
        Path(path).open("rb").close()  # its error names the file; that of ssl does not
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)  # Debian's Python sets none
    try:
        context.load_cert_chain(certificate, key, password=lambda: _refuse_encrypted(key))
    except ssl.SSLError as error:
        if error.reason in MISMATCHES:
            raise ConfigError(
                f"the key in {os.fspath(key)!r} does not belong to the certificate in {os.fspath(certificate)!r}: use "
                "the key with which the certificate was requested"
            ) from None
        reason = error.reason.replace("_", " ").lower() if error.reason else "they are not in PEM"
        raise ConfigError(
            f"the certificate in {os.fspath(certificate)!r} and the key in {os.fspath(key)!r} cannot be used: {reason}."
            " Use PEM files, which have the lines BEGIN CERTIFICATE and BEGIN PRIVATE KEY"
        ) from None
    _check(context, certificate)
    return context


def _refuse_encrypted(key: StrPath) -> NoReturn:
    """Refuse a key with a password, which OpenSSL would ask for on the terminal."""
    raise ConfigError(
        f"the key in {os.fspath(key)!r} is encrypted: write it without a password, with `openssl pkey -in … -out …`, "
        "into a file that only the server's user may read"
    )


def _check(context: ssl.SSLContext, certificate: StrPath) -> None:
    """Have an in-memory client that trusts this certificate verify it; raises `ConfigError`."""
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.check_hostname = False
    trusting.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    trusting.load_verify_locations(certificate)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = trusting.wrap_bio(to_client, to_server)
    server = context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLCertVerificationError as error:
            raise ConfigError(
                f"clients would refuse the certificate in {os.fspath(certificate)!r}: {error.verify_message}; use one "
                "that is valid now and meant for servers"
            ) from None
