"""TLS: the server's certificate and its key, verified before any client connects, and again when they are renewed.

Whoever uses TLS for long holds a `TlsProvider` and not a context, and calls it for each new connection. Connections
that are open keep the context with which they began.
"""

import os
import ssl
import threading
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from kafkalite.config import refuse_pem
from kafkalite.errors import ConfigError
from kafkalite.runtime.log import log
from kafkalite.system.clock import Deadline

MISMATCHES: Final = {"KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"}
"""OpenSSL's errors for a key that does not belong to the certificate. The last one means a key of another kind."""
RETRY_SECONDS: Final = 1.0
"""How often files that were refused are tried again. A certificate can become valid without changing."""

StrPath = str | os.PathLike[str]
TlsProvider = Callable[[], ssl.SSLContext]
"""Returns the context for a new connection."""


class Renewable[T]:
    """What `load` has made of some PEM files, the last time that they were valid. It is thread-safe.

    The files are compared by their contents, which costs far less than a handshake. That detects a rename, a write in
    place and a swapped symbolic link alike, whatever happens to the modification times.
    """

    def __init__(self, load: Callable[[], T], paths: Iterable[StrPath]) -> None:
        """Raises the `ConfigError` or `OSError` of `load`."""
        self._load = load
        self._paths = list(dict.fromkeys(map(Path, paths)))
        self._lock = threading.Lock()
        self._refused_contents: list[bytes | None] | None = None
        self._next_retry = Deadline(0)

        # The contents are always read before `load`, so that the next call notices a change in between.
        self._loaded_contents = self._read()
        self._loaded = load()

    def current(self) -> T:
        """Load the files if they have changed. If they are not valid, log that once, and return the previous result."""
        with self._lock:
            contents = self._read()
            if contents == self._loaded_contents:
                self._refused_contents = None
            elif contents != self._refused_contents or self._next_retry.passed():
                self._reload(contents)
            return self._loaded

    def _reload(self, contents: list[bytes | None]) -> None:
        names = " and ".join(map(str, self._paths))
        try:
            self._loaded = self._load()
        except (ConfigError, OSError) as error:
            if contents != self._refused_contents:
                log().warning("the previous certificate stays in use until %s can be loaded: %s", names, str(error))
            self._refused_contents = contents
            self._next_retry = Deadline(RETRY_SECONDS)
        else:
            self._loaded_contents = contents
            self._refused_contents = None
            log().info("loaded the renewed certificate from %s", names)

    def _read(self) -> list[bytes | None]:
        """Return the contents of each file, or None for one that cannot be read. `load` reports why."""
        contents: list[bytes | None] = []
        for path in self._paths:
            try:
                contents.append(path.read_bytes())
            except OSError:
                contents.append(None)
        return contents


def server_tls(certificate: StrPath, key: StrPath | None = None) -> TlsProvider:
    """Return a provider of the `server_context` of these files, which follows their renewals. Raises as that does."""
    # The process may change its directory later. Links are not resolved, because a renewal may point them elsewhere.
    certificate = Path(certificate).absolute()
    key = certificate if key is None else Path(key).absolute()
    return Renewable(partial(server_context, certificate, key), [certificate, key]).current


def server_context(certificate: StrPath, key: StrPath | None = None) -> ssl.SSLContext:
    """Return the server's TLS context: TLS 1.2 and later, with Python's recommended defaults.

    `certificate` is a PEM file: the server's certificate, followed by any intermediate certificates. `key` is the
    PEM file of its private key, unless that is in the same file. Raises `ConfigError` for files that no client would
    accept, such as an expired certificate, and `OSError` for unreadable files.
    """
    if key is None:
        key = certificate
    for name, path in (("tls_cert", certificate), ("tls_key", key)):
        refuse_pem(name, path)
        Path(path).open("rb").close()  # An error from `open` names the file, unlike one from `ssl`.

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
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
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
