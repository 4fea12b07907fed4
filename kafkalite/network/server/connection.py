"""A client's connection: one task that handles its requests sequentially, in the order of arrival.

As in Kafka, a malformed request or an unknown version closes the connection. ApiVersions is the exception: a client
sends it first, in its newest version. If that is too new for the server, the response is an error in version 0, with
the versions that the server supports.
"""

import asyncio
import contextlib
from collections import deque
from typing import Any, Final, NamedTuple

from kafkalite.config import KIB
from kafkalite.errors import AuthenticationError, InvalidRequestError, KafkaliteError, UnsupportedError
from kafkalite.formats.codec.message import Chunk
from kafkalite.log import rarely
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS, ApiVersionsRequest
from kafkalite.network.protocol.request_header import decode_header
from kafkalite.network.server import forwarding
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.broker import Broker
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.faults import Injection
from kafkalite.network.server.limits import without_repeats
from kafkalite.network.server.request_stream import SIZE, RequestStream
from kafkalite.network.server.security.authentication import Authentication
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
    """A response to send, a function that waits for it, or None if the request has none."""

    response: Any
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
                await (self._log_in if self._authentication.awaits_bare_message else self._handle)(request)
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

    def end_if_user_is_deleted(self, epoch: int) -> None:
        """End a deleted user's connection although it sends no request. `epoch` is the catalog's current one."""
        if self._stream.is_ended:
            return
        try:
            self._authentication.check_user(epoch)
        except AuthenticationError as error:
            rarely.info("ended a connection from %s: %s", self._authentication.client.host, str(error))
            self._stream.end()  # not `drop`: a user that has deleted itself still gets that response

    async def _handle(self, request: bytes | memoryview) -> None:
        started = clock.monotonic()
        header, at = decode_header(request)
        endpoint, version = ENDPOINTS.get(header.api_key), header.api_version
        if endpoint is None:
            raise UnsupportedError(f"it sent a request of API {header.api_key}, which is not served")
        api, is_known = endpoint.api, endpoint.api.has_version(version)
        if not is_known and api is not API_VERSIONS:
            first, last = api.first, api.last
            raise UnsupportedError(f"it sent {api.request.__name__} {version}, where {first} to {last} are served")
        await self._check_login(endpoint)
        message, pool = self._decode(endpoint, request, at, version) if is_known else (ApiVersionsRequest(), READS)
        if not endpoint.is_pipelined:
            await self._respond()
        client_id, faults = header.client_id or "", self._broker.faults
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
        version = version if is_known else 0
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
        if endpoint.needs_login:
            await self._authentication.check(endpoint.api.request.__name__)
        elif not self._stream.is_trusted:
            self._login_requests += 1
            if self._login_requests > MAX_LOGIN_REQUESTS:
                raise AuthenticationError(f"it sent {MAX_LOGIN_REQUESTS} requests without logging in")

    def _decode(self, endpoint: Endpoint, request: bytes | memoryview, at: int, version: int) -> tuple[Any, str]:
        """Return a request's message and its thread pool. Raises `InvalidRequestError` if it exceeds a limit."""
        api = endpoint.api
        if endpoint.max_bytes is not None and len(request) > endpoint.max_bytes:
            raise InvalidRequestError(
                f"it sent a {api.request.__name__} of {len(request)} bytes, where {endpoint.max_bytes} are allowed"
            )
        message, items = api.decode_counting(request, at, version, endpoint.max_items)
        if endpoint.merges_repeats:
            without_repeats(message)
        self._turn_items += 1 + items + len(request) // KIB
        return message, endpoint.pool_for(items, len(request))

    async def _respond(self) -> None:
        """Send the pending responses, in the order of their requests."""
        self._pending_bytes = 0
        while self._pending:
            one = self._pending.popleft()
            response = await one.response() if callable(one.response) else one.response
            counters = self._broker.counters.apis[one.endpoint.api.key]
            counters.record(clock.monotonic() - one.started, response, one.version)
            if one.response is None:
                continue
            fault = None if one.injection is None else one.injection.response_fault
            if fault is not None and fault.drops_response:
                self._stream.drop("a test has dropped a response")
                continue
            if fault is not None:
                await self._pause(fault.delay_seconds * 1000)
            chunks = [] if response is None else one.encode(response)
            wait_ms = self._wait_ms(one, chunks)
            if wait_ms and response is not None:
                response.throttle_time_ms = wait_ms
                chunks = one.encode(response)
            if chunks:
                await self._stream.respond(chunks)
            if wait_ms:
                await self._pause(wait_ms)

    def _wait_ms(self, one: _Pending, chunks: list[Chunk]) -> int:
        """Return the client's throttle time for the bytes that it sent or will receive, or that were written for it."""
        quota, owed_ms = one.endpoint.quota, self._stream.owed_ms
        self._stream.owed_ms = 0
        if quota is None or not self._broker.authorizer.known.quotas:
            return 0
        user = self._authentication.client.user
        size = one.request_size if quota == PRODUCER else sum(map(len, chunks))
        return max(owed_ms, self._broker.throttle.wait_ms(quota, user, one.client_id, size))

    async def _pause(self, wait_ms: float) -> None:
        """Handle no requests for `wait_ms`, or until the client disconnects or the server stops."""
        try:
            with self._stream.cancelable():
                await asyncio.sleep(wait_ms / 1000)
        except asyncio.CancelledError:
            if not self._stream.is_ended:
                raise
