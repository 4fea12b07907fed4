"""A client of etcd's JSON gateway: read, and compare-and-set.

etcd holds one record about a replicated store, and the position that was last known to be published. No data passes
through it.
"""

import base64
import contextlib
import http.client
import json
import os
import re
import ssl
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import SplitResult, urlsplit

from kafkalite.errors import ConfigError
from kafkalite.network.server.security.tls import Renewable, TlsProvider

TIMEOUT: Final = 1.0
DEFAULT_PORT: Final = 2379
PREFIX: Final = "kafkalite"

# Parts of etcd's error messages. Its own client also recognizes errors by their text, because they share their codes.
AUTHENTICATION_IS_OFF: Final = "authentication is not enabled"
NEEDS_LOGIN: Final = ("invalid auth token", "user name is empty", "revision of auth store is old")
"""The token has expired, authentication was turned on or off, or users or roles have changed."""
NO_SPACE: Final = "database space exceeded"
NO_SPACE_REMEDY: Final = (
    "run `etcdctl compaction`, `etcdctl defrag --cluster` and `etcdctl alarm disarm`, and start etcd with "
    "--auto-compaction-retention=1h"
)


class EtcdUnavailableError(Exception):
    """No member of etcd answered, or accepted the request. It may still take effect."""


class _RefusedError(Exception):
    """A member has responded with an error."""


class VersionedValue(NamedTuple):
    """A value and the revision at which it was written; None and 0 if the key does not exist."""

    value: Any
    revision: int


class _Connection:
    """A connection to one member of etcd. With a `user`, it logs in whenever etcd asks for that."""

    def __init__(self, url: SplitResult, tls: TlsProvider | None, user: tuple[str, str] | None) -> None:
        host = url.hostname or ""
        port = url.port or DEFAULT_PORT
        self._http = http.client.HTTPConnection(host, port, timeout=TIMEOUT)
        if url.scheme == "https":
            context = None if tls is None else tls()
            self._http = http.client.HTTPSConnection(host, port, timeout=TIMEOUT, context=context)
        self._user = user
        self._headers: dict[str, str] | None = None
        """The headers that authenticate a request; None before the first login."""

    def call(self, path: str, request: object) -> Any:
        """Send a request. If etcd refuses the token, it has done nothing, so the request is repeated with a new one."""
        if self._headers is None:
            self._log_in()
        try:
            return self._post(path, request)
        except _RefusedError as error:
            if self._user is None or not any(text in str(error) for text in NEEDS_LOGIN):
                raise
        self._log_in()
        return self._post(path, request)

    def metrics(self) -> dict[str, float]:
        """Return the member's Prometheus metrics that have no labels."""
        self._http.request("GET", "/metrics")
        samples = re.findall(r"^(\w+) (\S+)$", self._read_response(), re.MULTILINE)
        return {name: float(value) for name, value in samples}

    def close(self) -> None:
        """Close the socket."""
        self._http.close()

    def _log_in(self) -> None:
        """Get a token, unless there is no user, or etcd's authentication is off."""
        self._headers = {}
        if self._user is None:
            return

        name, password = self._user
        try:
            answer = self._post("auth/authenticate", {"name": name, "password": password})
        except _RefusedError as error:
            if AUTHENTICATION_IS_OFF not in str(error):
                raise
        else:
            self._headers = {"Authorization": answer["token"]}

    def _post(self, path: str, request: object) -> Any:
        self._http.request("POST", f"/v3/{path}", json.dumps(request), self._headers or {})
        return json.loads(self._read_response())

    def _read_response(self) -> str:
        response = self._http.getresponse()
        text = response.read().decode(errors="replace")
        if response.status == http.client.OK:
            return text

        with contextlib.suppress(ValueError, LookupError, TypeError):  # The response may be a proxy's.
            text = str(json.loads(text)["message"])
        if NO_SPACE in text:
            raise _RefusedError(f"{NO_SPACE}: {NO_SPACE_REMEDY}")
        raise _RefusedError(text[:200])


class Etcd:
    """An etcd client for one thread.

    `urls` are etcd's members. The path of a URL separates replicated stores that share one etcd. `user` is a name and a
    password, if etcd requires them.
    """

    def __init__(
        self, urls: Sequence[str], tls: TlsProvider | None = None, user: tuple[str, str] | None = None
    ) -> None:
        self._urls = list(map(parse_url, urls))
        self.prefix = self._urls[0].path.strip("/") or PREFIX
        """This store's keys begin with this, and a slash."""
        self._tls = tls
        self._user = user
        self._connections: dict[int, _Connection] = {}
        """By index in `_urls`."""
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
        return _base64(f"{self.prefix}/{name}")

    def call(self, path: str, request: object) -> Any:
        """Return the response of the first member that responds; raise `EtcdUnavailableError` if none does."""
        return self._ask_any_member(lambda connection: connection.call(path, request))

    def metrics(self) -> dict[str, float]:
        """Return the metrics of one member, by name. Raises as `call` does."""
        return self._ask_any_member(_Connection.metrics)

    def _ask_any_member[T](self, ask: Callable[[_Connection], T]) -> T:
        refusal = failure = ""
        for number in range(len(self._urls)):
            index = (self._last + number) % len(self._urls)
            try:
                if index not in self._connections:
                    self._connections[index] = _Connection(self._urls[index], self._tls, self._user)
                answer = ask(self._connections[index])
            except _RefusedError as error:
                refusal = f"etcd refused a request: {error}"
            except (OSError, http.client.HTTPException, LookupError, ValueError) as error:
                failure = f"etcd did not answer: {error}"
            else:
                self._last = index
                return answer

            if index in self._connections:
                self._connections.pop(index).close()
        raise EtcdUnavailableError(refusal or failure)

    def move(self, urls: Sequence[str]) -> None:
        """Reach the same etcd at these URLs from now on."""
        if (parsed := list(map(parse_url, urls))) != self._urls:
            self.close()
            self._urls = parsed

    def close(self) -> None:
        """Close all connections."""
        while self._connections:
            _, connection = self._connections.popitem()
            connection.close()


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
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # etcdctl accepts a CA without `keyUsage`, as OpenSSL makes it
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


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _versioned_value(answer: Any) -> VersionedValue:
    rows = answer.get("kvs")
    if not rows:
        return VersionedValue(None, 0)
    return VersionedValue(json.loads(base64.b64decode(rows[0]["value"])), int(rows[0]["mod_revision"]))
