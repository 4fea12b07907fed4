"""Authorizes requests to the console, and restricts what a browser may do with its pages.

The URL that the console prints contains a token. The first visit stores it in a cookie, and the page removes it from
the URL. Any page in the same browser can send requests here, so there are three more defenses:

- `Host` must be a name of this machine, which prevents DNS rebinding.
- `Sec-Fetch-Site` must show that a request for data comes from the console's own page. A link in an email has the value
  `none`, and could otherwise run a query.
- The content security policy lets pages load and run only what the console serves.
"""

import secrets
from typing import Final

from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

HOSTS: Final = ("127.0.0.1", "localhost")
SAME_ORIGIN: Final = "same-origin"
HEADERS: Final = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
}


class Access:
    """ASGI middleware that passes only requests with the token."""

    def __init__(self, app: ASGIApp, token: str) -> None:
        self._app = app
        self._token = token

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Reject unauthorized requests, and add the security headers to every response."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        request = Request(scope)
        host, _, port = request.headers.get("host", "").partition(":")
        cookie = f"kafkalite-console-{port}"  # a browser has one set of cookies for all ports
        is_login = scope["path"] == "/" and self._is_token(request.query_params.get("token", ""))

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers.update(HEADERS)
                if is_login and host in HOSTS:
                    headers["set-cookie"] = f"{cookie}={self._token}; Path=/; HttpOnly; SameSite=Strict"
            await send(message)

        responder: ASGIApp = self._app
        if host not in HOSTS:
            responder = PlainTextResponse("The console is available only at 127.0.0.1 and localhost.", 400)
        elif not is_login and not self._is_token(request.cookies.get(cookie, "")):
            responder = PlainTextResponse("Open the URL that `kafkalite console` printed: it contains the token.", 403)
        elif scope["path"] != "/" and request.headers.get("sec-fetch-site", SAME_ORIGIN) != SAME_ORIGIN:
            responder = PlainTextResponse("Only the console's own pages may request this.", 403)
        await responder(scope, receive, send_with_headers)

    def _is_token(self, token: str) -> bool:
        return secrets.compare_digest(token.encode(), self._token.encode())
