"""A client's connection: one task that handles its requests sequentially, in the order of arrival.

As in Kafka, a malformed request or an unknown version closes the connection. ApiVersions is the exception: a client
sends it first, in its newest version. If that is too new for the server, the response is an error in version 0, with
the versions that the server supports.

Responses are held back while further pipelined requests are waiting, so that consecutive Produce requests are appended
together. This code runs for every request, so it makes as few calls as it can.
"""

import asyncio
import contextlib
from collections import deque
from typing import Any, Final, NamedTuple

from kafkalite.config import KIB
from kafkalite.errors import AuthenticationError, InvalidRequestError, KafkaliteError, UnsupportedError
from kafkalite.formats.codec.message import Chunk
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS, ApiVersionsRequest
from kafkalite.network.protocol.extension import FIRST_KEY
from kafkalite.network.protocol.request_header import decode_header
from kafkalite.network.server import forwarding
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.broker import Broker
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.extensions import log_other_release
from kafkalite.network.server.faults import Injection
from kafkalite.network.server.limits import without_repeats
from kafkalite.network.server.request_stream import SIZE, RequestStream
from kafkalite.network.server.security.authentication import Authentication
from kafkalite.runtime.log import rarely
from kafkalite.storage.access.quotas import PRODUCER
from kafkalite.system import clock
from kafkalite.system.loop.threads import READS

MAX_PENDING_BYTES: Final = 1024 * 1024
"""The maximum total size of requests that are appended together."""
MAX_LOGIN_REQUESTS: Final = 16
"""The maximum number of requests from a peer that has yet to log in. A login takes four or five."""
MAX_TURN_ITEMS: Final = 64
"""Other connections get a turn after this many pipelined requests, items and KiB together."""


class _Pending(NamedTuple):
    """A request that has been handled, and whose response has not been sent yet."""

    response: Any
    """The response, a function that waits for it, or None if the request has none."""
    endpoint: Endpoint
    version: int
    correlation_id: int
    client_id: str
    request_size: int
    injection: Injection | None
    started: float

    def encode(self, response: Any) -> list[Chunk]:
        """Encode the response."""
        return self.endpoint.api.encode_response(response, self.version, self.correlation_id)


class ClientConnection:
    """One open connection."""

    def __init__(self, stream: RequestStream, broker: Broker) -> None:
        self._stream = stream
        self._broker = broker
        self._pending: deque[_Pending] = deque()
        self._pending_bytes = 0
        self._authentication = Authentication(broker, stream)
        self._login_requests = 0
        self._turn_items = 0

    async def run(self) -> None:
        """Handle requests until the client disconnects or the server stops."""
        try:
            while (request := await self._stream.next()) is not None:
                self._pending_bytes += len(request)
                if self._authentication.awaits_bare_message:
                    await self._log_in(request)
                else:
                    await self._handle(request)
                if not self._stream.has_next() or self._pending_bytes > MAX_PENDING_BYTES:
                    await self._respond()
                if self._turn_items > MAX_TURN_ITEMS:
                    self._turn_items = 0
                    await asyncio.sleep(0)
        except KafkaliteError as error:
            with contextlib.suppress(KafkaliteError):
                await self._respond()  # to the earlier requests
            self._stream.drop(str(error))
        except Exception:  # noqa: BLE001  (a bug must not stop the server)
            rarely.exception("a request could not be handled")
            self._stream.drop("kafkalite had an internal error; see the traceback in the log")
        await self._stream.close()

    def end_if_user_is_deleted(self, catalog_version: int) -> None:
        """End a deleted user's connection although it sends no request."""
        if self._stream.is_ended:
            return
        try:
            self._authentication.check_user(catalog_version)
        except AuthenticationError as error:
            rarely.info("ended a connection from %s: %s", self._authentication.client.host, str(error))
            self._stream.end()  # not `drop`: a user that has deleted itself still gets that response

    async def _handle(self, request: bytes | memoryview) -> None:
        """Decode a request, run its handler, and add its response to the pending ones."""
        started = clock.monotonic()
        header, body_start = decode_header(request)
        endpoint = ENDPOINTS.get(header.api_key)
        version = header.api_version
        if endpoint is None:
            raise UnsupportedError(f"it sent a request of API {header.api_key}, which is not served")
        api = endpoint.api
        is_known_version = api.has_version(version)
        if not is_known_version and api is not API_VERSIONS:
            if api.key >= FIRST_KEY:  # The client has not checked the versions first.
                age, side = ("an earlier", "client") if version < api.first else ("a later", "server")
                log_other_release(self._stream.peer_address[0], f"{age} release of kafkalite", side)
            raise UnsupportedError(
                f"it sent {api.request.__name__} {version}, but this server supports only versions {api.first} to "
                f"{api.last}"
            )

        await self._check_login(endpoint)
        if is_known_version:
            message, pool = self._decode(endpoint, request, body_start, version)
        else:
            message = ApiVersionsRequest()
            pool = READS
        if not endpoint.is_pipelined:
            await self._respond()

        client_id = header.client_id or ""
        faults = self._broker.faults
        injection = Injection(faults, api.key) if faults.pending else None
        call = Call(self._broker, self._authentication, version, client_id, endpoint.permissions, pool, injection)
        try:
            response = await forwarding.handle(endpoint, message, call)
            if endpoint.is_long_poll:
                await self._authentication.check(api.request.__name__, may_expire=False)
        except asyncio.CancelledError:
            if not self._stream.is_ended:
                raise
            return  # the client no longer waits: see `RequestStream.cancelable`

        self._broker.request_count += 1
        if not is_known_version:
            version = 0
        self._pending.append(
            _Pending(response, endpoint, version, header.correlation_id, client_id, len(request), injection, started)
        )

    async def _log_in(self, message: bytes | memoryview) -> None:
        """Respond to a SASL message after SaslHandshake 0. It has no error code, so a failure ends the connection."""
        await self._respond()
        try:
            reply = await self._authentication.answer(bytes(message))
        except asyncio.CancelledError:
            if not self._stream.is_ended:
                raise
        else:
            await self._stream.respond([SIZE.pack(len(reply)) + reply])

    async def _check_login(self, endpoint: Endpoint) -> None:
        """Raise `AuthenticationError` if the request needs a login, or if the peer takes too many to log in."""
        if endpoint.needs_login:
            await self._authentication.check(endpoint.api.request.__name__)
        elif not self._stream.is_trusted:
            self._login_requests += 1
            if self._login_requests > MAX_LOGIN_REQUESTS:
                raise AuthenticationError(f"it sent {MAX_LOGIN_REQUESTS} requests without logging in")

    def _decode(
        self, endpoint: Endpoint, request: bytes | memoryview, body_start: int, version: int
    ) -> tuple[Any, str]:
        """Return a request's message and its thread pool. Raises `InvalidRequestError` if it exceeds a limit."""
        api = endpoint.api
        if endpoint.max_bytes is not None and len(request) > endpoint.max_bytes:
            raise InvalidRequestError(
                f"it sent a {api.request.__name__} of {len(request)} bytes, where {endpoint.max_bytes} are allowed"
            )
        message, items = api.decode_counting(request, body_start, version, endpoint.max_items)
        if endpoint.merges_repeats:
            without_repeats(message)
        self._turn_items += 1 + items + len(request) // KIB
        return message, endpoint.pool_for(items, len(request))

    async def _respond(self) -> None:
        """Send the pending responses, in the order of their requests."""
        self._pending_bytes = 0
        while self._pending:
            pending = self._pending.popleft()
            response = pending.response
            if callable(response):
                response = await response()
            counters = self._broker.counters.apis[pending.endpoint.api.key]
            counters.record(clock.monotonic() - pending.started, response, pending.version)
            if pending.response is None:
                continue

            if pending.injection is not None and pending.injection.response_fault is not None:
                fault = pending.injection.response_fault
                if fault.drops_response:
                    self._stream.drop("a test has dropped a response")
                    continue
                await self._pause(fault.delay_seconds * 1000)

            chunks = [] if response is None else pending.encode(response)
            wait_ms = self._wait_ms(pending, chunks)
            if wait_ms and response is not None:
                response.throttle_time_ms = wait_ms
                chunks = pending.encode(response)
            if chunks:
                await self._stream.respond(chunks)
            if wait_ms:
                await self._pause(wait_ms)

    def _wait_ms(self, pending: _Pending, chunks: list[Chunk]) -> int:
        """Return the client's throttle time for the bytes that it sent or will receive, or that were written for it."""
        quota = pending.endpoint.quota
        owed_ms = self._stream.owed_ms
        self._stream.owed_ms = 0
        if quota is None or not self._broker.authorizer.known.quotas:
            return 0
        user = self._authentication.client.user
        size = pending.request_size if quota == PRODUCER else sum(map(len, chunks))
        return max(owed_ms, self._broker.throttle.wait_ms(quota, user, pending.client_id, size))

    async def _pause(self, wait_ms: float) -> None:
        """Handle no requests for `wait_ms`, or until the client disconnects or the server stops."""
        try:
            with self._stream.cancelable():
                await asyncio.sleep(wait_ms / 1000)
        except asyncio.CancelledError:
            if not self._stream.is_ended:
                raise
