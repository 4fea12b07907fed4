"""The console's port, without a browser."""

import contextlib
import http.client
import socket
from pathlib import Path
from urllib.parse import urlsplit

import kafkalite
from kafkalite.console.server import MAX_UNAUTHENTICATED
from tests.integration.console.kit import console


def test_unauthenticated_connections_evict_only_each_other(tmp_path: Path) -> None:
    kafkalite.connect(tmp_path / "s.klite").close()
    with console(tmp_path / "s.klite") as url, contextlib.ExitStack() as stack:
        address = ("127.0.0.1", urlsplit(url).port or 0)
        token = url.partition("token=")[2]
        user = stack.enter_context(contextlib.closing(http.client.HTTPConnection(*address, timeout=60)))

        def status() -> int:
            user.request("POST", "/api/about", "{}", {"Authorization": f"Bearer {token}"})
            with user.getresponse() as response:
                response.read()
                return response.status

        strangers = []
        for _ in range(MAX_UNAUTHENTICATED + 1):
            assert status() == 200
            strangers.append(stack.enter_context(socket.create_connection(address, 60)))
        assert strangers[0].recv(1) == b""
        assert status() == 200
