"""A client of etcd's JSON gateway: read, and compare-and-set.

etcd holds one record about a replicated store, and the position that was last known to be published. No data passes
through it.
"""

import base64
import contextlib
import http.client
import json
import os
import ssl
from collections.abc import Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import SplitResult, urlsplit

from kafkalite.errors import ConfigError
from kafkalite.network.server.security.tls import Renewable, TlsProvider

TIMEOUT: Final = 1.0
DEFAULT_PORT: Final = 2379
PREFIX: Final = "kafkalite"


class EtcdUnavailableError(Exception):
    """No member of etcd answered. The request may still take effect."""


class VersionedValue(NamedTuple):
    """A value and the revision at which it was written; None and 0 if the key does not exist."""

    value: Any
    revision: int


class Etcd:
    """An etcd client for one thread.

    `urls` are etcd's members. The path of a URL separates replicated stores that share one etcd. `user` is a name and a
    password, if etcd requires them.
    """

    def __init__(
        self, urls: Sequence[str], tls: TlsProvider | None = None, user: tuple[str, str] | None = None
    ) -> None:
        self._urls = list(map(parse_url, urls))
        self._prefix = self._urls[0].path.strip("/") or PREFIX
        self._tls = tls
        self._user = user
        self._connections: dict[int, tuple[http.client.HTTPConnection, dict[str, str]]] = {}
        """Each connection, with its authentication headers."""
        self._last = 0
        """The member that answered last: it is tried first."""

    def get(self, *names: str) -> list[VersionedValue]:
        """Return the values as of one revision."""
        reads = [{"request_range": {"key": self._key(name)}} for name in names]
        answer = self.call("kv/txn", {"success": reads})
        return [_versioned_value(response["response_range"]) for response in answer["responses"]]

    def put(self, name: str, value: object) -> None:
        """Write a value unconditionally."""
        self.call("kv/put", {"key": self._key(name), "value": _base64(json.dumps(value))})

    def replace(self, name: str, expected: VersionedValue, value: object) -> tuple[bool, VersionedValue]:
        """Write a value if the current one is `expected`. Return whether it is now stored, and the current value.

        The value must be unique, so that an earlier request that succeeded without a response can be recognized.
        Revisions alone prove nothing, because they restart if etcd loses its data.
        """
        key = self._key(name)
        compared: list[dict[str, Any]] = [{"key": key, "target": "MOD", "mod_revision": expected.revision}]
        if expected.revision:
            compared.append({"key": key, "target": "VALUE", "value": _base64(json.dumps(expected.value))})
        put = {"request_put": {"key": key, "value": _base64(json.dumps(value))}}
        get = {"request_range": {"key": key}}

        answer = self.call("kv/txn", {"compare": compared, "success": [put], "failure": [get]})
        if answer.get("succeeded"):
            return True, VersionedValue(value, int(answer["header"]["revision"]))
        current = _versioned_value(answer["responses"][0]["response_range"])
        return current.value == value, current

    def _key(self, name: str) -> str:
        return _base64(f"{self._prefix}/{name}")

    def call(self, path: str, request: object) -> Any:
        """Return the response of the first member that responds; raise `EtcdUnavailableError` if none does."""
        reason: object = None
        for number in range(len(self._urls)):
            index = (self._last + number) % len(self._urls)
            try:
                if index not in self._connections:
                    self._connect(index)
                answer = _post(*self._connections[index], path, request)
                self._last = index
            except (OSError, http.client.HTTPException, LookupError, ValueError) as error:
                reason = error
                if index in self._connections:
                    connection, _ = self._connections.pop(index)
                    connection.close()
            else:
                return answer
        raise EtcdUnavailableError(f"etcd did not answer: {reason}")

    def move(self, urls: Sequence[str]) -> None:
        """Reach the same etcd at these URLs from now on."""
        if (parsed := list(map(parse_url, urls))) != self._urls:
            self.close()
            self._urls = parsed

    def close(self) -> None:
        """Close all connections."""
        while self._connections:
            _, (connection, _) = self._connections.popitem()
            connection.close()

    def _connect(self, index: int) -> None:
        """Add a connection to the member at `_urls[index]`, and log in if there is a user."""
        url = self._urls[index]
        host = url.hostname or ""
        port = url.port or DEFAULT_PORT
        connection = http.client.HTTPConnection(host, port, timeout=TIMEOUT)
        if url.scheme == "https":
            context = None if self._tls is None else self._tls()
            connection = http.client.HTTPSConnection(host, port, timeout=TIMEOUT, context=context)

        # It is stored before the login, so that `call` closes it if that fails.
        self._connections[index] = connection, {}
        if self._user is not None:
            name, password = self._user
            answer = _post(connection, {}, "auth/authenticate", {"name": name, "password": password})
            self._connections[index] = connection, {"Authorization": answer["token"]}


def parse_url(url: str) -> SplitResult:
    """Parse an `--etcd` URL. Raises `ConfigError`, which does not quote it: it may contain a password."""
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        has_address = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
        if has_address and "@" not in url and "?" not in url:
            return parts
    raise ConfigError(
        "--etcd is not valid: pass a URL such as http://10.0.0.1:2379, and set a user and a password in ETCDCTL_USER"
    )


def existing_etcd(urls: Sequence[str]) -> Etcd:
    """Return a client for an external etcd, configured by the same environment variables as `etcdctl`."""
    ca = os.environ.get("ETCDCTL_CACERT")
    certificate = os.environ.get("ETCDCTL_CERT")
    key = os.environ.get("ETCDCTL_KEY")

    def load() -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=ca)
        if certificate:
            context.load_cert_chain(certificate, key)
        return context

    try:
        tls = Renewable(load, filter(None, (ca, certificate, key))).current
    except OSError as error:
        ca, certificate, key = map(_without_pem_text, (ca, certificate, key))
        raise ConfigError(
            f"ETCDCTL_CACERT={ca}, ETCDCTL_CERT={certificate} and ETCDCTL_KEY={key} do not work: {error.strerror}. Set "
            "them to the paths of existing PEM files"
        ) from None

    name, _, password = os.environ.get("ETCDCTL_USER", "").partition(":")
    if not name:
        return Etcd(urls, tls)
    return Etcd(urls, tls, (name, password or os.environ.get("ETCDCTL_PASSWORD", "")))


def _without_pem_text(path: str | None) -> str | None:
    """Return a variable's value for an error message. It may hold a private key in place of a path."""
    return None if path is None else path.partition("-----")[0]


def _post(connection: http.client.HTTPConnection, headers: dict[str, str], path: str, request: object) -> Any:
    connection.request("POST", f"/v3/{path}", json.dumps(request), headers)
    response = connection.getresponse()
    data = response.read()
    if response.status != http.client.OK:
        raise ConnectionError(data[:200].decode(errors="replace"))
    return json.loads(data)


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _versioned_value(answer: Any) -> VersionedValue:
    rows = answer.get("kvs")
    if not rows:
        return VersionedValue(None, 0)
    return VersionedValue(json.loads(base64.b64decode(rows[0]["value"])), int(rows[0]["mod_revision"]))
