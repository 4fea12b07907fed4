"""Authorizes requests to the console, and restricts what a browser may do with its pages.

The URL that the console prints contains a token. The page moves it to the browser's local storage, and sends it in the
`Authorization` header of each API request. It is not a cookie, because a browser would send that to every other server
on this machine too. The page's own files need no token. There are three more defenses:

- `Host` must be a name of this machine, which prevents DNS rebinding.
- `Origin` and `Sec-Fetch-Site` must show that an API request comes from the console's own page.
- The content security policy lets pages load and run only what the console serves, and forbids them to parse text as
  markup (Trusted Types).
"""

import secrets
from typing import Final

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

HOSTS: Final = ("127.0.0.1", "localhost")
HEADERS: Final = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
}


def has_token(scope: Scope, token: str) -> bool:
    """Return whether an HTTP request has the token."""
    authorization = Headers(scope=scope).get("authorization", "")
    return secrets.compare_digest(authorization.encode(), f"Bearer {token}".encode())


class AccessMiddleware:
    """ASGI middleware that passes only authorized requests."""

    def __init__(self, app: ASGIApp, token: str) -> None:
        self._app = app
        self._token = token

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Reject unauthorized requests, and add the security headers to every response."""

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        responder = self._app
        if scope["type"] == "http":
            reason = self._refusal(scope)
            if reason is not None:
                responder = JSONResponse({"error": reason}, 403)
        await responder(scope, receive, send_with_headers)

    def _refusal(self, scope: Scope) -> str | None:
        """Return why an HTTP request is refused, or None if it may pass."""
        headers = Headers(scope=scope)
        host = headers.get("host", "")
        if host.partition(":")[0] not in HOSTS:
            return "The console is available only at 127.0.0.1 and localhost."
        if scope["path"] == "/" or scope["path"].startswith("/static/"):
            return None
        expected = {"origin": f"http://{host}", "sec-fetch-site": "same-origin"}
        # A missing header is accepted: the request still needs the token.
        if any(headers.get(name, value) != value for name, value in expected.items()):
            return "Only the console's own page may send this request."
        if not has_token(scope, self._token):
            return "Open the URL that `kafkalite console` printed: it contains the token."
        return None
