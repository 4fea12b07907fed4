"""The decorator of each handler in `server.apis`: everything the server knows about one API."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from inspect import iscoroutinefunction
from typing import Any, Self

from kafkalite.errors import KafkaliteError
from kafkalite.network.protocol.api import Api
from kafkalite.network.server.call import Call
from kafkalite.network.server.limits import (
    LARGE_BYTES,
    LARGE_ITEMS,
    LARGE_REQUEST_POOLS,
    MAX_REQUEST_BYTES,
    MAX_REQUEST_ITEMS,
)
from kafkalite.network.server.security.permissions import RequiredPermissions

Handler = Callable[[Any, Call], Any]
"""Takes a request and returns its response, or None to send no response. It may be a coroutine function."""


@dataclass
class Endpoint:
    """An API as the server serves it."""

    api: Api
    """The handler implements all of its versions. ApiVersions advertises them."""
    permissions: RequiredPermissions
    """The operation that the API needs on each type of resource. The handler names the resources (`Call.check`)."""
    pool: str
    """The thread pool that `Call.run` uses."""
    _: KW_ONLY
    max_items: int = MAX_REQUEST_ITEMS
    max_bytes: int | None = MAX_REQUEST_BYTES
    """None leaves it to `socket_request_max_bytes`."""
    merges_repeats: bool = False
    """Whether entries that name the same resource are merged before the handler runs (`limits.without_repeats`)."""
    on_error: Callable[[KafkaliteError], int] | None = None
    """Returns the response's error code if the handler raises. Without it, an error closes the connection."""
    quota: str | None = None
    """The quota that the API counts against: request bytes for `PRODUCER`, response bytes for `CONSUMER`."""
    needs_login: bool = True
    is_forwarded: bool = False
    """Whether clients may send it to any broker, so that a follower passes it on to the leader (`forwarding`)."""
    is_pipelined: bool = False
    """Whether the handler returns a function that awaits the response, while the connection reads the next request."""
    is_long_poll: bool = False
    """Whether the handler waits for records. The login is checked again afterward: the users may have changed."""

    def __call__(self, handler: Handler) -> Self:
        """Set the handler. A plain function is blocking, and runs in the request's thread pool."""
        self.handler = handler
        self.is_blocking = not iscoroutinefunction(handler)
        return self

    async def run(self, request: Any, call: Call) -> Any:
        """Run the handler, and return its response."""
        try:
            if self.is_blocking:
                return await call.run(self.handler, request, call)
            return await self.handler(request, call)
        except KafkaliteError as error:
            if self.on_error is None:
                raise
            if hasattr(self.api.response, "error_message"):
                return self.api.response(error_code=self.on_error(error), error_message=str(error))
            return self.api.response(error_code=self.on_error(error))

    def pool_for(self, items: int, size: int) -> str:
        """Return the pool for a request with this many items and bytes."""
        if items > LARGE_ITEMS or size > LARGE_BYTES:
            return LARGE_REQUEST_POOLS.get(self.pool, self.pool)
        return self.pool
