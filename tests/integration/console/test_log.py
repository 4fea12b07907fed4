"""The console's log."""

import socket
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import kafkalite
from kafkalite.runtime.log import MAX_LINES


@pytest.mark.gate
def test_invalid_requests_do_not_flood_it(tmp_path: Path) -> None:
    kafkalite.connect(tmp_path / "s").close()
    command = [sys.executable, "-m", "kafkalite", "console", str(tmp_path / "s"), "--no-browser"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as child:
        assert child.stderr is not None
        try:
            port = urlsplit(child.stderr.readline().split()[-1]).port
            for _ in range(50):
                with socket.create_connection(("127.0.0.1", port)) as peer:
                    peer.sendall(b"\0\r\n\r\n")
                    peer.recv(100)
        finally:
            child.terminate()
        assert 0 < child.stderr.read().count("Invalid HTTP request") <= MAX_LINES
