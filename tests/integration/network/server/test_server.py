"""Integration tests that extend `tests/unit/network/server/test_server.py`."""

import os
import socket
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreBusyError
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.system import processes
from tests.kit import procs
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import is_open


def test_one_server_at_a_time_serves_a_store(tmp_path: Path) -> None:
    path = tmp_path / "shop.klite"
    code = """
import sys, kafkalite
try:
    kafkalite.serve(sys.argv[1], port=0)
except kafkalite.errors.StoreBusyError as error:
    print(error)
"""
    with kafkalite.serve(path, port=0) as server:
        with pytest.raises(StoreBusyError, match=f"served already, by process {processes.current()}"):
            kafkalite.serve(path, port=0)
        with procs.python(code, path) as child:
            assert f"served already, by process {processes.current()}" in child.succeed()[-1]
        assert is_open(server)
    kafkalite.serve(path, port=0).close()


def test_a_forked_child_holds_no_connection_open(store: kafkalite.Store) -> None:
    with kafkalite.serve(store, port=0) as server:
        client = WireClient(server.host, server.port)
        client.call(METADATA, MetadataRequest(topics=None))
        ours, theirs = socket.socketpair()
        pid = os.fork()
        if not pid:
            ours.close()
            theirs.sendall(b"!")
            theirs.recv(1)  # until the parent ends it
            os._exit(0)
        theirs.close()
        ours.recv(1)
    try:
        assert not is_open(server)
        with client, pytest.raises(ConnectionResetError):
            client.receive_frame()
    finally:
        ours.close()
        assert os.waitpid(pid, 0)[1] == 0
