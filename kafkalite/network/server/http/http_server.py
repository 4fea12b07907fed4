"""The HTTP server of the schema registry and the metrics port: access control, and limits for peers.

Once the store has a user, every request needs HTTP Basic authentication. Requests from web pages are refused, because a
local user's browser could reach a port that requires no password.

Each connection has a thread. At the connection limit, a new one replaces the oldest that never had a request accepted,
or else the longest idle one. Passwords are hashed one at a time, and a correct one is cached until the catalog changes.
"""

import base64
import contextlib
import hmac
import socket
import threading
from collections.abc import Callable, Iterator
from http.client import LineTooLong
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from typing import Any, Final, NamedTuple

from kafkalite.errors import ConfigError, KafkaliteError
from kafkalite.model import AclOperation, ResourceType
from kafkalite.network.server.http.gate import Gate
from kafkalite.network.server.limits import descriptors
from kafkalite.network.server.security.authentication import ANONYMOUS
from kafkalite.network.server.security.authorizer import ClientIdentity
from kafkalite.network.server.security.tls import TlsProvider
from kafkalite.network.server.server import WILDCARD_LOOPBACKS, listen
from kafkalite.runtime.log import log, rarely
from kafkalite.system import disk, network

MAX_CONNECTIONS: Final = 256
CLOSING_CONNECTIONS: Final = 16
"""Additional connections that were replaced, but whose threads have not exited yet."""
MAX_HEADER_BYTES: Final = 64 * 1024
MAX_BODY_BYTES: Final = 1 << 20
MAX_SKIPPED_BYTES: Final = 16 << 20
"""A refused body up to this size is read, so that the client gets the error and not a reset."""
MAX_PASSWORDS: Final = 1000
IDLE_SECONDS: Final = 60
POLL_SECONDS: Final = 0.05
TEXT: Final = "text/plain; charset=utf-8"
LOCAL_NAMES: Final = (".localhost", ".local", ".internal")
"""Suffixes that cannot be registered on the internet. Containers reach their host as host.docker.internal."""


class HttpError(Exception):
    """A request is refused with this status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Response(NamedTuple):
    """An HTTP response."""

    status: int
    content_type: str
    body: bytes


class HttpAccess(NamedTuple):
    """Who may connect. The fields match the arguments of `kafkalite.serve`."""

    tls: TlsProvider | None
    insecure: bool
    gate: Gate | None
    """None if there are no users or ACLs to apply."""


class HttpServer(ThreadingHTTPServer):
    """A running server. Raises `ConfigError`, and `OSError` if the address is in use."""

    daemon_threads = True

    def __init__(self, address: tuple[str, int], handler: "type[Handler]", access: HttpAccess) -> None:
        self.gate = access.gate
        has_tls = access.tls is not None
        has_users = self.gate is not None and self.gate.requires_login()
        listening = listen(*address, has_tls=has_tls, has_users=has_users, insecure=access.insecure)
        self.host, self.port = listening.getsockname()[:2]
        self.is_private = has_tls or ip_address(self.host).is_loopback
        """Whether clients can send passwords."""
        if has_users and not self.is_private:
            listening.close()
            raise ConfigError(
                f"clients would send their passwords to host={address[0]!r} in plain text: add TLS (tls_cert, "
                "tls_key), or listen on 127.0.0.1"
            )

        super().__init__((self.host, self.port), handler, bind_and_activate=False)
        self.socket.close()
        self.socket = listening
        self._tls = access.tls
        host = WILDCARD_LOOPBACKS.get(self.host, self.host)
        if ":" in host:
            host = f"[{host}]"
        scheme = "https" if has_tls else "http"
        self.url = f"{scheme}://{host}:{self.port}"

        self._log = handler.log
        self._lock = threading.Lock()
        self._connections: dict[Any, bool] = {}
        """Whether each has had a request accepted, with the longest idle one first."""
        self._closing: set[Any] = set()
        self._hashing = threading.Lock()
        self._key = disk.random_bytes(32)
        self._passwords: dict[bytes, int] = {}
        """Digests of correct names and passwords, with the catalog version at which they were checked."""
        self._thread = threading.Thread(target=self.serve_forever, name="kafkalite-http", daemon=True)

    def start(self) -> None:
        """Start serving in a thread."""
        self._thread.start()

    def close(self) -> None:
        """Close the listening socket and all connections. This is idempotent."""
        if self._thread.is_alive():
            network.wake_listener(self.socket)  # the thread otherwise polls twice a second
            self.shutdown()
            self._thread.join()
        self.server_close()
        with self._lock:
            for connection in list(self._connections):
                self._disconnect(connection)

    def get_request(self) -> Any:
        """Accept a connection. With TLS, its thread does the handshake."""
        accepted, address = super().get_request()
        if self._tls is not None:
            accepted = self._tls().wrap_socket(accepted, server_side=True, do_handshake_on_connect=False)
        return accepted, address

    def process_request(self, request: Any, client_address: Any) -> None:
        """Start the connection's thread. At the limit, close another connection for it."""
        with self._lock:
            has_room = len(self._connections) < min(MAX_CONNECTIONS, descriptors().http)
            if not has_room and len(self._closing) < CLOSING_CONNECTIONS:
                # `min` returns the first that never had a request accepted, or else the longest idle one.
                self._disconnect(min(self._connections, key=self._connections.__getitem__))
                has_room = True
            if has_room:
                self._connections[request] = False
        if has_room:
            super().process_request(request, client_address)
        else:
            self.shutdown_request(request)

    def _disconnect(self, connection: Any) -> None:
        del self._connections[connection]
        self._closing.add(connection)
        # An `SSLSocket`'s own `shutdown` would stop encrypting while the connection's thread may still be writing.
        with contextlib.suppress(OSError):
            socket.socket.shutdown(connection, socket.SHUT_RDWR)

    def shutdown_request(self, request: Any) -> None:
        """Close a connection."""
        with self._lock:
            self._connections.pop(request, None)
            self._closing.discard(request)
        super().shutdown_request(request)

    def handle_error(self, _request: Any, client_address: Any) -> None:
        """Log the error that closed a connection."""
        self._log.info("the connection of %s ended", client_address, exc_info=True)

    def record_accepted(self, connection: Any) -> None:
        """Record that a connection has just had a request accepted."""
        with self._lock:
            if self._connections.pop(connection, None) is not None:
                self._connections[connection] = True

    def is_password(self, gate: Gate, name: str, password: str, connection: Any) -> bool:
        """Return whether a user has this password, or False if the connection is replaced before its turn."""
        digest = hmac.digest(self._key, f"{name}:{password}".encode(), "sha256")
        catalog_version = gate.rules().catalog_version
        if self._passwords.get(digest) == catalog_version:
            return True

        while not self._hashing.acquire(timeout=POLL_SECONDS):
            if connection not in self._connections:
                return False
        try:
            is_correct = gate.is_password(name, password)
            if is_correct:
                if len(self._passwords) >= MAX_PASSWORDS:
                    self._passwords.clear()
                self._passwords[digest] = catalog_version
            return is_correct
        finally:
            self._hashing.release()


class _Headers:
    """A connection's input while the headers of a request are read. The standard library would accept 6 MB."""

    def __init__(self, file: Any) -> None:
        self._file = file
        self._remaining = MAX_HEADER_BYTES

    def readline(self, size: int) -> bytes:
        line: bytes = self._file.readline(size)
        self._remaining -= len(line)
        if self._remaining < 0:
            raise LineTooLong("headers")
        return line


class Handler(BaseHTTPRequestHandler):
    """A connection. Subclasses define `answer`."""

    server: HttpServer
    log = rarely
    protocol_version = "HTTP/1.1"
    server_version = "kafkalite"
    sys_version = ""
    timeout = IDLE_SECONDS
    wbufsize = -1
    """Buffer each response, and send it as a whole."""

    answer: Callable[[ClientIdentity, bytes], Response]
    """Returns the response for an authenticated client and a request body. May raise `HttpError`."""

    def setup(self) -> None:
        """Prepare the connection."""
        super().setup()
        self.gate = self.server.gate

    def respond(self) -> Response:
        """Authenticate the client, and answer its request. May raise `HttpError`."""
        with self._body() as size:
            client = ClientIdentity(f"User:{self._user()}", self.client_address[0])
        self.server.record_accepted(self.request)

        body = self.rfile.read(size)
        if body:
            self._user()  # a client can hold back the body until after its user is deleted
        return self.answer(client, body)

    def refusal(self, error: HttpError) -> Response:
        """Return the response to a refused request."""
        return Response(error.status, TEXT, f"{error}\n".encode())

    def authorization_error(
        self, client: ClientIdentity, operation: AclOperation, kind: ResourceType, name: str
    ) -> str | None:
        """Return the error message if a client lacks a permission, or else None."""
        if self.gate is None or self.gate.rules().allows(client, operation, kind, name):
            return None
        permission = f"{operation} on {kind} {name!r}"
        return f"{client.principal} is not authorized for {permission}: grant it with `kafkalite acl add`"

    def parse_request(self) -> bool:
        """Read the request's headers, up to `MAX_HEADER_BYTES`."""
        file: Any = self.rfile
        self.rfile = _Headers(file)  # type: ignore[assignment]
        try:
            return super().parse_request()
        finally:
            self.rfile = file

    def do_GET(self) -> None:
        """Handle a request."""
        try:
            response = self.respond()
        except HttpError as error:
            response = self.refusal(error)
        except KafkaliteError as error:
            self.log.warning("the users and ACLs cannot be read: %s", error)
            self.close_connection = True  # the body may be unread
            response = self.refusal(HttpError(503, "the users and ACLs cannot be read: see the server's log"))

        self.send_response(response.status)
        if response.status == 401:
            self.send_header("WWW-Authenticate", 'Basic realm="kafkalite"')
        if self.close_connection:
            self.send_header("Connection", "close")
        self.send_header("Content-Type", response.content_type)
        self.send_header("Content-Length", str(len(response.body)))
        self.end_headers()
        self.wfile.write(response.body)

    do_POST = do_PUT = do_DELETE = do_GET  # noqa: N815  (the standard library's names)

    @contextlib.contextmanager
    def _body(self) -> Iterator[int]:
        """Yield the size of the body. If the request is refused, skip the body, so that the next one can be read."""
        text = self.headers.get("Content-Length", "0")
        is_number = text.isascii() and text.isdecimal() and len(text) <= 9
        if "Transfer-Encoding" in self.headers or not is_number:
            self.close_connection = True
            raise HttpError(411, f"the request needs a Content-Length of at most {MAX_BODY_BYTES}")
        size = int(text)
        try:
            yield size
        except HttpError:
            self._skip(size)
            raise
        if size > MAX_BODY_BYTES:
            self._skip(size)
            raise HttpError(413, f"the body has {size} bytes: at most {MAX_BODY_BYTES} are allowed")

    def _skip(self, size: int) -> None:
        """Read and discard a body of `size` bytes. For a large one, close the connection instead."""
        if size > MAX_SKIPPED_BYTES:
            self.close_connection = True
            return
        while size > 0:
            skipped = self.rfile.read(min(size, MAX_HEADER_BYTES))
            if not skipped:
                break
            size -= len(skipped)

    def _user(self) -> str:
        """Authenticate the client, and return its username."""
        if "Origin" in self.headers:
            raise HttpError(403, "this port does not answer web pages: it refuses requests with an Origin header")
        if self.gate is None or not self.gate.requires_login():
            host = self.headers.get("Host", "")
            if ip_address(self.server.host).is_loopback and _is_public(host):
                raise HttpError(
                    403,
                    f"this port needs no password, so it refuses requests for the host name {host!r}: use 127.0.0.1",
                )
            return ANONYMOUS

        if not self.server.is_private:
            raise HttpError(403, "the store has users, and this port has no TLS for passwords: restart it with TLS")
        scheme, _, token = self.headers.get("Authorization", "").partition(" ")
        try:
            name, _, password = base64.b64decode(token, validate=True).decode().partition(":")
        except ValueError:
            name = password = ""
        if scheme.lower() != "basic" or not self.server.is_password(self.gate, name, password, self.request):
            raise HttpError(401, "the user name or the password is wrong: `kafkalite user list` shows the names")
        return name

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002  (the standard library's name)
        """Log a request."""
        log().debug(format, *args)


def _is_public(host: str) -> bool:
    """Return whether a name may be public, so that a web page could point it at this machine (DNS rebinding)."""
    name = host.rsplit(":", 1)[0].strip("[]")
    try:
        ip_address(name)
    except ValueError:
        return "." in name and not name.endswith(LOCAL_NAMES)
    return False
